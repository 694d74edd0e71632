//! The leader lease: while it lasts, no other replica can become leader. So the leader can answer
//! reads from its own state without asking the others.
//!
//! ```text
//!  leader    sent s ─────┬──────────────── LEASE ───────────────▶ s + LEASE
//!                        ▼ received             ▲ s comes back
//!  replica               ├────────── vote lockout: ELECTION_TIMEOUT ─────────▶ votes for no other
//! ```
//!
//! Every heartbeat and append contains the time `s` at which the leader sent it, by the clock of
//! the leader. When a replica receives it, its vote lockout starts: it votes for no other replica
//! for a while. Its response contains the newest `s` that it has received. So the leader knows that
//! this lockout started after `s`. The lease starts at the newest `s` that a quorum has returned.
//! So the lease is correct even if responses are late, lost or out of order.
//!
//! On slow links, a replica keeps a longer lockout, and says so in its response (`Promise`). The
//! leader relies on what each replica has promised, so the replicas need not agree on a length.
//!
//! Invariants:
//! - A lease ends before the vote lockouts of a quorum end, whichever clock measures it or its rest
//!   (`clock_rates.rs`). So a cache lease may be as long as the rest of the leader lease.
//! - While the voters change (a joint configuration), a new lease needs responses from a quorum of
//!   the old voters and from one of the new voters. A lease from before the change remains valid,
//!   because an election still needs the old voters, and their vote lockouts prevent it. The change
//!   is completed (`Leave`) only when the vote lockouts of the new voters last as long as every
//!   earlier lease. A new incarnation of a replica is a different voter here, because it has no
//!   vote lockout yet.
//! - A leader that has started a leadership transfer gets no more lease in that term. The vote
//!   requests of a transfer ignore vote lockouts, and may arrive late. So another replica could
//!   become leader at any time.
//!
//! Sources: Gray & Cheriton, "Leases", SOSP 1989; Ongaro, "Consensus: Bridging Theory and
//! Practice", 2014, §6.4.1.

use alloc::collections::BTreeMap;
use quorate_protocol::id::{Replica, Term};
use smallvec::SmallVec;

use super::raft_conversion::raw_id;
use crate::clock_rates::{lengthened, shortened};
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::journal::Configuration;
use crate::timing::{ELECTION_TIMEOUT, ELECTION_TIMEOUT_MAX};

/// The shortest leader lease, in microseconds. The other replicas grant no votes for
/// `ELECTION_TIMEOUT` after a message of the leader.
pub const LEASE: u64 = shortened(ELECTION_TIMEOUT);

/// A vote lockout that has begun after a message of the leader.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Promise {
    /// When the leader sent the message, by its own clock. 0 stands for no promise.
    pub(super) sent_us: u64,
    /// By how much the lockout is longer than `ELECTION_TIMEOUT`.
    pub(super) extra_us: u64,
}

impl Promise {
    fn lease_end_us(self) -> u64 {
        let extra_us = shortened(self.extra_us.min(ELECTION_TIMEOUT_MAX));
        if self.sent_us == 0 { 0 } else { self.sent_us + LEASE + extra_us }
    }
}

/// What the responses of a replica have told its leader.
#[derive(Debug, Clone, Copy, Default)]
struct Answers {
    /// When the leader sent the newest message that the replica has answered.
    sent_us: u64,
    lease_end_us: u64,
}

/// What a replica records about leader leases: as the leader, about its own lease, and as a
/// follower, about the messages of the leader.
#[derive(Debug, Default)]
pub(super) struct LeaderLease {
    /// The term to which the fields below belong, except the two ends.
    term: Term,
    /// On a follower: the leader, and the promise after its newest message.
    received: (u64, Promise),
    /// On the leader: the responses of each replica.
    answered: BTreeMap<u64, Answers>,
    /// True if this replica leads and has started a leadership transfer. It then gets no more lease
    /// in this term.
    given_up: bool,
    /// The time until which any node may answer reads under a lease of this replica, from this term
    /// or an earlier one.
    relied_on_until: u64,
    /// The same for the leases from before the last change of the voters.
    former_leases_until: u64,
    bug: ActiveBug,
}

impl LeaderLease {
    pub(super) fn set_bug(&mut self, bug: ActiveBug) {
        self.bug = bug;
    }

    /// Resets the data of the former term, if the term has changed.
    fn enter_term(&mut self, term: Term) {
        if self.term != term {
            self.term = term;
            self.received = Default::default();
            self.given_up = false;
            self.answered.clear();
        }
    }

    /// On a follower: notes a message of the leader of a term. The caller has begun the lockout.
    pub(super) fn received(&mut self, term: Term, leader: u64, promise: Promise) {
        self.enter_term(term);
        if self.received.0 != leader || promise.sent_us > self.received.1.sent_us {
            self.received = (leader, promise);
        }
    }

    /// On a follower: returns the promise for a response to the leader.
    pub(super) fn echo(&self, term: Term, leader: u64) -> Promise {
        if (self.term, self.received.0) == (term, leader) { self.received.1 } else { Promise::default() }
    }

    /// On the leader: notes the response of a replica.
    pub(super) fn answered(&mut self, term: Term, replica: u64, promise: Promise) {
        self.enter_term(term);
        let answers = self.answered.entry(replica).or_default();
        answers.sent_us = answers.sent_us.max(promise.sent_us);
        answers.lease_end_us = answers.lease_end_us.max(promise.lease_end_us());
    }

    fn answers_of(&self, replica: Replica) -> Answers {
        self.answered.get(&raw_id(replica)).copied().unwrap_or_default()
    }

    /// On the leader: returns the time at which it sent the newest message that this replica has
    /// answered in this term. 0 if the replica has not answered yet.
    pub(super) fn answer_of(&self, replica: Replica) -> u64 {
        self.answers_of(replica).sent_us
    }

    /// On the leader `me`: returns the end of the lease that it may rely on from now on, if any.
    /// `own` is what it can promise itself now.
    pub(super) fn take(
        &mut self,
        own: Promise,
        term: Term,
        me: Replica,
        conf: &Configuration,
    ) -> Option<u64> {
        self.enter_term(term);
        if self.given_up {
            return None;
        }
        let until = Some(self.end(own, me, conf)).filter(|until| *until > own.sent_us)?;
        self.relied_on_until = self.relied_on_until.max(own.sent_us + lengthened(until - own.sent_us));
        Some(until)
    }

    pub(super) fn relied_on_until(&self) -> u64 {
        self.relied_on_until
    }

    pub(super) fn note_change_of_voters(&mut self) {
        self.former_leases_until = self.relied_on_until;
    }

    fn end(&self, own: Promise, me: Replica, conf: &Configuration) -> u64 {
        let end_of = |replica: &Replica| {
            if *replica == me { own.lease_end_us() } else { self.answers_of(*replica).lease_end_us }
        };
        let quorum_of = |replicas: &[Replica]| {
            let mut ends: SmallVec<u64, 7> = replicas.iter().map(end_of).collect();
            ends.sort_unstable();
            // A majority of the replicas has promised `ends[at]` or more.
            ends.len().checked_sub(ends.len() / 2 + 1).map_or(0, |at| ends[at])
        };
        // The leader keeps a lockout for each lease, so its own promise is a limit too.
        let mut end = quorum_of(&conf.voters).min(own.lease_end_us());
        if conf.is_joint() {
            end = end.min(quorum_of(&conf.outgoing));
        }
        if self.bug.is(Bug::LeaderLeaseIgnoresSlew) && end > 0 {
            end += ELECTION_TIMEOUT / 100 * 99 - LEASE;
        }
        if self.bug.is(Bug::LeaseTooLong) && end > 0 { end + 2 * LEASE } else { end }
    }

    /// Makes the leader take no more lease in this term.
    pub(super) fn give_up(&mut self, term: Term) {
        self.enter_term(term);
        self.given_up = !self.bug.is(Bug::LeaseKeptInTransfer);
    }

    pub(super) fn is_given_up(&self, term: Term) -> bool {
        self.given_up && self.term == term
    }

    /// Returns true if the vote lockouts of the voters last as long as every lease from before
    /// their last change.
    pub(super) fn is_respected_by(&self, own: Promise, me: Replica, conf: &Configuration) -> bool {
        own.sent_us.max(self.end(own, me, conf)) >= self.former_leases_until
    }
}
