//! Decides how large the histories of a shard may be while memory or disk space is short.
//!
//! Events go before any key is evicted, and before any command is refused. So they go as soon as a
//! resource has less than its margin left, but only if they take enough to end the shortage.
//! Otherwise the histories stop growing when a quarter of the margin is left.

use quorate_protocol::peer::{HistorySize, Work};

use super::context::Context;
use super::growth::Growth;
use super::proposals::Proposals;
use super::request::LeaderConn;
use crate::shard::room::{margin_bytes, signed};

/// Nodes report freed memory within the first time. Files go only after a snapshot.
const MEMORY_SLICE_US: u64 = 100_000;
const DISK_SLICE_US: u64 = 10_000_000;
/// After this time, the report of a silent node no longer counts.
const UNREPORTED_US: u64 = 2_000_000;

/// What one resource lacks, and what the histories of a node take of it.
#[derive(Clone, Copy)]
struct Lack {
    spare_bytes: i64,
    /// What a waiting write needs.
    needed_bytes: i64,
    margin_bytes: i64,
    node_bytes: u64,
}

impl Lack {
    fn of_memory(cx: &Context<'_>, pending: Growth, needed_bytes: i64) -> Self {
        // This is more than the margin of the keys, so that events go first.
        let margin_bytes = signed(margin_bytes(cx.resources.memory)) / 4 * 5;
        let spare_bytes = cx.memory_room(pending).spare_bytes;
        Self { spare_bytes, needed_bytes, margin_bytes, node_bytes: cx.resources.histories.memory_bytes }
    }

    fn of_disk(cx: &Context<'_>) -> Self {
        let (disk, margin_bytes) = (cx.resources.disk, cx.resources.disk.reserve_bytes / 2);
        let spare_bytes = disk.spare_bytes.saturating_add(signed(cx.resources.deleted_bytes));
        Self { spare_bytes, needed_bytes: 0, margin_bytes, node_bytes: cx.resources.histories.disk_bytes }
    }

    /// What the histories of the node must give up. It is 0 unless the command then fits. A small
    /// history stays, because the shortage would be back at once.
    fn dropped_bytes(self) -> i64 {
        let droppable_bytes = signed(self.node_bytes) - self.margin_bytes / 4;
        let missing_bytes = self.missing_bytes();
        let helps = self.spare_bytes.saturating_add(droppable_bytes) > self.needed_bytes;
        if helps { missing_bytes.min(droppable_bytes).max(0) } else { 0 }
    }

    fn missing_bytes(self) -> i64 {
        self.margin_bytes.saturating_add(self.needed_bytes).saturating_sub(self.spare_bytes)
    }
}

/// The most that the histories of this shard may take of one resource.
#[derive(Debug, Default)]
struct Limit {
    bytes: Option<u64>,
    /// The time of the last slice, and `Lack::node_bytes` before it.
    last_slice: Option<(u64, u64)>,
}

impl Limit {
    /// Each shard gives up its part of what is missing.
    fn update(&mut self, now: u64, lack: Lack, own_bytes: u64, slice_us: u64) -> u64 {
        // A node that has not reported the last slice would seem to lack that much again.
        let is_too_early = |(at_us, node_bytes)| {
            now < at_us + if node_bytes == lack.node_bytes { slice_us.max(UNREPORTED_US) } else { slice_us }
        };
        if self.last_slice.is_some_and(is_too_early) {
            return self.bytes.unwrap_or(u64::MAX);
        }
        if let dropped_bytes @ 1.. = lack.dropped_bytes() {
            let part = u128::from(own_bytes) * u128::from(dropped_bytes.unsigned_abs())
                / u128::from(lack.node_bytes.max(own_bytes));
            self.bytes = Some(own_bytes.saturating_sub(u64::try_from(part + 1).unwrap_or(u64::MAX)));
            self.last_slice = Some((now, lack.node_bytes));
        } else {
            let is_full = lack.spare_bytes < lack.margin_bytes / 4;
            self.bytes = is_full.then(|| self.bytes.unwrap_or(own_bytes));
        }
        self.bytes.unwrap_or(u64::MAX)
    }
}

#[derive(Debug, Default)]
pub(super) struct HistoryEviction {
    memory: Limit,
    disk: Limit,
    /// The most that a write has waited for since the last tick.
    needed_bytes: i64,
}

impl HistoryEviction {
    /// Returns true if a write of this size should wait, because events will make room for it.
    pub(super) fn makes_room(&mut self, cx: &Context<'_>, pending: Growth, bytes: i64) -> bool {
        let makes_room = Lack::of_memory(cx, pending, bytes).dropped_bytes() > 0;
        if makes_room {
            self.needed_bytes = self.needed_bytes.max(bytes);
        }
        makes_room
    }

    /// Called once in each tick. `Work::DropEvents` names a size, so it may be repeated.
    pub(super) fn drop_events(&mut self, cx: &Context<'_>, proposals: &mut Proposals) {
        let own = cx.applied.state.history_size();
        let memory = Lack::of_memory(cx, proposals.growth(), core::mem::take(&mut self.needed_bytes));
        let kept = HistorySize {
            memory_bytes: self.memory.update(cx.now, memory, own.memory_bytes, MEMORY_SLICE_US),
            disk_bytes: self.disk.update(cx.now, Lack::of_disk(cx), own.disk_bytes, DISK_SLICE_US),
        };
        if own.memory_bytes > kept.memory_bytes || own.disk_bytes > kept.disk_bytes {
            proposals.push(LeaderConn::Eviction.write(cx.me(), Work::DropEvents(kept)));
        }
    }
}
