//! GROUPDEL, PURGE and QDEL: delete a consumer group, or all messages of a topic.
//!
//! A group has rows of its own only for some messages: those with a tenant, key, priority or delay,
//! and those that were delivered. If it has such rows, then PURGE replaces it by a new group with
//! the same name. Otherwise PURGE only moves the group behind the last message.
//!
//! Later log entries do the rest in slices: they remove the rows of deleted groups, and the
//! messages that no group needs any more (`Sweep`).
//!
//! Invariant: a deleted group needs no message. So a message is deleted as soon as the other groups
//! have settled it, and commands do not take longer while there are many deleted groups.

use bytes::Bytes;
use core::ops::RangeInclusive;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::op::{DEFAULT_GROUP, Group as GroupName};
use quorate_protocol::peer::Push;
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use super::job_end::JobEnd;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, EndedSubscription, Outcome, Outcomes, Requester, push_reply};
use crate::state::queues::parts::topic_work::Stage;
use crate::state::queues::types::{DeliveryKey, GroupNumber, TopicNumber};
use crate::state::work_budget::WorkBudget;

/// To examine this many publisher IDs after QDEL costs one unit of `WorkBudget`.
const SWEPT_IDS_PER_UNIT: usize = 4;

impl Queues {
    /// Begins a GROUPDEL: deletes a consumer group. Either replies, or returns the work that comes
    /// before the reply.
    pub(super) fn delete_consumer_group(
        &mut self,
        ctx: &Ctx,
        requester: &Requester,
        op: &GroupName,
        out: &mut Outcomes,
    ) -> Option<Stage> {
        let is_leftover = |group: &GroupNumber| {
            ctx.level.has(LevelChange::LeftoversIgnored)
                && self.view().is_leftover(self.topics.topic_of(*group))
        };
        let group = self.topics.find_group(&op.topic, op.group.as_ref()).ok().flatten();
        let Some(group) = group.filter(|group| !is_leftover(group)) else {
            push_reply(out, *requester, Reply::Int(0));
            self.deliver(ctx, out);
            return None;
        };
        let (topic, cursor) = (self.topics.topic_of(group), self.topics.cursor(group));
        let has_messages = |other: &GroupNumber| {
            *other != group
                && (self.topics.new_messages(*other) > 0 || self.deliveries.first_id(*other).is_some())
        };
        // If other groups have messages, then only a sweep finds out which messages stay.
        let needs_sweep = self.topics.groups_of(topic).iter().any(has_messages);
        let replies_last =
            ctx.level.has(LevelChange::TopicCommandsReplyLast) && !self.bug.is(Bug::GroupDelRepliesFirst);
        let rest = (needs_sweep && replies_last).then_some(Stage::Sweeping);
        if rest.is_none() {
            push_reply(out, *requester, Reply::Int(1));
        }
        self.end_consumers(group, out);
        self.topics.keep_used_attempts(group, self.counters.last_id(ctx));
        self.statistics.reset_group(&op.topic, &self.topics.group(group).name);
        self.delete_group(group);
        if self.bug.is(Bug::GroupDelPurgesTopic) {
            self.delete_messages(ctx, topic);
        }
        if needs_sweep {
            self.start_sweep(topic, cursor);
        } else {
            self.discard_messages(ctx, topic);
        }
        self.continue_deletions(ctx, &mut WorkBudget::of_command(), out);
        self.remove_topic_if_idle(ctx.level, topic);
        self.deliver(ctx, out);
        rest
    }

    /// Deletes a group without consumers. If it has deliveries, then `continue_deletions` must
    /// remove them.
    fn delete_group(&mut self, group: GroupNumber) {
        self.end_all_jobs(self.topics.topic_of(group));
        self.throttles.remove(group);
        if self.view().is_backfilling(group) {
            self.topic_work.finish_backfill(self.topics.topic_of(group));
        }
        if self.deliveries.first_id(group).is_none()
            && self.consumers.subscriptions().first_suspended(group).is_none()
        {
            return self.remove_group(group);
        }
        self.topics.mark_deleted(group);
        self.statistics.mark_changed(group);
    }

    /// Ends the waiting FETCHes and the subscriptions of a deleted group, and notifies their
    /// clients.
    fn end_consumers(&mut self, group: GroupNumber, out: &mut Outcomes) {
        self.consumers.workers_mut().leave_group(group, None);
        while let Some(position) = self.consumers.waiters().first_of_group(group) {
            let requester = self.consumers.remove_waiter(position).requester;
            push_reply(out, requester, Reply::error(Code::NoGroup, "the consumer group was deleted"));
        }
        let (topic, name) = (self.topics.topic_name_of(group), self.topics.group_name_unless_default(group));
        while let Some(conn) = self.consumers.subscriptions().first_of_group(group) {
            self.consumers.unsubscribe((group, conn));
            let ended = EndedSubscription { topic: topic.clone(), group: name.cloned() };
            out.push(Outcome::Push { to: conn, push: Push::Ended(ended) });
        }
    }

    /// Applies PURGE: deletes all messages of a topic.
    pub(super) fn purge(&mut self, ctx: &Ctx, requester: &Requester, topic: &Bytes, out: &mut Outcomes) {
        let count = self.topics.number(topic).map_or(0, |topic| self.delete_messages(ctx, topic));
        push_reply(out, *requester, Reply::int(count));
        self.continue_deletions(ctx, &mut WorkBudget::of_command(), out);
        self.deliver(ctx, out);
    }

    /// Applies QDEL: deletes all messages, settings, groups and events of a topic. Consumers of the
    /// default group continue to wait for messages.
    pub(super) fn delete_topic(
        &mut self,
        ctx: &Ctx,
        requester: &Requester,
        topic: &Bytes,
        out: &mut Outcomes,
    ) {
        self.statistics.reset_topic(topic);
        let Some(number) = self.topics.number(topic) else {
            return push_reply(out, *requester, Reply::Int(0));
        };
        let count = self.delete_messages(ctx, number);
        push_reply(out, *requester, Reply::int(count));
        for group in self.topics.groups_of(number).to_vec() {
            if self.topics.group(group).name != DEFAULT_GROUP {
                self.end_consumers(group, out);
                self.delete_group(group);
            }
        }
        if !matches!(self.topics.find_group(topic, None), Ok(Some(_))) {
            self.add_default_group(ctx, number);
        }
        self.topics.reset(number);
        self.dead_letter_passes.remove(number);
        self.history.delete(number);
        self.topics.forget_publisher_ids(number, self.counters.last_id(ctx));
        for group in self.topics.groups_of(number) {
            self.throttles.remove(*group);
        }
        self.forget_tenants(number);
        self.publisher_ids.forget_all(number);
        if ctx.level.has(LevelChange::QueueLimitsRaised) {
            // The IDs may have filled the node, and their deadlines may be days away.
            self.publisher_ids.start_sweep(number);
        }
        self.apply_key_limit(number);
        self.continue_deletions(ctx, &mut WorkBudget::of_command(), out);
        self.deliver(ctx, out);
        self.remove_topic_if_idle(ctx.level, number);
    }

    /// Marks all messages of a topic as deleted, so that no later group gets them. Returns their
    /// number and the ID of the last one.
    fn discard_messages(&mut self, ctx: &Ctx, topic: TopicNumber) -> (usize, u64) {
        let (count, last) = (self.messages.backlog(topic).len(), self.counters.last_id(ctx));
        self.end_all_jobs(topic);
        self.messages.purge(topic, last);
        self.statistics.mark_changed(topic);
        self.topics.purge(topic, last);
        self.topic_work.purge(topic, last);
        (count, last)
    }

    /// Deletes all messages of a topic, and returns their number. The caller must then call
    /// `continue_deletions`, which frees the memory in slices. `continue_deletions` also
    /// removes the topic if nothing needs it any more.
    fn delete_messages(&mut self, ctx: &Ctx, topic: TopicNumber) -> u64 {
        if self.bug.is(Bug::PurgeTakesDeadLetters)
            && let Some(dead) = self.topics.number(&self.topics.dead_letter_topic(topic))
        {
            self.delete_messages(ctx, dead);
        }
        let (count, last) = self.discard_messages(ctx, topic);
        for old in self.topics.groups_of(topic).to_vec() {
            if self.deliveries.first_id(old).is_none() {
                self.topics.skip_all(old, last);
                continue;
            }
            let name = self.topics.group(old).name.clone();
            let new = self.add_group(topic, name, last);
            let throttle = self.throttles.remove(old);
            self.throttles.set(new, throttle);
            self.consumers.move_all(old, new);
            self.delete_group(old);
        }
        count as u64
    }

    /// Starts a sweep, which deletes the messages that only a deleted group needed. `cursor` is the
    /// last message that this group had received.
    fn start_sweep(&mut self, topic: TopicNumber, cursor: u64) {
        // Another group needs all messages after its own cursor. So only those before the lowest
        // cursor are examined.
        let cursors = self.topics.groups_of(topic).iter().map(|group| self.topics.cursor(*group));
        let last = cursors.min().unwrap_or(u64::MAX);
        if self.messages.backlog(topic).main().range(cursor + 1..).next().is_some_and(|id| *id <= last) {
            self.topic_work.start_sweep(topic, cursor, last);
        }
    }

    /// Removes the rows of deleted groups, the messages that no group needs any more, and forgotten
    /// publisher IDs, but only as many as `budget` permits for one log entry.
    pub(super) fn continue_deletions(&mut self, ctx: &Ctx, budget: &mut WorkBudget, out: &mut Outcomes) {
        if self.topics.has_deferred_work() || self.topic_work.has_sweeps() {
            self.continue_deletions_in(ctx, 0..=TopicNumber::MAX, budget, out);
        }
        while let Some(topic) = self.publisher_ids.first_swept().filter(|_| budget.take(1)) {
            self.publisher_ids.sweep(self.topics.get(topic), SWEPT_IDS_PER_UNIT);
            self.statistics.mark_changed(topic);
            self.remove_topic_if_idle(ctx.level, topic);
        }
    }

    /// Like `continue_deletions`, for some topics. Returns true if nothing is left to do in them.
    pub(super) fn continue_deletions_in(
        &mut self,
        ctx: &Ctx,
        topics: RangeInclusive<TopicNumber>,
        budget: &mut WorkBudget,
        out: &mut Outcomes,
    ) -> bool {
        self.remove_deleted_groups(ctx, topics.clone(), budget, out) && self.sweep(ctx, topics, budget)
    }

    fn remove_deleted_groups(
        &mut self,
        ctx: &Ctx,
        topics: RangeInclusive<TopicNumber>,
        budget: &mut WorkBudget,
        out: &mut Outcomes,
    ) -> bool {
        loop {
            let Some(group) = self.topics.deleted_groups(topics.clone()).next() else { return true };
            let topic = self.topics.topic_of(group);
            if let Some(id) = self.deliveries.first_id(group) {
                if !budget.take(1) {
                    return false;
                }
                self.end_job(ctx, DeliveryKey { group, id }, JobEnd::Purged(out));
                if self.messages.contains(id) {
                    self.delete_if_settled(ctx, topic, id);
                }
            } else if let Some(conn) = self.consumers.subscriptions().first_suspended(group) {
                if !budget.take(1) {
                    return false;
                }
                self.consumers.forget_unanswered((group, conn));
            } else {
                self.remove_group(group);
                self.remove_topic_if_idle(ctx.level, topic);
            }
        }
    }

    fn sweep(&mut self, ctx: &Ctx, topics: RangeInclusive<TopicNumber>, budget: &mut WorkBudget) -> bool {
        loop {
            let Some((topic, sweep)) = self.topic_work.first_sweep(topics.clone()) else { return true };
            let next = self.messages.backlog(topic).main().range(sweep.next..).next().copied();
            let Some(id) = next.filter(|id| *id <= sweep.last) else {
                // Even an empty sweep costs a unit, because any number of them may have waited
                // behind a long one.
                if ctx.level.has(LevelChange::QueueLimitsRaised) && !budget.take(1) {
                    return false;
                }
                self.topic_work.finish_sweep(topic);
                if let Some(cursor) = sweep.repeat_after {
                    self.start_sweep(topic, cursor);
                }
                self.remove_topic_if_idle(ctx.level, topic);
                continue;
            };
            if !budget.take(1) {
                return false;
            }
            self.topic_work.advance_sweep(topic, id);
            self.delete_if_settled(ctx, topic, id);
        }
    }
}
