//! Decides how large the histories of a shard may be while memory or disk space is short.

use quorate_protocol::peer::HistorySize;

use crate::capacity::thresholds::{DISK_DROP_US, REPORT_VALID_US, SLICE_US};
use crate::capacity::usage::{HistoryRoom, ShardUsage};
use crate::usage::share;

/// Events that the leaders have dropped for one report of a node.
#[derive(Debug, Clone, Copy)]
struct Slice {
    at_us: u64,
    /// What the histories took in that report, and what they had to give up.
    reported_bytes: u64,
    dropped_bytes: u64,
}

/// The most that the histories of this shard may take of one resource.
#[derive(Debug, Default)]
struct Limit {
    bytes: Option<u64>,
    last_slice: Option<Slice>,
}

impl Limit {
    /// Each shard gives up its part of what is missing. A waiting write has `needed_bytes`. The
    /// node has `patience_us` to show a slice in its report.
    fn update(
        &mut self,
        now: u64,
        room: HistoryRoom,
        needed_bytes: i64,
        own_bytes: u64,
        patience_us: u64,
    ) -> u64 {
        let reported_bytes =
            if room.is_for_snapshot { 0 } else { room.history_bytes - room.unreceived_bytes };
        // A node that applies nothing would otherwise cost one slice after the other.
        let last_slice = self
            .last_slice
            .filter(|slice| now < slice.at_us + patience_us || slice.reported_bytes == reported_bytes);
        if last_slice.is_some_and(|slice| now < slice.at_us + SLICE_US) {
            return self.bytes.unwrap_or(u64::MAX);
        }
        // A node that has not reported the last slice seems to lack that much again.
        let unreported_bytes = last_slice.map_or(0, |slice| {
            slice.dropped_bytes.saturating_sub(slice.reported_bytes.saturating_sub(reported_bytes))
        });
        let dropped_bytes = room.dropped_bytes(needed_bytes).unsigned_abs();
        if dropped_bytes > unreported_bytes {
            let own_bytes = own_bytes.min(self.bytes.unwrap_or(u64::MAX));
            let all_bytes = (room.history_bytes - unreported_bytes).max(own_bytes);
            self.bytes = Some(
                own_bytes.saturating_sub(share(own_bytes, dropped_bytes - unreported_bytes, all_bytes) + 1),
            );
            self.last_slice = Some(Slice { at_us: now, reported_bytes, dropped_bytes });
        } else if dropped_bytes == 0 {
            self.bytes = room.stops_growth().then(|| self.bytes.unwrap_or(own_bytes));
            self.last_slice = None;
        }
        self.bytes.unwrap_or(u64::MAX)
    }
}

#[derive(Debug, Default)]
pub(crate) struct EventLimits {
    memory: Limit,
    disk: Limit,
    /// The most that a write has waited for since the last tick.
    needed_bytes: i64,
}

impl EventLimits {
    /// Notes that a write of this size waits until events have made room.
    pub(crate) fn want(&mut self, bytes: i64) {
        self.needed_bytes = self.needed_bytes.max(bytes);
    }

    /// Called once in each tick. Returns the size to which the shard must cut its `own` histories.
    pub(crate) fn size_to_keep(&mut self, usage: &ShardUsage<'_>, own: HistorySize) -> Option<HistorySize> {
        let needed_bytes = core::mem::take(&mut self.needed_bytes);
        let memory_bytes = self.memory.update(
            usage.now,
            usage.history_memory(),
            needed_bytes,
            own.memory_bytes,
            REPORT_VALID_US,
        );
        let disk_bytes =
            self.disk.update(usage.now, usage.nodes.history_disk, 0, own.disk_bytes, DISK_DROP_US);
        let is_too_large = own.memory_bytes > memory_bytes || own.disk_bytes > disk_bytes;
        is_too_large.then_some(HistorySize { memory_bytes, disk_bytes })
    }
}
