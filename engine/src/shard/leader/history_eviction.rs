//! Decides how large the histories of a shard may be while memory or disk space is short.
//!
//! Events go before any key is evicted, and before any command is refused. `shard/history_room.rs`
//! says how many.

use quorate_protocol::peer::{HistorySize, Work};

use super::context::Context;
use super::growth::Growth;
use super::proposals::Proposals;
use super::request::LeaderConn;
use crate::shard::history_room::HistoryRoom;
use crate::shard::room::{margin_bytes, signed};

/// Nodes report freed memory within the first time. Files go only after a snapshot.
const MEMORY_SLICE_US: u64 = 100_000;
const DISK_SLICE_US: u64 = 10_000_000;
/// After this time, the report of a silent node no longer counts.
const UNREPORTED_US: u64 = 2_000_000;

fn memory_room(cx: &Context<'_>, pending: Growth) -> HistoryRoom {
    HistoryRoom {
        spare_bytes: cx.memory_room(pending).spare_bytes,
        // This is more than the margin of the keys, so that events go first.
        margin_bytes: signed(margin_bytes(cx.resources.memory)) / 4 * 5,
        growth_bytes: 0,
        history_bytes: cx.resources.history_memory_bytes,
    }
}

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
                + if node_bytes == room.history_bytes { slice_us.max(UNREPORTED_US) } else { slice_us }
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
pub(super) struct HistoryEviction {
    memory: Limit,
    disk: Limit,
    /// The most that a write has waited for since the last tick.
    needed_bytes: i64,
}

impl HistoryEviction {
    /// Returns true if a write of this size should wait, because events will make room for it.
    pub(super) fn makes_room(&mut self, cx: &Context<'_>, pending: Growth, bytes: i64) -> bool {
        let makes_room = memory_room(cx, pending).dropped_bytes(bytes) > 0;
        if makes_room {
            self.needed_bytes = self.needed_bytes.max(bytes);
        }
        makes_room
    }

    /// Called once in each tick. `Work::DropEvents` names a size, so it may be repeated.
    pub(super) fn drop_events(&mut self, cx: &Context<'_>, proposals: &mut Proposals) {
        let own = cx.applied.state.history_size();
        let memory = memory_room(cx, proposals.growth());
        let needed_bytes = core::mem::take(&mut self.needed_bytes);
        let kept = HistorySize {
            memory_bytes: self.memory.update(cx.now, memory, needed_bytes, own.memory_bytes, MEMORY_SLICE_US),
            disk_bytes: self.disk.update(cx.now, cx.resources.history_disk, 0, own.disk_bytes, DISK_SLICE_US),
        };
        if own.memory_bytes > kept.memory_bytes || own.disk_bytes > kept.disk_bytes {
            proposals.push(LeaderConn::Eviction.write(cx.me(), Work::DropEvents(kept)));
        }
    }
}
