//! The state of each message in each group, indexed by readiness, deadline and connection.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use core::ops::Bound::{Excluded, Unbounded};
use core::ops::RangeInclusive;
use quorate_protocol::id::ConnId;

pub(crate) use super::fair_queue::Accepts;
use super::fair_queue::{FairQueue, RowChange};
use super::groups::Groups;
use crate::deferred_drop::DeferredDrop;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::deque_map::DequeSet;
use crate::multiset::Multiset;
use crate::state::ordered_table::{Table, discard};
use crate::state::queues::rows::{
    Delivery, DeliveryKey, DeliverySeq, GroupNumber, MessageState, Order, Receiver, ServedAt, Subqueue,
};
use crate::state::table_id::TableId;
use crate::state::tables::tables;
use crate::state::timeline::RESOLUTION_MS;

/// Deliveries by the time at which their state ends.
pub(crate) type Timers = DequeSet<(u64, DeliveryKey)>;

/// The messages that have a row in a group.
#[derive(Default, PartialEq)]
pub(crate) struct GroupDeliveries {
    queue: FairQueue,
    /// Without this set, PEEK would have to search among tens of thousands of leased messages.
    unleased: DequeSet<u64>,
    /// The unleased messages that a lower MAXDELIVER could make dead letters: (failures, ID).
    retried: BTreeSet<(u32, u64)>,
    delayed: usize,
    leased: DequeSet<u64>,
    /// The connection of each lease.
    holders: Multiset<ConnId>,
    /// The times in `MessageState::ReadySince`. They are rounded, so that many share an entry.
    ready_times: Multiset,
    /// The number of rows in the state `MessageState::Ready`, which has no time.
    untimed: usize,
}

impl GroupDeliveries {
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

    /// The earliest time in a `MessageState::ReadySince`, rounded down.
    pub(crate) fn ready_since_ms(&self) -> Option<u64> {
        self.ready_times.first()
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
        self.queue.next(new, accepts)
    }

    /// The failures and the ID of an unleased message that has failed at least `min` times.
    pub(crate) fn first_failed(&self, min: u32) -> Option<(u32, u64)> {
        self.retried.range((min, 0)..).next().copied()
    }

    fn add(&mut self, id: u64, delivery: &Delivery) {
        match delivery.state {
            MessageState::Ready => {
                self.untimed += 1;
                self.add_ready(id, delivery);
            }
            MessageState::ReadySince(time) => {
                self.ready_times.insert(rounded(time));
                self.add_ready(id, delivery);
            }
            MessageState::Delayed(_) | MessageState::Scheduled(_) => {
                self.delayed += 1;
                self.queue.add_delayed(id, &delivery.order());
            }
            MessageState::Leased(ref lease) => {
                self.leased.insert(id);
                self.holders.insert(lease.conn);
                self.queue.begin_lease(&delivery.order());
                // `Deliveries::lease` replaces the row of a ready message without `remove`.
                return self.remove_unleased(id, delivery);
            }
        }
        self.unleased.insert(id);
        self.retried.extend(delivery.is_retried.then_some((delivery.failures, id)));
    }

    fn add_ready(&mut self, id: u64, delivery: &Delivery) {
        if delivery.suspicion.is_suspect() {
            self.queue.add_suspect(id, &delivery.order());
        } else {
            self.queue.add_ready(id, &delivery.order());
        }
    }

    fn remove(&mut self, id: u64, delivery: &Delivery) -> RowChange {
        self.remove_unleased(id, delivery);
        self.remove_ready_time(delivery);
        match delivery.state {
            MessageState::Ready | MessageState::ReadySince(_) => self.queue.remove(id, &delivery.order()),
            MessageState::Delayed(_) | MessageState::Scheduled(_) => {
                self.delayed -= 1;
                self.queue.remove(id, &delivery.order())
            }
            MessageState::Leased(ref lease) => {
                self.leased.remove(&id);
                self.holders.remove(lease.conn);
                self.queue.end_lease(&delivery.order())
            }
        }
    }

    fn remove_ready_time(&mut self, delivery: &Delivery) {
        match delivery.state {
            MessageState::Ready => self.untimed -= 1,
            MessageState::ReadySince(time) => self.ready_times.remove(rounded(time)),
            MessageState::Delayed(_) | MessageState::Scheduled(_) | MessageState::Leased(_) => {}
        }
    }

    fn remove_unleased(&mut self, id: u64, delivery: &Delivery) {
        if self.unleased.remove(&id) && delivery.is_retried {
            self.retried.remove(&(delivery.failures, id));
        }
    }
}

fn rounded(time: u64) -> u64 {
    time - time % RESOLUTION_MS
}

tables! {
    #[cfg_attr(test, derive(PartialEq))]
    pub(crate) struct Deliveries {
        replicated {
            /// Rising keys leave the nodes of a tree half empty, so large values are in boxes.
            rows: Table<DeliveryKey, Box<Delivery>> = Table::new(TableId::Deliveries),
            last_served: Table<(GroupNumber, Subqueue), ServedAt> = Table::new(TableId::LastServed),
        }
        local {
            groups: BTreeMap<GroupNumber, Box<GroupDeliveries>>,
            /// The ends of leases and delays, in shard time.
            deadlines: Timers,
            /// The times of PUB AT, in milliseconds since 1970.
            scheduled: Timers,
            /// The leases that end with their connection, in the order in which it received them.
            by_conn: BTreeMap<ConnId, DequeSet<(DeliverySeq, DeliveryKey)>>,
            /// The leased suspects, also those with a detached lease.
            suspects: BTreeSet<(ConnId, DeliveryKey)>,
        }
    }
}

impl Deliveries {
    pub(crate) fn get(&self, key: DeliveryKey) -> Option<&Delivery> {
        self.rows.get(&key).map(Box::as_ref)
    }

    pub(crate) fn contains(&self, key: DeliveryKey) -> bool {
        self.rows.contains(&key)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (DeliveryKey, &Delivery)> {
        self.rows.iter().map(|(key, row)| (*key, &**row))
    }

    /// The rows of a group, beginning with the message `first`.
    pub(crate) fn rows_from(&self, group: GroupNumber, first: u64) -> impl Iterator<Item = (u64, &Delivery)> {
        self.rows.range((group, first)..=(group, u64::MAX)).map(|((_, id), row)| (*id, &**row))
    }

    pub(crate) fn first_id(&self, group: GroupNumber) -> Option<u64> {
        self.rows_from(group, 0).next().map(|(id, _)| id)
    }

    pub(crate) fn of(&self, group: GroupNumber) -> &GroupDeliveries {
        &self.groups[&group]
    }

    /// The number of ready messages, including those that must wait because of KEYLIMIT.
    pub(crate) fn ready(&self, group: GroupNumber, groups: &Groups) -> usize {
        groups.new_messages(group) + self.of(group).queue.ready()
    }

    pub(crate) fn first_deadline(&self) -> Option<(u64, DeliveryKey)> {
        self.deadlines.first().copied()
    }

    pub(crate) fn deadlines(&self) -> &Timers {
        &self.deadlines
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

    pub(crate) fn has_leased_suspects(&self) -> bool {
        !self.suspects.is_empty()
    }

    pub(crate) fn suspects_of(&self, conn: ConnId) -> impl Iterator<Item = (DeliveryKey, &Delivery)> {
        let held = self.suspects.range((conn, (0, 0))..).take_while(move |(holder, _)| *holder == conn);
        held.filter_map(|(_, key)| Some((*key, self.get(*key)?)))
    }

    /// The suspect that a connection has had for the longest time.
    pub(crate) fn first_suspect_of(&self, conn: ConnId) -> Option<DeliveryKey> {
        self.suspects_of(conn).min_by_key(|(_, row)| row.lease().map(|lease| lease.seq)).map(|(key, _)| key)
    }

    pub(crate) fn leased_to(&self, conn: ConnId) -> impl Iterator<Item = DeliveryKey> {
        self.by_conn.get(&conn).into_iter().flat_map(|leases| leases.range(..)).map(|(_, key)| *key)
    }

    /// The first lease that a connection got after the delivery `after`, and still has.
    pub(crate) fn lease_after(&self, conn: ConnId, after: DeliverySeq) -> Option<DeliverySeq> {
        let later = (Excluded((after, (GroupNumber::MAX, u64::MAX))), Unbounded);
        self.by_conn.get(&conn)?.range(later).next().map(|(seq, _)| *seq)
    }

    pub(crate) fn add_group(&mut self, group: GroupNumber, key_limit: u32) {
        self.groups.insert(
            group,
            GroupDeliveries { queue: FairQueue::new(key_limit), ..GroupDeliveries::default() }.into(),
        );
    }

    /// Removes a group that has no deliveries.
    pub(crate) fn remove_group(&mut self, group: GroupNumber) {
        self.groups.remove(&group);
        self.last_served.remove(&(group, Subqueue::MAIN));
    }

    pub(crate) fn set_key_limit(&mut self, group: GroupNumber, limit: u32) {
        self.group(group).queue.set_key_limit(limit);
    }

    pub(crate) fn load_last_served(&mut self, group: GroupNumber, subqueue: Subqueue, served_at: ServedAt) {
        self.group(group).queue.load_last_served(&subqueue, served_at);
        self.last_served.insert((group, subqueue), served_at);
    }

    pub(crate) fn insert(&mut self, key: DeliveryKey, delivery: Delivery) {
        self.index(key, &delivery);
        self.rows.insert(key, delivery.into());
    }

    /// Stores the lease of a ready message, which may have no row yet.
    pub(crate) fn lease(&mut self, key: DeliveryKey, leased: Delivery, served_at: ServedAt) {
        let order = leased.order();
        self.index(key, &leased);
        let ready = self.rows.insert(key, leased.into());
        let group = self.group(key.0);
        ready.iter().for_each(|ready| group.remove_ready_time(ready));
        let change = group.queue.serve(key.1, &order, served_at);
        self.store_last_served(key.0, &order, change);
    }

    /// Replaces a row. Its subqueue keeps its rank, even if this is its only message.
    pub(crate) fn replace(&mut self, key: DeliveryKey, delivery: Delivery, bug: ActiveBug) {
        let old = self.rows.insert(key, delivery.clone().into()).expect("the caller has seen it");
        let change = self.unindex(key, &old);
        self.index(key, &delivery);
        if bug.is(Bug::ReturnedKeyGoesFirst) {
            self.store_last_served(key.0, &delivery.order(), change);
        } else if change == RowChange::Remove
            && let Some(&served_at) = self.last_served.get(&(key.0, delivery.order().subqueue()))
        {
            self.group(key.0).queue.set_last_served(&delivery.order().subqueue(), served_at);
        }
    }

    pub(crate) fn remove(&mut self, key: DeliveryKey) -> Option<Delivery> {
        let delivery = self.rows.remove(&key)?;
        let change = self.unindex(key, &delivery);
        self.store_last_served(key.0, &delivery.order(), change);
        Some(*delivery)
    }

    fn group(&mut self, group: GroupNumber) -> &mut GroupDeliveries {
        self.groups.get_mut(&group).expect("every group with rows is indexed")
    }

    fn store_last_served(&mut self, group: GroupNumber, order: &Order, change: RowChange) {
        match change {
            RowChange::None => {}
            RowChange::Store(served_at) => _ = self.last_served.insert((group, order.subqueue()), served_at),
            RowChange::Remove => _ = self.last_served.remove(&(group, order.subqueue())),
        }
    }

    fn index(&mut self, key: DeliveryKey, delivery: &Delivery) {
        self.group(key.0).add(key.1, delivery);
        match &delivery.state {
            MessageState::Ready | MessageState::ReadySince(_) => {}
            MessageState::Delayed(until) => _ = self.deadlines.insert((*until, key)),
            MessageState::Scheduled(unix_ms) => _ = self.scheduled.insert((*unix_ms, key)),
            MessageState::Leased(lease) => {
                self.deadlines.insert((lease.until, key));
                if delivery.suspicion.is_suspect() {
                    self.suspects.insert((lease.conn, key));
                }
                if lease.receiver != Receiver::Detached {
                    self.by_conn.entry(lease.conn).or_default().insert((lease.seq, key));
                }
            }
        }
    }

    fn unindex(&mut self, key: DeliveryKey, delivery: &Delivery) -> RowChange {
        match &delivery.state {
            MessageState::Ready | MessageState::ReadySince(_) => {}
            MessageState::Delayed(until) => _ = self.deadlines.remove(&(*until, key)),
            MessageState::Scheduled(unix_ms) => _ = self.scheduled.remove(&(*unix_ms, key)),
            MessageState::Leased(lease) => {
                self.deadlines.remove(&(lease.until, key));
                self.suspects.remove(&(lease.conn, key));
                if let Some(leases) = self.by_conn.get_mut(&lease.conn)
                    && leases.remove(&(lease.seq, key))
                    && leases.is_empty()
                {
                    self.by_conn.remove(&lease.conn);
                }
            }
        }
        self.group(key.0).remove(key.1, delivery)
    }

    pub(crate) fn discard_index(self, deferred: &mut DeferredDrop) {
        let ids = |group: Box<GroupDeliveries>| {
            let ids =
                group.queue.into_ids().chain(group.unleased.into_keys()).chain(group.leased.into_keys());
            ids.chain(group.retried.into_iter().map(|(_, id)| id)).chain(group.ready_times.into_distinct())
        };
        // Each group counts as an item, or one step would free all empty ones.
        discard(self.groups.into_values().flat_map(move |group| ids(group).chain([0])), deferred);
        discard(self.deadlines.into_keys(), deferred);
        discard(self.suspects, deferred);
        discard(self.scheduled.into_keys(), deferred);
        discard(self.by_conn.into_values().flat_map(DequeSet::into_keys), deferred);
    }
}
