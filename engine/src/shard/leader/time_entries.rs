//! Decides how many entries without commands a leader proposes while deadlines are overdue.
//!
//! One entry ends only some hundred deadlines, so that a turn stays short. With one entry for each
//! commit, a million would take minutes on a slow disk. So the leader proposes them in bursts,
//! which double as long as they leave work and a command behind them would wait only briefly.

use quorate_protocol::id::Index;

use crate::shard::applied_state::AppliedState;

const BURST_MAX: u64 = 64;
/// A burst shrinks if it took longer than this to apply.
const BURST_US: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct TimeEntries {
    /// The index and the shard time of the last entry without commands.
    last_index: Index,
    last_stamp: u64,
    /// The number of entries in the last burst.
    burst: u64,
    /// The index of its first entry, and when that was applied.
    first_index: Index,
    first_applied_us: u64,
    /// The time from then until its last entry was applied.
    burst_us: u64,
}

impl TimeEntries {
    pub(super) fn note_proposed(&mut self, index: Index, stamp: u64) {
        self.last_index = index;
        self.last_stamp = stamp;
    }

    pub(super) fn note_applied(&mut self, now: u64, index: Index) {
        if index == self.first_index {
            self.first_applied_us = now;
        }
        if index + 1 == self.first_index + self.burst {
            self.burst_us = now - self.first_applied_us;
        }
    }

    pub(super) fn are_applied(&self, applied: &AppliedState) -> bool {
        applied.index >= self.last_index
    }

    /// Returns the number of entries to propose now, from `next_index` on. `deadline` is the next
    /// one of the applied state.
    pub(super) fn next_burst(
        &mut self,
        applied: &AppliedState,
        deadline: Option<u64>,
        next_index: Index,
    ) -> u64 {
        if !self.are_applied(applied) {
            return 0;
        }
        self.first_index = next_index;
        self.burst = match deadline.filter(|deadline| *deadline <= applied.time_ms) {
            None => 0,
            // The deadline 0 stands for interrupted deliveries. They get no burst, because each
            // such entry sends many messages to subscribers, which would fill the links.
            Some(deadline) if deadline == 0 || deadline > self.last_stamp => 1,
            Some(_) if self.burst_us > BURST_US => (self.burst / 2).max(1),
            Some(_) => (2 * self.burst).clamp(1, BURST_MAX),
        };
        self.burst
    }
}
