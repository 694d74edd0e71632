//! The cache leases that the leader of a shard grants to nodes. While a node has a lease, it may
//! cache keys of the shard.
//!
//! Leases end within the leader lease. Before the leader transfers its leadership, it recalls all
//! of them.
//!
//! Invariants:
//! - No lease is longer than the rest of the leader lease. A node stops using its lease earlier
//!   than the leader considers it ended, even if its clock is slower.
//! - A node renews a lease by naming its epoch. A node without a lease names no epoch. It gets the
//!   lease that the directory still contains for it, or a new one. The leader rejects a request
//!   that names any other epoch.
//! - An expired lease is never granted again, because each new lease gets a higher epoch.
//! - If a node has not answered an invalidation or a notification in time, the leader does not
//!   renew its lease. Before that, a renewal is safe: the write waits for the answer, or for the
//!   end of the renewed lease.

use alloc::vec::Vec;
use quorate_protocol::cache::{CacheMessage, LeaseGranted, LeaseName, LeaseRequest};
use quorate_protocol::id::{Boot, NodeId};

use super::{Directory, GrantedLease, Holder};
use crate::cache::answer_times::overdue_after_us;
use crate::clock_rates::lengthened;
use crate::deliberate_bugs::Bug;
use crate::effect::TICK;
use quorate_protocol::cache::LeaseClaim;

/// The leader does not grant a cache lease that would be shorter than this, because the node could
/// hardly use it.
const LEASE_MIN_US: u64 = TICK;

impl Directory {
    /// Returns the time at which the last cache lease ends if all clocks run at the same rate.
    #[must_use]
    pub fn relied_on_until(&self) -> u64 {
        self.leases.values().map(|lease| lease.leader_until).max().unwrap_or(0)
    }

    /// Returns the epoch of the cache lease of a node that has sent a read. If the read requests a
    /// lease, grants it first.
    pub fn epoch_for(
        &mut self,
        now: u64,
        leader_until: u64,
        (node, boot): (NodeId, Boot),
        claim: LeaseClaim,
    ) -> Option<u64> {
        let sent = match claim {
            LeaseClaim::Held { epoch } => return Some(epoch),
            LeaseClaim::Requested { sent_us } => sent_us,
        };
        let want = LeaseRequest { lease: self.lease_name(0), boot, sent, watch: false };
        self.handle_lease_request(now, leader_until, node, want, false)
    }

    /// Grants or renews a lease if this is allowed, and returns its epoch. `is_message` is true if
    /// the request came in a cache message, and false if it came with a read. Only a cache message
    /// says whether the node wants notifications of writes.
    pub(super) fn handle_lease_request(
        &mut self,
        now: u64,
        leader_until: u64,
        from: NodeId,
        want: LeaseRequest,
        is_message: bool,
    ) -> Option<u64> {
        self.end_expired_leases(now);
        let leader_until = leader_until + if self.bug.is(Bug::LeaseBeyondHome) { 10 * TICK } else { 0 };
        let oldest = self.unanswered.values().find(|open| open.node == from);
        let owes_answer = oldest.is_some_and(|open| now >= open.since_us + overdue_after_us(self.timing))
            || self.watchers.is_overdue(from, now, self.timing);
        // A node whose lease was recalled must return it first. Otherwise the node would get the
        // same lease again. Under this lease, it could then cache an old value, if the grant for it
        // arrives late.
        if self.recalling || self.is_recalled_from(from) || owes_answer || leader_until < now + LEASE_MIN_US {
            return None;
        }
        let known = self.leases.get(&from).filter(|lease| lease.boot == want.boot);
        let epoch = match known {
            Some(lease) if lease.epoch == want.lease.epoch => lease.epoch,
            // The node asks for a new lease, although the directory contains one. The answer was
            // lost, or the node has dropped the lease. So the leader grants the same lease again.
            Some(lease) if want.lease.epoch == 0 => lease.epoch,
            Some(_) => return None,
            None if self.leases.contains_key(&from) => return None,
            None if self.bug.is(Bug::ExpiredLeaseRenewed) && want.lease.epoch > 0 => want.lease.epoch,
            None if want.lease.epoch > 0 => return None,
            None => {
                self.next_epoch += 1;
                self.next_epoch
            }
        };
        let length = leader_until - now;
        let ignores_slew = self.bug.is(Bug::CacheLeaseIgnoresSlew);
        let until = now + if ignores_slew { length / 99 * 100 } else { lengthened(length) };
        // A renewal may end before an earlier grant, which the node may still use.
        let until = known.map_or(until, |lease| lease.until.max(until));
        let leader_until = known.map_or(leader_until, |lease| lease.leader_until.max(leader_until));
        self.leases.insert(from, GrantedLease { boot: want.boot, epoch, until, leader_until });
        if self.bug.is(Bug::RenewalAnswersInvalidation) {
            self.stop_awaiting(from);
        }
        let LeaseRequest { boot, sent, .. } = want;
        let watch = if is_message {
            self.watchers.set_watching(from, boot, epoch, sent, want.watch)
        } else {
            self.watchers.is_notified(from, epoch)
        };
        let granted = LeaseGranted { lease: self.lease_name(epoch), boot, sent, length, watch };
        self.messages.push((from, CacheMessage::Lease(granted)));
        Some(epoch)
    }

    /// Removes expired leases. Writes that waited for the nodes with these leases can continue.
    pub(super) fn end_expired_leases(&mut self, now: u64) {
        while let Some((&node, _)) = self.leases.iter().find(|(_, lease)| lease.until <= now) {
            self.end_lease(node);
        }
    }

    /// Removes the lease of a node, because the lease has ended. The node cannot use its cached
    /// keys any more, so writes do not wait for this node any longer.
    pub(super) fn end_lease(&mut self, node: NodeId) {
        self.leases.remove(&node);
        self.watchers.remove(node);
        self.stop_awaiting(node);
    }

    fn stop_awaiting(&mut self, node: NodeId) {
        let numbers: Vec<u64> =
            self.unanswered.iter().filter(|(_, open)| open.node == node).map(|(number, _)| *number).collect();
        for number in numbers {
            self.handle_answer(number);
        }
    }

    pub(super) fn handle_returned(&mut self, from: NodeId, epoch: u64) {
        if (self.recalling || self.is_recalled_from(from))
            && self.leases.get(&from).is_some_and(|lease| lease.epoch == epoch)
        {
            self.end_lease(from);
        }
    }

    /// Returns true if a node must still return its lease, because of a write of all keys, such as
    /// FLUSHALL.
    pub(super) fn is_recalled_from(&self, node: NodeId) -> bool {
        self.all_closed > 0 && self.unanswered.values().any(|open| open.node == node && open.is_recall())
    }

    /// Asks all nodes to return their cache leases, before this node transfers its leadership.
    /// Until `resume` is called, no node gets a lease.
    pub fn recall(&mut self, now: u64) {
        self.recalling = true;
        self.end_expired_leases(now);
        self.send_recalls();
    }

    pub(super) fn send_recalls(&mut self) {
        for (&node, lease) in &self.leases {
            let name = LeaseName { shard: self.shard, term: self.term, epoch: lease.epoch };
            self.messages.push((node, CacheMessage::Recall(name)));
        }
    }

    /// Returns true if all leases have been returned or have expired.
    #[must_use]
    pub fn is_recalled(&mut self, now: u64) -> bool {
        self.end_expired_leases(now);
        self.leases.is_empty()
    }

    /// Cancels the recall of leases, because the leadership is not transferred. Nodes get leases
    /// again.
    pub fn resume(&mut self) {
        self.recalling = false;
    }

    pub(super) fn is_live(&self, copy: &Holder, now: u64) -> bool {
        self.leases.get(&copy.node).is_some_and(|lease| lease.epoch == copy.epoch && lease.until > now)
    }
}
