//! Adds, changes and removes messages and their states, in all parts that know them.

use alloc::vec::Vec;

use bytes::Bytes;

use super::Queues;
use super::rows::{Delivery, DeliveryKey, GroupNumber, Message, MessageState, NEVER, Receiver, TopicNumber};
use super::step_rows::record_key;
use crate::deliberate_bugs::Bug;
use crate::state::activity::DropCause;
use crate::state::outcome::Ctx;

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
    /// Stores a message, which gets `state` in the groups that `recipients` names.
    pub(super) fn add_message(
        &mut self,
        ctx: &Ctx,
        id: u64,
        message: Message,
        (state, recipients): (&MessageState, Recipients),
    ) {
        let topic = message.topic;
        let is_overlooked =
            self.bug.is(Bug::PubNeedsDefaultGroup) && self.find_group(self.topics.name(topic), None).is_err();
        if self.groups.of_topic(topic).is_empty() || is_overlooked {
            // Nobody will ever receive the message, so it is not stored.
            self.tally.count_drop(DropCause::NoGroup);
            return self.remove_unique(ctx, topic, message.unique().cloned(), id);
        }
        let state = if recipients == Recipients::Later { &MessageState::Delayed(NEVER) } else { state };
        self.message_times.record(ctx, id, self.messages.len() > 0);
        self.index_message(id, &message);
        let row = (!message.is_main())
            .then(|| Delivery::new(message.payload_bytes(), message.order(), state.clone().beginning(ctx)));
        let mut opened = Vec::new();
        for &group in self.groups.of_topic(topic) {
            if matches!(recipients, Recipients::One(only) if only != group) {
                continue;
            }
            if let Some(tenant) =
                row.as_ref().and_then(|row| self.deliveries.insert((group, id), row.clone()))
            {
                opened.push((group, tenant));
            }
            if self.consumers(group) > 0 {
                self.dispatch.wake(group);
            }
        }
        opened.iter().for_each(|(group, tenant)| self.open_tenant(*group, tenant));
        self.messages.insert(id, message);
        if *state == MessageState::Ready {
            self.start_ttl(ctx, id);
        }
    }

    pub(super) fn index_message(&mut self, id: u64, message: &Message) {
        self.census.mark(message.topic);
        self.backlogs.add(id, message);
        if message.is_main() {
            self.groups.count_new(message.topic, id, |new| new + 1);
        }
    }

    /// Returns true if a message is not settled in a group.
    pub(super) fn is_unsettled(&self, key: DeliveryKey) -> bool {
        self.groups.is_new(key, &self.backlogs) || self.deliveries.contains(key)
    }

    /// Settles a message that is not new in a group.
    pub(super) fn settle(&mut self, ctx: &Ctx, key: DeliveryKey) {
        let topic = self.groups.get(key.0).topic;
        if !self.bug.is(Bug::BackfillMissesSettled) {
            self.backfill_early(ctx, topic, key.1);
        }
        self.remove_delivery(key);
        self.delete_if_settled(ctx, topic, key.1);
    }

    pub(super) fn delete_if_settled(&mut self, ctx: &Ctx, topic: TopicNumber, id: u64) {
        if !self.groups.of_topic(topic).iter().any(|group| self.is_unsettled((*group, id))) {
            self.delete_message(ctx, topic, id);
        }
    }

    /// Deletes a message in any state.
    pub(super) fn delete_in_all_groups(&mut self, ctx: &Ctx, topic: TopicNumber, id: u64) {
        for group in self.groups.of_topic(topic).to_vec() {
            self.remove_delivery((group, id));
            self.dispatch.wake(group);
        }
        self.delete_message(ctx, topic, id);
    }

    /// With this deliberate bug, deletes the message that follows `id` in its topic.
    pub(super) fn take_next_message(&mut self, bug: Bug, ctx: &Ctx, topic: TopicNumber, id: u64) {
        if self.bug.is(bug) {
            let next = self.backlogs.of(topic).main().range(id + 1..).next().copied();
            next.into_iter().for_each(|next| self.delete_in_all_groups(ctx, topic, next));
        }
    }

    pub(super) fn delete_message(&mut self, ctx: &Ctx, topic: TopicNumber, id: u64) {
        let (was_main, unique) =
            self.backlogs.remove(topic, id, || self.messages.payload_bytes(id).unwrap_or(0));
        if was_main {
            self.groups.count_new(topic, id, |new| new - 1);
        }
        self.census.mark(topic);
        self.ttls.remove(id);
        self.end_records_of(id);
        self.messages.delete(id);
        self.remove_unique(ctx, topic, unique, id);
    }

    /// Called when a message is deleted. If another one with its UNIQUE text waits for it, then the
    /// other one stops waiting.
    pub(super) fn remove_unique(&mut self, ctx: &Ctx, topic: TopicNumber, text: Option<Bytes>, id: u64) {
        let Some((next, state)) = text.and_then(|text| self.uniques.remove(topic, text, id)) else { return };
        if next > self.topics.get(topic).purged {
            for group in self.groups.of_topic(topic).to_vec() {
                // A group that was added after the message was published does not get it.
                if self.deliveries.contains((group, next)) {
                    self.change_delivery((group, next), |delivery| {
                        delivery.state = state.clone().beginning(ctx)
                    });
                    self.dispatch.wake(group);
                }
            }
            if state == MessageState::Ready {
                self.start_ttl(ctx, next);
            }
        }
        self.delete_if_settled(ctx, topic, next);
    }

    /// Gives a stored message to a further group.
    pub(super) fn insert_delivery(&mut self, key: DeliveryKey, row: Delivery) {
        if let Some(tenant) = self.deliveries.insert(key, row) {
            self.open_tenant(key.0, &tenant);
        }
        self.census.mark(key.0);
    }

    pub(super) fn change_delivery(&mut self, key: DeliveryKey, change: impl FnOnce(&mut Delivery)) {
        let mut delivery = self.deliveries.get(key).expect("the caller has seen it").clone();
        self.uncount_lease(key, &delivery);
        change(&mut delivery);
        self.count_lease(key, &delivery);
        self.deliveries.replace(key, delivery, self.bug);
        self.census.mark(key.0);
    }

    pub(super) fn remove_delivery(&mut self, key: DeliveryKey) {
        self.census.mark(key.0);
        self.note_job_change(key);
        self.end_record(record_key(key));
        if let Some(delivery) = self.deliveries.remove(key) {
            self.uncount_lease(key, &delivery);
            self.reasons.remove(key);
            if let Some(tenant) = delivery.tenant.filter(|it| self.deliveries.of(key.0).share(it).is_none()) {
                self.close_tenant(key.0, &tenant);
            }
        }
    }

    /// Must be called for each row that is stored with a lease. The lease uses the credit of its
    /// subscription, and keeps the message from expiry and from REDRIVE.
    pub(super) fn count_lease(&mut self, (group, id): DeliveryKey, delivery: &Delivery) {
        let Some(lease) = delivery.lease() else { return };
        if lease.receiver == Receiver::Subscription {
            self.subscriptions.begin_push((group, lease.conn), delivery.size);
        }
        self.change_lease_count(id, |leases| leases + 1);
    }

    fn uncount_lease(&mut self, (group, id): DeliveryKey, delivery: &Delivery) {
        let Some(lease) = delivery.lease() else { return };
        if lease.receiver == Receiver::Subscription {
            self.subscriptions.end_push((group, lease.conn), delivery.size);
        }
        if delivery.suspicion.is_suspect() {
            self.wake_consumers_of(lease.conn);
        }
        self.change_lease_count(id, |leases| leases - 1);
    }

    pub(super) fn change_lease_count(&mut self, id: u64, change: impl FnOnce(usize) -> usize) {
        if let Some(options) = self.backlogs.count_leases(id, change) {
            self.ttls.update_deadline(id, options);
        }
    }
}
