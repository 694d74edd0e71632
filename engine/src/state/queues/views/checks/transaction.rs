//! Checks the queue commands of a transaction before the first of them is applied.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::String;
use bytes::Bytes;
use core::slice;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::op::{Op, Pub, Receipt, SetEntry};
use quorate_protocol::reply::Reply;

use super::plan::QueuePlan;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, Requester};
use crate::state::queues::parts::steps::{JobKey, StepEntryKind, job_key};
use crate::state::queues::types::{DeliveryKey, MessageState, Tenant};
use crate::state::queues::views::View;
use crate::state::queues::views::jobs::{JobAction, Located};

const SETTLES_AND_STEPS: &str = "a transaction with QSTEP cannot also ACK, NACK or EXTEND this job";

fn error_text(reply: &Reply) -> String {
    reply.failure().map_or_else(String::new, |failure| failure.text.clone())
}

pub(super) fn ended_delivery(receipt: &Receipt) -> String {
    let attempt = receipt.attempt.map_or_else(String::new, |attempt| format!("@{attempt}"));
    format!(
        "the delivery {}{attempt} has ended; the message is settled, a dead letter, or was delivered again",
        receipt.id
    )
}

impl View<'_> {
    /// Returns true if an ACK, NACK, EXTEND or QSTEP names a settled message, or one that was
    /// delivered again.
    pub(crate) fn names_ended_delivery(&self, op: &Op) -> bool {
        let (topic, group, receipts) = match op {
            Op::Ack(op) => (&op.topic, &op.group, &op.receipts[..]),
            Op::Nack(op) => (&op.topic, &op.group, slice::from_ref(&op.receipt)),
            Op::Extend(op) => (&op.topic, &op.group, slice::from_ref(&op.receipt)),
            Op::Step(op) => (&op.topic, &None, slice::from_ref(&op.receipt)),
            _ => return false,
        };
        let Ok(Some(group)) = self.topics.find_group(topic, group.as_ref()) else { return true };
        receipts.iter().any(|receipt| match self.deliveries.get(DeliveryKey { group, id: receipt.id }) {
            Some(row) => receipt.attempt.is_some_and(|attempt| attempt < row.attempt),
            None => !self.is_unsettled(DeliveryKey { group, id: receipt.id }),
        })
    }

    /// Checks that an ACK, NACK or EXTEND in a transaction can be applied: it names the newest
    /// delivery of each message, and the delivery is not settled yet. The consumer group of a FETCH
    /// must exist, and QREMOVE and QRETRY need the rights to their dead letters. A step must be
    /// new, and its job must have room for it, as for a signal.
    ///
    /// # Errors
    /// If the command cannot be applied. The error text says why, and the whole transaction is
    /// aborted.
    pub(crate) fn check_settlement(
        &self,
        requester: &Requester,
        op: &Op,
        plan: &mut QueuePlan,
    ) -> Result<(), String> {
        match op {
            Op::Ack(ack) => {
                for receipt in &ack.receipts {
                    let key = self.check_delivery(&ack.topic, ack.group.as_ref(), receipt, plan)?;
                    self.plan_removal(&ack.topic, key, plan);
                }
                self.check_result_stays(ack)?;
            }
            Op::Fetch(fetch) => {
                let group = self
                    .topics
                    .find_group(&fetch.topic, fetch.group.as_ref())
                    .map_err(|reply| error_text(&reply))?;
                if let Some(jobs) = &mut plan.jobs {
                    jobs.fetched.extend(group);
                }
            }
            Op::Nack(nack) => {
                let key =
                    self.check_lease(requester, &nack.topic, nack.group.as_ref(), &nack.receipt, plan)?;
                if nack.dead && self.is_dead_letter(key) {
                    return Err(
                        "the message is a dead letter already; ACK it, or NACK it without DEAD".to_owned()
                    );
                }
                let failures = self.deliveries.failures(key);
                if nack.dead || self.has_failed(key, failures + u32::from(!nack.keep)) {
                    self.plan_removal(&nack.topic, key, plan);
                    plan.added_items += 1;
                }
            }
            Op::Extend(op) => {
                self.check_lease(requester, &op.topic, op.group.as_ref(), &op.receipt, plan)?;
            }
            Op::RemoveJobs(jobs) | Op::RetryJobs(jobs) => {
                let action =
                    if matches!(op, Op::RemoveJobs(_)) { JobAction::Remove } else { JobAction::Retry };
                let mut messages = self.check_jobs(jobs).map_err(|reply| error_text(&reply))?;
                let descendants = self.descendants(jobs, action);
                self.check_descendants(jobs, &messages, &descendants.messages, descendants.refusal, plan)
                    .map_err(|it| error_text(&it))?;
                messages.extend(descendants.messages);
                if let Some(planned) = &mut plan.jobs {
                    self.check_dying_jobs(jobs, planned).map_err(|reply| error_text(&reply))?;
                    let named =
                        if action == JobAction::Remove { &mut planned.removed } else { &mut planned.retried };
                    named.extend(messages.iter().map(|message| message.id));
                }
                if action == JobAction::Remove {
                    let forgotten = jobs.ids.iter().flat_map(|id| self.forgotten_ids(jobs, *id));
                    plan.forgotten_ids.extend(forgotten.map(|key| key.hash()));
                    for message in messages {
                        self.plan_job_removal(message, plan);
                    }
                }
            }
            Op::Step(op) => self.check_step(op, plan)?,
            Op::Signal(op) => self.check_signal(op, plan)?,
            Op::AddToInbox(op) => self.check_message(op, plan)?,
            _ => {}
        }
        Ok(())
    }

    fn check_step(&self, op: &SetEntry, plan: &mut QueuePlan) -> Result<(), String> {
        let key = self.running_job(&op.topic, &op.receipt).map_err(|refusal| match refusal {
            Reply::Int(_) => ended_delivery(&op.receipt),
            error => error_text(&error),
        })?;
        if plan.settled.contains(&key) {
            return Err(SETTLES_AND_STEPS.to_owned());
        }
        if let Some(jobs) = &plan.jobs {
            self.check_still_running(key, op, jobs)?;
        }
        plan.stepped.insert(key);
        // For MAXLEN, a step does not count its own job, just as an ACK does not.
        self.plan_removal(&op.topic, key, plan);
        let label = StepEntryKind::Step.label(&op.name);
        let is_stored =
            self.steps.entry(job_key(key), &label).is_some() && !self.bug.is(Bug::StepCommitsTwice);
        match plan.add_entry(job_key(key), label, 1, op.name.len() + op.value.len()) {
            Some((entries, bytes)) if !is_stored => {
                self.steps.check_room(plan.level, job_key(key), entries, bytes)
            }
            _ => Err(format!(
                "the job has the step '{}' already; QSTEPS shows its value",
                op.name.escape_ascii()
            )),
        }
    }

    fn recipient(&self, op: &SetEntry, plan: &QueuePlan) -> Result<Option<JobKey>, String> {
        let found = match &plan.jobs {
            Some(jobs) => self.find_planned_job(op, jobs),
            None => self.find_signalled_job(op),
        };
        found.map_err(|reply| error_text(&reply))
    }

    fn check_message(&self, op: &SetEntry, plan: &mut QueuePlan) -> Result<(), String> {
        let label = StepEntryKind::Message.label(&op.name);
        let job = self.recipient(op, plan)?.filter(|job| self.steps.entry(*job, &label).is_none());
        let Some(job) = job.filter(|job| !self.steps.is_inbox_closed(*job)) else { return Ok(()) };
        let added_bytes = op.name.len() + op.value.len();
        let Some((entries, bytes)) = plan.add_entry(job, label, 1, added_bytes) else { return Ok(()) };
        self.steps.check_room(plan.level, job, entries, bytes)?;
        let (messages, bytes) = plan.add_unread(job, added_bytes);
        self.steps.check_inbox(job, messages, bytes)?;
        self.steps.check_room_for_receives(plan.level, job, entries, messages)
    }

    /// Checks that the shard has room for the dead letter of a message that no job will take.
    pub(crate) fn check_late_message(
        &self,
        ctx: &Ctx,
        op: &SetEntry,
        plan: &mut QueuePlan,
    ) -> Result<(), String> {
        let label = StepEntryKind::Message.label(&op.name);
        let takes_it = |job| !self.steps.is_inbox_closed(job) || self.steps.entry(job, &label).is_some();
        let job = self.recipient(op, plan)?.filter(|job| !self.can_never_wait(ctx.level, *job));
        if !ctx.level.has(LevelChange::UnreadMessagesKept) || job.is_some_and(takes_it) {
            return Ok(());
        }
        let dlq = self.unread_letter_topic(&op.topic);
        let exists = self.topics.find(&dlq).is_some();
        self.check_new_topics(ctx, plan.new_topics_with(&dlq, exists))?;
        self.check_items(ctx, plan)?;
        plan.add_unread_letter(dlq, exists);
        Ok(())
    }

    fn check_signal(&self, op: &SetEntry, plan: &mut QueuePlan) -> Result<(), String> {
        let Some(job) = self.recipient(op, plan)? else { return Ok(()) };
        let label = StepEntryKind::Signal.label(&op.name);
        let is_reopened = plan.jobs.as_ref().is_some_and(|jobs| self.may_reopen(job, &label, jobs));
        let added = match self.steps.entry(job, &label) {
            None => plan.add_entry(job, label, 1, op.name.len() + op.value.len()),
            Some(entry) if entry.is_open() || is_reopened => plan.add_entry(job, label, 0, op.value.len()),
            Some(_) => None,
        };
        added.map_or(Ok(()), |(entries, bytes)| self.steps.check_room(plan.level, job, entries, bytes))
    }

    fn plan_job_removal(&self, Located { topic, id }: Located, plan: &mut QueuePlan) {
        if plan.publishes
            && self
                .unsettled(topic, id)
                .filter(|key| plan.remove_delivery(*key, self.tenant_of(*key)))
                .count()
                > 0
        {
            plan.remove_message(self.topics.name(topic));
        }
    }

    /// Notes that a command removes a delivery. If no other group needs the message, then its
    /// topic and the shard have room for another one.
    fn plan_removal(&self, topic: &Bytes, key: DeliveryKey, plan: &mut QueuePlan) {
        if !plan.publishes || !plan.remove_delivery(key, self.tenant_of(key)) {
            return;
        }
        let number = self.topics.topic_of(key.group);
        if self.group_awaiting(number, key.id).is_none()
            && self.unsettled(number, key.id).all(|key| plan.removed.contains(&key))
        {
            plan.remove_message(topic);
        }
    }

    fn tenant_of(&self, key: DeliveryKey) -> Option<&Tenant> {
        self.deliveries.get(key)?.tenant.as_ref()
    }

    fn check_lease(
        &self,
        requester: &Requester,
        topic: &Bytes,
        group: Option<&Bytes>,
        receipt: &Receipt,
        plan: &mut QueuePlan,
    ) -> Result<DeliveryKey, String> {
        let key = self.check_delivery(topic, group, receipt, plan)?;
        match self.deliveries.get(key).map(|delivery| &delivery.state) {
            Some(MessageState::Leased(lease))
                if receipt.attempt.is_some() || lease.conn == requester.conn =>
            {
                Ok(key)
            }
            Some(MessageState::Leased(_)) => {
                Err("another connection received this message; name the delivery as id@attempt".to_owned())
            }
            _ => Err("the lease of this delivery has ended".to_owned()),
        }
    }

    fn check_delivery(
        &self,
        topic: &Bytes,
        group: Option<&Bytes>,
        receipt: &Receipt,
        plan: &mut QueuePlan,
    ) -> Result<DeliveryKey, String> {
        let group = self.topics.find_group(topic, group).map_err(|reply| error_text(&reply))?;
        let key = group.map(|group| DeliveryKey { group, id: receipt.id });
        let key = key.filter(|key| self.may_answer(*key, receipt)).ok_or_else(|| ended_delivery(receipt))?;
        if plan.stepped.contains(&key) {
            return Err(SETTLES_AND_STEPS.to_owned());
        }
        if !plan.settled.insert(key) {
            return Err(format!("two commands of the transaction settle message {}", receipt.id));
        }
        Ok(key)
    }

    /// Checks that a PUB in a transaction would not exceed a limit. `plan` contains the effects of
    /// the commands before it.
    ///
    /// # Errors
    /// If the command cannot be applied. The error text says why, and the whole transaction is
    /// aborted.
    pub(crate) fn check_publish_within(
        &self,
        ctx: &Ctx,
        op: &Pub,
        plan: &mut QueuePlan,
    ) -> Result<(), String> {
        self.check_tenants_within(ctx, op, plan)?;
        if (self.has_known_id(op) && !plan.frees_id_of(op)) || plan.has_id_of(op) {
            return Ok(());
        }
        if plan.has_unique_of(op) || (!plan.fetches(&op.topic) && self.has_waiting_duplicate(ctx, op)) {
            if op.id.is_some() {
                self.check_publisher_id(ctx, op, plan)?;
                plan.add_id(op);
            }
            return Ok(());
        }
        let exists = self.topics.find(&op.topic).is_some();
        self.check_new_topics(ctx, plan.new_topics_with(&op.topic, exists))?;
        self.check_publish(ctx, op, plan)?;
        plan.add_message(op, exists);
        Ok(())
    }
}
