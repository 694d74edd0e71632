//! Queues that deliver each message at least once to every consumer group, to one consumer at a
//! time, until it is acknowledged.
//!
//! | file | purpose |
//! |---|---|
//! | `tables.rs` | the replicated tables, and the states of a message |
//! | `snapshots.rs` | the tables in a snapshot |
//! | `topics.rs` | the creation and removal of topics |
//! | `publish.rs` | PUB, and the removal of messages |
//! | `duplicates.rs`, `ttl.rs` | the options ID and UNIQUE; the option TTL |
//! | `message_store.rs`, `message_files.rs` | the messages themselves, in memory and in files |
//! | `deadlines.rs` | the work that begins each log entry |
//! | `turns.rs` | which message is next: keys and priorities |
//! | `delivery.rs` | FETCH and SUB: which consumer gets it |
//! | `settlement.rs` | ACK, NACK and EXTEND, failures and leases that end |
//! | `unanswered.rs` | subscribers that do not answer |
//! | `dead_letters.rs` | messages that fail too often |
//! | `redrive.rs` | their way back |
//! | `topic_commands.rs` | the order of commands that need many log entries |
//! | `groups.rs` | GROUPADD, GROUPDEL, PURGE and QDEL |
//! | `settings.rs`, `inspect.rs` | QSET; QINFO, QLIST and PEEK |
//! | `disconnect.rs` | the end of connections |
//! | `transaction.rs` | the checks before EXEC |
//!
//! Invariants:
//! - In each group, a message has exactly one of the states in `tables.rs`. It is deleted when it
//!   is settled in all groups, that is, acknowledged or moved to the dead letters. Deleted groups
//!   do not count. So a row of a deleted group may refer to a message that does not exist any more.
//! - After each command, no group has both a message that can be delivered and a consumer that
//!   could take it, unless the next log entry will continue (`Group::is_interrupted`).
//!   Therefore each change that may allow a delivery adds the group to `pending`, and `deliver`
//!   examines these groups.

mod backup_restore;
mod dead_letters;
mod deadlines;
mod delivery;
mod disconnect;
mod duplicates;
mod groups;
mod inspect;
mod message_files;
mod message_store;
mod publish;
mod redrive;
mod secondary_indexes;
mod settings;
mod settlement;
mod snapshots;
mod tables;
mod topic_commands;
mod topics;
mod transaction;
mod ttl;
mod turns;
mod unanswered;

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::id::ConnId;
#[cfg(not(test))]
use quorate_protocol::limits::MESSAGES_MAX;

use crate::deferred_drop::DeferredDrop;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::state::ordered_table::Table;
use crate::state::outcome::{Audience, Ctx};
use disconnect::Disconnecting;
use message_store::MessageStore;
pub use message_store::{ChunkPlace, FileNumber, MappedChunk};
use secondary_indexes::Index;
use tables::{
    AnsweredRedrive, Answers, Delivery, DeliveryKey, Due, Group, GroupNumber, Lane, LongerTtl, MessageTtl,
    Order, PublisherId, Subscription, Sweep, Topic, TopicCommand, TopicNumber, Turn, UnansweredKey, Unique,
    Waiter,
};
pub use transaction::QueuePlan;
use turns::TurnRow;

/// The maximum number of messages in tests. It is so low that a test can reach it.
#[cfg(test)]
pub(super) const MESSAGES_MAX: u64 = 100_000;

/// All topics of a shard.
pub struct Queues {
    /// The maximum number of messages and publisher IDs together. (A publisher ID is the ID that a
    /// publisher gave to its message.)
    max_items: u64,
    topics: Table<Bytes, Topic>,
    groups: Table<GroupNumber, Group>,
    messages: MessageStore,
    deliveries: Table<DeliveryKey, Delivery>,
    turns: Table<(GroupNumber, Lane), Turn>,
    waiters: Table<u64, Waiter>,
    subscriptions: Table<(GroupNumber, ConnId), Subscription>,
    /// Deliveries to subscriptions whose lease has ended without an answer. The client may have
    /// stopped, so the subscription gets no message until the client has answered all of them. The
    /// table is used as a set, so the value is always 0.
    ///
    /// A subscription can have thousands of these rows. So if its group is deleted, the rows remain
    /// until `continue_deletions` removes them in small steps.
    unanswered: Table<UnansweredKey, u8>,
    /// For each connection: its answers that affect the leases of its other deliveries.
    answers: Table<ConnId, Answers>,
    publisher_ids: Table<(TopicNumber, Bytes), PublisherId>,
    uniques: Table<(TopicNumber, Bytes), Unique>,
    /// When the TTLs of messages end, by the IDs of the messages. A message gets its row when it
    /// can first be delivered.
    ttls: Table<u64, MessageTtl>,
    longer_ttls: Table<u64, LongerTtl>,
    /// Three numbers. The row `LAST_NUMBER` contains the last number that was given to a topic or a
    /// group. The row `LAST_MESSAGE` contains the last message ID that is not the log position of a
    /// PUB, for example of a message that was moved to another topic. The row `PUSHES_LOST`
    /// contains the index of the last log entry before which messages to subscribers may have been
    /// lost.
    counters: Table<u8, u64>,
    /// Closed connections whose messages and subscriptions are not all released yet, because one
    /// log entry does only a limited part of this work. A row stands for one connection, or for all
    /// connections of a node whose session has ended. The key is the last of these connections; the
    /// value says where the release continues.
    disconnecting: Table<ConnId, Disconnecting>,
    /// The connections in `disconnecting` that their node has ended. The table is used as a set, so
    /// the value is always 0.
    aborted: Table<ConnId, u8>,
    topic_commands: Table<u64, TopicCommand>,
    answered_redrives: Table<TopicNumber, AnsweredRedrive>,
    /// Topics that may have messages which no group needs any more, because of PURGE or GROUPDEL.
    sweeps: Table<TopicNumber, Sweep>,
    index: Index,
    /// Groups that may have both a ready message and a consumer for it. `deliver` examines them,
    /// and delivers the messages.
    pending: Vec<GroupNumber>,
    latest_entry: EntryProgress,
    /// Removed index entries whose memory is not freed yet.
    deferred: DeferredDrop,
    /// True while a transaction is applied. Messages are delivered only when it ends.
    in_transaction: bool,
    /// The clients that get the results of the present command from this replica. This is not
    /// replicated, so it must not affect the tables.
    pub audience: Audience,
    bug: ActiveBug,
}

/// Counts of the deliveries in the latest log entry. They are not part of snapshots, because a
/// snapshot contains whole entries.
#[derive(Debug, Clone, Copy, Default)]
struct EntryProgress {
    /// The index of the log entry.
    index: u64,
    /// The number of messages that were delivered to consumers.
    delivered: u32,
    /// The number of messages that were skipped, because they had failed too often or their TTL was
    /// over. `SKIPPED_MAX` limits this number.
    skipped: usize,
}

/// The row in `counters` with the last number that was given to a topic or a consumer group.
const LAST_NUMBER: u8 = 0;
/// The row in `counters` with the highest message ID that is not the log position of a PUB. A
/// message that is moved to another topic gets such an ID.
const LAST_MESSAGE: u8 = 1;
/// The row in `counters` with the index of the last log entry before which messages to subscribers
/// may have been lost.
const PUSHES_LOST: u8 = 2;

impl Queues {
    /// Creates a table without topics. `shards` is the number of shards, which share the limit of
    /// messages.
    #[must_use]
    pub fn new(shards: u16) -> Self {
        let mut counters = Table::new(607);
        counters.insert(LAST_NUMBER, 0);
        counters.insert(LAST_MESSAGE, 0);
        counters.insert(PUSHES_LOST, 0);
        Self {
            max_items: MESSAGES_MAX / u64::from(shards.max(1)),
            topics: Table::new(601),
            groups: Table::new(603),
            messages: MessageStore::default(),
            deliveries: Table::new(610),
            turns: Table::new(612),
            waiters: Table::new(604),
            subscriptions: Table::new(605),
            unanswered: Table::new(616),
            answers: Table::new(615),
            publisher_ids: Table::new(606),
            uniques: Table::new(611),
            ttls: Table::new(614),
            counters,
            disconnecting: Table::new(608),
            answered_redrives: Table::new(613),
            sweeps: Table::new(617),
            topic_commands: Table::new(618),
            longer_ttls: Table::new(619),
            aborted: Table::new(620),
            index: Index::default(),
            pending: Vec::new(),
            latest_entry: EntryProgress::default(),
            deferred: DeferredDrop::default(),
            in_transaction: false,
            audience: Audience::All,
            bug: ActiveBug::default(),
        }
    }

    /// Enables a deliberate bug. The tests must then report an error, which proves that they would
    /// find a real bug of this kind.
    pub fn set_bug(&mut self, bug: ActiveBug) {
        (self.bug, self.messages.bug) = (bug, bug);
    }

    /// Returns true if there is a subscription.
    #[must_use]
    pub fn has_subscriptions(&self) -> bool {
        !self.subscriptions.is_empty()
    }

    /// A hash of all topics and messages. It shows whether two replicas have the same ones.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let parts = [
            self.topics.digest(),
            self.groups.digest(),
            self.messages.digest(),
            self.deliveries.digest(),
            self.turns.digest(),
            self.waiters.digest(),
            self.subscriptions.digest(),
            self.unanswered.digest(),
            self.answers.digest(),
            self.publisher_ids.digest(),
            self.uniques.digest(),
            self.ttls.digest(),
            self.counters.digest(),
            self.disconnecting.digest(),
            self.answered_redrives.digest(),
            self.sweeps.digest(),
            self.topic_commands.digest(),
            self.longer_ttls.digest(),
            self.aborted.digest(),
        ];
        parts.into_iter().fold(0, u64::wrapping_add)
    }

    /// The number of topics.
    #[must_use]
    pub fn len(&self) -> usize {
        self.topics.len()
    }

    /// Returns true if there are no topics.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    /// The number of messages and publisher IDs.
    pub(crate) fn items(&self) -> u64 {
        (self.messages.len() + self.publisher_ids.len()) as u64
    }

    /// The ID of a new message: the log position of its PUB as a number. If a message that was
    /// moved to another topic has this ID or a higher one, then the next free number is used
    /// instead. So IDs always rise.
    fn next_published_id(&mut self, ctx: &Ctx) -> u64 {
        let serial = ctx.at.serial();
        if serial > self.last_counted_id() { serial } else { self.count_id(0) }
    }

    /// The new ID of a message that is moved to another topic. It is higher than the IDs of all
    /// earlier messages.
    fn next_moved_id(&mut self, ctx: &Ctx) -> u64 {
        self.count_id(ctx.at.serial() + 1)
    }

    /// An ID that is at least as high as the IDs of all existing messages. Later messages get
    /// higher IDs, so this ID separates existing messages from later ones.
    fn last_id(&self, ctx: &Ctx) -> u64 {
        ctx.at.serial().max(self.last_counted_id())
    }

    /// See `State::has_counters`.
    pub(crate) fn has_counters(&self) -> bool {
        [LAST_NUMBER, LAST_MESSAGE].iter().all(|counter| self.counters.get(counter).is_some())
    }

    fn last_counted_id(&self) -> u64 {
        *self.counters.get(&LAST_MESSAGE).expect("the row always exists")
    }

    fn count_id(&mut self, at_least: u64) -> u64 {
        let id = self.counters.change(&LAST_MESSAGE, |last| {
            *last = at_least.max(*last + 1);
            *last
        });
        id.expect("the row always exists")
    }

    /// Adds the state of a message in a group: a row in `deliveries`.
    fn insert_delivery(&mut self, key: DeliveryKey, delivery: Delivery) {
        self.index.add_delivery(key, &delivery);
        self.deliveries.insert(key, delivery);
        self.update_special(key.1);
    }

    /// Removes the state of a message in a group: its row in `deliveries`.
    fn remove_delivery(&mut self, key: DeliveryKey) {
        let Some(delivery) = &self.deliveries.remove(&key) else { return };
        let turn = self.index.remove_delivery(key, delivery);
        self.store_turn(key.0, &delivery.order, turn);
        self.update_special(key.1);
    }

    /// Updates the indexes after a consumer has got or returned a message. While a consumer has the
    /// message, the end of its TTL does not drop it, and REDRIVE does not return it.
    fn update_special(&mut self, id: u64) {
        let Some(special) = self.index.special.get(&id) else { return };
        let (topic, is_free) = (special.topic, special.leases == 0);
        let purged = self.topic(topic).purged;
        self.index.set_free(id, is_free, purged);
        if let Some(due) = self.ttls.get(&id).map(|ttl| (ttl.ends, Due::Message(id))) {
            if is_free {
                self.index.due.insert(due)
            } else {
                self.index.due.remove(&due)
            };
        }
    }

    /// Changes the state of a message in a group: its row in `deliveries`.
    fn change_delivery(&mut self, key: DeliveryKey, change: impl FnOnce(&mut Delivery)) {
        let index = &mut self.index;
        let turn = self.deliveries.change(&key, |delivery| {
            let turn = index.remove_delivery(key, delivery);
            change(delivery);
            index.add_delivery(key, delivery);
            (turn, delivery.order.clone())
        });
        let (turn, order) = turn.expect("the caller has seen it");
        if self.bug.is(Bug::ReturnedKeyGoesFirst) {
            self.store_turn(key.0, &order, turn);
        } else if turn == TurnRow::Remove
            && let Some(&last) = self.turns.get(&(key.0, order.lane()))
        {
            self.index.group(key.0).turns.restore_turn(&order.lane(), last);
        }
        self.update_special(key.1);
    }

    fn store_turn(&mut self, group: GroupNumber, order: &Order, turn: TurnRow) {
        match turn {
            TurnRow::Store(turn) => drop(self.turns.insert((group, order.lane()), turn)),
            TurnRow::Remove if !self.turns.is_empty() => drop(self.turns.remove(&(group, order.lane()))),
            TurnRow::Remove | TurnRow::Unchanged => {}
        }
    }

    /// Returns the counts of the present log entry.
    fn entry_progress(&mut self, ctx: &Ctx) -> &mut EntryProgress {
        if self.latest_entry.index != ctx.at.index {
            self.latest_entry = EntryProgress { index: ctx.at.index, ..EntryProgress::default() };
        }
        &mut self.latest_entry
    }

    fn remove_waiter(&mut self, place: u64) -> Waiter {
        let waiter = self.waiters.remove(&place).expect("every index entry has a row");
        self.index.remove_waiter(place, &waiter);
        waiter
    }

    /// Removes a subscription, but not its rows in `unanswered`. If the group stays, the caller
    /// must have removed them with `forget_unanswered`. Otherwise `continue_deletions` removes
    /// them.
    fn remove_subscription(&mut self, group: GroupNumber, conn: ConnId) -> Option<Subscription> {
        let row = self.subscriptions.remove(&(group, conn))?;
        self.index.remove_subscription(group, conn);
        Some(row)
    }

    /// Moves removed rows to `deferred`, which frees their memory in small steps.
    pub fn take_deferred_drops(&mut self, deferred: &mut DeferredDrop) {
        self.unanswered.take_deferred_drops(deferred, |_| 0);
        deferred.append(&mut self.deferred);
    }

    /// Moves all data to `deferred`, which frees the memory in small steps. Freeing it at once
    /// would block the engine.
    pub fn discard(mut self, deferred: &mut DeferredDrop) {
        deferred.append(&mut self.deferred);
        self.topics.discard(deferred, |_| 0);
        self.groups.discard(deferred, |_| 0);
        self.messages.discard(deferred);
        self.deliveries.discard(deferred, |_| 0);
        self.turns.discard(deferred, |_| 0);
        self.waiters.discard(deferred, |_| 0);
        self.subscriptions.discard(deferred, |_| 0);
        self.unanswered.discard(deferred, |_| 0);
        self.publisher_ids.discard(deferred, |_| 0);
        self.uniques.discard(deferred, |_| 0);
        self.ttls.discard(deferred, |_| 0);
        self.longer_ttls.discard(deferred, |_| 0);
        self.index.discard(deferred);
    }
}

#[cfg(test)]
mod tests;
