//! The end of a job. Whatever the cause, a job leaves a group through `end_job`, which tells each
//! part. So a new part that has state for a job adds one line there.
//!
//! Where millions of jobs end at once, `end_job` is called only for those with a row in a group.
//! The others are only messages, and are not visited: `end_all_jobs` stands for PURGE, QDEL and
//! GROUPDEL, and `drop_missing_messages` for a salvage.
//!
//! When the last group has ended a job, `delete_message` removes what all groups have shared.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::op::{Ack, EventOutcome};
use quorate_protocol::peer::{JobDelivery, Push};

use super::Queues;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, Outcome, Outcomes};
use crate::state::queues::parts::steps::{DEAD, JobKey, job_key};
use crate::state::queues::types::{DeliveryKey, MessageState, Reason, TopicNumber};

/// The reason in the event of `JobEnd::Revived`. Digests depend on this text.
const REVIVED: &[u8] = b"the dead letter has returned to its topic";

/// Why a job leaves a group.
pub(super) enum JobEnd<'a> {
    /// Its consumer has sent ACK, perhaps with a result for its parent or its event.
    Done(&'a Ack),
    /// It moves to the dead letters. `failures` and `reason` include the delivery that has just
    /// ended, if there is one.
    Dead { failures: u32, reason: Option<&'a Reason> },
    /// Its TTL is over, and its topic drops such jobs. `reason` is that of the delivery that has
    /// just ended, if there is one.
    Expired { reason: Option<&'a Reason> },
    /// QREMOVE has removed it. A consumer that has it is told through the outcomes.
    Removed(&'a mut Outcomes),
    /// Its group was deleted or purged. A consumer that has it is told through the outcomes.
    Purged(&'a mut Outcomes),
    /// It is a dead letter, and has returned to the group in which it failed.
    Revived,
    /// Its message file is missing from a salvaged state. Deliberate bugs also drop jobs this way.
    Lost,
}

impl Queues {
    /// Removes a job from a group that has not settled it. The caller must delete the message when
    /// no group needs it; `settle` does both.
    pub(super) fn end_job(&mut self, ctx: &Ctx, key: DeliveryKey, end: JobEnd<'_>) {
        let DeliveryKey { group, id } = key;
        if !self.history.is_unused() {
            self.add_event_of_end(ctx, key, &end);
        }
        if !matches!(end, JobEnd::Dead { .. }) {
            self.pass_on_abandonment(
                ctx,
                job_key(key),
                matches!(end, JobEnd::Removed(_) | JobEnd::Purged(_)),
            );
        }
        let mut dead_letter = None;
        match end {
            JobEnd::Done(ack) => {
                self.give_result_to_parent(ctx, key, ack.result.as_deref());
                self.keep_unread(ctx, key);
            }
            JobEnd::Dead { failures, reason } => {
                dead_letter = Some(self.take_dead_letter(ctx, key, failures, reason));
            }
            JobEnd::Removed(out) | JobEnd::Purged(out) => self.report_removal(key, out),
            JobEnd::Expired { .. } | JobEnd::Revived | JobEnd::Lost => {}
        }

        self.statistics.mark_changed(group);
        if self.job_changes.is_collecting() && !self.bug.is(Bug::SettlementWakesNoCaller) {
            self.job_changes.add_job(self.topics.topic_name_of(group), id, self.messages.first_id(id));
        }
        let unread = self.steps.end(ctx.level, job_key(key));
        self.statistics.count_ended_unread(unread);
        // This group may have kept an expired message that another one could not give up alone.
        self.messages.review_ttl(id);
        self.end_reservation_for(key);
        if let Some(row) = self.deliveries.remove(key) {
            self.uncount_lease(key, &row);
            if let Some(tenant) = &row.tenant {
                self.close_tenant(group, tenant);
            }
        }

        if let Some(dead_letter) = dead_letter {
            self.add_dead_letter(ctx, dead_letter);
        }
    }

    fn add_event_of_end(&mut self, ctx: &Ctx, key: DeliveryKey, end: &JobEnd<'_>) {
        let last = |reason: Option<&Reason>| Some(reason.or(self.deliveries.reason(key))?.text.clone());
        let (outcome, reason) = match *end {
            JobEnd::Done(_) => (EventOutcome::Done, None),
            JobEnd::Dead { reason, .. } => (EventOutcome::Dead, last(reason)),
            JobEnd::Expired { .. } if self.bug.is(Bug::ExpiryAddsNoEvent) => return,
            JobEnd::Expired { reason } => (EventOutcome::Expired, last(reason)),
            JobEnd::Removed(_) => (EventOutcome::Removed, None),
            JobEnd::Revived => (EventOutcome::Removed, Some(Bytes::from_static(REVIVED))),
            JobEnd::Purged(_) | JobEnd::Lost => return,
        };
        let result = match end {
            JobEnd::Done(ack) if ack.keeps_result => ack.result.as_deref(),
            _ => None,
        };
        self.add_event(ctx, key, outcome, reason.as_ref(), result);
        if outcome == EventOutcome::Done && self.bug.is(Bug::AckAddsTwoEvents) {
            self.add_event(ctx, key, outcome, None, result);
        }
    }

    /// Ends a job in one group, and deletes its message unless another group needs it. The job must
    /// not be new in the group.
    pub(super) fn settle(&mut self, ctx: &Ctx, key: DeliveryKey, end: JobEnd<'_>) {
        let DeliveryKey { group, id } = key;
        let topic = self.topics.topic_of(group);
        if !(self.bug.is(Bug::BackfillMissesSettled) && matches!(end, JobEnd::Done(_))) {
            self.backfill_early(ctx, topic, id);
        }
        self.end_job(ctx, key, end);
        self.delete_if_settled(ctx, topic, id);
    }

    /// Called when all jobs leave a group of the topic at once.
    pub(super) fn end_all_jobs(&mut self, topic: TopicNumber) {
        if self.job_changes.is_collecting() && !self.bug.is(Bug::PurgeWakesNoCaller) {
            self.job_changes.add_topic(self.topics.name(topic));
        }
    }

    /// Gives up the messages that the loaded snapshot names and that no message file has provided,
    /// and removes the rows that refer to them.
    pub(crate) fn drop_missing_messages(&mut self, ctx: &Ctx) {
        self.messages.drop_missing();
        let deliveries = self.deliveries.iter().map(|(key, _)| key);
        for key in
            deliveries.filter(|DeliveryKey { id, .. }| !self.messages.contains(*id)).collect::<Vec<_>>()
        {
            self.end_job(ctx, key, JobEnd::Lost);
        }
        let jobs = self.steps.jobs().map(|(job, _)| job);
        for job in jobs.filter(|JobKey { id, .. }| !self.messages.contains(*id)).collect::<Vec<_>>() {
            self.steps.end(ctx.level, job);
        }
        for first_id in self.publisher_ids.texts().named_jobs().collect::<Vec<_>>() {
            self.end_name_if_gone(ctx, first_id);
        }
        for first_id in self.jobs_with_keys.stored().collect::<Vec<_>>() {
            self.release_keys_if_gone(first_id);
        }
        let uniques: Vec<_> =
            self.uniques.iter().map(|(key, row)| (key.clone(), row.next, row.first)).collect();
        for ((topic, text), next, first) in uniques {
            for id in next.into_iter().chain([first]) {
                if !self.messages.contains(id) {
                    self.release_unique(ctx, topic, text.clone(), id);
                }
            }
        }
    }

    /// Tells the consumer of a job that it need not finish it.
    fn report_removal(&self, key: DeliveryKey, out: &mut Outcomes) {
        let DeliveryKey { group, id } = key;
        if !self.bug.is(Bug::RemovalUnreported)
            && let Some(delivery) = self.deliveries.get(key)
            && let Some(lease) = delivery.lease()
        {
            let group = self.topics.group(group);
            let (topic, attempt) = (self.topics.name(group.topic).clone(), delivery.attempt);
            let job = JobDelivery { topic, group: group.name.clone(), id, attempt };
            out.push(Outcome::Push { to: lease.conn, push: Push::Removed(job) });
        }
    }

    pub(super) fn delete_if_settled(&mut self, ctx: &Ctx, topic: TopicNumber, id: u64) {
        if !self
            .topics
            .groups_of(topic)
            .iter()
            .any(|group| self.view().is_unsettled(DeliveryKey { group: *group, id }))
        {
            self.delete_message(ctx, topic, id);
        }
    }

    /// Deletes a message whose job has ended in all groups.
    pub(super) fn delete_message(&mut self, ctx: &Ctx, topic: TopicNumber, id: u64) {
        if self.steps.entry_count() > 0 {
            self.pass_on_abandonment(ctx, JobKey { id, group: DEAD }, id <= self.topics.get(topic).purged);
        }
        let needs_first_id = self.publisher_ids.texts().has_names() || self.jobs_with_keys.has_stored();
        let first_id = needs_first_id.then(|| self.messages.first_id(id).unwrap_or(id));
        let (was_main, unique) = self.messages.remove(topic, id);
        if let Some(first_id) = first_id {
            self.end_name_if_gone(ctx, first_id);
            self.release_keys_if_gone(first_id);
        }
        if was_main {
            self.topics.count_new(topic, id, |new| new - 1);
        }
        self.statistics.mark_changed(topic);
        let unread = self.steps.end_message(ctx.level, id);
        self.statistics.count_ended_unread(unread);
        if let Some(text) = unique {
            self.release_unique(ctx, topic, text, id);
        }
    }

    /// Begins the window of a job's name when its last message is gone. A message that moves is
    /// stored in its new place before it is deleted in the old one, so the name outlasts the move.
    fn end_name_if_gone(&mut self, ctx: &Ctx, first_id: u64) {
        if let Some(&(topic, _)) = self.publisher_ids.texts().name_of(first_id)
            && (!self.view().has_messages_of_job(first_id) || self.bug.is(Bug::NameEndsWithDeath))
            && !self.bug.is(Bug::NameNeverEnds)
        {
            self.publisher_ids.end_name(&self.downtime.for_leases(ctx), self.topics.get(topic), first_id);
            self.statistics.mark_changed(topic);
        }
    }

    /// Like `end_name_if_gone`, for the keys that are bound to a job.
    fn release_keys_if_gone(&mut self, first_id: u64) {
        if self.jobs_with_keys.is_stored(first_id)
            && (!self.view().has_messages_of_job(first_id) || self.bug.is(Bug::JobKeyEndsWithDeath))
            && !self.bug.is(Bug::JobKeyNeverEnds)
        {
            self.jobs_with_keys.end(first_id);
        }
    }

    /// Called when the message `id` with this UNIQUE text is gone. If another one waits for it,
    /// then the other one stops waiting.
    pub(super) fn release_unique(&mut self, ctx: &Ctx, topic: TopicNumber, text: Bytes, id: u64) {
        let Some((next, state)) = self.uniques.remove(topic, text, id) else { return };
        if next > self.topics.get(topic).purged {
            for group in self.topics.groups_of(topic).to_vec() {
                // A group that was added after the message was published does not get it.
                if self.deliveries.contains(DeliveryKey { group, id: next }) {
                    self.change_delivery(DeliveryKey { group, id: next }, |row| {
                        row.state = state.clone().beginning(ctx)
                    });
                    self.dispatch.wake(group);
                }
            }
            if state == MessageState::Ready {
                self.messages.start_ttl(ctx, next);
            }
        }
        self.delete_if_settled(ctx, topic, next);
    }
}
