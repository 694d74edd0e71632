//! Gives an election more time if disks are slow.
//!
//! An election needs two disk writes, one after the other: the candidate's vote, then the votes of
//! the others. A replica that campaigns in the meantime ends this election and begins another one.
//! So the election timeout stands still while the replica writes its vote, and then for a delay.
//!
//! The delay is the time that this write took, because the disks of a cluster are usually alike. If
//! they are not, elections fail, and each one doubles the delay. The delay rises with the rank, so
//! that after a split vote one replica is a whole write ahead of the others.
//!
//! Invariant: on fast disks, the first election after the loss of a leader is not delayed.

use quorate_protocol::id::Term;

use super::timeouts::ELECTION_TICKS;

/// The limit of the delay for rank 0: about two seconds.
const DELAY_TICKS_MAX: usize = 8 * ELECTION_TICKS;
/// Higher ranks have the delay of this one. No shard has more voters than there are such ranks.
const RANK_MAX: usize = 4;

/// The delay of a replica's next campaign.
#[derive(Debug)]
pub(super) struct ElectionBackoff {
    /// The last term in which the replica knew a leader, or else its term at the start.
    led_term: Term,
    /// The least delay, which follows from the failed elections since `led_term`.
    backoff_ticks: usize,
    /// The time that the write of the present term or vote has taken.
    write_ticks: usize,
    /// The time since this write.
    waited_ticks: usize,
}

impl ElectionBackoff {
    pub(super) fn new(term: Term) -> Self {
        Self { led_term: term, backoff_ticks: 0, write_ticks: 0, waited_ticks: 0 }
    }

    /// Called when the replica begins to write a new term or vote.
    pub(super) fn begin_election(&mut self, term: Term) {
        let backoff_ticks = match term.saturating_sub(self.led_term) {
            0 | 1 => 0,
            terms => ELECTION_TICKS << (terms - 2).min(3),
        };
        *self = Self { backoff_ticks, ..Self::new(self.led_term) };
    }

    /// Processes a tick without a leader. Returns true if the election timeout stands still.
    pub(super) fn tick(&mut self, is_writing: bool, rank: usize) -> bool {
        if is_writing {
            self.write_ticks += 1;
            return true;
        }
        self.waited_ticks += 1;
        // Even the fastest write may span one tick.
        let delay = self.write_ticks.saturating_sub(1).max(self.backoff_ticks).min(DELAY_TICKS_MAX);
        self.waited_ticks <= delay * (1 + 2 * rank.min(RANK_MAX))
    }
}
