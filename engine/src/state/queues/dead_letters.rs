//! Moves messages that cannot be processed to a topic of dead letters.
//!
//! Invariants:
//! - A dead letter is moved, never dropped. Its new topic is in the same shard, so a single log
//!   entry removes it from the old topic and adds it to the new one.
//! - A moved message gets a new ID, so a late ACK with its old `id@attempt` never settles it. Other
//!   consumer groups still have the message with the old ID. The first ID stays (`jobs.rs`).
//! - The setting DLQ at the time of the move determines the new topic. A later QSET DLQ does not
//!   affect older dead letters.

use alloc::boxed::Box;

use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::limits::MAX_DELIVER;
use quorate_protocol::op::OnExpiry;
use quorate_protocol::wire::Added;

use super::Queues;
use super::messages::Recipients;
use super::rows::{
    DeliveryKey, GroupNumber, JobDetails, Message, MessageOptions, MessageState, Origin, Reason, TopicNumber,
};
use super::statistics::Event;
use super::step_rows::record_key;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::Ctx;
use crate::state::work_budget::WorkBudget;

/// The cost of moving a message to another topic, in units of `WorkBudget`.
pub(super) const MOVE_COST: usize = 4;
/// To move this many bytes of a body costs one unit of `WorkBudget`.
pub(super) const MOVED_BYTES_PER_UNIT: usize = 4096;

impl Queues {
    /// Moves a message from a group to the topic of dead letters, because it has failed too often
    /// or was rejected with NACK DEAD. The limits for PUB do not apply: the message is not new, and
    /// must not be lost. `failures` is the number of its failures, including the last one.
    pub(super) fn dead_letter(&mut self, ctx: &Ctx, key: DeliveryKey, failures: u32, reason: Option<Reason>) {
        assert!(self.deliveries.contains(key), "a failed message has a row");
        self.backfill_early(ctx, self.groups.get(key.0).topic, key.1);
        self.add_dead_letter(ctx, key, failures, reason);
        self.delete_if_settled(ctx, self.groups.get(key.0).topic, key.1);
        self.dispatch.wake(key.0);
    }

    /// Stores a dead letter in place of the row that a message may have in a group. The caller must
    /// delete the message itself when no group needs it.
    pub(super) fn add_dead_letter(
        &mut self,
        ctx: &Ctx,
        key: DeliveryKey,
        failures: u32,
        reason: Option<Reason>,
    ) {
        let (group, id) = key;
        let message = self.messages.get(id).expect("the caller has seen it");
        self.dispatch.count_moved(ctx, message.payload_bytes() as usize);
        let details = self.moved_details(ctx, id, &message, reason.as_ref().or(self.reasons.get(key)));
        let record = self.steps.records.remove(&record_key(key));
        self.remove_delivery(key);
        let row = self.groups.get(group);
        let (topic, group_name) = (row.topic, row.name.clone());
        let name = self.topics.name(topic).clone();
        self.count(ctx, &name, Event::DeadLetter);
        let target = self.topics.dead_letter_topic(topic);
        let order = message.order();
        let origin = Origin {
            topic: name,
            group: group_name,
            failures,
            priority: order.priority,
            tenant: Added(order.copy_of_tenant()),
            key: order.copy_of_key(),
        };
        let options = MessageOptions { origin: Some(Box::new(origin)), details, ..MessageOptions::default() };
        let target = self.open_topic(&target);
        if self.groups.of_topic(target).is_empty() {
            self.add_default_group(ctx, target);
        }
        let new_id = self.counters.next_moved_id(ctx);
        if let Some(record) = record {
            let reason = options.details.as_ref().and_then(|details| details.reason.as_ref());
            self.move_record_to_dead(ctx, record, new_id, reason);
        }
        let moved = Message { topic: target, options: Some(Box::new(options)), body: message.body };
        self.add_message(ctx, new_id, moved, (&MessageState::Ready, Recipients::All));
    }

    /// What the message `id` takes along to another topic. `reason` replaces an earlier one.
    pub(super) fn moved_details(
        &self,
        ctx: &Ctx,
        id: u64,
        message: &Message,
        reason: Option<&Reason>,
    ) -> Added<Box<JobDetails>> {
        Added(ctx.level.has(LevelChange::Jobs).then(|| {
            Box::new(JobDetails {
                headers: message
                    .details()
                    .filter(|_| !self.bug.is(Bug::MoveDropsHeaders))
                    .map(|details| details.headers.clone())
                    .unwrap_or_default(),
                first_id: message.first_id().or(Some(id)),
                published: self.published(id, message),
                reason: reason.or(message.reason()).cloned(),
            })
        }))
    }

    /// The size of a message that `is_dead`, or may die by its next failure. Otherwise 0.
    pub(super) fn moved_bytes(&self, key: DeliveryKey, is_dead: bool) -> usize {
        let moves =
            self.deliveries.get(key).is_some_and(|row| is_dead || self.has_failed(key, row.failures + 1));
        if moves || self.on_expiry(key) == OnExpiry::Dead {
            self.messages.payload_bytes(key.1).unwrap_or(0) as usize
        } else {
            0
        }
    }

    /// Makes dead letters of the waiting messages of a group that have failed too often, because
    /// QSET has lowered MAXDELIVER. If `budget` is used up, the next log entry continues.
    pub(super) fn move_failed_messages(&mut self, ctx: &Ctx, group: GroupNumber, budget: &mut WorkBudget) {
        while let Some((failures, id)) = self.next_failed_message(group) {
            if !self.dispatch.may_move(ctx) || !budget.take(MOVE_COST) {
                return self.groups.interrupt(group);
            }
            self.dead_letter(ctx, (group, id), failures, None);
        }
    }

    /// Returns true if `move_failed_messages` has work in a group of the topic.
    pub(super) fn has_failed_messages(&self, topic: TopicNumber) -> bool {
        self.groups.of_topic(topic).iter().any(|group| self.next_failed_message(*group).is_some())
    }

    /// The failures and the ID of a waiting message that has reached MAXDELIVER.
    fn next_failed_message(&self, group: GroupNumber) -> Option<(u32, u64)> {
        let max = self.settings(group).max_deliver.unwrap_or(MAX_DELIVER);
        self.deliveries.of(group).first_failed(max)
    }
}
