//! Election timing: when a replica campaigns, and when a leader sends heartbeats.
//!
//! After a message of the leader, a replica neither votes nor campaigns for a while: this is its
//! *vote lockout*. A *passive* replica avoids leadership, for example because its disk is slow.
//!
//! ```text
//!  last message of the leader   vote lockout ends   rank 0   1       2     (a tick apart or more)
//!  ├─────────────────────────────────┼───────────────┴───────┴───────┴──────▶
//!  0                                240                                     ms
//! ```
//!
//! Invariants:
//! - Each replica of a shard has a different rank, which determines how long it waits before it
//!   campaigns. So after a leader fails, one replica campaigns while the others still wait. This
//!   avoids split votes without random delays.
//! - The `raft` crate would campaign when the election timeout of a replica expires. If the replica
//!   may not campaign (because of its vote lockout, or because it is passive), this tick is not
//!   passed to the crate. All other ticks are passed to it, also on passive replicas, because the
//!   crate grants votes only after enough ticks without a leader.
//! - Once an election has begun, slow disks lengthen the timeouts (`election_backoff.rs`).
//!
//! Subtlety: the vote lockouts of the replicas do not end at exactly the same time. If the first
//! replica asks for pre-votes when the lockout of another one has not ended, it gets no response.
//! So it asks again after a few ticks. This is harmless, because a pre-vote does not raise the
//! term.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Consensus, ElectionBackoff, Role};
use crate::deliberate_bugs::Bug;
use crate::effect::TICK;

/// The number of ticks between two heartbeats of a leader.
pub const HEARTBEAT_TICKS: usize = 2;
/// An election may start after this number of ticks without a leader. A leader that hears from no
/// majority for this time steps down.
pub(super) const ELECTION_TICKS: usize = 12;
/// All election timeouts are shorter than this number of ticks.
pub(super) const ELECTION_TICKS_MAX: usize = 24;
/// After a message of the leader, a replica grants no votes for this time, in microseconds. This is
/// the vote lockout.
pub const ELECTION_TIMEOUT: u64 = ELECTION_TICKS as u64 * TICK;
/// A passive replica avoids leadership, for example because its disk is slow. It campaigns only if
/// no leader is elected for this many ticks after its election timeout.
const PASSIVE_TICKS: usize = 25;
/// If a replica gets no answer to its request for pre-votes, it asks again after some ticks: the
/// first number, plus a random number up to the second one.
const PRE_VOTE_RETRY_TICKS: (usize, u64) = (3, 3);

const _: () =
    assert!(HEARTBEAT_TICKS * 5 <= ELECTION_TICKS, "a few lost heartbeats must not start an election");

/// The priority of a replica in elections.
#[derive(Debug)]
pub(super) struct ElectionPriority {
    /// The place of this replica in the order in which replicas campaign. The first one has rank 0.
    rank: usize,
    /// True if the replica avoids leadership, for example because its disk is slow.
    passive: bool,
    /// The number of ticks since the election timeout expired. A passive replica, which avoids
    /// leadership, campaigns only when this number reaches `PASSIVE_TICKS`.
    missed_turns: usize,
}

impl ElectionPriority {
    /// Returns the priority of a replica that does not avoid leadership.
    pub(super) fn of(rank: usize) -> Self {
        Self { rank, passive: false, missed_turns: 0 }
    }
}

impl Consensus {
    /// Processes a tick. `beat` is `true` in those ticks in which all leaders on this node send
    /// their heartbeats. So the heartbeats of many shards leave in one message.
    pub fn tick(&mut self, now: u64, beat: bool) {
        if self.unsynced_snapshot.is_some() {
            return;
        }
        if self.leader().is_some() {
            self.backoff = ElectionBackoff::new(self.term());
        } else if self.backoff.tick(!self.unsynced_hard_states.is_empty(), self.priority.rank)
            && !self.lease.bug.is(Bug::ElectionIgnoresDisk)
        {
            return;
        }
        let raft = &self.raw.raft;
        if self.leads() {
            if beat || raft.heartbeat_elapsed() + 1 < HEARTBEAT_TICKS {
                self.raw.tick();
            }
            return self.set_timeout();
        }
        let asks = self.role() == Role::PreCandidate;
        let timeout = if asks { self.pre_vote_retry_ticks() } else { raft.randomized_election_timeout() };
        let due = raft.election_elapsed + 1 >= timeout && raft.promotable();
        if due {
            self.priority.missed_turns += 1;
        } else if self.role() == Role::Follower {
            self.priority.missed_turns = 0;
        }
        // The only voter of a shard leads at once, and the `raft` crate then asserts this.
        let is_log_durable = raft.raft_log.persisted == raft.raft_log.last_index();
        if !due {
            self.raw.tick();
        } else if !self.is_passive() && now >= self.vote_lockout_until && is_log_durable {
            // The `raft` crate returns an error if a committed change of replicas is not applied
            // yet. The replica then tries again after the next timeout.
            let _ = self.raw.campaign();
            self.raw.raft.election_elapsed = 0;
        }
        self.set_timeout();
    }

    /// Sets the place of this replica in the order in which replicas campaign. The first one has
    /// rank 0.
    pub fn set_rank(&mut self, rank: usize) {
        self.priority.rank = rank;
    }

    /// Makes this replica passive (for example because its disk is slow), or active again. A
    /// passive replica follows and votes. It campaigns only if leadership is transferred to it, if
    /// it is the only voter, or if the shard has no leader for a long time. In the last case, it
    /// may be the only replica that can be elected, because the others lack the last entries.
    pub fn set_passive(&mut self, passive: bool) {
        self.priority.passive = passive;
    }

    pub(super) fn is_passive(&self) -> bool {
        self.priority.passive && self.conf.voters.len() > 1 && self.priority.missed_turns < PASSIVE_TICKS
    }

    fn pre_vote_retry_ticks(&self) -> usize {
        PRE_VOTE_RETRY_TICKS.0 + to_usize(self.pseudo_random() % (PRE_VOTE_RETRY_TICKS.1 + 1))
    }

    /// Returns a pseudo-random number that depends only on the seed, the replica, its term and its
    /// role. So a run of the simulator can be repeated exactly.
    fn pseudo_random(&self) -> u64 {
        let role = self.role() as u64;
        let mut key = [0; 32];
        for (at, part) in [self.me.node.0, u64::from(self.shard.0), self.term(), role].into_iter().enumerate()
        {
            key[8 * at..8 * at + 8].copy_from_slice(&part.to_le_bytes());
        }
        xxh3_64_with_seed(&key, self.seed)
    }

    pub(super) fn set_timeout(&mut self) {
        let spread = ELECTION_TICKS_MAX - ELECTION_TICKS - 1;
        let more = match self.priority.rank {
            // A candidate that was not elected waits for a random time.
            _ if self.role() != Role::Follower => to_usize(self.pseudo_random() % spread as u64),
            0 => 0,
            // The delay rises by two ticks for each rank, but only by one from rank 0 to rank 1.
            // One of these two was usually the failed leader, so they rarely compete.
            rank => (2 * rank.min(spread) - 1).min(spread - 1),
        };
        // Even rank 0 waits one tick longer than the minimum. The `raft` crate grants votes only
        // after the minimum, so the other replicas are then ready to vote.
        self.raw.raft.set_randomized_election_timeout(ELECTION_TICKS + 1 + more);
    }
}

fn to_usize(n: u64) -> usize {
    usize::try_from(n).expect("the number is small")
}
