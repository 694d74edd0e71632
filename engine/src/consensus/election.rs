//! Election timing: when a replica campaigns, and when a leader sends heartbeats.
//!
//! After a message of the leader, a replica neither votes nor campaigns for a while: this is its
//! *vote lockout*. A *passive* replica avoids leadership, for example because its disk is slow.
//!
//! ```text
//!  last message of the leader   vote lockout ends   rank 0   1       2     (a tick apart or more)
//!  ├─────────────────────────────────┼───────────────┴───────┴───────┴──────▶
//!  0                                240 ms, or more on slow links (`Timing`)
//! ```
//!
//! Invariants:
//! - Each replica of a shard has a different rank, which determines how long it waits before it
//!   campaigns. So after a leader fails, one replica campaigns while the others still wait. This
//!   avoids split votes without random delays.
//! - If a round trip is longer than the distance of two ranks, requests for pre-votes cross. Then
//!   the worse replica gives way, so only one raises the term.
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

use quorate_protocol::id::{NodeId, ShardId, Term};
use raft::eraftpb::Message;
use raft::{RawNode, StateRole};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::election_backoff::ElectionBackoff;
use super::log::Log;
use super::role::Role;
use super::setup::Setup;
use super::timeouts::{ELECTION_TICKS, ELECTION_TICKS_MAX, HEARTBEAT_TICKS};
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::journal::Configuration;
use crate::shard_time::TICK;
use crate::timing::{ELECTION_TIMEOUT, Timing};

/// A passive replica campaigns only if no leader is elected for this many ticks after its timeout.
const PASSIVE_TICKS: usize = 25;
/// If a replica gets no answer to its request for pre-votes, it asks again after some ticks: the
/// first number, plus a random number up to the second one.
const PRE_VOTE_RETRY_TICKS: (usize, u64) = (3, 3);

#[derive(Debug)]
pub(super) struct ElectionTimer {
    seed: u64,
    node: NodeId,
    shard: ShardId,
    rank: usize,
    is_passive: bool,
    /// The number of ticks since the election timeout expired.
    overdue_ticks: usize,
    vote_lockout_until: u64,
    pub(super) timing: Timing,
    /// The ticks of the present timeout that the `raft` crate has not counted.
    uncounted_ticks: u64,
    /// The term in which this replica has let another one campaign, and until when.
    given_way: Option<(Term, u64)>,
    backoff: ElectionBackoff,
    bug: ActiveBug,
}

impl ElectionTimer {
    pub(super) fn new(now: u64, setup: &Setup) -> Self {
        Self {
            seed: setup.seed,
            node: setup.me.node,
            shard: setup.shard,
            rank: setup.rank,
            is_passive: false,
            overdue_ticks: 0,
            vote_lockout_until: if setup.is_new { 0 } else { now + ELECTION_TIMEOUT },
            timing: Timing::default(),
            uncounted_ticks: 0,
            given_way: None,
            backoff: ElectionBackoff::new(setup.hard.term),
            bug: ActiveBug::default(),
        }
    }

    pub(super) fn set_bug(&mut self, bug: ActiveBug) {
        self.bug = bug;
        if bug.is(Bug::VoteLockoutForgotten) {
            self.vote_lockout_until = 0;
        }
    }

    pub(super) fn set_rank(&mut self, rank: usize) {
        self.rank = rank;
    }

    pub(super) fn set_passive(&mut self, is_passive: bool) {
        self.is_passive = is_passive;
    }

    pub(super) fn extend_vote_lockout(&mut self, until: u64) {
        self.vote_lockout_until = self.vote_lockout_until.max(until);
    }

    pub(super) fn may_vote(&self, now: u64) -> bool {
        now >= self.vote_lockout_until
    }

    pub(super) fn may_campaign(&self, now: u64, conf: &Configuration) -> bool {
        let passive_ticks = PASSIVE_TICKS + to_usize(self.timing.extra_us() / TICK);
        let waits = self.is_passive && conf.voters.len() > 1 && self.overdue_ticks < passive_ticks;
        !waits && self.may_vote(now)
    }

    /// The rank that a request for pre-votes carries.
    pub(super) fn announced_rank(&self) -> u8 {
        if self.is_passive { u8::MAX } else { u8::try_from(self.rank).unwrap_or(u8::MAX) }
    }

    /// Called with a request for pre-votes. If its sender can win, this replica does not campaign
    /// for a while. It waits once in a term, because the sender may be unable to receive.
    pub(super) fn give_way(&mut self, now: u64, request: &Message, raw: &mut RawNode<Log>) {
        let (raft, term) = (&raw.raft, raw.raft.term);
        let (own_log, other_log) =
            ((raft.raft_log.last_term(), raft.raft_log.last_index()), (request.log_term, request.index));
        let is_before = (request.context.first(), request.from) < (Some(&self.announced_rank()), raft.id);
        let gives_way = match raft.state {
            StateRole::Follower => other_log >= own_log,
            StateRole::PreCandidate => other_log > own_log || (other_log == own_log && is_before),
            StateRole::Candidate | StateRole::Leader => false,
        };
        if gives_way && request.term > term && self.given_way.is_none_or(|(given, _)| given < term) {
            self.given_way = Some((term, self.timing.with_round_trips(now + 2 * TICK, 1)));
            if raft.state == StateRole::PreCandidate {
                raw.raft.become_follower(term, 0);
                raw.raft.election_elapsed = ELECTION_TICKS_MAX;
            }
        }
    }

    /// The timeout of the `raft` crate is fixed. So for a longer one, its count stays at 1 for a
    /// while. A count of 0 shows that the crate has begun a new timeout.
    fn pass_tick(&mut self, raw: &mut RawNode<Log>) {
        let is_stretched =
            raw.raft.state != StateRole::PreCandidate && self.uncounted_ticks * TICK < self.timing.extra_us();
        match raw.raft.election_elapsed {
            0 => self.uncounted_ticks = 0,
            1 if is_stretched => {
                raw.raft.election_elapsed = 0;
                self.uncounted_ticks += 1;
            }
            _ => {}
        }
        raw.tick();
    }

    /// Called when the replica begins to write a new term or vote.
    pub(super) fn begin_election(&mut self, term: Term) {
        self.backoff.begin_election(term);
    }

    pub(super) fn await_slow_votes(&mut self) {
        self.backoff.await_slow_votes();
    }

    /// Passes a tick to the `raft` crate, or holds it back, or campaigns.
    pub(super) fn tick(
        &mut self,
        now: u64,
        beat: bool,
        is_writing_vote: bool,
        conf: &Configuration,
        raw: &mut RawNode<Log>,
    ) {
        let raft = &raw.raft;
        if !self.may_vote(now) {
            self.given_way = None;
        }
        if raft.leader_id != 0 {
            self.backoff = ElectionBackoff::new(raft.term);
        } else if self.backoff.tick(is_writing_vote, self.rank) && !self.bug.is(Bug::ElectionIgnoresDisk) {
            return;
        }
        let timeout = match raft.state {
            StateRole::Leader => {
                if beat || raft.heartbeat_elapsed() + 1 < HEARTBEAT_TICKS {
                    self.pass_tick(raw);
                }
                return self.set_timeout(raw);
            }
            StateRole::PreCandidate => {
                PRE_VOTE_RETRY_TICKS.0 + to_usize(self.pseudo_random(raw) % (PRE_VOTE_RETRY_TICKS.1 + 1))
            }
            StateRole::Follower | StateRole::Candidate => raft.randomized_election_timeout(),
        };
        let is_due = raft.election_elapsed + 1 >= timeout && raft.promotable();
        if is_due {
            self.overdue_ticks += 1;
        } else if raft.state == StateRole::Follower {
            self.overdue_ticks = 0;
        }
        // The only voter of a shard leads at once, and the `raft` crate then asserts this.
        let is_log_durable = raft.raft_log.persisted == raft.raft_log.last_index();
        let gives_way = self.given_way.is_some_and(|(_, until_us)| now < until_us);
        if !is_due {
            self.pass_tick(raw);
        } else if self.may_campaign(now, conf) && is_log_durable && !gives_way {
            // The `raft` crate returns an error if a committed change of replicas is not applied
            // yet. The replica then tries again after the next timeout.
            let _ = raw.campaign();
            raw.raft.election_elapsed = 0;
        }
        self.set_timeout(raw);
    }

    /// Returns a pseudo-random number that depends only on the seed, the replica, its term and its
    /// role. So a run of the simulator can be repeated exactly.
    fn pseudo_random(&self, raw: &RawNode<Log>) -> u64 {
        let parts =
            [self.node.0, u64::from(self.shard.0), raw.raft.term, Role::from_raw(raw.raft.state) as u64];
        xxh3_64_with_seed(parts.map(u64::to_le_bytes).as_flattened(), self.seed)
    }

    /// Replaces the random election timeout that the `raft` crate may have chosen.
    pub(super) fn set_timeout(&self, raw: &mut RawNode<Log>) {
        let spread = ELECTION_TICKS_MAX - ELECTION_TICKS - 1;
        let more = match self.rank {
            // A candidate that was not elected waits for a random time.
            _ if raw.raft.state != StateRole::Follower => to_usize(self.pseudo_random(raw) % spread as u64),
            0 => 0,
            // The delay rises by two ticks for each rank, but only by one from rank 0 to rank 1.
            // One of these two was usually the failed leader, so they rarely compete.
            rank => (2 * rank.min(spread) - 1).min(spread - 1),
        };
        // Even rank 0 waits one tick longer than the minimum. The `raft` crate grants votes only
        // after the minimum, so the other replicas are then ready to vote.
        raw.raft.set_randomized_election_timeout(ELECTION_TICKS + 1 + more);
    }
}

fn to_usize(n: u64) -> usize {
    usize::try_from(n).expect("the number is small")
}
