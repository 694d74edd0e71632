//! Indexes that find messages and consumers by topic, group, deadline or connection. They are
//! computed from the tables in `Queues`, and are not part of snapshots.
//!
//! Invariant: the indexes are updated with every insertion, change and removal of a table row. The
//! tests compare them with indexes that are computed from the rows.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Bound::{Excluded, Unbounded};
use quorate_protocol::id::ConnId;
use quorate_protocol::limits::FETCH_BYTES_MAX;

use super::tables::{
    Delivery, DeliveryKey, Due, Group, GroupNumber, Held, Lease, Message, Order, PublisherId, Receiver,
    State, Subscription, Topic, TopicNumber, UnansweredKey, Waiter,
};
use super::turns::{MAIN, TurnRow, Turns};
use crate::compact_bytes::compact_bytes;
use crate::deferred_drop::DeferredDrop;
use crate::deque_map::DequeSet;

/// The topic and the group in which a dead letter has failed.
pub(super) type OriginGroup = Arc<(Bytes, Bytes)>;

/// The index entry of a topic: its groups and the number of its messages.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct TopicIndex {
    pub(super) name: Bytes,
    /// All groups except the deleted ones (`Index::deleted`).
    pub(super) groups: Vec<GroupNumber>,
    /// The messages without a key, a priority or a delay. They are the main lane in `turns.rs`.
    pub(super) main: DequeSet<u64>,
    /// The number of messages that some group has not settled, that is, neither acknowledged nor
    /// moved to the dead letters.
    pub(super) messages: usize,
    /// The number of messages that PURGE has deleted. `messages` still includes them, because they
    /// are removed in small steps.
    pub(super) purged: usize,
    pub(super) publisher_ids: usize,
    /// The value of `Topic::forgotten`.
    pub(super) forgotten: u64,
    /// The number of publisher IDs that QDEL has deleted. `publisher_ids` includes them until their
    /// time is over.
    pub(super) forgotten_ids: usize,
    /// The number of dead letters that no consumer has, for each topic and group in which they have
    /// failed. REDRIVE can return them.
    pub(super) letters: BTreeMap<OriginGroup, usize>,
}

impl TopicIndex {
    /// Returns true if the topic has a dead letter that REDRIVE would return to the topic `origin`.
    pub(super) fn has_letters_from(&self, origin: &Bytes) -> bool {
        let mut origins = self.letters.range::<(Bytes, Bytes), _>((origin.clone(), Bytes::new())..);
        origins.next().is_some_and(|(first, _)| first.0 == origin)
    }

    /// Changes the number of dead letters that REDRIVE can return.
    fn count_letter(&mut self, origin: &OriginGroup, is_added: bool) {
        let count = self.letters.entry(origin.clone()).or_default();
        *count = if is_added { *count + 1 } else { *count - 1 };
        if *count == 0 {
            self.letters.remove(origin);
        }
    }
}

/// The index entry of a consumer group: its consumers, and the numbers of its messages by their
/// state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct GroupIndex {
    pub(super) topic: TopicNumber,
    pub(super) is_deleted: bool,
    /// The group's position in the messages without a key, a priority or a delay, which it receives
    /// in the order of their IDs. The next one has a higher ID than this.
    pub(super) cursor: u64,
    /// The number of messages without a key, a priority or a delay that the group has never
    /// received. A deleted group has none.
    pub(super) new: usize,
    /// The ready messages that `new` does not count: those with a key or a priority, those that
    /// were delayed, and those that a consumer has returned. They are in the order in which the
    /// group will get them.
    pub(super) turns: Turns,
    /// The messages with a row in `Queues::deliveries` that no consumer has. Without this set, PEEK
    /// would have to search for them among tens of thousands that consumers have.
    pub(super) free: BTreeSet<u64>,
    /// The messages in `free` that a lower MAXDELIVER could make dead letters: (failures, ID).
    pub(super) retried: BTreeSet<(u32, u64)>,
    pub(super) delayed: usize,
    pub(super) leased: usize,
    /// The log positions of the FETCHes that wait for a message of the group. The one with the
    /// lowest position has waited longest.
    pub(super) waiters: BTreeSet<u64>,
    pub(super) subscriptions: usize,
    /// Subscriptions that may get another message: (number of unacknowledged messages, log position
    /// of the last delivery, connection). The first one in this order gets the next message, unless
    /// its connection is full (`Index::next_subscription`).
    pub(super) with_credit: BTreeSet<(u32, u64, ConnId)>,
}

impl GroupIndex {
    pub(super) fn consumers(&self) -> usize {
        self.waiters.len() + self.subscriptions
    }

    /// The number of messages that are ready.
    pub(super) fn ready(&self) -> usize {
        self.new + self.turns.ready()
    }
}

/// A subscription, and the number of messages that were pushed to it and are neither acknowledged
/// nor returned yet.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ConsumerSlot {
    row: Subscription,
    pushed: u32,
    /// The number of rows in `Queues::unanswered` for this subscription.
    unanswered: usize,
}

impl ConsumerSlot {
    /// The entry of this subscription in `with_credit`, the set of subscriptions that may get
    /// another message. Returns `None` if this subscription may not: its unsettled messages have
    /// reached the number PREFETCH, or its client has not answered a delivery in time.
    fn credit_rank(&self, conn: ConnId) -> Option<(u32, u64, ConnId)> {
        let has_credit = self.pushed < self.row.prefetch && self.unanswered == 0;
        has_credit.then_some((self.pushed, self.row.last_served, conn))
    }
}

/// A dead letter, or a message with the option UNIQUE or TTL. When the message is deleted, the data
/// that belongs to these options must be deleted too.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Special {
    pub(super) topic: TopicNumber,
    pub(super) unique: Option<Bytes>,
    pub(super) ttl: Option<u64>,
    /// If the message is a dead letter: where it has failed.
    pub(super) origin: Option<OriginGroup>,
    /// True if REDRIVE has returned the message to one group.
    pub(super) is_redriven: bool,
    /// The number of groups in which a consumer has the message. A deleted group counts until its
    /// row is removed.
    pub(super) leases: usize,
    /// True if no consumer has the message.
    pub(super) is_free: bool,
}

/// All indexes of queues.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Index {
    pub(super) topics: BTreeMap<TopicNumber, TopicIndex>,
    pub(super) groups: BTreeMap<GroupNumber, GroupIndex>,
    /// Deleted groups that still have rows in `Queues::deliveries` or `Queues::unanswered`. They
    /// are separate from the live groups, so that commands do not take longer while there are many.
    pub(super) deleted: BTreeSet<(TopicNumber, GroupNumber)>,
    /// Groups whose row has `is_interrupted`.
    pub(super) interrupted: BTreeSet<GroupNumber>,
    /// Everything with a deadline in shard time, sorted by the deadlines: leases, delays, TTLs of
    /// messages, waiting FETCHes and publisher IDs.
    pub(super) due: DequeSet<(u64, Due)>,
    /// Messages that become ready at a wall-clock time (PUB AT), in milliseconds since 1970.
    pub(super) scheduled: BTreeSet<(u64, DeliveryKey)>,
    /// Dead letters, and messages with the option UNIQUE or TTL, by their IDs.
    pub(super) special: BTreeMap<u64, Special>,
    pub(super) held: BTreeMap<ConnId, DequeSet<Held>>,
    slots: BTreeMap<(GroupNumber, ConnId), ConsumerSlot>,
    /// The deliveries to subscriptions whose lease has ended without an answer of the client, as
    /// (group, message ID, attempt, connection).
    pub(super) unanswered: BTreeSet<(GroupNumber, u64, u32, ConnId)>,
    /// The number of unsettled messages that were pushed to a connection, by group. They stay here
    /// when the connection unsubscribes, because they count again if the connection subscribes
    /// again.
    pushed: BTreeMap<(GroupNumber, ConnId), u32>,
    /// The size of all unsettled messages that were pushed to a connection, in bytes.
    pushed_bytes: BTreeMap<ConnId, usize>,
    /// Connections that were full (`is_full`), and have settled messages since then. `deliver` must
    /// examine their subscriptions to groups with a lower number than the one in the entry.
    resumed: Vec<(ConnId, GroupNumber)>,
}

impl Index {
    pub(super) fn add_topic(&mut self, name: Bytes, topic: &Topic) {
        let Topic { number, stays_until, forgotten, .. } = *topic;
        if stays_until > 0 {
            self.due.insert((stays_until, Due::Topic(number)));
        }
        self.topics.insert(number, TopicIndex { name, forgotten, ..TopicIndex::default() });
    }

    pub(super) fn topic(&mut self, number: TopicNumber) -> &mut TopicIndex {
        self.topics.get_mut(&number).expect("every topic with rows is indexed")
    }

    pub(super) fn group(&mut self, number: GroupNumber) -> &mut GroupIndex {
        self.groups.get_mut(&number).expect("every group with rows is indexed")
    }

    pub(super) fn add_group(&mut self, number: GroupNumber, group: &Group, key_limit: u32) {
        let topic = self.topic(group.topic);
        let is_new = |id: &u64| *id > group.cursor;
        // If all messages in `main` are new for the group, then their number is known. Otherwise
        // the new ones are counted one by one. This is fast, because there are usually none. It
        // takes long only for GROUPADD FROM START, if PURGE has deleted messages that are still
        // stored.
        let new = match topic.main.first() {
            _ if group.is_deleted => 0,
            Some(first) if is_new(first) => topic.main.len(),
            _ => topic.main.range(group.cursor + 1..).count(),
        };
        if group.is_deleted {
            self.deleted.insert((group.topic, number));
        } else {
            topic.groups.push(number);
        }
        if group.is_interrupted {
            self.interrupted.insert(number);
        }
        let group = GroupIndex {
            topic: group.topic,
            is_deleted: group.is_deleted,
            cursor: group.cursor,
            new,
            turns: Turns::new(key_limit),
            free: BTreeSet::new(),
            retried: BTreeSet::new(),
            delayed: 0,
            leased: 0,
            waiters: BTreeSet::new(),
            subscriptions: 0,
            with_credit: BTreeSet::new(),
        };
        self.groups.insert(number, group);
    }

    /// The next message of the main lane (without a key, a priority or a delay) that the group has
    /// never received.
    pub(super) fn next_new(&self, number: GroupNumber) -> Option<u64> {
        let group = &self.groups[&number];
        if group.new == 0 {
            return None;
        }
        self.topics[&group.topic].main.range((Excluded(group.cursor), Unbounded)).next().copied()
    }

    /// Records that a group has received the message that `next_new` has returned.
    pub(super) fn advance(&mut self, number: GroupNumber, id: u64) {
        let group = self.group(number);
        group.cursor = id;
        group.new -= 1;
    }

    /// Updates the indexes after a group was deleted. Its rows in the tables are removed later.
    pub(super) fn delete_group(&mut self, number: GroupNumber) {
        let group = self.group(number);
        (group.is_deleted, group.new) = (true, 0);
        let topic = group.topic;
        self.topic(topic).groups.retain(|other| *other != number);
        self.deleted.insert((topic, number));
    }

    /// The deleted groups of a topic that still have rows.
    pub(super) fn deleted_groups(&self, topic: TopicNumber) -> impl Iterator<Item = GroupNumber> {
        self.deleted.range((topic, 0)..=(topic, GroupNumber::MAX)).map(|(_, group)| *group)
    }

    /// Records that PURGE has deleted all messages. `last` is the ID of the last one.
    pub(super) fn skip_messages(&mut self, number: GroupNumber, last: u64) {
        let group = self.group(number);
        (group.cursor, group.new) = (last, 0);
    }

    /// Removes a group from the indexes. It must have no messages and no consumers.
    pub(super) fn remove_group(&mut self, number: GroupNumber) {
        let group = self.groups.remove(&number).expect("the caller has seen it");
        self.deleted.remove(&(group.topic, number));
        self.interrupted.remove(&number);
        self.topic(group.topic).groups.retain(|other| *other != number);
    }

    /// Adds a stored message to the indexes. If its ID is at most `purged`, then PURGE has deleted
    /// the message, and only its removal from the tables is left to do.
    pub(super) fn add_message(&mut self, id: u64, message: &Message, purged: u64) {
        let topic = self.topics.get_mut(&message.topic).expect("every topic with rows is indexed");
        topic.messages += 1;
        topic.purged += usize::from(id <= purged);
        if message.is_main() {
            topic.main.insert(id);
            for group in &topic.groups {
                let group = self.groups.get_mut(group).expect("every group of a topic is indexed");
                group.new += usize::from(id > group.cursor);
            }
        }
        let origin = message.origin().map(|origin| {
            let origin = Arc::new((compact_bytes(origin.topic.clone()), compact_bytes(origin.group.clone())));
            // All dead letters with the same origin share its memory.
            topic.letters.get_key_value(&origin).map_or(origin, |(shared, _)| shared.clone())
        });
        if let Some(origin) = origin.as_ref().filter(|_| id > purged) {
            topic.count_letter(origin, true);
        }
        let (unique, ttl) = (message.unique().cloned(), message.ttl());
        let is_redriven = message.options.as_ref().is_some_and(|options| options.is_redriven);
        if unique.is_some() || ttl.is_some() || origin.is_some() || is_redriven {
            let topic = message.topic;
            let special = Special { topic, unique, ttl, origin, is_redriven, leases: 0, is_free: true };
            self.special.insert(id, special);
        }
    }

    /// Removes a message from the indexes. Returns the text of its option UNIQUE, if it has one.
    pub(super) fn remove_message(&mut self, id: u64, topic: TopicNumber, purged: u64) -> Option<Bytes> {
        let topic = self.topics.get_mut(&topic).expect("every topic with rows is indexed");
        topic.messages -= 1;
        topic.purged -= usize::from(id <= purged);
        if topic.main.remove(&id) {
            for group in &topic.groups {
                let group = self.groups.get_mut(group).expect("every group of a topic is indexed");
                group.new -= usize::from(id > group.cursor);
            }
        }
        let special = self.special.remove(&id)?;
        if let Some(origin) = special.origin.filter(|_| special.is_free && id > purged) {
            topic.count_letter(&origin, false);
        }
        special.unique
    }

    /// Records whether a consumer has a message. `purged` is the last message that PURGE has
    /// deleted.
    pub(super) fn set_free(&mut self, id: u64, is_free: bool, purged: u64) {
        let Some(special) = self.special.get_mut(&id) else { return };
        let was_free = core::mem::replace(&mut special.is_free, is_free);
        if let Some(origin) = special.origin.as_ref().filter(|_| was_free != is_free && id > purged) {
            let topic = self.topics.get_mut(&special.topic).expect("every topic with rows is indexed");
            topic.count_letter(origin, is_free);
        }
    }

    /// Updates the indexes when a message gets the state `delivery` in a group.
    pub(super) fn add_delivery(&mut self, key: DeliveryKey, delivery: &Delivery) {
        let group = self.groups.get_mut(&key.0).expect("every group with rows is indexed");
        if matches!(delivery.state, State::Leased(_)) {
            // The row of a ready message is replaced without a call of `remove_delivery`.
            group.remove_free(key.1, delivery);
        } else {
            group.free.insert(key.1);
            group.retried.extend(delivery.is_retried.then_some((delivery.failures, key.1)));
        }
        match &delivery.state {
            State::Ready => group.turns.add(key.1, &delivery.order, false),
            State::Delayed(until) => {
                group.add_delayed(key.1, &delivery.order);
                self.due.insert((*until, Due::Delivery(key)));
            }
            State::Scheduled(time) => {
                group.add_delayed(key.1, &delivery.order);
                self.scheduled.insert((*time, key));
            }
            State::Leased(lease) => {
                group.leased += 1;
                group.turns.begin_lease(&delivery.order);
                self.add_lease(key, lease, delivery.size);
            }
        }
    }

    fn add_lease(&mut self, key: DeliveryKey, lease: &Lease, size: u32) {
        if let Some(special) = self.special.get_mut(&key.1) {
            special.leases += 1;
        }
        self.due.insert((lease.until, Due::Delivery(key)));
        if lease.receiver != Receiver::Detached {
            self.hold(lease.conn, held_lease(key, lease));
        }
        if lease.receiver == Receiver::Subscription {
            self.count_pushed(key.0, lease.conn, |count, bytes| (count + 1, bytes + size as usize));
        }
    }

    /// Updates the indexes when a message loses the state `delivery` in a group. Returns how the
    /// caller must change the row in `Queues::turns` that belongs to the message's lane (all
    /// messages with its key, or with its priority).
    pub(super) fn remove_delivery(&mut self, key: DeliveryKey, delivery: &Delivery) -> TurnRow {
        let group = self.groups.get_mut(&key.0).expect("every group with rows is indexed");
        group.remove_free(key.1, delivery);
        match &delivery.state {
            State::Ready => group.turns.remove(key.1, &delivery.order),
            State::Delayed(until) => {
                self.due.remove(&(*until, Due::Delivery(key)));
                group.remove_delayed(key.1, &delivery.order)
            }
            State::Scheduled(time) => {
                self.scheduled.remove(&(*time, key));
                group.remove_delayed(key.1, &delivery.order)
            }
            State::Leased(lease) => {
                group.leased -= 1;
                let row = group.turns.end_lease(&delivery.order);
                self.remove_lease(key, lease, delivery.size);
                row
            }
        }
    }

    fn remove_lease(&mut self, key: DeliveryKey, lease: &Lease, size: u32) {
        if let Some(special) = self.special.get_mut(&key.1) {
            special.leases -= 1;
        }
        self.due.remove(&(lease.until, Due::Delivery(key)));
        if lease.receiver != Receiver::Detached {
            self.release(lease.conn, held_lease(key, lease));
        }
        if lease.receiver == Receiver::Subscription {
            self.count_pushed(key.0, lease.conn, |count, bytes| (count - 1, bytes - size as usize));
        }
    }

    /// Changes the number of unsettled messages of a group that were pushed to a connection, and
    /// the size of all messages that were pushed to this connection.
    fn count_pushed(
        &mut self,
        group: GroupNumber,
        conn: ConnId,
        change: impl FnOnce(u32, usize) -> (u32, usize),
    ) {
        let was_full = self.is_full(conn);
        let count = self.pushed.get(&(group, conn)).copied().unwrap_or(0);
        let bytes = self.pushed_bytes.get(&conn).copied().unwrap_or(0);
        let (count, bytes) = change(count, bytes);
        if count == 0 {
            self.pushed.remove(&(group, conn));
        } else {
            self.pushed.insert((group, conn), count);
        }
        if bytes == 0 {
            self.pushed_bytes.remove(&conn);
        } else {
            self.pushed_bytes.insert(conn, bytes);
        }
        self.update_slot(group, conn, |slot| slot.pushed = count);
        if was_full && !self.is_full(conn) {
            self.resumed.push((conn, GroupNumber::MAX));
        }
    }

    /// Returns true if all unsettled messages that were pushed to a connection together have
    /// reached the size `FETCH_BYTES_MAX`. Then the connection gets no further ones. So it cannot
    /// reach `PUSHES_MAX`, at which a client is disconnected.
    fn is_full(&self, conn: ConnId) -> bool {
        self.pushed_bytes.get(&conn).is_some_and(|&bytes| bytes >= FETCH_BYTES_MAX)
    }

    /// The entry in `with_credit` of the subscription that gets the next message of a group.
    ///
    /// Full connections are skipped here, and not removed from `with_credit`. A connection with a
    /// backlog is full after each delivery and not full after each ACK, and may have a thousand
    /// subscriptions. There are few full connections, because each has 16 MiB of messages.
    pub(super) fn next_subscription(&self, group: GroupNumber) -> Option<(u32, u64, ConnId)> {
        self.groups[&group].with_credit.iter().find(|(.., conn)| !self.is_full(*conn)).copied()
    }

    /// The next group with a ready message to which a connection in `resumed` has subscribed. Stops
    /// when the connection is full again, which is usually the case after one delivery.
    pub(super) fn next_resumed(&mut self) -> Option<GroupNumber> {
        while let Some((conn, before)) = self.resumed.pop() {
            let Some(held) = self.held.get(&conn).filter(|_| !self.is_full(conn)) else { continue };
            // Subscriptions come first in the order of `Held`, so this range contains no leases, of
            // which there can be very many.
            let mut subscribed =
                held.range(..Held::Subscription(before)).rev().filter_map(|held| match held {
                    Held::Subscription(group) => Some(*group),
                    _ => None,
                });
            let next = subscribed.find(|group| self.groups[group].ready() > 0);
            if let Some(group) = next {
                self.resumed.push((conn, group));
                return next;
            }
        }
        None
    }

    /// Changes the data of a subscription, and updates its entry in `with_credit`, the set of
    /// subscriptions that may get another message.
    fn update_slot(&mut self, group: GroupNumber, conn: ConnId, change: impl FnOnce(&mut ConsumerSlot)) {
        let Some(slot) = self.slots.get_mut(&(group, conn)) else { return };
        let with_credit =
            &mut self.groups.get_mut(&group).expect("every group with rows is indexed").with_credit;
        if let Some(place) = slot.credit_rank(conn) {
            with_credit.remove(&place);
        }
        change(slot);
        with_credit.extend(slot.credit_rank(conn));
    }

    pub(super) fn add_subscription(&mut self, group: GroupNumber, conn: ConnId, row: &Subscription) {
        let pushed = self.pushed.get(&(group, conn)).copied().unwrap_or_default();
        let slot = ConsumerSlot { row: row.clone(), pushed, unanswered: 0 };
        let index = self.group(group);
        index.subscriptions += 1;
        index.with_credit.extend(slot.credit_rank(conn));
        self.slots.insert((group, conn), slot);
        self.hold(conn, Held::Subscription(group));
    }

    pub(super) fn remove_subscription(&mut self, group: GroupNumber, conn: ConnId) {
        let slot = self.slots.remove(&(group, conn)).expect("every subscription has a slot");
        let index = self.group(group);
        index.subscriptions -= 1;
        if let Some(place) = slot.credit_rank(conn) {
            index.with_credit.remove(&place);
        }
        self.release(conn, Held::Subscription(group));
    }

    /// Updates the indexes after the row of a subscription has changed.
    pub(super) fn change_subscription(&mut self, group: GroupNumber, conn: ConnId, row: &Subscription) {
        self.update_slot(group, conn, |slot| slot.row.clone_from(row));
    }

    /// Updates the indexes after a row of `Queues::unanswered` was added.
    pub(super) fn add_unanswered(&mut self, ((group, conn), (id, attempt)): UnansweredKey) {
        self.unanswered.insert((group, id, attempt, conn));
        self.update_slot(group, conn, |slot| slot.unanswered += 1);
    }

    /// Updates the indexes after a row of `Queues::unanswered` was removed.
    pub(super) fn remove_unanswered(&mut self, ((group, conn), (id, attempt)): UnansweredKey) {
        self.unanswered.remove(&(group, id, attempt, conn));
        self.update_slot(group, conn, |slot| slot.unanswered -= 1);
    }

    /// Updates the indexes after all rows of `Queues::unanswered` were removed. Returns the groups
    /// whose subscriptions can get messages again.
    pub(super) fn remove_all_unanswered(&mut self, deferred: &mut DeferredDrop) -> BTreeSet<GroupNumber> {
        deferred.push(core::mem::take(&mut self.unanswered).into_iter().map(|_| 0));
        let suspended = self.slots.iter().filter(|(_, slot)| slot.unanswered > 0).map(|(key, _)| *key);
        let suspended: Vec<(GroupNumber, ConnId)> = suspended.collect();
        for &(group, conn) in &suspended {
            self.update_slot(group, conn, |slot| slot.unanswered = 0);
        }
        suspended.into_iter().map(|(group, _)| group).collect()
    }

    pub(super) fn add_waiter(&mut self, place: u64, waiter: &Waiter) {
        self.group(waiter.group).waiters.insert(place);
        self.due.insert((waiter.deadline, Due::Waiter(place)));
        self.hold(waiter.asker.conn, Held::Waiter(place));
    }

    pub(super) fn remove_waiter(&mut self, place: u64, waiter: &Waiter) {
        self.group(waiter.group).waiters.remove(&place);
        self.due.remove(&(waiter.deadline, Due::Waiter(place)));
        self.release(waiter.asker.conn, Held::Waiter(place));
    }

    pub(super) fn add_publisher_id(&mut self, key: &(TopicNumber, Bytes), row: &PublisherId) {
        let topic = self.topic(key.0);
        topic.publisher_ids += 1;
        topic.forgotten_ids += usize::from(row.message <= topic.forgotten);
        self.due.insert((row.until, Due::PublisherId(key.clone())));
    }

    pub(super) fn remove_publisher_id(&mut self, key: &(TopicNumber, Bytes), row: &PublisherId) {
        let topic = self.topic(key.0);
        topic.publisher_ids -= 1;
        topic.forgotten_ids -= usize::from(row.message <= topic.forgotten);
        self.due.remove(&(row.until, Due::PublisherId(key.clone())));
    }

    /// Moves all entries to `deferred`, which frees the memory in small steps. Freeing it at once
    /// would block the engine.
    pub(super) fn discard(self, deferred: &mut DeferredDrop) {
        let entries = |group: GroupIndex| {
            let consumers =
                group.waiters.into_iter().map(|_| 0).chain(group.with_credit.into_iter().map(|_| 0));
            let free = group.free.into_iter().map(|_| 0).chain(group.retried.into_iter().map(|_| 0));
            group.turns.into_items().chain(free).chain(consumers)
        };
        deferred.push(self.topics.into_values().flat_map(|topic| topic.main.into_keys()).map(|_| 0));
        deferred.push(self.groups.into_values().flat_map(entries));
        deferred.push(self.due.into_keys().map(|_| 0));
        deferred.push(self.scheduled.into_iter().map(|_| 0));
        deferred.push(self.special.into_iter().map(|_| 0));
        deferred.push(self.unanswered.into_iter().map(|_| 0));
        deferred.push(self.held.into_values().flat_map(DequeSet::into_keys).map(|_| 0));
        deferred.push(self.slots.into_iter().map(|_| 0));
        deferred.push(self.pushed.into_iter().map(|_| 0));
        deferred.push(self.pushed_bytes.into_iter().map(|_| 0));
    }

    /// The unsettled deliveries that a connection got after the delivery `after` and before the
    /// delivery `before`, in order. (`Lease::order` describes a delivery here.)
    pub(super) fn leases_between(
        &self,
        conn: ConnId,
        after: (u64, u32),
        before: Option<(u64, u32)>,
    ) -> impl Iterator<Item = DeliveryKey> {
        let after = Excluded(Held::Lease(after.0, after.1, u64::MAX, u64::MAX));
        let before = before.map_or(Unbounded, |before| Excluded(Held::Lease(before.0, before.1, 0, 0)));
        let held = self.held.get(&conn).map(|held| held.range((after, before)));
        held.into_iter().flatten().filter_map(|held| match held {
            Held::Lease(.., group, id) => Some((*group, *id)),
            _ => None,
        })
    }

    fn hold(&mut self, conn: ConnId, held: Held) {
        self.held.entry(conn).or_default().insert(held);
    }

    fn release(&mut self, conn: ConnId, held: Held) {
        let all = self.held.get_mut(&conn).expect("every held item is indexed");
        all.remove(&held);
        if all.is_empty() {
            self.held.remove(&conn);
        }
    }
}

pub(super) fn held_lease((group, id): DeliveryKey, lease: &Lease) -> Held {
    Held::Lease(lease.entry, lease.number, group, id)
}

impl GroupIndex {
    fn remove_free(&mut self, id: u64, delivery: &Delivery) {
        if self.free.remove(&id) && delivery.is_retried {
            self.retried.remove(&(delivery.failures, id));
        }
    }

    /// Adds a delayed message. In the main lane, it affects neither the order of the others nor the
    /// last turn, so it is only counted.
    fn add_delayed(&mut self, id: u64, order: &Order) {
        self.delayed += 1;
        if order.lane() != MAIN {
            self.turns.add(id, order, true);
        }
    }

    fn remove_delayed(&mut self, id: u64, order: &Order) -> TurnRow {
        self.delayed -= 1;
        if order.lane() == MAIN { TurnRow::Unchanged } else { self.turns.remove(id, order) }
    }
}
