//! What the earlier commands of a transaction do to the jobs that its later commands name.
//!
//! ACK and NACK take effect first, wherever they stand. So they are noted before any check.

use alloc::string::String;
use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::limits::{CHILD_REASON_BYTES, ENTRY_VALUE_MAX};
use quorate_protocol::op::{DEFAULT_GROUP, DeadLetterRights, JobIds, Nack, OnExpiry, Op, SetEntry};
use quorate_protocol::reply::Reply;

use super::plan::{JobPlan, QueuePlan};
use super::transaction::ended_delivery;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::Ctx;
use crate::state::queues::parts::steps::{DEAD, JobKey, job_key};
use crate::state::queues::types::{DeliveryKey, GroupNumber, Label};
use crate::state::queues::views::View;
use crate::state::queues::views::jobs::{Located, check_dead_letter_rights};

impl View<'_> {
    /// Lets `plan` follow the jobs, if a check may need that, and notes each ACK and NACK.
    pub(crate) fn plan_answers(&self, ctx: &Ctx, commands: &[Op], plan: &mut QueuePlan) {
        let depends_on_jobs = |op: &Op| {
            matches!(
                op,
                Op::Step(_) | Op::Signal(_) | Op::AddToInbox(_) | Op::RemoveJobs(_) | Op::RetryJobs(_)
            )
        };
        if !commands.iter().any(depends_on_jobs)
            || !ctx.level.has(LevelChange::TransactionFollowsJobs)
            || self.bug.is(Bug::ChecksIgnoreEarlierCommands)
        {
            return;
        }
        let mut jobs = JobPlan { time: ctx.time, ..JobPlan::default() };
        for op in commands {
            let Some((topic, group, receipts)) = op.answered_deliveries() else { continue };
            let Ok(Some(group)) = self.topics.find_group(topic, group) else { continue };
            for key in receipts.iter().map(|receipt| DeliveryKey { group, id: receipt.id }) {
                if let Op::Nack(nack) = op {
                    self.plan_return(key, nack, &mut jobs);
                } else {
                    jobs.ended.insert(key);
                }
                if let Op::Ack(ack) = op
                    && let Some(result) = ack.result.as_deref()
                {
                    self.plan_result(key, result, plan);
                }
            }
        }
        plan.jobs = Some(jobs);
    }

    /// Foresees what `Queues::nack` does.
    fn plan_return(&self, key: DeliveryKey, op: &Nack, jobs: &mut JobPlan) {
        let is_expired = self.is_expired(key, jobs.time);
        let dies = op.dead
            || self.has_failed(key, self.deliveries.failures(key) + u32::from(!op.keep))
            || (is_expired && self.on_expiry(key) == OnExpiry::Dead);
        if dies {
            jobs.dying.insert((self.messages.first_id(key.id).unwrap_or(key.id), key));
        }
        if dies || is_expired {
            jobs.ended.insert(key);
        }
    }

    /// The result of a child takes room in its parent, unless it does not fit.
    fn plan_result(&self, child: DeliveryKey, result: &Bytes, plan: &mut QueuePlan) {
        let parent = self.steps.job(job_key(child)).and_then(|row| self.find_parent(row.parent.as_ref()?));
        let Some(parent) = parent.filter(|_| result.len() <= ENTRY_VALUE_MAX) else { return };
        let level = plan.level;
        let (_, bytes) = plan.entry_sums_mut(parent);
        let with_result = *bytes + result.len().saturating_sub(CHILD_REASON_BYTES);
        if self.steps.check_room(level, parent, 0, with_result).is_ok() {
            *bytes = with_result;
        }
    }

    /// Checks that the delivery of a QSTEP is still the newest one when the step is stored.
    pub(super) fn check_still_running(
        &self,
        key: DeliveryKey,
        op: &SetEntry,
        jobs: &JobPlan,
    ) -> Result<(), String> {
        let is_leased = self.deliveries.get(key).is_some_and(|row| row.lease().is_some());
        // A FETCH, or a PUB with its UNIQUE text, would drop a job that has expired.
        if jobs.removed.contains(&key.id) || (!is_leased && self.is_expired(key, jobs.time)) {
            return Err(ended_delivery(&op.receipt));
        }
        let is_ready =
            !is_leased && (self.deliveries.delayed_attempt(key).is_none() || jobs.retried.contains(&key.id));
        if is_ready && jobs.fetched.contains(&key.group) {
            return Err(
                "the lease of this delivery has ended, so the FETCH may take its job; send QSTEP first"
                    .into(),
            );
        }
        Ok(())
    }

    /// Checks the rights of a QREMOVE or QRETRY to the dead letters that a NACK creates before it.
    pub(super) fn check_dying_jobs(&self, op: &JobIds, jobs: &JobPlan) -> Result<(), Reply> {
        for DeliveryKey { group, .. } in op.ids.iter().flat_map(|id| jobs.dying(*id)) {
            if *self.topics.topic_name_of(group) == op.topic && op.reaches(&self.topics.group(group).name) {
                self.check_future_dead_letter(group, &op.rights)?;
            }
        }
        Ok(())
    }

    /// Checks the rights to the children that a command reaches from the `named` jobs. `refusal` is
    /// the result of that check before the transaction.
    pub(super) fn check_descendants(
        &self,
        op: &JobIds,
        named: &[Located],
        children: &[Located],
        refusal: Option<Reply>,
        plan: &QueuePlan,
    ) -> Result<(), Reply> {
        if let Some(jobs) = plan.jobs.as_ref().filter(|_| op.dead_children) {
            if named.iter().all(|job| jobs.removed.contains(&job.id)) {
                return Ok(());
            }
            // DEADCHILDREN also removes the dead letters that a NACK creates before it.
            let first_ids = children.iter().map(|it| self.messages.first_id(it.id).unwrap_or(it.id));
            for key in first_ids.flat_map(|id| jobs.dying(id)) {
                self.check_future_dead_letter(key.group, &op.rights)?;
            }
        }
        refusal.map_or(Ok(()), Err)
    }

    fn check_future_dead_letter(&self, group: GroupNumber, rights: &DeadLetterRights) -> Result<(), Reply> {
        check_dead_letter_rights(rights, &self.topics.dead_letter_topic(self.topics.topic_of(group)))
    }

    /// Like `find_signalled_job`, after the earlier commands. Returns the job's present key.
    pub(super) fn find_planned_job(&self, op: &SetEntry, jobs: &JobPlan) -> Result<Option<JobKey>, Reply> {
        let is_named = |DeliveryKey { group, .. }: &DeliveryKey| {
            let topic = self.topics.topic_of(*group);
            self.topics.group(*group).name == DEFAULT_GROUP
                && (*self.topics.name(topic) == op.topic || self.topics.dead_letter_topic(topic) == op.topic)
        };
        if let Some(key) = jobs.dying(op.receipt.id).find(is_named) {
            self.check_future_dead_letter(key.group, &op.rights)?;
            return Ok(Some(job_key(key)));
        }
        let is_gone = |JobKey { id, group }: JobKey| {
            let has_ended = match self.messages.options(id).filter(|_| group == DEAD) {
                Some(dead) => self.unsettled(dead.topic(), id).all(|key| jobs.ended.contains(&key)),
                None => jobs.ended.contains(&DeliveryKey { group, id }),
            };
            // After a QRETRY, a dead letter has a new ID, which the QREMOVE may have missed.
            has_ended || (jobs.removed.contains(&id) && !jobs.retried.contains(&id))
        };
        if self.find_job_key(&op.topic, op.receipt.id).is_some_and(is_gone) {
            return Ok(None);
        }
        self.find_signalled_job(op)
    }

    /// Returns true if an earlier QRETRY may open the wait for this signal again.
    pub(super) fn may_reopen(&self, job: JobKey, signal: &Label, jobs: &JobPlan) -> bool {
        jobs.retried.contains(&job.id)
            && self.steps.job(job).is_some_and(|row| row.last_timeout.as_ref() == Some(signal))
    }
}
