//! The messages that have a row in one group.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use quorate_protocol::id::ConnId;

use super::fair_queue::{Accepts, RowChange};
use super::rows::{Delivery, ServedAt};
use super::share::Share;
use super::shares::Shares;
use super::tenant_queue::{BegunId, TenantQueue};
use super::upcoming::{Lane, Upcoming};
use crate::collections::deque_map::DequeSet;
use crate::collections::multiset::Multiset;
use crate::deliberate_bugs::ActiveBug;
use crate::state::queues::types::{MessageKey, MessageState, Order, Tenant};

#[derive(Default, PartialEq)]
pub(crate) struct GroupDeliveries {
    /// The messages without a tenant.
    queue: TenantQueue,
    /// `None` while no message has a tenant.
    shares: Option<Box<Shares>>,
    /// Without this set, PEEK would have to search among tens of thousands of leased messages.
    unleased: DequeSet<u64>,
    /// The unleased messages that a lower MAXDELIVER could make dead letters: (failures, ID).
    retried: BTreeSet<(u32, u64)>,
    delayed: usize,
    leased: DequeSet<u64>,
    /// The connection of each lease.
    holders: Multiset<ConnId>,
    /// The number of rows in the state `MessageState::Ready`, which has no time.
    untimed: usize,
    /// The number of jobs that have begun, and the leased ones among them.
    begun: usize,
    leased_begun: BTreeSet<BegunId>,
    /// The total length of the option KEY in all rows.
    pub(crate) key_bytes: usize,
    bug: ActiveBug,
}

impl GroupDeliveries {
    pub(super) fn new(key_limit: u32, bug: ActiveBug) -> Self {
        Self { queue: TenantQueue::new(key_limit), bug, ..Self::default() }
    }

    /// The number of ready rows, including those that are held back.
    pub(crate) fn ready(&self) -> usize {
        self.queue.subqueues().ready() + self.shares.as_ref().map_or(0, |shares| shares.ready())
    }

    pub(crate) fn delayed(&self) -> usize {
        self.delayed
    }

    pub(crate) fn leased(&self) -> usize {
        self.leased.len()
    }

    pub(crate) fn holders(&self) -> &Multiset<ConnId> {
        &self.holders
    }

    /// The IDs of the leased messages, beginning with `first`.
    pub(crate) fn leased_from(&self, first: u64) -> impl Iterator<Item = u64> {
        self.leased.range(first..).copied()
    }

    /// The earliest time in a `MessageState::ReadySince`, rounded down. Tenants that are paused or
    /// at a limit do not count.
    pub(crate) fn ready_since_ms(&self) -> Option<u64> {
        self.queue
            .ready_since_ms()
            .into_iter()
            .chain(self.shares.as_ref().and_then(|shares| shares.ready_since_ms()))
            .min()
    }

    /// If rows are ready without a time: an ID that is not higher than theirs.
    pub(crate) fn first_untimed(&self) -> Option<u64> {
        self.unleased().next().filter(|_| self.untimed > 0)
    }

    pub(crate) fn unleased_count(&self) -> usize {
        self.unleased.len()
    }

    pub(crate) fn unleased(&self) -> impl Iterator<Item = u64> {
        self.unleased.range(..).copied()
    }

    /// The ID of the next message to deliver. `new` is the next one that has no row yet.
    pub(crate) fn next(&self, new: Option<u64>, accepts: Accepts) -> Option<u64> {
        let offer = self.queue.subqueues().offer(new, accepts);
        match &self.shares {
            None => offer.map(|(id, _)| id),
            Some(shares) => shares.next(offer, self.leased(), accepts),
        }
    }

    /// See `Deliveries::upcoming`.
    pub(super) fn upcoming<'a>(
        &'a self,
        new: impl Iterator<Item = u64> + 'a,
        row_of: impl Fn(u64) -> Option<&'a Delivery> + Copy + 'a,
    ) -> Upcoming<'a> {
        let messages = self.queue.subqueues().upcoming(new, row_of);
        match &self.shares {
            None => messages,
            Some(shares) => shares.upcoming(Lane { served: self.leased(), messages }, row_of),
        }
    }

    pub(crate) fn begun(&self) -> usize {
        self.begun
    }

    pub(crate) fn leased_begun(&self) -> &BTreeSet<BegunId> {
        &self.leased_begun
    }

    /// The oldest ready jobs that have begun: `count` without a tenant, and `count` of different
    /// tenants that may get a message.
    pub(crate) fn ready_begun(&self, count: usize) -> impl Iterator<Item = BegunId> {
        let of_tenants = self.shares.iter().flat_map(|shares| shares.ready_begun());
        self.queue.ready_begun().iter().take(count).chain(of_tenants.take(count)).copied()
    }

    pub(super) fn count_begun(&mut self, change: impl FnOnce(usize) -> usize) {
        self.begun = change(self.begun);
    }

    pub(super) fn index_begun(&mut self, job: BegunId, row: &Delivery, is_added: bool) {
        if row.is_ready() {
            self.change_queue(row.tenant.as_ref(), |queue| queue.set_ready_begun(job, is_added));
        } else if row.lease().is_some() && is_added {
            self.leased_begun.insert(job);
        } else if row.lease().is_some() {
            self.leased_begun.remove(&job);
        }
    }

    /// The failures and the IDs of the unleased messages that have failed at least `min` times.
    pub(crate) fn failed(&self, min: u32) -> impl Iterator<Item = (u32, u64)> {
        self.retried.range((min, 0)..).copied()
    }

    pub(crate) fn has_tenants(&self) -> bool {
        self.shares.is_some()
    }

    /// Estimates the memory that the tenants take beside their messages.
    pub(crate) fn tenant_bytes(&self) -> usize {
        self.shares.as_ref().map_or(0, |shares| shares.memory_bytes())
    }

    /// The number of tenants that have a message here, and a MAXLEASED.
    pub(crate) fn tenants_with_max_leased(&self) -> usize {
        self.shares.as_ref().map_or(0, |shares| shares.with_max_leased())
    }

    /// Returns `None` if the group has no message of the tenant.
    pub(crate) fn share(&self, tenant: &Tenant) -> Option<&Share> {
        self.named_share(tenant).map(|(_, share)| share)
    }

    pub(super) fn named_share(&self, tenant: &Tenant) -> Option<(&Tenant, &Share)> {
        self.shares.as_ref()?.get(tenant)
    }

    fn queue(&self, tenant: Option<&Tenant>) -> Option<&TenantQueue> {
        tenant.map_or(Some(&self.queue), |tenant| self.share(tenant)?.queue())
    }

    /// The lowest ID from `from` on of a message with this tenant and key.
    pub(crate) fn next_with_key(&self, tenant: Option<&Tenant>, key: &MessageKey, from: u64) -> Option<u64> {
        self.queue(tenant)?.subqueues().next_with_key(key, from)
    }

    /// Returns true if the KEYLIMIT holds back a ready message.
    pub(crate) fn waits_for_key(&self, id: u64, row: &Delivery) -> bool {
        let queue = self.queue(row.tenant.as_ref());
        queue.zip(row.key.as_ref()).is_some_and(|(queue, key)| queue.subqueues().waits_for_key(id, key))
    }

    /// Creates the share if necessary.
    pub(super) fn change_share<R>(&mut self, tenant: &Tenant, change: impl FnOnce(&mut Share) -> R) -> R {
        self.shares.get_or_insert_default().change(
            tenant,
            (self.queue.subqueues().key_limit(), self.bug),
            change,
        )
    }

    pub(super) fn change_queue<R>(
        &mut self,
        tenant: Option<&Tenant>,
        change: impl FnOnce(&mut TenantQueue) -> R,
    ) -> R {
        match tenant {
            None => change(&mut self.queue),
            Some(tenant) => self.change_share(tenant, |share| change(share.queue_mut())),
        }
    }

    pub(super) fn change_shares(&mut self, change: impl Fn(&mut Share)) {
        if let Some(shares) = &mut self.shares {
            shares.change_all(self.bug, &change);
        }
    }

    pub(super) fn set_key_limit(&mut self, limit: u32) {
        if self.queue.subqueues().key_limit() != limit {
            self.queue.subqueues_mut().set_key_limit(limit);
            self.change_shares(|share| share.set_key_limit(limit));
        }
    }

    /// Sets when a tenant, or the messages without one, were last served. The group must have
    /// tenants.
    pub(super) fn set_last_served(&mut self, tenant: Option<&Tenant>, served_at: ServedAt) {
        match tenant {
            Some(tenant) => self.change_share(tenant, |share| share.set_last_served(served_at)),
            None => self.shares.get_or_insert_default().set_others_last_served(served_at),
        }
    }

    /// Removes the share of a tenant if it has no messages, and then returns true.
    pub(super) fn remove_share_if_empty(&mut self, tenant: &Tenant) -> bool {
        let is_empty = self.share(tenant).is_some_and(|share| share.len() == 0);
        if let Some(shares) = self.shares.as_mut().filter(|_| is_empty) {
            shares.remove(tenant);
            self.shares.take_if(|shares| shares.is_empty());
        }
        is_empty
    }

    pub(super) fn add(&mut self, id: u64, delivery: &Delivery) {
        match &delivery.tenant {
            None => self.queue.add(id, delivery),
            Some(tenant) => self.change_share(tenant, |share| share.add(id, delivery)),
        }
        match delivery.state {
            MessageState::Ready => self.untimed += 1,
            MessageState::ReadySince(_) => {}
            MessageState::Delayed(_) | MessageState::Scheduled(_) => self.delayed += 1,
            MessageState::Leased(ref lease) => {
                self.leased.insert(id);
                self.holders.insert(lease.conn);
                // `Deliveries::lease` replaces the row of a ready message without `remove`.
                return self.remove_unleased(id, delivery);
            }
        }
        self.unleased.insert(id);
        self.retried.extend(delivery.is_retried.then_some((delivery.failures, id)));
    }

    /// Called after `add` of a new lease. `ready` is the earlier row, if the message had one.
    pub(super) fn serve(
        &mut self,
        id: u64,
        order: &Order,
        ready: Option<&Delivery>,
        at: ServedAt,
    ) -> RowChange {
        self.untimed -= usize::from(ready.is_some_and(|row| row.state == MessageState::Ready));
        self.change_queue(order.tenant.as_ref(), |queue| queue.serve(id, order, ready, at))
    }

    pub(super) fn remove(&mut self, id: u64, delivery: &Delivery) -> RowChange {
        self.remove_unleased(id, delivery);
        match delivery.state {
            MessageState::Ready => self.untimed -= 1,
            MessageState::ReadySince(_) => {}
            MessageState::Delayed(_) | MessageState::Scheduled(_) => self.delayed -= 1,
            MessageState::Leased(ref lease) => {
                self.leased.remove(&id);
                self.holders.remove(lease.conn);
            }
        }
        let Some(tenant) = &delivery.tenant else { return self.queue.remove(id, delivery) };
        self.change_share(tenant, |share| share.remove(id, delivery))
    }

    fn remove_unleased(&mut self, id: u64, delivery: &Delivery) {
        if self.unleased.remove(&id) && delivery.is_retried {
            self.retried.remove(&(delivery.failures, id));
        }
    }

    /// Moves all data out, so that its memory can be freed in slices.
    pub(super) fn into_items(self) -> impl Iterator<Item = u64> + Send + 'static {
        let queues =
            self.queue.into_items().chain(self.shares.into_iter().flat_map(|shares| shares.into_items()));
        let ids = self.unleased.into_keys().chain(self.leased.into_keys());
        queues.chain(ids).chain(self.retried.into_iter().map(|(_, id)| id))
    }
}
