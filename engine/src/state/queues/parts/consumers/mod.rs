//! The consumers of each group: waiting FETCHes (`waiters.rs`) and subscriptions
//! (`subscriptions.rs`). The workers that QSERVE declares (`workers.rs`) get no messages by that.
//!
//! The consumer with the fewest unacknowledged messages is served first; among equals, the one that
//! has waited longest. A waiting FETCH is treated as a consumer without unacknowledged messages,
//! which has waited since its log entry.
//!
//! The consumers of an *unreached* node session keep their places, and are passed over. The leader
//! decides which sessions these are (`shard/leader/unreached.rs`).
//!
//! Invariants:
//! - A connection has at most one of `subscriptions` in a group, but any number of `waiters`.
//! - A pushed message uses the credit of its subscription from `begin_push` to `end_push`, even if
//!   the client unsubscribes and subscribes again meanwhile.

mod subscriptions;
mod waiters;
mod workers;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::RangeInclusive;
use quorate_protocol::id::{ConnId, NodeId, SessionId};
use quorate_protocol::op::Receipt;

use crate::collections::deferred_drop::DeferredDrop;
use crate::state::ordered_table::Table;
use crate::state::queues::types::{GroupNumber, Label};
use crate::state::table_id::TableId;
use crate::state::tables::tables;
pub(crate) use subscriptions::{Subscription, SubscriptionKey};
use subscriptions::{Subscriptions, UnansweredKey};
pub(crate) use waiters::FetchWaiter;
use waiters::Waiters;
use workers::Workers;
pub(crate) use workers::{Worker, WorkerKey};

/// The search for a consumer passes at most this many that hold a suspect. The others then wait
/// until one of these has answered.
const PASSED_CONSUMERS_MAX: usize = 1024;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Consumer {
    /// A waiting FETCH, by its log position.
    FetchWaiter(u64),
    Subscription(ConnId),
}

tables! {
    #[cfg_attr(test, derive(PartialEq))]
    pub(crate) struct Consumers {
        replicated {
            unreached: Table<(NodeId, SessionId), ()> = Table::new(TableId::UnreachedSessions),
            waiters: Waiters,
            subscriptions: Subscriptions,
            workers: Workers,
        }
    }
}

impl Consumers {
    pub(crate) fn waiters(&self) -> &Waiters {
        &self.waiters
    }

    pub(crate) fn subscriptions(&self) -> &Subscriptions {
        &self.subscriptions
    }

    pub(crate) fn workers(&self) -> &Workers {
        &self.workers
    }

    pub(crate) fn workers_mut(&mut self) -> &mut Workers {
        &mut self.workers
    }

    pub(crate) fn has_subscriptions(&self) -> bool {
        !self.subscriptions.is_empty()
    }

    pub(crate) fn count(&self, group: GroupNumber) -> usize {
        self.waiters.count(group) + self.subscriptions.count(group)
    }

    /// The connection of each consumer of a group. One with several consumers is repeated.
    pub(crate) fn conns_of(&self, group: GroupNumber) -> impl Iterator<Item = ConnId> {
        let waiting = self.waiters.of_group(group).map(|position| self.waiters.get(position).requester.conn);
        waiting.chain(self.subscriptions.of_group(group))
    }

    /// The groups in which a connection has a consumer.
    pub(crate) fn groups_of(&self, conn: ConnId) -> BTreeSet<GroupNumber> {
        let fetched = self.waiters.of_conn(conn).map(|position| self.waiters.get(position).group);
        fetched.chain(self.subscriptions.groups_of(conn)).collect()
    }

    /// The group and the option WORKER of each waiting FETCH and subscription of a connection.
    pub(crate) fn named_requests(&self, conn: ConnId) -> impl Iterator<Item = (GroupNumber, Option<&Label>)> {
        let waiters = self.waiters.of_conn(conn).map(|position| self.waiters.get(position));
        let subscribed = self.subscriptions.groups_of(conn);
        let subscribed = subscribed.map(move |group| (group, self.subscriptions.worker((group, conn))));
        waiters.map(|waiter| (waiter.group, waiter.worker.as_ref())).chain(subscribed)
    }

    /// The first of these connections that has a consumer, or is a worker.
    pub(crate) fn first_conn(&self, conns: RangeInclusive<ConnId>) -> Option<ConnId> {
        let subscriber = self.subscriptions.first_of_conns(conns.clone()).map(|(conn, _)| conn);
        let waiter = self.waiters.first_of_conns(conns.clone()).map(|(conn, _)| conn);
        let worker = self.workers.of_conns(conns).next().map(|((conn, _), _)| conn);
        [subscriber, waiter, worker].into_iter().flatten().min()
    }

    /// One connection of each node session that has a consumer, in their order.
    pub(crate) fn sessions(&self) -> impl Iterator<Item = ConnId> {
        let last = ConnId { node: NodeId(u64::MAX), session: SessionId(u64::MAX), conn_number: u64::MAX };
        core::iter::successors(self.first_conn(ConnId::default()..=last), move |conn| {
            let session = SessionId(conn.session.0.checked_add(1)?);
            self.first_conn(ConnId { node: conn.node, session, conn_number: 0 }..=last)
        })
    }

    pub(crate) fn unreached(&self) -> impl Iterator<Item = (NodeId, SessionId)> {
        self.unreached.iter().map(|(session, ())| *session)
    }

    /// The groups of each connection that has a consumer and an unreached session.
    pub(crate) fn groups_with_unreached(&self) -> impl Iterator<Item = GroupNumber> {
        let conns = self.unreached().flat_map(move |(node, session)| {
            let conn = move |conn_number| ConnId { node, session, conn_number };
            let first_from = move |number| self.first_conn(conn(number)..=conn(u64::MAX));
            core::iter::successors(first_from(0), move |last| first_from(last.conn_number.checked_add(1)?))
        });
        conns.flat_map(|conn| self.groups_of(conn))
    }

    fn is_unreached(&self, conn: ConnId) -> bool {
        self.unreached.contains(&(conn.node, conn.session))
    }

    /// Replaces the unreached sessions. Returns the groups with a consumer whose state has changed.
    pub(crate) fn set_unreached(&mut self, sessions: &[(NodeId, SessionId)]) -> BTreeSet<GroupNumber> {
        let old: BTreeSet<_> = self.unreached().collect();
        let mut groups = BTreeSet::new();
        for &(node, session) in old.symmetric_difference(&sessions.iter().copied().collect()) {
            let is_unreached = self.unreached.remove(&(node, session)).is_none();
            if is_unreached {
                self.unreached.insert((node, session), ());
            }
            let conns =
                ConnId { node, session, conn_number: 0 }..=ConnId { node, session, conn_number: u64::MAX };
            self.waiters.set_unreached(&conns, is_unreached, &mut groups);
            self.subscriptions.set_unreached(&conns, is_unreached, &mut groups);
        }
        groups
    }

    /// The consumer that is served next. If `may_refuse`, some connections hold a suspect, and
    /// `can_take` says whether a connection accepts one of the ready messages.
    #[inline]
    pub(crate) fn next(
        &self,
        group: GroupNumber,
        may_refuse: bool,
        can_take: impl Fn(ConnId) -> bool,
    ) -> Option<Consumer> {
        let mut waiters = self.waiters.reached(group).take(PASSED_CONSUMERS_MAX);
        let waiter = waiters.find(|at| !may_refuse || can_take(self.waiters.get(*at).requester.conn));
        let mut subscriptions = self.subscriptions.with_credit(group).take(PASSED_CONSUMERS_MAX);
        Some(match (waiter, subscriptions.find(|rank| !may_refuse || can_take(rank.conn))) {
            (Some(position), Some(rank)) if (0, position) < (rank.unsettled, rank.last_served) => {
                Consumer::FetchWaiter(position)
            }
            (_, Some(rank)) => Consumer::Subscription(rank.conn),
            (position, None) => Consumer::FetchWaiter(position?),
        })
    }

    /// `position` is the log position of the FETCH, as a number.
    pub(crate) fn add_waiter(&mut self, position: u64, waiter: FetchWaiter) {
        let is_unreached = self.is_unreached(waiter.requester.conn);
        self.waiters.insert(position, waiter, is_unreached);
    }

    pub(crate) fn remove_waiter(&mut self, position: u64) -> FetchWaiter {
        self.waiters.remove(position)
    }

    /// Adds a subscription. If it exists, it gets the new options and keeps its turn.
    pub(crate) fn subscribe(&mut self, key: SubscriptionKey, new: Subscription) {
        if self.subscriptions.contains(key) {
            self.subscriptions.change(key, |row| *row = Subscription { last_served: row.last_served, ..new });
        } else {
            self.subscriptions.insert(key, new, self.is_unreached(key.1));
        }
    }

    /// Removes a subscription, and returns false if there was none. Its unanswered deliveries stay
    /// until `forget_unanswered` has removed them.
    pub(crate) fn unsubscribe(&mut self, key: SubscriptionKey) -> bool {
        self.subscriptions.remove(key).is_some()
    }

    /// Notes that a subscription gets a message at this log position, and returns its options.
    pub(crate) fn serve(&mut self, key: SubscriptionKey, position: u64) -> Subscription {
        self.subscriptions.change(key, |row| row.last_served = position)
    }

    pub(crate) fn begin_push(&mut self, key: SubscriptionKey, payload_bytes: u32) {
        self.subscriptions.begin_push(key, payload_bytes);
    }

    pub(crate) fn end_push(&mut self, key: SubscriptionKey, payload_bytes: u32) {
        self.subscriptions.end_push(key, payload_bytes);
    }

    /// See `Subscriptions::next_resumed`.
    pub(crate) fn next_resumed(&mut self, has_ready: impl Fn(GroupNumber) -> bool) -> Option<GroupNumber> {
        self.subscriptions.next_resumed(has_ready)
    }

    /// Gives a subscription no message until this delivery is answered.
    pub(crate) fn add_unanswered(&mut self, key: UnansweredKey) {
        self.subscriptions.add_unanswered(key);
    }

    /// See `Subscriptions::note_answer`.
    pub(crate) fn note_answer(&mut self, key: SubscriptionKey, receipt: &Receipt) -> usize {
        self.subscriptions.note_answer(key, receipt)
    }

    /// Removes some unanswered deliveries of a subscription that ends. Returns true if more are
    /// left.
    pub(crate) fn forget_unanswered(&mut self, key: SubscriptionKey) -> bool {
        self.subscriptions.forget_unanswered(key)
    }

    /// Removes all unanswered deliveries. Returns the groups that had a suspended subscription.
    pub(crate) fn forget_all_unanswered(&mut self) -> Vec<GroupNumber> {
        self.subscriptions.forget_all_unanswered()
    }

    /// Moves all consumers to the group that replaces theirs, for PURGE.
    pub(crate) fn move_all(&mut self, old: GroupNumber, new: GroupNumber) {
        self.workers.leave_group(old, Some(new));
        while let Some(position) = self.waiters.first_of_group(old) {
            let waiter = self.waiters.remove(position);
            self.add_waiter(position, FetchWaiter { group: new, ..waiter });
        }
        while let Some(conn) = self.subscriptions.first_of_group(old) {
            let row = self.subscriptions.remove((old, conn)).expect("the row was just seen");
            self.subscriptions.insert((new, conn), row, self.is_unreached(conn));
            // If the client has not answered deliveries in time, then it must still answer the last
            // of them before it gets a message. The others are deleted with the old group, because
            // there may be thousands.
            let last = self.subscriptions.unanswered_of((old, conn)).next_back();
            if let Some((_, delivery)) = last {
                self.subscriptions.add_unanswered(((new, conn), delivery));
            }
        }
    }

    /// Removes all consumers, for a cluster that is restored from a backup.
    pub(crate) fn remove_all(&mut self) {
        self.waiters = Waiters::default();
        self.subscriptions.remove_all();
        self.workers = Workers::default();
        self.set_unreached(&[]);
    }

    pub(crate) fn take_deferred_drops(&mut self, deferred: &mut DeferredDrop) {
        self.subscriptions.take_deferred_drops(deferred);
    }

    pub(crate) fn discard_index(self, deferred: &mut DeferredDrop) {
        self.waiters.discard_index(deferred);
        self.subscriptions.discard_index(deferred);
        self.workers.discard_index(deferred);
    }
}

#[cfg(test)]
mod tests;
