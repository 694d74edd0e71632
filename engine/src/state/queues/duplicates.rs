//! The options ID and UNIQUE of PUB: finds the earlier message that stands for a new one.

use alloc::string::String;

use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::limits::DEDUPE_WINDOW;
use quorate_protocol::op::Pub;
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use super::publish::{NEVER, Recipients};
use super::tables::{Delivery, PublisherId, State, TopicNumber, Unique};
use crate::compact_bytes::compact_bytes;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, Outcomes};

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
        Some(Reply::int(first))
    }

    /// Removes the messages with the UNIQUE text of a PUB that are purged or expired, but still
    /// stored. Otherwise the new message would wait until a later log entry has removed them.
    pub(super) fn remove_leftover_unique(&mut self, ctx: &Ctx, op: &Pub, out: &mut Outcomes) {
        if !ctx.level.has(LevelChange::LeftoversIgnored) || self.bug.is(Bug::PurgedUniqueAwaited) {
            return;
        }
        while let (Some(text), Some(topic)) = (&op.unique, self.topic_number(&op.topic))
            && let Some(&Unique { first, .. }) = self.uniques.get(&(topic, text.clone()))
        {
            if first <= self.topic(topic).purged {
                self.delete_message(ctx, topic, first);
            } else if self.is_expired(ctx, first) && self.index.special[&first].is_free {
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

    /// Stores the option ID of a PUB, so that a repeated PUB is detected.
    pub(super) fn store_publisher_id(
        &mut self,
        ctx: &Ctx,
        topic: TopicNumber,
        publisher_id: Bytes,
        message: u64,
    ) {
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
    fn store_id_of_duplicate(&mut self, ctx: &Ctx, op: &Pub, first: u64) -> Result<(), String> {
        let topic = self.topic_number(&op.topic).expect("the topic has a message with this text");
        if op.id.as_ref().is_none_or(|id| self.publisher_ids.contains(&(topic, id.clone()))) {
            return Ok(());
        }
        if !self.in_transaction {
            self.check_publisher_id(ctx, op, &super::QueuePlan::default())?;
        }
        op.id.iter().for_each(|id| self.store_publisher_id(ctx, topic, id.clone(), first));
        Ok(())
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
    pub(super) fn add_unique(
        &mut self,
        topic: TopicNumber,
        (text, id): (&Bytes, u64),
        state: &State,
    ) -> Recipients {
        let key = (topic, compact_bytes(text.clone()));
        let wait = |row: &mut Unique| (row.next, row.next_state) = (Some(id), state.clone());
        if self.uniques.change(&key, wait).is_some() {
            return Recipients::Later;
        }
        self.uniques.insert(key, Unique { first: id, next: None, next_state: State::Ready });
        Recipients::All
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
}
