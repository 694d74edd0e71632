//! Adds a message, and changes its state in a group, in all parts that know of it.

use alloc::vec::Vec;
use quorate_protocol::id::ConnId;

use super::Queues;
use crate::deliberate_bugs::Bug;
use crate::state::activity::DropCause;
use crate::state::outcome::Ctx;
use crate::state::queues::parts::deliveries::Delivery;
use crate::state::queues::parts::messages::Message;
use crate::state::queues::types::{DeliveryKey, GroupNumber, MessageState, NEVER, Receiver, TopicNumber};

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
        let is_overlooked = self.bug.is(Bug::PubNeedsDefaultGroup)
            && self.topics.find_group(self.topics.name(topic), None).is_err();
        if self.topics.groups_of(topic).is_empty() || is_overlooked {
            // Nobody will ever receive the message, so it is not stored.
            self.statistics.count_drop(DropCause::NoGroup);
            if let Some(text) = message.unique() {
                self.release_unique(ctx, topic, text.clone(), id);
            }
            return;
        }
        let state = if recipients == Recipients::Later { &MessageState::Delayed(NEVER) } else { state };
        let row = (!message.is_main())
            .then(|| Delivery::new(message.payload_bytes(), message.order(), state.clone().beginning(ctx)));
        self.messages.add(ctx, id, message, |from, to| self.clock_changes.has_change(from, to));
        self.count_message(topic, id, row.is_none());
        let mut opened = Vec::new();
        for &group in self.topics.groups_of(topic) {
            if matches!(recipients, Recipients::One(only) if only != group) {
                continue;
            }
            if let Some(tenant) =
                row.as_ref().and_then(|row| self.deliveries.insert(DeliveryKey { group, id }, row.clone()))
            {
                opened.push((group, tenant));
            }
            if self.consumers.count(group) > 0 {
                self.dispatch.wake(group);
            }
        }
        for (group, tenant) in &opened {
            self.open_tenant(*group, tenant);
        }

        if *state == MessageState::Ready {
            self.messages.start_ttl(ctx, id);
        }
    }

    /// Tells the other parts of a message that `Messages` has got.
    pub(super) fn count_message(&mut self, topic: TopicNumber, id: u64, is_main: bool) {
        self.statistics.mark_changed(topic);
        if is_main {
            self.topics.count_new(topic, id, |new| new + 1);
        }
    }

    /// Gives a stored message to a further group.
    pub(super) fn insert_delivery(&mut self, key: DeliveryKey, row: Delivery) {
        if let Some(tenant) = self.deliveries.insert(key, row) {
            self.open_tenant(key.group, &tenant);
        }
        self.statistics.mark_changed(key.group);
    }

    /// Changes the state of a message that stays in its group.
    pub(super) fn change_delivery(&mut self, key: DeliveryKey, change: impl FnOnce(&mut Delivery)) {
        let mut delivery = self.deliveries.get(key).expect("the caller has seen it").clone();
        self.uncount_lease(key, &delivery);
        let was_leased = delivery.lease().is_some();
        change(&mut delivery);
        if was_leased && delivery.lease().is_none() {
            self.messages.review_ttl(key.id);
        }
        self.count_lease(key, &delivery);
        self.deliveries.replace(key, delivery);
        self.statistics.mark_changed(key.group);
    }

    /// Makes a delayed message ready.
    pub(super) fn end_delay(&mut self, ctx: &Ctx, key: DeliveryKey) {
        let due = self.deliveries.get(key).and_then(|row| row.state.delay_end(self.clock));
        let missed = due.and_then(|due| self.downtime.missed_start(key.id, due));
        let time = missed.filter(|_| !self.bug.is(Bug::TtlStartsAfterDowntime)).unwrap_or(ctx.time);
        self.change_delivery(key, |delivery| delivery.state = MessageState::Ready.beginning(ctx));
        self.messages.start_ttl(&Ctx { time, ..*ctx }, key.id);
        self.dispatch.wake(key.group);
    }

    /// Must be called for each row that is stored with a lease. The lease uses the credit of its
    /// subscription, and keeps the message from REDRIVE.
    pub(super) fn count_lease(&mut self, DeliveryKey { group, id }: DeliveryKey, delivery: &Delivery) {
        let Some(lease) = delivery.lease() else { return };
        if lease.receiver == Receiver::Subscription {
            self.consumers.begin_push((group, lease.conn), delivery.size);
        }
        self.messages.count_leases(id, |leases| leases + 1);
    }

    pub(super) fn uncount_lease(&mut self, DeliveryKey { group, id }: DeliveryKey, delivery: &Delivery) {
        let Some(lease) = delivery.lease() else { return };
        if lease.receiver == Receiver::Subscription {
            self.consumers.end_push((group, lease.conn), delivery.size);
        }
        if delivery.suspicion.is_suspect() && !self.bug.is(Bug::SuspectWakesNobody) {
            self.wake_consumers_of(lease.conn);
        }
        self.note_fewer_leases(lease.conn);
        self.messages.count_leases(id, |leases| leases - 1);
    }

    /// Called when a connection accepts more, for example because the lease of its suspect ends.
    pub(super) fn wake_consumers_of(&mut self, conn: ConnId) {
        for group in self.consumers.groups_of(conn) {
            if self.view().ready(group) > 0 && !self.topics.group(group).is_deleted {
                self.dispatch.wake(group);
            }
        }
    }
}
