//! Stores published messages, and deletes those that are settled in all groups, that is,
//! acknowledged or moved to the dead letters.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::limits::{DEDUPE_MAX, PRIORITY, TOPIC_MESSAGES_MAX};
use quorate_protocol::op::{Pub, Start};
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use super::tables::{Delivery, DeliveryKey, GroupNumber, Message, MessageOptions, State, TopicNumber};
use crate::compact_bytes::compact_bytes;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};

/// The end of a delay that does not end by itself, in shard time. 300 million years are enough.
pub(super) const NEVER: u64 = u64::MAX / 2;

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
    /// Applies PUB: stores a message, and delivers it if a consumer is ready. `clock` is the
    /// wall-clock time at which shard time was 0.
    pub fn publish(&mut self, ctx: &Ctx, asker: &Requester, mut op: Pub, clock: i64, out: &mut Outcomes) {
        if op.id.is_some() || op.unique.is_some() {
            self.remove_leftover_unique(ctx, &op, out);
            if let Some(reply) = self.publish_duplicate(ctx, &op, clock) {
                return push_reply(out, *asker, reply);
            }
        }
        // The PUBs of a transaction were checked before its first command. To refuse one of them
        // now would leave the transaction half done. So it may exceed a limit, for example if
        // another command of the transaction has moved a dead letter to the same topic.
        if !self.in_transaction
            && let Err(full) = self.check_publish(ctx, &op, &super::QueuePlan::default())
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

    /// Checks that a PUB would not exceed a limit. `plan` contains the effects of earlier commands
    /// of the same transaction.
    ///
    /// # Errors
    /// If the PUB would exceed a limit. The text says which one, and what the client can do.
    pub(super) fn check_publish(&self, ctx: &Ctx, op: &Pub, plan: &super::QueuePlan) -> Result<(), String> {
        let topic = self.topics.get(&op.topic);
        self.check_new_topics(ctx, usize::from(topic.is_none()))?;
        let (messages, _, freed) = plan.of_topic(&op.topic);
        let (stored, max) = topic.map_or((0, TOPIC_MESSAGES_MAX), |topic| {
            let index = &self.index.topics[&topic.number];
            let max = topic.settings.max_len.and_then(|max| usize::try_from(max).ok());
            (index.messages - index.purged, max.unwrap_or(TOPIC_MESSAGES_MAX))
        });
        if stored + messages >= max + freed {
            return Err(format!("the topic holds {max} messages; FETCH and ACK some first"));
        }
        self.check_publisher_id(ctx, op, plan)
    }

    /// Checks that the option ID of a PUB can be stored, and that the shard has room for one more
    /// item. This also holds for a PUB that stores only its ID, because a message with the same
    /// UNIQUE text waits.
    ///
    /// # Errors
    /// If a limit would be exceeded. The text says which one, and what the client can do.
    pub(super) fn check_publisher_id(
        &self,
        ctx: &Ctx,
        op: &Pub,
        plan: &super::QueuePlan,
    ) -> Result<(), String> {
        let (_, ids, _) = plan.of_topic(&op.topic);
        let known_ids = || {
            let Some(topic) = self.topic_number(&op.topic) else { return 0 };
            let index = &self.index.topics[&topic];
            let ignores_forgotten = ctx.level.has(LevelChange::LeftoversIgnored);
            index.publisher_ids - if ignores_forgotten { index.forgotten_ids } else { 0 }
        };
        if op.id.is_some() && known_ids() + ids >= DEDUPE_MAX {
            return Err(format!(
                "the topic stores {DEDUPE_MAX} publisher IDs; retry later, or publish without ID"
            ));
        }
        let max = self.max_items;
        let (items, room) = (self.items() + plan.added_items, max + plan.removed_items);
        let purged =
            || self.swept_topics(ctx).map(|topic| self.index.topics[&topic].purged as u64).sum::<u64>();
        if items >= room && items >= room + purged() {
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
        self.remove_ttl(id);
        self.messages.delete(id);
        self.forget_unique(ctx, topic, unique.as_ref(), id);
    }
}
