//! The options ID and UNIQUE of PUB: finds the earlier message that stands for a new one.

use alloc::string::String;

use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::limits::DEDUPE_WINDOW;
use quorate_protocol::op::Pub;
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use super::plan::QueuePlan;
use super::rows::{Delivery, MessageState, NEVER, PublisherId, TopicNumber, Unique};
use crate::deliberate_bugs::Bug;
use crate::state::activity::DropCause;
use crate::state::outcome::{Ctx, Outcomes};
use crate::state::read_context::map;

pub(super) fn publish_reply(op: &Pub, id: u64, is_duplicate: bool) -> Reply {
    match *op.full {
        None => Reply::int(id),
        Some(()) => map([("id", Reply::int(id)), ("duplicate", Reply::Int(is_duplicate.into()))]),
    }
}

impl Queues {
    /// If an earlier message stands for this PUB, returns the reply. No message is stored then.
    pub(super) fn publish_duplicate(&mut self, ctx: &Ctx, op: &Pub, clock: i64) -> Option<Reply> {
        let is_repeated = self.has_known_id(op);
        let first = self.find_duplicate(ctx, op)?;
        self.add_new_groups(op, first);
        if let Err(full) = self.store_id_of_duplicate(ctx, op, first) {
            return Some(Reply::error(Code::QFull, full));
        }
        // A client that repeats its PUB after a lost reply asks for nothing new.
        if !is_repeated || self.asks_for_longer_ttl(op, first) {
            self.extend_ttl(ctx, first, op, clock);
        }
        self.tally.count_drop(DropCause::Duplicate);
        Some(publish_reply(op, first, !self.bug.is(Bug::DuplicateHidden)))
    }

    /// Removes the messages with the UNIQUE text of a PUB that are purged or expired, but still
    /// stored. Otherwise the new message would wait until a later log entry has removed them.
    pub(super) fn remove_leftover_unique(&mut self, ctx: &Ctx, op: &Pub, out: &mut Outcomes) {
        if !ctx.level.has(LevelChange::LeftoversIgnored) || self.bug.is(Bug::PurgedUniqueAwaited) {
            return;
        }
        while let (Some(text), Some(topic)) = (&op.unique, self.topics.number(&op.topic))
            && let Some(&Unique { first, .. }) = self.uniques.get(topic, text)
        {
            if first <= self.topics.get(topic).purged {
                self.delete_message(ctx, topic, first);
            } else if self.ttls.is_over(first, ctx.time)
                && self.backlogs.options(first).is_some_and(|options| !options.is_leased())
            {
                self.expire_message(ctx, first);
            } else {
                return;
            }
            self.deliver(ctx, out);
        }
    }

    /// If the message is a duplicate, returns the ID of the earlier message. It is a duplicate if
    /// both PUBs have the same value of the option ID, or if both messages have the same UNIQUE
    /// text and the earlier one was not delivered yet.
    fn find_duplicate(&mut self, ctx: &Ctx, op: &Pub) -> Option<u64> {
        let topic = self.topics.number(&op.topic)?;
        if let Some(id) = &op.id
            && !self.bug.is(Bug::DedupeIgnored)
            && let Some(row) = self.publisher_ids.remove(self.topics.get(topic), id.clone())
            && row.message > self.topics.get(topic).forgotten
        {
            // Each repetition renews the window.
            self.store_publisher_id(ctx, topic, id.clone(), row.message);
            return Some(row.message);
        }
        self.waiting_duplicate(ctx, topic, op.unique.as_ref()?)
    }

    /// Returns true if an earlier PUB had the same value of the option ID.
    #[must_use]
    pub fn has_known_id(&self, op: &Pub) -> bool {
        let Some(topic) = self.topics.number(&op.topic) else { return false };
        let known = op.id.as_ref().and_then(|id| self.publisher_ids.get(topic, id));
        known.is_some_and(|row| row.message > self.topics.get(topic).forgotten)
    }

    /// Stores the option ID of a PUB, so that a repeated PUB is detected.
    pub(super) fn store_publisher_id(
        &mut self,
        ctx: &Ctx,
        topic: TopicNumber,
        publisher_id: Bytes,
        message: u64,
    ) {
        let topic = self.topics.get(topic);
        let until = ctx.time.saturating_add(topic.settings.dedup.unwrap_or(DEDUPE_WINDOW));
        self.publisher_ids.insert(topic, publisher_id, PublisherId { message, until });
    }

    /// Stores the option ID of a PUB whose UNIQUE text belongs to the waiting message `first`. If
    /// the client repeats this PUB later, it gets the same reply, even if `first` is settled then.
    ///
    /// # Errors
    /// If no further publisher ID can be stored.
    fn store_id_of_duplicate(&mut self, ctx: &Ctx, op: &Pub, first: u64) -> Result<(), String> {
        let topic = self.topics.number(&op.topic).expect("the topic has a message with this text");
        if op.id.as_ref().is_none_or(|id| self.publisher_ids.get(topic, id).is_some()) {
            return Ok(());
        }
        if !self.in_transaction {
            self.check_publisher_id(ctx, op, &QueuePlan::default())?;
        }
        op.id.iter().for_each(|id| self.store_publisher_id(ctx, topic, id.clone(), first));
        Ok(())
    }

    /// Returns true if a message with the same UNIQUE text waits, so that this PUB stores no other
    /// one.
    pub(super) fn has_waiting_duplicate(&self, ctx: &Ctx, op: &Pub) -> bool {
        let Some(topic) = self.topics.number(&op.topic) else { return false };
        op.unique.as_ref().is_some_and(|text| self.waiting_duplicate(ctx, topic, text).is_some())
    }

    /// The ID of a message that waits in this topic and has the UNIQUE text `unique`.
    fn waiting_duplicate(&self, ctx: &Ctx, topic: TopicNumber, unique: &Bytes) -> Option<u64> {
        let row = self.uniques.get(topic, unique)?;
        let purged = self.topics.get(topic).purged;
        row.next
            .filter(|next| *next > purged)
            .or_else(|| self.waits_everywhere(topic, row.first).then_some(row.first))
            .filter(|id| !self.ttls.is_over(*id, ctx.time))
    }

    /// Returns true if a message waits for its first delivery in all consumer groups. After a
    /// delivery, it is too late: even if the message was returned, the consumer may still finish
    /// its work and send ACK. Then no consumer would see the change that the next PUB announces.
    fn waits_everywhere(&self, topic: TopicNumber, id: u64) -> bool {
        self.groups.of_topic(topic).iter().all(|group| match self.deliveries.get((*group, id)) {
            Some(delivery) => delivery.attempt == 0,
            None => {
                self.groups.is_new((*group, id), &self.backlogs)
                    || self.group_awaiting(topic, id) == Some(*group)
            }
        })
    }

    /// Called when a PUB stores nothing, because the message `id` with the same UNIQUE text waits
    /// until an earlier one is settled. The consumer groups that were added since then must get
    /// this message too, because they exist at the present PUB.
    fn add_new_groups(&mut self, op: &Pub, id: u64) {
        let (Some(topic), Some(text)) = (self.topics.number(&op.topic), &op.unique) else { return };
        let next = self.uniques.get(topic, text).and_then(|row| row.next);
        let is_in_all =
            || self.groups.of_topic(topic).iter().all(|group| self.deliveries.contains((*group, id)));
        if next != Some(id) || id <= self.topics.get(topic).purged || is_in_all() {
            return;
        }
        let message = self.messages.get(id).expect("a waiting message is stored");
        let row = Delivery::new(message.payload_bytes(), message.order(), MessageState::Delayed(NEVER));
        for group in self.groups.of_topic(topic).to_vec() {
            if !self.deliveries.contains((group, id)) {
                self.insert_delivery((group, id), row.clone());
            }
        }
    }
}
