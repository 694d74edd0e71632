//! The state of each message in each group, and which message a group delivers next.
//!
//! | file | purpose |
//! |---|---|
//! | `rows.rs` | the state of a message in a group |
//! | `group.rs` | the indexes of one group |
//! | `share.rs` | the messages of one tenant |
//! | `shares.rs` | which tenant is served next |
//! | `tenant_queue.rs`, `fair_queue.rs` | which message of a tenant is next: priorities and keys |
//! | `upcoming.rs` | an estimate of the deliveries after the next one |
//! | `begun.rs` | the jobs that have begun, which come first on a full node |
//! | `suspects.rs`, `blame.rs` | which message is blamed when a consumer vanishes |
//! | `reservations.rs` | which connection finishes its jobs for an isolated message |
//! | `answers.rs` | how an answer prolongs the other leases of its consumer |
//! | `reasons.rs` | why each message has last failed |
//!
//! Invariants:
//! - Each of `rows` is indexed in `groups`. Depending on its state, it is also in `delays`,
//!   `leases` or `scheduled`, in `by_conn` or `detached`, and in `suspects`.
//! - Each key of `reasons`, `crashes` and `survivals` is a key of `rows`.
//! - `last_served` and `tenants_served` have rows only for subqueues and tenants with messages, and
//!   for the main subqueue. So the order is the same after a snapshot is loaded.

mod answers;
mod begun;
mod blame;
mod fair_queue;
mod group;
mod reasons;
mod reservations;
mod rows;
mod share;
mod shares;
mod suspects;
mod tenant_queue;
mod upcoming;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use core::ops::Bound::{Excluded, Unbounded};
use core::ops::RangeInclusive;
use quorate_protocol::id::ConnId;
use quorate_protocol::wire::Added;

use crate::collections::deferred_drop::DeferredDrop;
use crate::collections::deque_map::DequeSet;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::state::ordered_table::{Table, discard};
use crate::state::outcome::Ctx;
use crate::state::queues::types::{
    DeliveryKey, DeliverySeq, GroupNumber, Isolation, MessageLease, MessageState, Order, Reason, Receiver,
    Seniority, Subqueue, Tenant, TenantThrottle,
};
use crate::state::table_id::TableId;
use crate::state::tables::tables;
use answers::Answers;
pub(crate) use blame::{Blame, Case};
pub(crate) use fair_queue::Accepts;
use fair_queue::RowChange;
use group::GroupDeliveries;
use reasons::Reasons;
use reservations::Reservations;
pub(crate) use rows::{Delivery, Evidence, ServedAt, Suspicion};
pub(crate) use share::Share;
pub(crate) use upcoming::Upcoming;

/// See `Deliveries::fetched_by` and `Deliveries::set_stopping`.
const SEARCHED_LEASES_MAX: usize = 4096;

/// Deliveries by the time at which their state ends.
pub(crate) type Timers = DequeSet<(u64, DeliveryKey)>;
/// A subqueue of a group, and its tenant.
pub(crate) type SubqueueKey = (GroupNumber, (Added<Tenant>, Subqueue));

fn subqueue_key(group: GroupNumber, order: &Order) -> SubqueueKey {
    (group, (order.tenant.clone(), order.subqueue()))
}

tables! {
    #[cfg_attr(test, derive(PartialEq))]
    pub(crate) struct Deliveries {
        replicated {
            /// Rising keys leave the nodes of a tree half empty, so large values are in boxes.
            rows: Table<DeliveryKey, Box<Delivery>> = Table::new(TableId::Deliveries),
            last_served: Table<SubqueueKey, ServedAt> = Table::new(TableId::LastServed),
            /// Only while a group has tenants. `None` stands for its messages without one.
            tenants_served: Table<(GroupNumber, Option<Tenant>), ServedAt> = Table::new(TableId::TenantsServed),
            answers: Answers,
            reasons: Reasons,
            crashes: Table<DeliveryKey, u32> = Table::new(TableId::Crashes),
            /// See `Deliveries::count_survival`.
            survivals: Table<DeliveryKey, u32> = Table::new(TableId::Survivals),
            reservations: Reservations,
            /// When delivered suspects begin to linger, and when reservations end, each with the
            /// attempt. A row stays until that time, also if the delivery ends earlier.
            suspect_holds: Table<(u64, DeliveryKey), u32> = Table::new(TableId::SuspectHolds),
        }
        local {
            groups: BTreeMap<GroupNumber, Box<GroupDeliveries>>,
            /// The ends of leases and delays, in shard time.
            delays: Timers,
            /// The leased messages, by the ends of their leases in lease time.
            leases: Timers,
            /// The times of PUB AT, in milliseconds since 1970.
            scheduled: Timers,
            /// The leases that end with their connection, in the order in which it received them.
            by_conn: BTreeMap<ConnId, DequeSet<(DeliverySeq, DeliveryKey)>>,
            /// The other leases, by the connection and the number of their FETCH.
            detached: BTreeSet<(ConnId, u64, DeliveryKey)>,
            /// The leased suspects, also those with a detached lease.
            suspects: BTreeSet<(ConnId, DeliveryKey)>,
            /// The jobs that have begun, and the number of the leased ones.
            seniorities: BTreeMap<DeliveryKey, Seniority>,
            leased_begun: usize,
            /// The sum of `GroupDeliveries::key_bytes`.
            key_bytes: usize,
            /// The sum of `GroupDeliveries::tenant_bytes`.
            tenant_bytes: usize,
            bug: ActiveBug,
        }
    }
}

impl Deliveries {
    pub(crate) fn set_bug(&mut self, bug: ActiveBug) {
        self.bug = bug;
    }

    pub(crate) fn get(&self, key: DeliveryKey) -> Option<&Delivery> {
        self.rows.get(&key).map(Box::as_ref)
    }

    pub(crate) fn row_count(&self) -> usize {
        self.rows.len()
    }

    pub(crate) fn tenant_bytes(&self) -> usize {
        self.tenant_bytes
    }

    pub(crate) fn key_bytes(&self) -> usize {
        self.key_bytes
    }

    pub(crate) fn contains(&self, key: DeliveryKey) -> bool {
        self.rows.contains(&key)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (DeliveryKey, &Delivery)> {
        self.rows.iter().map(|(key, row)| (*key, &**row))
    }

    /// The rows of a group, beginning with the message `first`.
    pub(crate) fn rows_from(&self, group: GroupNumber, first: u64) -> impl Iterator<Item = (u64, &Delivery)> {
        let keys = DeliveryKey { group, id: first }..=DeliveryKey { group, id: u64::MAX };
        self.rows.range(keys).map(|(key, row)| (key.id, &**row))
    }

    pub(crate) fn first_id(&self, group: GroupNumber) -> Option<u64> {
        self.rows_from(group, 0).next().map(|(id, _)| id)
    }

    pub(crate) fn of(&self, group: GroupNumber) -> &GroupDeliveries {
        &self.groups[&group]
    }

    /// Returns true if one of these groups has a message of the tenant.
    pub(crate) fn has_messages_of(&self, groups: &[GroupNumber], tenant: &Tenant) -> bool {
        groups.iter().any(|group| self.of(*group).share(tenant).is_some())
    }

    pub(crate) fn failures(&self, key: DeliveryKey) -> u32 {
        self.get(key).map_or(0, |row| row.failures)
    }

    /// If a message is delayed: the number of its latest delivery.
    pub(crate) fn delayed_attempt(&self, key: DeliveryKey) -> Option<u32> {
        let row = self.get(key)?;
        matches!(row.state, MessageState::Delayed(_) | MessageState::Scheduled(_)).then_some(row.attempt)
    }

    pub(crate) fn delays(&self) -> &Timers {
        &self.delays
    }

    pub(crate) fn lease_ends(&self) -> &Timers {
        &self.leases
    }

    pub(crate) fn scheduled(&self) -> &Timers {
        &self.scheduled
    }

    pub(crate) fn first_scheduled(&self) -> Option<(u64, DeliveryKey)> {
        self.scheduled.first().copied()
    }

    pub(crate) fn first_conn(&self, conns: RangeInclusive<ConnId>) -> Option<ConnId> {
        self.by_conn.range(conns).next().map(|(conn, _)| *conn)
    }

    pub(crate) fn reservations(&self) -> &Reservations {
        &self.reservations
    }

    pub(crate) fn reservations_mut(&mut self) -> &mut Reservations {
        &mut self.reservations
    }

    /// The leases of a connection, also the detached ones.
    fn all_leased_to(&self, conn: ConnId) -> impl Iterator<Item = DeliveryKey> {
        let detached = self.detached.range((conn, 0, DeliveryKey::MIN)..=(conn, u64::MAX, DeliveryKey::MAX));
        self.leased_to(conn).chain(detached.map(|(.., key)| *key))
    }

    pub(crate) fn has_leases(&self, conn: ConnId) -> bool {
        self.all_leased_to(conn).next().is_some()
    }

    pub(crate) fn has_several_leases(&self, conn: ConnId) -> bool {
        self.all_leased_to(conn).nth(1).is_some()
    }

    fn suspects_of(&self, conn: ConnId) -> impl Iterator<Item = (DeliveryKey, &Delivery)> {
        let held =
            self.suspects.range((conn, DeliveryKey::MIN)..).take_while(move |(holder, _)| *holder == conn);
        held.filter_map(|(_, key)| Some((*key, self.get(*key)?)))
    }

    /// The suspect that runs alone, or else the one that a connection has had for the longest time.
    pub(crate) fn first_suspect_of(&self, conn: ConnId) -> Option<DeliveryKey> {
        let rank = |row: &Delivery| (row.isolation() != Isolation::Alone, row.lease().map(|lease| lease.seq));
        self.suspects_of(conn).min_by_key(|(_, row)| rank(row)).map(|(key, _)| key)
    }

    pub(crate) fn leased_to(&self, conn: ConnId) -> impl DoubleEndedIterator<Item = DeliveryKey> {
        self.by_conn.get(&conn).into_iter().flat_map(|leases| leases.range(..)).map(|(_, key)| *key)
    }

    pub(crate) fn leased_to_any(&self, conns: RangeInclusive<ConnId>) -> impl Iterator<Item = DeliveryKey> {
        self.by_conn.range(conns).flat_map(|(conn, _)| self.leased_to(*conn))
    }

    /// Estimates the next deliveries of a group. `new` are the messages that have no row yet.
    pub(crate) fn upcoming<'a>(
        &'a self,
        group: GroupNumber,
        new: impl Iterator<Item = u64> + 'a,
    ) -> Upcoming<'a> {
        self.of(group).upcoming(new, move |id| self.get(DeliveryKey { group, id }))
    }

    pub(crate) fn upcoming_of_tenant(
        &self,
        group: GroupNumber,
        tenant: &Tenant,
    ) -> impl Iterator<Item = (u64, u8)> {
        let share = self.of(group).share(tenant);
        share.into_iter().flat_map(move |share| share.upcoming(move |id| self.get(DeliveryKey { group, id })))
    }

    /// The leases that one FETCH has got. Of those that end with their connection, only the newest
    /// are examined, so that the search is short.
    pub(crate) fn fetched_by(&self, conn: ConnId, request: u64) -> impl Iterator<Item = DeliveryKey> {
        let is_of_request = move |key: &DeliveryKey| {
            self.get(*key).and_then(Delivery::lease).is_some_and(|lease| *lease.request == Some(request))
        };
        let detached = self
            .detached
            .range((conn, request, DeliveryKey::MIN)..(conn, request.saturating_add(1), DeliveryKey::MIN));
        let attached = self.leased_to(conn).rev().take(SEARCHED_LEASES_MAX).filter(is_of_request);
        detached.map(|(.., key)| *key).chain(attached)
    }

    /// Notes whether a worker has announced its stop, in the leases that it has of a group. A lease
    /// without a name belongs to each worker of its connection. Only the oldest leases are
    /// examined, so that the search is short.
    pub(crate) fn set_stopping(
        &mut self,
        conn: ConnId,
        group: GroupNumber,
        worker: &[u8],
        is_stopping: bool,
    ) {
        let leases = self.by_conn.get(&conn).into_iter().flat_map(|leases| leases.range(..));
        for (_, key) in leases.take(SEARCHED_LEASES_MAX).filter(|(_, key)| key.group == group) {
            self.rows.change(key, |row| {
                let is_own = row
                    .lease_start()
                    .and_then(|start| start.worker.as_ref())
                    .is_none_or(|name| **name == *worker);
                if is_own && let MessageState::Leased(lease) = &mut row.state {
                    lease.is_stopping = is_stopping;
                }
            });
        }
    }

    /// The most leases that `set_stopping` changes.
    pub(crate) fn stopping_leases_max(&self, group: GroupNumber) -> usize {
        self.of(group).leased().min(SEARCHED_LEASES_MAX)
    }

    /// The shard time at which a lease ends, after the answers to earlier deliveries.
    pub(crate) fn lease_end(&self, lease: &MessageLease) -> u64 {
        self.answers.lease_end(lease)
    }

    /// Restarts the leases that a connection got after the first of the `answered` deliveries.
    /// After an EXTEND, they last at least until `extended_until`.
    pub(crate) fn restart_leases(
        &mut self,
        ctx: &Ctx,
        conn: ConnId,
        answered: &[DeliverySeq],
        extended_until: Option<u64>,
    ) {
        let lease_after = |after| {
            let later = (Excluded((after, DeliveryKey::MAX)), Unbounded);
            self.by_conn.get(&conn)?.range(later).next().map(|(seq, _)| *seq)
        };
        if !self.bug.is(Bug::LeasesNotRestarted) {
            self.answers.add(ctx, conn, answered, extended_until, lease_after);
        }
    }

    /// Forgets the answers of closed connections.
    pub(crate) fn forget_answers(&mut self, conns: RangeInclusive<ConnId>) {
        self.answers.remove(conns);
    }

    pub(crate) fn forget_all_answers(&mut self) {
        self.answers = Answers::default();
    }

    /// Why a message has last failed in a group.
    pub(crate) fn reason(&self, key: DeliveryKey) -> Option<&Reason> {
        self.reasons.get(key)
    }

    /// Replaces the reason of a message that has a row. It is cut short if all others have
    /// `max_bytes` already. Returns true if it was cut.
    pub(crate) fn set_reason(&mut self, key: DeliveryKey, reason: &Reason, max_bytes: usize) -> bool {
        self.reasons.insert(key, reason, max_bytes) < reason.text.len()
    }

    pub(crate) fn forget_reason(&mut self, key: DeliveryKey) {
        self.reasons.remove(key);
    }

    pub(crate) fn add_group(&mut self, group: GroupNumber, key_limit: u32) {
        self.groups.insert(group, GroupDeliveries::new(key_limit, self.bug).into());
    }

    /// Removes a group that has no deliveries.
    pub(crate) fn remove_group(&mut self, group: GroupNumber) {
        self.groups.remove(&group);
        self.last_served.remove(&subqueue_key(group, &Order::MAIN));
    }

    pub(crate) fn set_key_limit(&mut self, group: GroupNumber, limit: u32) {
        self.group(group).set_key_limit(limit);
    }

    /// Returns false, and does nothing, if the group has no message of the tenant.
    pub(crate) fn set_tenant_throttle(
        &mut self,
        group: GroupNumber,
        tenant: &Tenant,
        throttle: TenantThrottle,
    ) -> bool {
        let old = self.of(group).share(tenant).map(|share| share.throttle());
        if old.is_some_and(|old| old != throttle) {
            self.group(group).change_share(tenant, |share| share.set_throttle(throttle));
        }
        old.is_some()
    }

    /// Ends the throttles of the tenants in a deleted group. A loaded snapshot has none there.
    #[cfg(test)]
    pub(crate) fn clear_tenant_throttles(&mut self, group: GroupNumber) {
        self.group(group).change_shares(|share| share.set_throttle(TenantThrottle::default()));
    }

    pub(crate) fn load_last_served(&mut self, key: SubqueueKey, served_at: ServedAt) {
        let (group, (tenant, subqueue)) = &key;
        self.change_group(*group, |group| {
            group.change_queue(tenant.as_ref(), |queue| {
                queue.subqueues_mut().load_last_served(subqueue, served_at)
            })
        });
        self.last_served.insert(key, served_at);
    }

    pub(crate) fn set_tenant_served(
        &mut self,
        group: GroupNumber,
        tenant: Option<Tenant>,
        served_at: ServedAt,
    ) {
        self.change_group(group, |group| group.set_last_served(tenant.as_ref(), served_at));
        self.tenants_served.insert((group, tenant), served_at);
    }

    /// If this is the first message of a tenant in the group, returns the tenant.
    pub(crate) fn insert(&mut self, key: DeliveryKey, mut delivery: Delivery) -> Option<Tenant> {
        let mut new_tenant = None;
        if let Some(tenant) = &mut delivery.tenant {
            match self.of(key.group).named_share(tenant) {
                Some((stored, _)) => tenant.clone_from(stored),
                None => new_tenant = Some(tenant.clone()),
            }
        }
        self.index(key, &delivery);
        self.rows.insert(key, delivery.into());
        new_tenant
    }

    /// Stores the lease of a ready message, which may have no row yet.
    pub(crate) fn lease(&mut self, key: DeliveryKey, leased: Delivery, served_at: ServedAt) {
        let order = leased.order();
        self.index(key, &leased);
        let ready = self.rows.insert(key, leased.into());
        if let Some(ready) = &ready {
            self.index_begun(key, ready, false);
            self.count_key(key.group, ready, usize::saturating_sub);
        }
        let (change, has_tenants) = self.change_group(key.group, |group| {
            (group.serve(key.id, &order, ready.as_deref(), served_at), group.has_tenants())
        });
        self.store_last_served(key.group, &order, change);
        if has_tenants && !self.bug.is(Bug::TenantTurnsIgnored) {
            self.set_tenant_served(key.group, order.tenant.0, served_at);
        }
    }

    /// Replaces a row. Its subqueue and its tenant keep their ranks, even if this is their only
    /// message.
    pub(crate) fn replace(&mut self, key: DeliveryKey, delivery: Delivery) {
        let old = self.rows.insert(key, delivery.clone().into()).expect("the caller has seen it");
        let change = self.unindex(key, &old);
        self.index(key, &delivery);
        if self.bug.is(Bug::ReturnedKeyGoesFirst) {
            self.store_last_served(key.group, &delivery.order(), change);
        } else if change == RowChange::Remove
            && let order = delivery.order()
            && let Some(&served_at) = self.last_served.get(&subqueue_key(key.group, &order))
        {
            let subqueue = order.subqueue();
            self.change_group(key.group, |group| {
                group.change_queue(order.tenant.as_ref(), |queue| {
                    queue.subqueues_mut().set_last_served(&subqueue, served_at)
                })
            });
        }
    }

    pub(crate) fn remove(&mut self, key: DeliveryKey) -> Option<Delivery> {
        let delivery = self.rows.remove(&key)?;
        self.reasons.remove(key);
        self.forget_crashes(key);
        let change = self.unindex(key, &delivery);
        self.forget_begun(key);
        self.store_last_served(key.group, &delivery.order(), change);
        if let Some(tenant) = &delivery.tenant {
            self.forget_tenant_if_empty(key.group, tenant);
        }
        Some(*delivery)
    }

    fn forget_tenant_if_empty(&mut self, group: GroupNumber, tenant: &Tenant) {
        if self.change_group(group, |group| group.remove_share_if_empty(tenant)) {
            self.last_served.remove(&(group, (Added(Some(tenant.clone())), Subqueue::MAIN)));
            self.tenants_served.remove(&(group, Some(tenant.clone())));
            if !self.of(group).has_tenants() {
                self.tenants_served.remove(&(group, None));
            }
        }
    }

    fn group(&mut self, group: GroupNumber) -> &mut GroupDeliveries {
        self.groups.get_mut(&group).expect("every group with rows is indexed")
    }

    /// For each change that can add a tenant, or give its share another form.
    #[inline]
    fn change_group<R>(&mut self, group: GroupNumber, change: impl FnOnce(&mut GroupDeliveries) -> R) -> R {
        let group = self.group(group);
        let old_bytes = group.tenant_bytes();
        let result = change(group);
        let new_bytes = group.tenant_bytes();
        self.tenant_bytes = (self.tenant_bytes + new_bytes).saturating_sub(old_bytes);
        result
    }

    fn store_last_served(&mut self, group: GroupNumber, order: &Order, change: RowChange) {
        match change {
            RowChange::None => {}
            RowChange::Store(served_at) => _ = self.last_served.insert(subqueue_key(group, order), served_at),
            RowChange::Remove => _ = self.last_served.remove(&subqueue_key(group, order)),
        }
    }

    fn count_key(&mut self, group: GroupNumber, delivery: &Delivery, change: fn(usize, usize) -> usize) {
        let Some(text) = &delivery.key else { return };
        self.key_bytes = change(self.key_bytes, text.len());
        let group = self.group(group);
        group.key_bytes = change(group.key_bytes, text.len());
    }

    fn index(&mut self, key: DeliveryKey, delivery: &Delivery) {
        self.change_group(key.group, |group| group.add(key.id, delivery));
        self.count_key(key.group, delivery, usize::saturating_add);
        self.index_begun(key, delivery, true);
        match &delivery.state {
            MessageState::Ready | MessageState::ReadySince(_) => {}
            MessageState::Delayed(until) => _ = self.delays.insert((*until, key)),
            MessageState::Scheduled(unix_ms) => _ = self.scheduled.insert((*unix_ms, key)),
            MessageState::Leased(lease) => {
                self.leases.insert((lease.until, key));
                if delivery.suspicion.is_suspect() {
                    self.suspects.insert((lease.conn, key));
                }
                if lease.receiver != Receiver::Detached {
                    self.by_conn.entry(lease.conn).or_default().insert((lease.seq, key));
                } else if let Some(request) = *lease.request {
                    self.detached.insert((lease.conn, request, key));
                }
            }
        }
    }

    fn unindex(&mut self, key: DeliveryKey, delivery: &Delivery) -> RowChange {
        match &delivery.state {
            MessageState::Ready | MessageState::ReadySince(_) => {}
            MessageState::Delayed(until) => _ = self.delays.remove(&(*until, key)),
            MessageState::Scheduled(unix_ms) => _ = self.scheduled.remove(&(*unix_ms, key)),
            MessageState::Leased(lease) => {
                self.leases.remove(&(lease.until, key));
                self.suspects.remove(&(lease.conn, key));
                if let (Receiver::Detached, Some(request)) = (lease.receiver, *lease.request) {
                    self.detached.remove(&(lease.conn, request, key));
                }
                if let Some(leases) = self.by_conn.get_mut(&lease.conn)
                    && leases.remove(&(lease.seq, key))
                    && leases.is_empty()
                {
                    self.by_conn.remove(&lease.conn);
                }
            }
        }
        self.index_begun(key, delivery, false);
        self.count_key(key.group, delivery, usize::saturating_sub);
        self.change_group(key.group, |group| group.remove(key.id, delivery))
    }

    pub(crate) fn discard_index(self, deferred: &mut DeferredDrop) {
        // Each group counts as an item, or one turn would free all empty ones.
        discard(self.groups.into_values().flat_map(|group| group.into_items().chain([0])), deferred);
        discard(self.delays.into_keys(), deferred);
        discard(self.leases.into_keys(), deferred);
        discard(self.suspects, deferred);
        discard(self.seniorities, deferred);
        discard(self.detached, deferred);
        discard(self.scheduled.into_keys(), deferred);
        discard(self.by_conn.into_values().flat_map(DequeSet::into_keys), deferred);
    }
}

#[cfg(test)]
mod tests;
