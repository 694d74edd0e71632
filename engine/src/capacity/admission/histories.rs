//! Decides whether a history may grow. No stored event goes to make room, so a retention that is
//! too long must stop its own topic before it fills a node.
//!
//! | a growing history has | then |
//! |---|---|
//! | less room than a margin and a part of its size, after all queued jobs | it refuses new jobs |
//! | half of the node's data, and half a margin left | its results and further jobs wait |
//! | an exhausted node | events without a result are not written |
//!
//! The size of a topic counts, so the largest one stops first, and the others go on.

use quorate_protocol::resources::ReserveShare;

use crate::capacity::thresholds::{HISTORY_PARTS, disk_margin_bytes, key_margin_bytes};
use crate::capacity::usage::{Resource, Room, ShardUsage, signed};

/// What the histories of a node have of one resource.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HistoryRoom {
    /// What is left before the reserve, with all that gives way.
    spare_bytes: i64,
    margin_bytes: u64,
    event_bytes: u64,
    /// By how much the data grows when the queued jobs have become events.
    owed_bytes: u64,
    /// All data of the node.
    pub stored_bytes: u64,
}

impl HistoryRoom {
    pub(crate) fn of(usage: &ShardUsage<'_>, resource: Resource) -> Self {
        let (nodes, histories) = (usage.nodes, &usage.nodes.histories);
        let (spare_bytes, margin_bytes) = match resource {
            Resource::Memory => {
                let evictable_bytes = if nodes.can_evict() { nodes.evictable_bytes } else { 0 };
                let room = usage.memory_room().after(-signed(evictable_bytes.max(usage.job_key_bytes)));
                (room.spare_bytes, key_margin_bytes(nodes.memory))
            }
            Resource::Disk => (
                histories.disk_spare_bytes.saturating_sub(usage.pending.others),
                disk_margin_bytes(nodes.disk.reserve_bytes.unsigned_abs()) + histories.disk_growth_bytes,
            ),
        };
        let [event_bytes, owed_bytes, stored_bytes] =
            [histories.events, histories.owed, histories.stored].map(|space| resource.of(space));
        Self { spare_bytes, margin_bytes, event_bytes, owed_bytes, stored_bytes }
    }

    /// What stays free for keys, locks, and topics that are smaller than `topic_bytes`.
    pub(crate) fn kept_free_bytes(self, topic_bytes: u64) -> i64 {
        let bytes = self.event_bytes + self.owed_bytes + topic_bytes;
        signed(bytes.min(self.margin_bytes) + bytes / HISTORY_PARTS)
    }

    /// A topic of this size takes new jobs while the result is not negative.
    pub(crate) fn for_new_jobs(self, topic_bytes: u64) -> i64 {
        self.spare_bytes.saturating_sub(signed(self.owed_bytes) + self.kept_free_bytes(topic_bytes))
    }

    /// Returns true if the queued jobs of a history with `event_bytes` would stop all other writes.
    pub(crate) fn stops_queued_jobs(self, event_bytes: u64) -> bool {
        event_bytes > self.margin_bytes.max(self.stored_bytes / 2)
            && self.spare_bytes < signed(self.margin_bytes / 2)
    }

    /// Below `LevelChange::EventsKept`, new events replace old ones while this holds.
    pub(crate) fn is_used_up(self) -> bool {
        self.spare_bytes < signed(self.event_bytes.min(self.margin_bytes))
    }
}

/// Returns true if not even the jobs that are refused last have room.
pub(crate) fn pauses_events(usage: &ShardUsage<'_>) -> bool {
    let is_exhausted = |room: Room| room.bytes_for(ReserveShare::Bystander) == 0;
    let reserve_bytes = usage.nodes.disk.reserve_bytes.unsigned_abs();
    is_exhausted(usage.memory_room())
        || is_exhausted(Room::of_disk(usage.nodes.histories.disk_spare_bytes, reserve_bytes, false))
}

/// The count to advise if `events` take `bytes`, of which `missing_bytes` are too many. `None` if
/// no count helps.
pub(crate) fn fitting_events(events: u64, bytes: u64, missing_bytes: u64) -> Option<u64> {
    let fitting = u128::from(events) * u128::from(bytes.saturating_sub(missing_bytes));
    let fitting = u64::try_from(fitting.checked_div(bytes.into())?).ok()?;
    Some(fitting - fitting / HISTORY_PARTS).filter(|count| *count > 0)
}
