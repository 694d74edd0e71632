//! Decides how large the histories of a shard may be while memory or disk space is short.

use quorate_protocol::peer::HistorySize;

use crate::capacity::thresholds::{DISK_SLICE_US, REPORT_VALID_US, SLICE_US};
use crate::capacity::usage::{HistoryRoom, ShardUsage};

/// The most that the histories of this shard may take of one resource.
#[derive(Debug, Default)]
struct Limit {
    bytes: Option<u64>,
    /// The time of the last slice, and `HistoryRoom::history_bytes` before it.
    last_slice: Option<(u64, u64)>,
}

impl Limit {
    /// Each shard gives up its part of what is missing. A waiting write has `needed_bytes`.
    fn update(
        &mut self,
        now: u64,
        room: HistoryRoom,
        needed_bytes: i64,
        own_bytes: u64,
        slice_us: u64,
    ) -> u64 {
        // A node that has not reported the last slice would seem to lack that much again.
        let is_too_early = |(at_us, node_bytes)| {
            now < at_us
                + if node_bytes == room.history_bytes { slice_us.max(REPORT_VALID_US) } else { slice_us }
        };
        if self.last_slice.is_some_and(is_too_early) {
            return self.bytes.unwrap_or(u64::MAX);
        }
        if let dropped_bytes @ 1.. = room.dropped_bytes(needed_bytes) {
            let part = u128::from(own_bytes) * u128::from(dropped_bytes.unsigned_abs())
                / u128::from(room.history_bytes.max(own_bytes));
            self.bytes = Some(own_bytes.saturating_sub(u64::try_from(part + 1).unwrap_or(u64::MAX)));
            self.last_slice = Some((now, room.history_bytes));
        } else {
            self.bytes = room.stops_growth().then(|| self.bytes.unwrap_or(own_bytes));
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
        let memory_bytes =
            self.memory.update(usage.now, usage.history_memory(), needed_bytes, own.memory_bytes, SLICE_US);
        let disk_bytes =
            self.disk.update(usage.now, usage.nodes.history_disk, 0, own.disk_bytes, DISK_SLICE_US);
        let is_too_large = own.memory_bytes > memory_bytes || own.disk_bytes > disk_bytes;
        is_too_large.then_some(HistorySize { memory_bytes, disk_bytes })
    }
}
