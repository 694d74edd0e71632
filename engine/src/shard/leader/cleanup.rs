//! Lets a shard without requests remove what has expired once a second, with its regular entry.
//!
//! Each log entry costs every replica two disk blocks. With an entry for each expiring key, an idle
//! node would write dozens of gigabytes a day. So *cleanup*, the deadlines whose end wakes no
//! client, is put off while the shard is quiet.
//!
//! Invariant: no request sees what was put off. The first one ends the quiet time, and the entries
//! that catch up precede it.

use quorate_protocol::id::Index;
use quorate_protocol::op::Op;
use quorate_protocol::peer::Work;

use super::context::Context;
use super::request::Read;
use crate::shard_time::TICK;
use crate::state::work_budget::EMPTY_ENTRY_UNITS;

/// A shard is quiet this long after a request. So frequent reads never wait for it to catch up.
const QUIET_AFTER_US: u64 = 5 * TICK;
/// Less work than this is put off, so that catching up takes only a moment.
const UNITS_MAX: usize = 16 * EMPTY_ENTRY_UNITS;

#[derive(Debug, Default)]
pub(super) struct Cleanup {
    quiet_from_us: u64,
    is_put_off: bool,
    /// The last of the entries that have caught up.
    caught_up_index: Index,
}

impl Cleanup {
    pub(super) fn note_request(&mut self, now: u64) {
        self.quiet_from_us = now + QUIET_AFTER_US;
    }

    /// Returns true if all that is due at `time_ms` waits for a later entry.
    pub(super) fn try_put_off(&mut self, cx: &Context<'_>, time_ms: u64) -> bool {
        let state = &cx.applied.state;
        // Cleanup is not put off while memory is short. Otherwise the memory of expired keys could
        // cause a refusal or an eviction.
        let can_wait = cx.now >= self.quiet_from_us
            && cx.has_ample_memory()
            && state.queues.view().cleanup_units(time_ms, UNITS_MAX) < UNITS_MAX
            && !state.has_awaited_deadline(time_ms);
        self.is_put_off |= can_wait;
        can_wait
    }

    /// Returns the number of entries without commands that must be proposed now to catch up. Keys
    /// need only one, because they do not exist for any command once it has advanced the time.
    pub(super) fn catch_up(&mut self, cx: &Context<'_>, time_ms: u64) -> u64 {
        if !core::mem::take(&mut self.is_put_off) {
            return 0;
        }
        let units = cx.applied.state.queues.view().cleanup_units(time_ms, UNITS_MAX);
        let entries = 1 + units.div_ceil(EMPTY_ENTRY_UNITS) as u64;
        self.caught_up_index = cx.consensus.last_index() + entries;
        entries
    }

    pub(super) fn caught_up_index(&self) -> Index {
        self.caught_up_index
    }
}

/// Returns true if a read may list or count what has expired. A read that names its keys waits only
/// if one of them has expired (`Reads::pop_ready`).
pub(super) fn may_see_leftovers(read: &Read) -> bool {
    let reads_lock = |op: &Op| matches!(op, Op::CheckFence(_) | Op::LockInfo(_) | Op::LockInfoAfter(_));
    read.is_for_snapshot() || matches!(&*read.work, Work::Op(op) if op.keys().is_empty() && !reads_lock(op))
}
