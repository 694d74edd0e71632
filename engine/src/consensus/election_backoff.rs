//! Gives an election more time if disks are slow.
//!
//! An election needs two disk writes, one after the other: the candidate's vote, then the votes of
//! the others. A replica that campaigns in the meantime ends this election and begins another one.
//! So the election timeout stands still while the replica writes its vote, and then for a delay.
//!
//! The delay is twice the time that this write took: the disks of a cluster are usually alike, and
//! a vote may wait behind another write. If that is too short, elections fail, and each one doubles
//! the delay. The delay rises with the rank, so that after a split vote one replica is a whole
//! write ahead of the others. A candidate with a fast disk that needs the vote of a stalled one
//! takes the longest delay at once.
//!
//! Invariant: on fast disks, the first election after the loss of a leader is not delayed.

use quorate_protocol::id::Term;

use super::timeouts::ELECTION_TICKS;

/// The limit of the delay for rank 0: about eight seconds. With many shards, a vote can take the
/// time of eight syncs.
const DELAY_TICKS_MAX: usize = 32 * ELECTION_TICKS;
/// The limit of what each rank adds.
const RANK_TICKS_MAX: usize = 16 * ELECTION_TICKS;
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
    /// True if this replica is a candidate, and a vote that it needs waits for a stalled disk.
    awaits_slow_votes: bool,
}

impl ElectionBackoff {
    pub(super) fn new(term: Term) -> Self {
        Self { led_term: term, backoff_ticks: 0, write_ticks: 0, waited_ticks: 0, awaits_slow_votes: false }
    }

    /// Called when the replica begins to write a new term or vote.
    pub(super) fn begin_election(&mut self, term: Term) {
        let backoff_ticks = match term.saturating_sub(self.led_term) {
            0 | 1 => 0,
            terms @ 2..=5 => ELECTION_TICKS << (terms - 2),
            // A replica that was away has missed terms, and these need not have failed.
            _ => (2 * self.backoff_ticks).clamp(8 * ELECTION_TICKS, DELAY_TICKS_MAX),
        };
        *self = Self { backoff_ticks, ..Self::new(self.led_term) };
    }

    /// Lasts until the next election begins.
    pub(super) fn await_slow_votes(&mut self) {
        self.awaits_slow_votes = true;
    }

    /// Processes a tick without a leader. Returns true if the election timeout stands still.
    pub(super) fn tick(&mut self, is_writing: bool, rank: usize) -> bool {
        if is_writing {
            self.write_ticks += 1;
            return true;
        }
        self.waited_ticks += 1;
        // Even the fastest write may span one tick.
        let write_ticks = self.write_ticks.saturating_sub(1);
        let delay_ticks = (2 * write_ticks).max(self.backoff_ticks).min(DELAY_TICKS_MAX);
        let rank_ticks = (2 * write_ticks.max(self.backoff_ticks)).min(RANK_TICKS_MAX);
        self.waited_ticks <= delay_ticks + rank_ticks * rank.min(RANK_MAX)
            || (self.awaits_slow_votes && self.waited_ticks <= DELAY_TICKS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard_time::TICK;

    fn delay_ms(backoff: &mut ElectionBackoff, term: Term) -> u64 {
        backoff.begin_election(term);
        (0..1000).take_while(|_| backoff.tick(false, 0)).count() as u64 * TICK / 1000
    }

    #[test]
    fn only_failed_elections_lead_to_the_longest_delay() {
        let mut backoff = ElectionBackoff::new(0);
        let delays = [1, 2, 3, 4, 5, 6, 7, 8].map(|term| delay_ms(&mut backoff, term));
        assert_eq!(delays, [0, 240, 480, 960, 1920, 3840, 7680, 7680]);
        assert_eq!(delay_ms(&mut ElectionBackoff::new(0), 100), 1920);
    }
}
