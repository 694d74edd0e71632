//! Moves messages that cannot be processed to a topic of dead letters.
//!
//! Invariants:
//! - A dead letter is moved, never dropped. Its new topic is in the same shard, so a single log
//!   entry removes it from the old topic and adds it to the new one.
//! - A moved message gets a new ID, so a late ACK with its old `id@attempt` never settles it. Other
//!   consumer groups still have the message with the old ID. The first ID stays.
//! - The setting DLQ at the time of the move determines the new topic. A later QSET DLQ does not
//!   affect older dead letters.

use alloc::boxed::Box;
use bytes::Bytes;
use quorate_protocol::wire::Added;

use super::Queues;
use super::job_end::JobEnd;
use super::messages::Recipients;
use crate::state::outcome::Ctx;
use crate::state::queues::parts::messages::{Message, MessageOptions, Origin};
use crate::state::queues::parts::statistics::Counted;
use crate::state::queues::parts::steps::{DurableJob, job_key};
use crate::state::queues::types::{DeliveryKey, GroupNumber, MessageState, Reason, TopicNumber};
use crate::state::work_budget::WorkBudget;

/// The cost of moving a message to another topic, in units of `WorkBudget`.
pub(super) const MOVE_COST: usize = 4;
/// To move this many bytes of a body costs one unit of `WorkBudget`.
pub(super) const MOVED_BYTES_PER_UNIT: usize = 4096;

/// A job that has left its group, and is not stored as a dead letter yet.
pub(super) struct DeadLetter {
    /// The topic in which it has failed.
    topic: TopicNumber,
    options: Box<MessageOptions>,
    body: Bytes,
    steps: Option<DurableJob>,
}

impl Queues {
    /// Moves a message from a group to the topic of dead letters, because it has failed too often
    /// or was rejected with NACK DEAD. `failures` is the number of its failures, including the last
    /// one.
    pub(super) fn dead_letter(
        &mut self,
        ctx: &Ctx,
        key: DeliveryKey,
        failures: u32,
        reason: Option<&Reason>,
    ) {
        assert!(self.deliveries.contains(key), "a failed message has a row");
        self.settle(ctx, key, JobEnd::Dead { failures, reason });
        self.dispatch.wake(key.group);
    }

    /// Collects what a dead letter keeps of its job, before `end_job` removes the rest.
    pub(super) fn take_dead_letter(
        &mut self,
        ctx: &Ctx,
        key: DeliveryKey,
        failures: u32,
        reason: Option<&Reason>,
    ) -> DeadLetter {
        let DeliveryKey { group, id } = key;
        let message = self.messages.get(id).expect("the caller has seen it");
        self.dispatch.count_moved(ctx, message.payload_bytes() as usize);
        let details = self.messages.moved_details(ctx, id, &message, reason.or(self.deliveries.reason(key)));
        let (group, order) = (self.topics.group(group), message.order());
        let origin = Origin {
            topic: self.topics.name(group.topic).clone(),
            group: group.name.clone(),
            failures,
            priority: order.priority,
            tenant: Added(order.copy_of_tenant()),
            key: order.copy_of_key(),
        };
        DeadLetter {
            topic: group.topic,
            options: Box::new(MessageOptions {
                origin: Some(Box::new(origin)),
                details,
                ..MessageOptions::default()
            }),
            body: message.body,
            steps: self.steps.take(job_key(key)),
        }
    }

    /// Stores a dead letter, and tells its parent. The limits for PUB do not apply: the message is
    /// not new, and must not be lost.
    pub(super) fn add_dead_letter(
        &mut self,
        ctx: &Ctx,
        DeadLetter { topic, options, body, steps }: DeadLetter,
    ) {
        let (name, dlq) = (self.topics.name(topic).clone(), self.topics.dead_letter_topic(topic));
        let (dlq, id) = self.open_dead_letter(ctx, &name, &dlq);
        if let Some(job) = steps {
            if let Some(parent) = &job.parent {
                let reason = options.details.as_ref().and_then(|details| details.reason.as_ref());
                self.fail_child(ctx, parent, reason.map_or(b"the child has died", |reason| &reason.text));
            }
            self.steps.add_dead_letter(id, job);
        }
        self.store_dead_letter(ctx, (dlq, id), options, body);
    }

    /// Counts a new dead letter of `topic`. Returns the number of `dlq`, and the letter's ID.
    pub(super) fn open_dead_letter(&mut self, ctx: &Ctx, topic: &Bytes, dlq: &Bytes) -> (TopicNumber, u64) {
        self.count(ctx, topic, Counted::DeadLetter);
        let dlq = self.open_topic(dlq);
        if self.topics.groups_of(dlq).is_empty() {
            self.add_default_group(ctx, dlq);
        }
        (dlq, self.counters.next_moved_id(ctx))
    }

    pub(super) fn store_dead_letter(
        &mut self,
        ctx: &Ctx,
        (dlq, id): (TopicNumber, u64),
        options: Box<MessageOptions>,
        body: Bytes,
    ) {
        let message = Message { topic: dlq, options: Some(options), body };
        self.add_message(ctx, id, message, (&MessageState::Ready, Recipients::All));
        self.watch_dead_letters(ctx, dlq);
    }

    /// Makes dead letters of the waiting messages of a group that have failed too often, because
    /// QSET has lowered MAXDELIVER. If `budget` is used up, the next log entry continues.
    pub(super) fn move_failed_messages(&mut self, ctx: &Ctx, group: GroupNumber, budget: &mut WorkBudget) {
        while let Some((failures, id)) = self.view().next_failed_message(group) {
            if !self.dispatch.may_move(ctx) || !budget.take(MOVE_COST) {
                return self.topics.interrupt(group);
            }
            self.dead_letter(ctx, DeliveryKey { group, id }, failures, None);
        }
    }
}
