//! Stores published messages, and deletes those that are settled in all groups, that is,
//! acknowledged or moved to the dead letters.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

use bytes::Bytes;
use quorate_protocol::limits::{DEDUPE_MAX, DEDUPE_WINDOW, PRIORITY, TOPIC_MESSAGES_MAX};
use quorate_protocol::op::{Pub, Start};
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use super::tables::{
    Delivery, DeliveryKey, Due, GroupNumber, Message, MessageOptions, PublisherId, State, TopicNumber, Unique,
};
use crate::compact_bytes::compact_bytes;
use crate::deliberate_bugs::Bug;
use crate::shard_time::is_over;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};

/// The end of a delay that does not end by itself, in shard time. 300 million years are enough.
const NEVER: u64 = u64::MAX / 2;

/// After a message has expired, its topic stays for this time even if it is empty, in milliseconds.
/// So QINFO can show where missing messages are.
const EXPIRED_COUNT_MS: u64 = 3_600_000;

/// The consumer groups that get a new message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Recipients {
    All,
    /// All groups, but only when the earlier message with the same UNIQUE text is settled. Until
    /// then, the message delays later messages with the same key.
    Later,
    One(GroupNumber),
}

impl Queues {
    /// Applies PUB: stores a message, and delivers it if a consumer is ready.
    pub fn publish(&mut self, ctx: &Ctx, asker: &Requester, mut op: Pub, out: &mut Outcomes) {
        if let Some(first) = self.find_duplicate(ctx, &op) {
            self.add_new_groups(&op, first);
            let reply = self
                .store_id_of_duplicate(ctx, op, first)
                .map_or_else(|full| Reply::error(Code::QFull, full), |()| Reply::int(first));
            return push_reply(out, *asker, reply);
        }
        // The PUBs of a transaction were checked before its first command. To refuse one of them
        // now would leave the transaction half done. So it may exceed a limit, for example if
        // another command of the transaction has moved a dead letter to the same topic.
        if !self.in_transaction
            && let Err(full) = self.check_publish(&op, &super::QueuePlan::default())
        {
            return push_reply(out, *asker, Reply::error(Code::QFull, full));
        }
        let topic = self.open_topic(&op.topic);
        let id = self.next_published_id(ctx);
        push_reply(out, *asker, Reply::int(id));
        if let Some(publisher_id) = op.id.take() {
            self.store_publisher_id(ctx, topic, publisher_id, id);
        }
        if self.bug.is(Bug::LostMessage) {
            return self.remove_topic_if_idle(topic);
        }
        let state = match op.start {
            Start::Now => State::Ready,
            Start::After(ms) => State::Delayed(ctx.time.saturating_add(ms)),
            Start::At(unix_ms) => State::Scheduled(unix_ms),
        };
        self.apply_deliberate_bugs(topic, &mut op);
        let mut recipients =
            op.unique.as_ref().map_or(Recipients::All, |text| self.add_unique(topic, (text, id), &state));
        if self.bug.is(Bug::GroupOverlooked)
            && recipients == Recipients::All
            && let Some(first) = self.index.topics[&topic].groups.first()
        {
            recipients = Recipients::One(*first);
        }
        let options = MessageOptions {
            priority: op.priority,
            key: op.key.map(compact_bytes),
            unique: op.unique.map(compact_bytes),
            is_separate: state != State::Ready || recipients != Recipients::All,
            ttl: op.ttl,
            origin: None,
            is_redriven: false,
        };
        let options = (options != MessageOptions::default()).then(|| Box::new(options));
        self.add_message(ctx, id, Message { topic, options, body: op.body }, (&state, recipients));
        self.deliver(ctx, out);
    }

    /// Called when a PUB stores nothing, because the message `id` with the same UNIQUE text waits
    /// until an earlier one is settled. The consumer groups that were added since then must get
    /// this message too, because they exist at the present PUB.
    fn add_new_groups(&mut self, op: &Pub, id: u64) {
        let (Some(topic), Some(text)) = (self.topic_number(&op.topic), &op.unique) else { return };
        let next = self.uniques.get(&(topic, text.clone())).and_then(|row| row.next);
        if next != Some(id) || id <= self.topic(topic).purged {
            return;
        }
        let message = self.messages.get(id).expect("a waiting message is stored");
        let size = message.body_bytes();
        for group in self.index.topics[&topic].groups.clone() {
            if !self.deliveries.contains(&(group, id)) {
                let (order, state) = (message.order(), State::Delayed(NEVER));
                self.insert_delivery(
                    (group, id),
                    Delivery { attempt: 0, failures: 0, is_retried: false, size, order, state },
                );
            }
        }
    }

    /// Stores the option ID of a PUB, so that a repeated PUB is detected.
    fn store_publisher_id(&mut self, ctx: &Ctx, topic: TopicNumber, publisher_id: Bytes, message: u64) {
        let until = ctx.time.saturating_add(self.topic(topic).settings.dedup.unwrap_or(DEDUPE_WINDOW));
        let (key, row) = ((topic, compact_bytes(publisher_id)), PublisherId { message, until });
        self.index.add_publisher_id(&key, &row);
        self.publisher_ids.insert(key, row);
    }

    /// Stores the option ID of a PUB whose UNIQUE text belongs to the waiting message `first`. If
    /// the client repeats this PUB later, it gets the same reply, even if `first` is settled then.
    ///
    /// # Errors
    /// If no further publisher ID can be stored.
    fn store_id_of_duplicate(&mut self, ctx: &Ctx, op: Pub, first: u64) -> Result<(), String> {
        let topic = self.topic_number(&op.topic).expect("the topic has a message with this text");
        if op.id.as_ref().is_none_or(|id| self.publisher_ids.contains(&(topic, id.clone()))) {
            return Ok(());
        }
        if !self.in_transaction {
            self.check_publisher_id(&op, &super::QueuePlan::default())?;
        }
        op.id.into_iter().for_each(|id| self.store_publisher_id(ctx, topic, id, first));
        Ok(())
    }

    /// Removes options of a PUB, if a test has enabled a deliberate bug that ignores them.
    fn apply_deliberate_bugs(&self, topic: TopicNumber, op: &mut Pub) {
        if self.bug.is(Bug::PriorityIgnored) {
            op.priority = PRIORITY;
        }
        if self.bug.is(Bug::KeyOrderIgnored) {
            op.key = None;
        }
        if let Some(text) = &op.unique
            && self.bug.is(Bug::UniqueOverlaps)
            && self.uniques.contains(&(topic, text.clone()))
        {
            op.unique = None;
        }
    }

    /// If the message is a duplicate, returns the ID of the earlier message. It is a duplicate if
    /// both PUBs have the same value of the option ID, or if both messages have the same UNIQUE
    /// text and the earlier one was not delivered yet.
    fn find_duplicate(&mut self, ctx: &Ctx, op: &Pub) -> Option<u64> {
        if op.id.is_none() && op.unique.is_none() {
            return None;
        }
        let topic = self.topic_number(&op.topic)?;
        if let Some(id) = &op.id
            && !self.bug.is(Bug::DedupeIgnored)
        {
            let key = (topic, id.clone());
            let until = ctx.time.saturating_add(self.topic(topic).settings.dedup.unwrap_or(DEDUPE_WINDOW));
            if let Some(mut row) = self.publisher_ids.get(&key).cloned() {
                self.index.remove_publisher_id(&key, &row);
                if row.message > self.topic(topic).forgotten {
                    row.until = until;
                    self.index.add_publisher_id(&key, &row);
                    self.publisher_ids.change(&key, |known| known.until = until);
                    return Some(row.message);
                }
                self.publisher_ids.remove(&key);
            }
        }
        self.waiting_duplicate(ctx, topic, op.unique.as_ref()?)
    }

    /// Returns true if an earlier PUB had the same value of the option ID.
    #[must_use]
    pub fn has_known_id(&self, op: &Pub) -> bool {
        let Some(topic) = self.topic_number(&op.topic) else { return false };
        let known = op.id.as_ref().and_then(|id| self.publisher_ids.get(&(topic, id.clone())));
        known.is_some_and(|row| row.message > self.topic(topic).forgotten)
    }

    /// Returns true if a message with the same UNIQUE text waits, so that this PUB stores no other
    /// one.
    pub(super) fn has_waiting_duplicate(&self, ctx: &Ctx, op: &Pub) -> bool {
        let Some(topic) = self.topic_number(&op.topic) else { return false };
        op.unique.as_ref().is_some_and(|text| self.waiting_duplicate(ctx, topic, text).is_some())
    }

    /// The ID of a message that waits in this topic and has the UNIQUE text `unique`.
    fn waiting_duplicate(&self, ctx: &Ctx, topic: TopicNumber, unique: &Bytes) -> Option<u64> {
        let row = self.uniques.get(&(topic, unique.clone()))?;
        let purged = self.topic(topic).purged;
        row.next
            .filter(|next| *next > purged)
            .or_else(|| self.waits_everywhere(topic, row.first).then_some(row.first))
            .filter(|id| !self.is_expired(ctx, *id))
    }

    /// Returns true if a message waits for its first delivery in all consumer groups. After a
    /// delivery, it is too late: even if the message was returned, the consumer may still finish
    /// its work and send ACK. Then no consumer would see the change that the next PUB announces.
    fn waits_everywhere(&self, topic: TopicNumber, id: u64) -> bool {
        let is_main = self.index.topics[&topic].main.contains(&id);
        self.index.topics[&topic].groups.iter().all(|group| match self.deliveries.get(&(*group, id)) {
            Some(delivery) => delivery.attempt == 0,
            None => is_main && id > self.index.groups[group].cursor,
        })
    }

    /// Records a message with a UNIQUE text. If an earlier message with this text is not settled,
    /// then the new one must wait for it.
    fn add_unique(&mut self, topic: TopicNumber, (text, id): (&Bytes, u64), state: &State) -> Recipients {
        let key = (topic, compact_bytes(text.clone()));
        let wait = |row: &mut Unique| (row.next, row.next_state) = (Some(id), state.clone());
        if self.uniques.change(&key, wait).is_some() {
            return Recipients::Later;
        }
        self.uniques.insert(key, Unique { first: id, next: None, next_state: State::Ready });
        Recipients::All
    }

    /// Checks that a PUB would not exceed a limit. `plan` contains the effects of earlier commands
    /// of the same transaction.
    ///
    /// # Errors
    /// If the PUB would exceed a limit. The text says which one, and what the client can do.
    pub(super) fn check_publish(&self, op: &Pub, plan: &super::QueuePlan) -> Result<(), String> {
        let topic = self.topics.get(&op.topic);
        self.check_new_topics(usize::from(topic.is_none()))?;
        let (messages, _, freed) = plan.of_topic(&op.topic);
        let (stored, max) = topic.map_or((0, TOPIC_MESSAGES_MAX), |topic| {
            let index = &self.index.topics[&topic.number];
            let max = topic.settings.max_len.and_then(|max| usize::try_from(max).ok());
            (index.messages - index.purged, max.unwrap_or(TOPIC_MESSAGES_MAX))
        });
        if stored + messages >= max + freed {
            return Err(format!("the topic holds {max} messages; FETCH and ACK some first"));
        }
        self.check_publisher_id(op, plan)
    }

    /// Checks that the option ID of a PUB can be stored, and that the shard has room for one more
    /// item. This also holds for a PUB that stores only its ID, because a message with the same
    /// UNIQUE text waits.
    ///
    /// # Errors
    /// If a limit would be exceeded. The text says which one, and what the client can do.
    pub(super) fn check_publisher_id(&self, op: &Pub, plan: &super::QueuePlan) -> Result<(), String> {
        let (_, ids, _) = plan.of_topic(&op.topic);
        let known_ids =
            || self.topic_number(&op.topic).map_or(0, |topic| self.index.topics[&topic].publisher_ids);
        if op.id.is_some() && known_ids() + ids >= DEDUPE_MAX {
            return Err(format!(
                "the topic stores {DEDUPE_MAX} publisher IDs; retry later, or publish without ID"
            ));
        }
        let max = self.max_items;
        if self.items() + plan.added_items >= max + plan.removed_items {
            return Err(format!(
                "this shard holds {max} messages and publisher IDs; FETCH and ACK some messages, or retry later"
            ));
        }
        Ok(())
    }

    /// Stores a message and adds it to the groups that `recipients` names. `state` is the state
    /// that the message gets in these groups.
    pub(super) fn add_message(
        &mut self,
        ctx: &Ctx,
        id: u64,
        message: Message,
        (state, recipients): (&State, Recipients),
    ) {
        let topic = message.topic;
        if self.index.topics[&topic].groups.is_empty() {
            // The topic has no group, so nobody will ever receive the message. It is not stored.
            return self.forget_unique(ctx, topic, message.unique(), id);
        }
        let purged = self.topic(topic).purged;
        self.index.add_message(id, &message, purged);
        let (is_main, order) = (message.is_main(), message.order());
        let size = message.body_bytes();
        let state = if recipients == Recipients::Later { &State::Delayed(NEVER) } else { state };
        self.messages.insert(id, message);
        for at in 0..self.index.topics[&topic].groups.len() {
            let group = self.index.topics[&topic].groups[at];
            let gets_it = match recipients {
                Recipients::All | Recipients::Later => true,
                Recipients::One(only) => group == only,
            };
            if gets_it {
                if !is_main {
                    let row = Delivery {
                        attempt: 0,
                        failures: 0,
                        is_retried: false,
                        size,
                        order: order.clone(),
                        state: state.clone(),
                    };
                    self.insert_delivery((group, id), row);
                }
                if self.index.groups[&group].consumers() > 0 {
                    self.pending.push(group);
                }
            }
        }
        if *state == State::Ready {
            self.start_ttl(ctx, id);
        }
    }

    /// Deletes a message if it is settled in all groups, that is, acknowledged or moved to the dead
    /// letters. Deleted groups do not count.
    pub(super) fn delete_if_settled(&mut self, ctx: &Ctx, topic: TopicNumber, id: u64) {
        if !self.index.topics[&topic].groups.iter().any(|group| self.needs(*group, id)) {
            self.delete_message(ctx, topic, id);
        }
    }

    /// Returns true if a message is not settled in this group.
    pub(super) fn needs(&self, group: GroupNumber, id: u64) -> bool {
        let index = &self.index.groups[&group];
        let is_new = id > index.cursor && self.index.topics[&index.topic].main.contains(&id);
        is_new || self.deliveries.contains(&(group, id))
    }

    /// Returns true if another group than that of the delivery needs the message. The deliveries in
    /// `removed` do not count, because the same transaction removes them.
    pub(super) fn is_needed_by_others(
        &self,
        (group, id): DeliveryKey,
        removed: &BTreeSet<DeliveryKey>,
    ) -> bool {
        let topic = self.index.groups[&group].topic;
        let mut others = self.index.topics[&topic].groups.iter().filter(|other| **other != group);
        others.any(|other| self.needs(*other, id) && !removed.contains(&(*other, id)))
    }

    pub(super) fn delete_message(&mut self, ctx: &Ctx, topic: TopicNumber, id: u64) {
        let purged = self.topic(topic).purged;
        let unique = self.index.remove_message(id, topic, purged);
        if let Some(ttl) = self.ttls.remove(&id) {
            self.index.due.remove(&(ttl.ends, Due::Message(id)));
        }
        self.messages.delete(id);
        self.forget_unique(ctx, topic, unique.as_ref(), id);
    }

    /// Records that a message with a UNIQUE text was deleted. If another message with this text
    /// waits for it, then the other one becomes ready.
    pub(super) fn forget_unique(&mut self, ctx: &Ctx, topic: TopicNumber, unique: Option<&Bytes>, id: u64) {
        let Some(text) = unique else { return };
        let key = (topic, text.clone());
        let Some(row) = self.uniques.get(&key).cloned() else { return };
        if row.first != id {
            // The deleted message is not the first one with this text. It may be the one that
            // waited for the first.
            if row.next == Some(id) {
                self.uniques.change(&key, |row| row.next = None);
            }
            return;
        }
        let Some(next) = row.next else {
            self.uniques.remove(&key);
            return;
        };
        self.uniques.insert(key, Unique { first: next, next: None, next_state: State::Ready });
        let is_purged = next <= self.topic(topic).purged;
        for at in 0..self.index.topics[&topic].groups.len() {
            let group = self.index.topics[&topic].groups[at];
            // A group that was added after the message was published does not get it.
            if !is_purged && self.deliveries.contains(&(group, next)) {
                self.change_delivery((group, next), |delivery| delivery.state = row.next_state.clone());
                self.pending.push(group);
            }
        }
        if row.next_state == State::Ready && !is_purged {
            self.start_ttl(ctx, next);
        }
        self.delete_if_settled(ctx, topic, next);
    }

    /// Returns true if the TTL of a message is over. If many messages expire at the same time, then
    /// the message may still be stored.
    pub(super) fn is_expired(&self, ctx: &Ctx, id: u64) -> bool {
        self.ttls.get(&id).is_some_and(|ttl| is_over(ttl.ends, ctx.time))
    }

    /// Deletes a message whose TTL is over. No consumer has it.
    pub(super) fn expire_message(&mut self, ctx: &Ctx, id: u64) {
        let topic = self.index.special[&id].topic;
        self.count_expired(ctx, topic, id);
        for group in self.index.topics[&topic].groups.clone() {
            self.remove_delivery((group, id));
            self.pending.push(group);
        }
        self.delete_message(ctx, topic, id);
    }

    /// Counts a message that a group drops because its TTL is over. Several groups may drop the
    /// same message, but it counts once.
    pub(super) fn count_expired(&mut self, ctx: &Ctx, topic: TopicNumber, id: u64) {
        let was_counted = self.ttls.change(&id, |ttl| core::mem::replace(&mut ttl.is_counted, true));
        if was_counted == Some(false) && id > self.topic(topic).purged {
            let name = self.index.topics[&topic].name.clone();
            self.topics.change(&name, |topic| topic.expired += 1);
            self.keep_topic_until(topic, ctx.time.saturating_add(EXPIRED_COUNT_MS));
        }
    }

    /// Changes the time until which a topic stays even if it is empty.
    pub(super) fn keep_topic_until(&mut self, topic: TopicNumber, until: u64) {
        let name = self.index.topics[&topic].name.clone();
        let before = self.topics.change(&name, |topic| core::mem::replace(&mut topic.stays_until, until));
        self.index.due.remove(&(before.expect("every indexed topic has a row"), Due::Topic(topic)));
        if until > 0 {
            self.index.due.insert((until, Due::Topic(topic)));
        }
    }
}
