//! Queues that deliver each message at least once to every consumer group, to one consumer at a
//! time, until it is acknowledged.
//!
//! | file | purpose |
//! |---|---|
//! | `tables.rs` | the replicated tables, and the states of a message |
//! | `publish.rs` | PUB, and the removal of messages |
//! | `message_store.rs` | the messages themselves, in memory and in files |
//! | `turns.rs` | which message is next: keys and priorities |
//! | `delivery.rs` | FETCH and SUB: which consumer gets it |
//! | `settlement.rs` | ACK, NACK and EXTEND, failures and leases that end |
//! | `dead_letters.rs` | messages that fail too often |
//! | `redrive.rs` | their way back |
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
//! - A topic exists while it has messages, publisher IDs, consumers, settings or added groups, and
//!   for an hour after a message has expired. (A publisher ID is the `ID` option of a PUB. It
//!   serves to detect a repeated PUB.)

mod backup_restore;
mod dead_letters;
mod delivery;
mod disconnect;
mod groups;
mod inspect;
mod message_store;
mod publish;
mod redrive;
mod secondary_indexes;
mod settings;
mod settlement;
mod tables;
mod transaction;
mod turns;

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::id::{ConnId, ShardId};
#[cfg(not(test))]
use quorate_protocol::limits::MESSAGES_MAX;
use quorate_protocol::limits::TOPICS_MAX;
use quorate_protocol::op::DEFAULT_GROUP;
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::wire::Malformed;

use crate::compact_bytes::compact_bytes;
use crate::deferred_drop::DeferredDrop;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::state::ordered_table::{Rows, Table, load_row, take_row};
use crate::state::outcome::{Audience, Ctx, Outcomes, push_reply};
use crate::state::work_budget::WorkBudget;
use disconnect::Disconnecting;
use message_store::{CHUNK_TABLE, MEMORY_TABLE, MessageStore};
pub use message_store::{ChunkPlace, FileNumber, MappedChunk};
use secondary_indexes::Index;
use tables::{
    AnsweredRedrive, Answers, Delivery, DeliveryKey, Due, Group, GroupNumber, Lane, Message, MessageTtl,
    Order, PublisherId, Redrive, Settings, State, Subscription, Sweep, Topic, TopicNumber, Turn,
    UnansweredKey, Unique, UsedAttempts, Waiter,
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
    redrives: Table<u64, Redrive>,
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

/// The number of rows in `Queues::unanswered` whose removal costs as much as the release of one
/// message.
const FORGOTTEN_AT_ONCE: usize = 8;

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
            redrives: Table::new(618),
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

    /// Records that messages to subscribers may have been lost on their way, if log entries before
    /// `index` have delivered them. This happens when the leader changes or a link fails.
    pub fn note_lost_pushes(&mut self, index: u64) {
        if self.bug.is(Bug::LostPushesCounted) {
            return;
        }
        self.counters.insert(PUSHES_LOST, index);
        // Some leases may have ended before the failure was noticed. Their subscriptions must not
        // wait for an answer any more.
        self.unanswered.remove_all();
        let suspended = self.index.remove_all_unanswered(&mut self.deferred);
        suspended.into_iter().for_each(|group| self.interrupt(group));
    }

    /// The deliveries that a subscription has not answered in time.
    fn unanswered_of(
        &self,
        group: GroupNumber,
        conn: ConnId,
    ) -> impl DoubleEndedIterator<Item = UnansweredKey> {
        let subscription = (group, conn);
        let rows = self.unanswered.range((subscription, (0, 0))..=(subscription, (u64::MAX, u32::MAX)));
        rows.map(|(key, _)| *key)
    }

    /// Removes some of the deliveries that a subscription has not answered in time. The caller is
    /// about to remove the subscription. Returns false when none are left; until then, the
    /// subscription gets no message.
    fn forget_unanswered(&mut self, group: GroupNumber, conn: ConnId) -> bool {
        let keys: Vec<UnansweredKey> = self.unanswered_of(group, conn).take(FORGOTTEN_AT_ONCE + 1).collect();
        keys.iter().take(FORGOTTEN_AT_ONCE).for_each(|key| self.remove_unanswered(*key));
        keys.len() > FORGOTTEN_AT_ONCE
    }

    fn add_unanswered(&mut self, key: UnansweredKey) {
        self.unanswered.insert(key, 0);
        self.index.add_unanswered(key);
    }

    fn remove_unanswered(&mut self, key: UnansweredKey) {
        if self.unanswered.remove(&key).is_some() {
            self.index.remove_unanswered(key);
        }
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
            self.redrives.digest(),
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
    fn items(&self) -> u64 {
        (self.messages.len() + self.publisher_ids.len()) as u64
    }

    /// The earliest shard time at which a lease, a delay, the wait of a FETCH or a publisher ID
    /// ends. If earlier log entries have left work for later ones, then the result is 0, so that
    /// the leader proposes the next entry at once. `clock` is the wall-clock time at which shard
    /// time was 0, in milliseconds since 1970.
    #[must_use]
    pub fn next_deadline(&self, clock: i64) -> Option<u64> {
        let Index { deleted, interrupted, .. } = &self.index;
        let is_idle =
            self.disconnecting.is_empty() && self.answered_redrives.is_empty() && self.sweeps.is_empty();
        if !is_idle || !self.redrives.is_empty() || !deleted.is_empty() || !interrupted.is_empty() {
            return Some(0);
        }
        let due = self.index.due.first().map(|(time, _)| *time);
        let scheduled = self.index.scheduled.first().map(|(time, _)| shard_time(*time, clock));
        due.into_iter().chain(scheduled).min().map(crate::shard_time::over_at)
    }

    /// Returns true if messages wait for a wall-clock time (PUB AT).
    #[must_use]
    pub fn has_scheduled(&self) -> bool {
        !self.index.scheduled.is_empty()
    }

    /// Ends leases, delays, waiting FETCHes and publisher IDs whose deadline has passed, and
    /// continues work that earlier log entries have left. One entry does only as much as `budget`
    /// permits, and later entries do the rest.
    pub fn expire(&mut self, ctx: &Ctx, clock: i64, budget: &mut WorkBudget, out: &mut Outcomes) {
        // A PURGE or the end of a connection can leave work for many entries. Meanwhile, leases and
        // delays must end in time.
        let mut rest = budget.split_off_half();
        self.continue_disconnects(ctx, &mut rest, out);
        self.continue_deletions(ctx, &mut rest);
        self.resume_deliveries(ctx, &mut rest, out);
        self.continue_redrives(ctx, &mut rest, out);
        budget.join(rest);
        while let Some(&(time, key)) = self.index.scheduled.first() {
            if !crate::shard_time::is_over(shard_time(time, clock), ctx.time) || !budget.take(2) {
                break;
            }
            self.end_delay(ctx, key);
        }
        while let Some((time, due)) = self.index.due.first() {
            if !crate::shard_time::is_over(*time, ctx.time) || !budget.take(2) {
                break;
            }
            match due.clone() {
                Due::Delivery(key) => self.end_lease_or_delay(ctx, key, out),
                Due::Message(id) => self.expire_message(ctx, id),
                Due::Waiter(place) => {
                    let waiter = self.remove_waiter(place);
                    push_reply(out, waiter.asker, Reply::Nil);
                    self.pending.push(waiter.group);
                }
                Due::Topic(number) => {
                    self.keep_topic_until(number, 0);
                    self.remove_topic_if_idle(number);
                }
                Due::PublisherId(key) => {
                    let row = self.publisher_ids.remove(&key).expect("every index entry has a row");
                    self.index.remove_publisher_id(&key, &row);
                    self.remove_topic_if_idle(key.0);
                }
            }
            // A message may become ready at the same time as the wait of a FETCH ends. Then the
            // FETCH must still get the message. So the message is delivered before the next
            // deadline is handled.
            self.deliver(ctx, out);
        }
        self.deliver(ctx, out);
    }

    fn topic_number(&self, topic: &Bytes) -> Option<TopicNumber> {
        self.topics.get(topic).map(|topic| topic.number)
    }

    fn topic(&self, number: TopicNumber) -> &Topic {
        self.topics.get(&self.index.topics[&number].name).expect("every indexed topic has a row")
    }

    /// The settings of a group's topic.
    fn settings(&self, group: GroupNumber) -> &Settings {
        &self.topic(self.index.groups[&group].topic).settings
    }

    /// Finds a consumer group by its name; without a name, finds the default group. Returns `None`
    /// if the topic does not exist and no name is given. If a named group does not exist, returns
    /// an error.
    fn find_group(&self, topic: &Bytes, name: Option<&Bytes>) -> Result<Option<GroupNumber>, Reply> {
        let wanted = name.map_or(DEFAULT_GROUP, |name| name);
        let groups = self.topic_number(topic).map(|number| &self.index.topics[&number].groups);
        let is_wanted = |group: &&GroupNumber| {
            self.groups.get(group).expect("every indexed group has a row").name == wanted
        };
        match groups.map(|groups| groups.iter().find(is_wanted)) {
            Some(Some(group)) => Ok(Some(*group)),
            None if name.is_none() => Ok(None),
            _ => {
                let (topic, wanted) = (topic.escape_ascii(), wanted.escape_ascii());
                let text =
                    format!("topic {topic} has no group {wanted}; create it with GROUPADD {topic} {wanted}");
                Err(Reply::error(Code::NoGroup, text))
            }
        }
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

    fn next_number(&mut self) -> u64 {
        let number = self.counters.change(&LAST_NUMBER, |number| {
            *number += 1;
            *number
        });
        number.expect("the row always exists")
    }

    /// Checks that a command may use this topic: it exists, or the limit permits a new topic.
    fn check_topic_limit(&self, topic: &Bytes) -> Result<(), String> {
        self.check_new_topics(usize::from(self.topic_number(topic).is_none()))
    }

    fn check_new_topics(&self, new: usize) -> Result<(), String> {
        if new > 0 && self.topics.len() + new > TOPICS_MAX {
            return Err(format!(
                "this shard has {TOPICS_MAX} topics, which is the limit; delete some with QDEL"
            ));
        }
        Ok(())
    }

    /// Returns the number of a topic. Creates the topic with its default group if it does not
    /// exist.
    fn open_topic(&mut self, name: &Bytes) -> TopicNumber {
        if let Some(number) = self.topic_number(name) {
            return number;
        }
        let number = self.next_number();
        let name = Bytes::copy_from_slice(name);
        let settings = Settings::default();
        let topic = Topic {
            number,
            settings,
            purged: 0,
            expired: 0,
            stays_until: 0,
            forgotten: 0,
            used_attempts: UsedAttempts::default(),
        };
        self.topics.insert(name.clone(), topic);
        self.index.add_topic(number, name, 0);
        self.add_group(number, Bytes::from_static(DEFAULT_GROUP), 0);
        number
    }

    fn add_group(&mut self, topic: TopicNumber, name: Bytes, cursor: u64) -> GroupNumber {
        let number = self.next_number();
        let used_attempts = self.topic(topic).used_attempts;
        let group = Group {
            topic,
            name,
            cursor,
            is_deleted: false,
            is_interrupted: false,
            used_attempts,
            highest_attempt: 0,
        };
        let key_limit = self.key_limit(topic);
        self.index.add_group(number, &group, key_limit);
        self.groups.insert(number, group);
        number
    }

    fn remove_topic_if_idle(&mut self, number: TopicNumber) {
        let Some(index) = self.index.topics.get(&number) else { return };
        let [group] = index.groups[..] else { return };
        let has_consumers = self.index.groups[&group].consumers() > 0;
        if index.messages + index.publisher_ids > 0 || has_consumers {
            return;
        }
        // Later log entries still need the topic.
        let is_in_use = self.answered_redrives.contains(&number)
            || self.sweeps.contains(&number)
            || self.index.deleted_groups(number).next().is_some();
        let name = index.name.clone();
        let is_default = self.groups.get(&group).is_some_and(|group| group.name == DEFAULT_GROUP);
        let Topic { settings, stays_until, .. } = self.topic(number);
        // Empty topics must not take the room of new ones.
        let stays = *stays_until > 0 && self.topics.len() <= TOPICS_MAX / 2;
        if !is_default || stays || *settings != Settings::default() || is_in_use {
            return;
        }
        self.keep_topic_until(number, 0);
        self.remove_group(group);
        self.index.topics.remove(&number);
        self.topics.remove(&name);
    }

    /// Removes a consumer group. It must have no messages and no consumers.
    fn remove_group(&mut self, group: GroupNumber) {
        self.index.remove_group(group);
        self.groups.remove(&group);
        if !self.turns.is_empty() {
            self.turns.remove(&(group, turns::MAIN));
        }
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

    /// Starts the TTL of a message that can be delivered now. Does nothing if it has started
    /// before.
    fn start_ttl(&mut self, ctx: &Ctx, id: u64) {
        if let Some(ttl) = self.index.special.get(&id).and_then(|special| special.ttl)
            && !self.ttls.contains(&id)
        {
            self.ttls.insert(id, MessageTtl { ends: ctx.time.saturating_add(ttl), is_counted: false });
            self.update_special(id);
        }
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

    /// The name of a group as clients see it in messages; `None` for the default group.
    fn shown_name(&self, group: GroupNumber) -> Option<Bytes> {
        let name = &self.groups.get(&group).expect("every indexed group has a row").name;
        Some(name).filter(|name| *name != DEFAULT_GROUP).cloned()
    }

    /// Removes a subscription, but not its rows in `unanswered`. If the group stays, the caller
    /// must have removed them with `forget_unanswered`. Otherwise `continue_deletions` removes
    /// them.
    fn remove_subscription(&mut self, group: GroupNumber, conn: ConnId) -> Option<Subscription> {
        let row = self.subscriptions.remove(&(group, conn))?;
        self.index.remove_subscription(group, conn);
        Some(row)
    }

    /// All tables of a level, in the order in which a snapshot contains them. Each table precedes
    /// those that refer to it.
    pub fn tables(&mut self, level: FeatureLevel) -> Vec<&mut dyn Rows> {
        let [chunks, memory] = self.messages.tables();
        let mut tables: Vec<&mut dyn Rows> = alloc::vec![
            &mut self.counters,
            &mut self.topics,
            &mut self.groups,
            &mut self.turns,
            chunks,
            memory,
            &mut self.deliveries,
            &mut self.waiters,
            &mut self.subscriptions,
            &mut self.unanswered,
            &mut self.answers,
            &mut self.publisher_ids,
            &mut self.uniques,
            &mut self.ttls,
            &mut self.disconnecting,
            &mut self.answered_redrives,
            &mut self.sweeps,
        ];
        if level.has(LevelChange::RedriveRepliesLast) {
            tables.push(&mut self.redrives);
        }
        tables
    }

    /// Loads a row of the table with the ID `table` from a snapshot.
    ///
    /// # Errors
    /// If the row is malformed, its table is unknown, or it refers to a missing row.
    pub fn load(&mut self, table: u64, input: &mut Bytes) -> Result<(), Malformed> {
        match table {
            MEMORY_TABLE | CHUNK_TABLE => {
                if let Some((id, message)) = self.messages.load(table, input)? {
                    self.index_message(id, &message)?;
                }
            }
            n if n == self.counters.id() => load_row(&mut self.counters, input)?,
            n if n == self.topics.id() => {
                let (name, topic) = take_row::<Bytes, Topic>(input)?;
                let name = compact_bytes(name);
                self.index.add_topic(topic.number, name.clone(), topic.stays_until);
                self.topics.insert(name, topic);
            }
            n if n == self.groups.id() => {
                let (number, group) = take_row::<GroupNumber, Group>(input)?;
                let group = Group { name: compact_bytes(group.name), ..group };
                self.check_topic(group.topic)?;
                let key_limit = self.key_limit(group.topic);
                self.index.add_group(number, &group, key_limit);
                self.groups.insert(number, group);
            }
            n if n == self.turns.id() => {
                let ((group, lane), turn) = take_row::<(GroupNumber, Lane), Turn>(input)?;
                self.check_group(group)?;
                let lane = if let Lane::Keyed(key) = lane { Lane::Keyed(compact_bytes(key)) } else { lane };
                self.index.group(group).turns.load_turn(&lane, turn);
                self.turns.insert((group, lane), turn);
            }
            n if n == self.deliveries.id() => self.load_delivery(input)?,
            n if n == self.waiters.id() => {
                let (place, waiter) = take_row::<u64, Waiter>(input)?;
                self.check_group(waiter.group)?;
                self.index.add_waiter(place, &waiter);
                self.waiters.insert(place, waiter);
            }
            n if n == self.subscriptions.id() => {
                let (key, row) = take_row::<(GroupNumber, ConnId), Subscription>(input)?;
                self.check_group(key.0)?;
                self.index.add_subscription(key.0, key.1, &row);
                self.subscriptions.insert(key, row);
            }
            n if n == self.unanswered.id() => {
                let (key, value) = take_row::<UnansweredKey, u8>(input)?;
                self.index.add_unanswered(key);
                self.unanswered.insert(key, value);
            }
            n if n == self.answers.id() => load_row(&mut self.answers, input)?,
            n if n == self.publisher_ids.id() => {
                let (key, row) = take_row::<(TopicNumber, Bytes), PublisherId>(input)?;
                self.check_topic(key.0)?;
                let key = (key.0, compact_bytes(key.1));
                self.index.add_publisher_id(&key, &row);
                self.publisher_ids.insert(key, row);
            }
            n if n == self.uniques.id() => {
                let ((topic, text), row) = take_row::<(TopicNumber, Bytes), Unique>(input)?;
                self.uniques.insert((topic, compact_bytes(text)), row);
            }
            n if n == self.ttls.id() => {
                let (id, ttl) = take_row::<u64, MessageTtl>(input)?;
                self.ttls.insert(id, ttl);
                self.update_special(id);
            }
            n if n == self.disconnecting.id() => load_row(&mut self.disconnecting, input)?,
            n if n == self.answered_redrives.id() => load_row(&mut self.answered_redrives, input)?,
            n if n == self.sweeps.id() => load_row(&mut self.sweeps, input)?,
            n if n == self.redrives.id() => load_row(&mut self.redrives, input)?,
            _ => return Err(Malformed("unknown table")),
        }
        Ok(())
    }

    fn load_delivery(&mut self, input: &mut Bytes) -> Result<(), Malformed> {
        let (key, mut delivery) = take_row::<DeliveryKey, Delivery>(input)?;
        self.check_group(key.0)?;
        delivery.order.key = delivery.order.key.map(compact_bytes);
        self.insert_delivery(key, delivery);
        Ok(())
    }

    /// Adds a message to the indexes, after it was loaded from a snapshot or a message file.
    fn index_message(&mut self, id: u64, message: &Message) -> Result<(), Malformed> {
        self.check_topic(message.topic)?;
        let purged = self.topic(message.topic).purged;
        self.index.add_message(id, message, purged);
        if self.index.special.contains_key(&id) {
            // The messages in files are loaded after the rows of `deliveries`.
            let leases = self.all_groups(message.topic).filter(|group| self.is_leased(*group, id)).count();
            self.index.special.entry(id).and_modify(|special| special.leases = leases);
            self.update_special(id);
        }
        Ok(())
    }

    fn is_leased(&self, group: GroupNumber, id: u64) -> bool {
        self.index.groups[&group].leased > 0
            && self.deliveries.get(&(group, id)).is_some_and(|row| matches!(row.state, State::Leased(_)))
    }

    /// The groups of a topic, including the deleted ones that still have rows in `deliveries`.
    fn all_groups(&self, topic: TopicNumber) -> impl Iterator<Item = GroupNumber> {
        self.index.topics[&topic].groups.iter().copied().chain(self.index.deleted_groups(topic))
    }

    fn check_topic(&self, number: TopicNumber) -> Result<(), Malformed> {
        if self.index.topics.contains_key(&number) { Ok(()) } else { Err(Malformed("a row without a topic")) }
    }

    fn check_group(&self, number: GroupNumber) -> Result<(), Malformed> {
        if self.index.groups.contains_key(&number) { Ok(()) } else { Err(Malformed("a row without a group")) }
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
        self.index.discard(deferred);
    }
}

/// The functions for message files, to which older messages move from memory.
impl Queues {
    /// The approximate memory of the messages that are not in files, in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.messages.memory_bytes()
    }

    /// Returns true while a snapshot still has to read the messages in memory. Until it has done
    /// so, messages must not move between memory and files.
    #[must_use]
    pub fn is_walking(&self) -> bool {
        self.messages.is_walking()
    }

    /// Moves the oldest messages in memory to a new chunk. Returns the bytes that the caller must
    /// write to `file` at `offset`, or `None` if no messages are in memory.
    pub fn move_to_chunk(&mut self, shard: ShardId, file: FileNumber, offset: u64) -> Option<Bytes> {
        self.messages.move_to_chunk(shard, file, offset)
    }

    /// Lets the chunks of a new file refer to its mapping, which frees their buffers.
    ///
    /// # Panics
    /// If the mapping ends before one of the chunks.
    pub fn use_mapping(&mut self, file: FileNumber, bytes: &Bytes) {
        self.messages.use_mapping(file, bytes);
    }

    /// Moves some messages from a message file back to memory, so that the file can be removed
    /// later. Does this only if the deleted messages in all files use over `garbage_max` bytes more
    /// than the messages that are not deleted. Returns false otherwise.
    pub fn reclaim(&mut self, garbage_max: u64) -> bool {
        let has_garbage = self.messages.has_garbage(garbage_max);
        if has_garbage {
            self.messages.reclaim();
        }
        has_garbage
    }

    /// Returns true if deleted messages use so much space in message files that `reclaim` would
    /// move messages.
    #[must_use]
    pub fn has_garbage(&self, garbage_max: u64) -> bool {
        self.messages.has_garbage(garbage_max)
    }

    /// Returns true if the loaded snapshot refers to chunks (parts of message files) that are not
    /// loaded yet.
    #[must_use]
    pub fn lacks_chunks(&self) -> bool {
        self.messages.lacks_chunks()
    }

    /// Loads a chunk (a part of a message file) if the loaded snapshot refers to it.
    ///
    /// # Errors
    /// If the chunk is damaged.
    pub fn load_chunk(&mut self, chunk: MappedChunk) -> Result<(), Malformed> {
        for (id, message) in self.messages.load_chunk(chunk)? {
            self.index_message(id, &message)?;
        }
        Ok(())
    }

    /// The message files that contain messages of this shard which are not deleted.
    pub fn files(&self) -> impl Iterator<Item = FileNumber> {
        self.messages.files()
    }

    /// All chunks (parts of message files), in the order of their messages.
    #[must_use]
    pub fn chunks(&self) -> Vec<MappedChunk> {
        self.messages.chunks().cloned().collect()
    }

    /// The length of all chunks (parts of message files) to which the loaded snapshot refers and
    /// that are not loaded yet, in bytes.
    #[must_use]
    pub fn missing_bytes(&self) -> u64 {
        self.messages.missing_bytes()
    }

    /// The highest number of a file from which a message was read; 0 if there is none.
    #[must_use]
    pub fn newest_read_file(&self) -> FileNumber {
        self.messages.newest_read_file.get()
    }

    /// Returns the parts of message files that consumers will probably read next.
    pub fn take_read_ahead(&mut self) -> Vec<Bytes> {
        self.messages.take_read_ahead()
    }

    /// Returns the message file in which a read has found wrong data, if there is one. Each damage
    /// is reported only once.
    pub fn take_damage(&mut self) -> Option<FileNumber> {
        self.messages.take_damage()
    }
}

/// Converts a time in milliseconds since 1970 to shard time. `clock` is the time in milliseconds
/// since 1970 at which shard time was 0.
fn shard_time(unix_ms: u64, clock: i64) -> u64 {
    let ms = i64::try_from(unix_ms).unwrap_or(i64::MAX).saturating_sub(clock);
    u64::try_from(ms).unwrap_or(0)
}

#[cfg(test)]
mod tests;
