//! Adds the state of a cache directory to a fingerprint, with which the model checker compares
//! states. See `cache/model_fingerprint.rs`.
#![cfg(feature = "bugs")]

use alloc::vec::Vec;

use quorate_protocol::cache::CacheMessage;
use quorate_protocol::id::NodeId;

use super::super::model_fingerprint::{Fingerprint, Kind};
use super::{ClosedKey, Directory, GrantedLease, Holder, Holders, KeyMap, Unanswered};
use crate::cache::answer_times::{OVERDUE_AFTER_US, RESEND_AFTER_US};
use crate::deliberate_bugs::Bug;

impl Directory {
    /// Adds the state of the cache directory to a fingerprint.
    pub fn fingerprint(&self, fingerprint: &mut Fingerprint<'_>) {
        let Self {
            shard: _,
            term,
            // Not in the fingerprint: these counters only produce new numbers for leases, for
            // grants, and for writes. Their values do not influence later events.
            next_epoch: _,
            number: _,
            next_write: _,
            leases,
            holders,
            closed,
            all_closed,
            // Not in the fingerprint: these keys are not used any more. They only wait to be
            // freed.
            expired_keys: _,
            waiting,
            unanswered,
            // Not in the fingerprint: it follows from `unanswered`.
            invalidating: _,
            ready,
            recalling,
            messages,
            watchers,
            // Not in the fingerprint: this counter is only shown in statistics.
            invalidations: _,
            timing: _,
            bug: _,
        } = self;
        assert!(ready.is_empty() && messages.is_empty(), "the model takes messages and ready writes at once");
        assert!(watchers.is_empty(), "the model has no clients with CLIENT TRACKING");
        fingerprint.plain(*term);
        fingerprint.plain(*all_closed);
        fingerprint.plain(*recalling);
        for (place, node) in (0..).zip(fingerprint.order) {
            fingerprint.plain(leases.contains_key(node));
            if let Some(GrantedLease { boot, epoch, until, leader_until: _ }) = leases.get(node) {
                fingerprint.plain(boot.0);
                fingerprint.number(Kind::Epoch(place), *epoch);
                fingerprint.remaining(*until);
            }
        }
        add_copies(holders, fingerprint);
        fingerprint.count(closed.len());
        for (key, ClosedKey { writes, writer }) in closed {
            fingerprint.plain(*key);
            fingerprint.plain(*writes);
            fingerprint.node(*writer);
        }
        fingerprint.count(waiting.len());
        for (write, count) in waiting {
            fingerprint.number(Kind::Write, *write);
            fingerprint.count(*count);
        }
        let mut open: Vec<(&u64, &Unanswered)> = unanswered.iter().collect();
        open.sort_unstable_by_key(|(number, open)| (fingerprint.place(Some(open.node)), **number));
        fingerprint.count(open.len());
        for (number, Unanswered { node, message, since_us, sent_us, writes }) in open {
            let place = fingerprint.place(Some(*node));
            fingerprint.plain(place);
            fingerprint.number(Kind::Number(place), *number);
            fingerprint.message(place, message, 0);
            fingerprint.elapsed(*sent_us, RESEND_AFTER_US);
            fingerprint.elapsed(*since_us, OVERDUE_AFTER_US);
            fingerprint.count(writes.len());
            for write in writes {
                fingerprint.number(Kind::Write, *write);
            }
        }
    }

    /// Returns true if a message of this term can still change the cache directory, now or later.
    /// The model checker drops all other messages.
    #[must_use]
    pub fn can_use(&self, from: NodeId, message: &CacheMessage) -> bool {
        match message {
            // The leader never grants the same epoch twice. So a request that names a lease is
            // useless, unless the node has this lease now.
            CacheMessage::LeaseRequest(want) => {
                let epoch = want.lease.epoch;
                epoch == 0
                    || self.bug.is(Bug::ExpiredLeaseRenewed)
                    || self.leases.get(&from).is_some_and(|lease| lease.epoch == epoch)
            }
            CacheMessage::Purged(purged) => self.unanswered.contains_key(&purged.number),
            CacheMessage::Evicted(evicted) => {
                let held = |number: u64| move |copy: &Holder| (copy.node, copy.number) == (from, number);
                let known = |key, number| self.copies(key).iter().any(held(number));
                evicted.keys.iter().any(|(key, number)| known(key, *number))
            }
            _ => true,
        }
    }

    /// Returns true if a node has not answered the invalidation with this number yet.
    #[must_use]
    pub fn awaits_answer(&self, number: u64) -> bool {
        self.unanswered.contains_key(&number)
    }

    /// Returns true if the node has the lease with this epoch.
    #[must_use]
    pub fn has_lease(&self, node: NodeId, epoch: u64) -> bool {
        self.leases.get(&node).is_some_and(|lease| lease.epoch == epoch)
    }
}

/// Adds to the fingerprint which nodes cache which keys.
fn add_copies(holders: &KeyMap<Holders>, fingerprint: &mut Fingerprint<'_>) {
    fingerprint.count(holders.len());
    for (key, copies) in holders.iter() {
        fingerprint.bytes(key);
        let mut copies: Vec<&Holder> = copies.as_slice().iter().collect();
        copies.sort_unstable_by_key(|copy| (fingerprint.place(Some(copy.node)), copy.number));
        fingerprint.count(copies.len());
        for Holder { node, epoch, number, state } in copies {
            let place = fingerprint.place(Some(*node));
            fingerprint.plain(place);
            fingerprint.number(Kind::Epoch(place), *epoch);
            fingerprint.number(Kind::Number(place), *number);
            fingerprint.plain(*state as u8);
        }
    }
}
