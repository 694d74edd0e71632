//! The leader lease: while it lasts, no other replica can become leader. So the leader can answer
//! reads from its own state without asking the others.
//!
//! ```text
//!  leader    sent s ─────┬──────────────── LEASE ───────────────▶ s + LEASE
//!                        ▼ received             ▲ s comes back
//!  replica               ├────────── vote lockout: ELECTION_TIMEOUT ─────────▶ votes for no other replica
//! ```
//!
//! Every heartbeat and append contains the time `s` at which the leader sent it, by the clock of
//! the leader. When a replica receives it, its vote lockout starts: it votes for no other replica
//! for a while. Its response contains the newest `s` that it has received. So the leader knows that
//! this lockout started after `s`. The lease starts at the newest `s` that a quorum has returned.
//! So the lease is correct even if responses are late, lost or out of order.
//!
//! Invariants:
//! - A lease ends before the vote lockouts of a quorum end, even if clocks drift; see `LEASE`.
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

use alloc::vec::Vec;
use quorate_protocol::id::{Replica, Term};

use super::raft_conversion::raw_id;
use super::timeouts::ELECTION_TIMEOUT;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::journal::Configuration;
use crate::shard_time::TICK;

/// The duration of a leader lease in microseconds. The other replicas grant no votes for
/// `ELECTION_TIMEOUT` after a message of the leader. The lease is shorter by one tick, and by 1 %
/// because clocks may drift.
pub const LEASE: u64 = (ELECTION_TIMEOUT - TICK) / 100 * 99;

/// What a replica records about leader leases: as the leader, about its own lease, and as a
/// follower, about the messages of the leader.
#[derive(Debug, Default)]
pub(super) struct LeaderLease {
    /// The term to which the fields below belong, except `until`.
    term: Term,
    /// On a follower: the leader, and the time at which it sent its newest message, by the clock of
    /// the leader.
    received: (u64, u64),
    /// On the leader: for each replica, the time at which the leader sent the newest message that
    /// the replica has answered. The replica returns this time in its response.
    answered: Vec<(u64, u64)>,
    /// True if this replica leads and has started a leadership transfer. It then gets no more lease
    /// in this term.
    given_up: bool,
    /// The time until which this replica may have answered reads under a lease, in this term or an
    /// earlier one.
    until: u64,
    bug: ActiveBug,
}

impl LeaderLease {
    pub(super) fn set_bug(&mut self, bug: ActiveBug) {
        self.bug = bug;
    }

    /// Resets the data of the former term, if the term has changed.
    fn enter_term(&mut self, term: Term) {
        if self.term != term {
            (self.term, self.received, self.given_up) = (term, (0, 0), false);
            self.answered.clear();
        }
    }

    /// On a follower: records a message that the leader of a term sent at `sent`, by the clock of
    /// the leader. The caller has already made sure that this replica grants no votes for a while.
    pub(super) fn received(&mut self, term: Term, leader: u64, sent: u64) {
        self.enter_term(term);
        let before = if self.received.0 == leader { self.received.1 } else { 0 };
        self.received = (leader, before.max(sent));
    }

    /// On a follower: returns the time at which the leader sent the newest message that has arrived
    /// from it. The follower returns this time to the leader in its response. 0 if no message has
    /// arrived.
    pub(super) fn echo(&self, term: Term, leader: u64) -> u64 {
        if (self.term, self.received.0) == (term, leader) { self.received.1 } else { 0 }
    }

    /// On the leader: records that a replica has responded to a message that this leader sent at
    /// `sent`.
    pub(super) fn answered(&mut self, term: Term, replica: u64, sent: u64) {
        self.enter_term(term);
        match self.answered.iter_mut().find(|(other, _)| *other == replica) {
            Some((_, before)) => *before = sent.max(*before),
            None => self.answered.push((replica, sent)),
        }
    }

    /// On the leader: returns the time at which it sent the newest message that this replica has
    /// answered in this term. 0 if the replica has not answered yet.
    pub(super) fn answer_of(&self, replica: Replica) -> u64 {
        let id = raw_id(replica);
        self.answered.iter().find(|(other, _)| *other == id).map_or(0, |(_, sent)| *sent)
    }

    /// On the leader `me`: returns the end of the lease that it may rely on from now on, if any.
    pub(super) fn take(&mut self, now: u64, term: Term, me: Replica, conf: &Configuration) -> Option<u64> {
        self.enter_term(term);
        if self.given_up {
            return None;
        }
        let until = Some(self.end(now, me, conf)).filter(|until| *until > now)?;
        self.until = self.until.max(until);
        Some(until)
    }

    fn end(&self, now: u64, me: Replica, conf: &Configuration) -> u64 {
        let quorum_of = |replicas: &[Replica]| {
            let mut answers: Vec<u64> = replicas
                .iter()
                .map(|replica| if *replica == me { now } else { self.answer_of(*replica) })
                .collect();
            answers.sort_unstable();
            // The times are sorted. So a majority of the replicas has answered a message that the
            // leader sent at `answers[at]` or later.
            answers.len().checked_sub(answers.len() / 2 + 1).map_or(0, |at| answers[at])
        };
        let mut sent = quorum_of(&conf.voters);
        if conf.is_joint() {
            sent = sent.min(quorum_of(&conf.outgoing));
        }
        if self.bug.is(Bug::LeaseTooLong) && sent > 0 {
            return sent + 3 * LEASE;
        }
        if sent == 0 { 0 } else { sent + LEASE }
    }

    /// Makes the leader take no more lease in this term.
    pub(super) fn give_up(&mut self, term: Term) {
        self.enter_term(term);
        self.given_up = !self.bug.is(Bug::LeaseKeptInTransfer);
    }

    pub(super) fn is_given_up(&self, term: Term) -> bool {
        self.given_up && self.term == term
    }

    /// Returns true if the vote lockouts of the voters last as long as every lease taken so far.
    pub(super) fn is_respected_by(&self, now: u64, me: Replica, conf: &Configuration) -> bool {
        now >= self.until || self.end(now, me, conf) >= self.until
    }
}
