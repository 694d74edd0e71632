//! PUB with PARENT, and how a parent learns of the end of a child.
//!
//! Invariant: the step entry of a child is open while the default group has the child. Its ACK and
//! its death close the entry at once. After any other end, a later log entry closes it.

use alloc::format;
use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::limits::CHILD_REASON_BYTES;
use quorate_protocol::op::RESULT_TOO_LARGE;
use quorate_protocol::op::{Spawn, cut_text, holds_dead_letters};
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};
use crate::state::queues::parts::steps::{
    Abandoned, JobKey, Parent, StepEntry, StepEntryKind, StepEntryState, job_key,
};
use crate::state::queues::types::DeliveryKey;
use crate::state::work_budget::WorkBudget;

impl Queues {
    /// Applies PUB with PARENT.
    pub(crate) fn spawn(&mut self, ctx: &Ctx, requester: &Requester, op: Spawn, out: &mut Outcomes) {
        let reply = self.store_child(ctx, op).map_or_else(|refusal| refusal, Reply::int);
        push_reply(out, *requester, reply);
        self.deliver(ctx, out);
    }

    fn store_child(&mut self, ctx: &Ctx, Spawn { topic, receipt, name, child }: Spawn) -> Result<u64, Reply> {
        let (key, label) = (self.view().running_job(&topic, &receipt)?, StepEntryKind::Child.label(&name));
        let known = self.steps.entry(job_key(key), &label).and_then(StepEntry::child_id);
        if let Some(id) = known.filter(|_| !self.bug.is(Bug::ChildSpawnedTwice)) {
            return Ok(id);
        }
        if holds_dead_letters(&child.topic) {
            return Err(Reply::error(
                Code::Err,
                "a topic for dead letters takes no children; name another one",
            ));
        }
        self.topics.find_group(&child.topic, None)?;
        self.view().check_child(ctx, &child).map_err(|full| Reply::error(Code::QFull, full))?;
        let number = self.admit_entry(ctx, job_key(key), name.len() + CHILD_REASON_BYTES)?;
        let (child_topic, id) = (child.topic.clone(), self.counters.next_published_id(ctx));
        let body_crc = ctx.level.has(LevelChange::ChildBodiesChecked).then(|| crc32fast::hash(&child.body));
        // The child needs a row in its group. Without one, PURGE would not call `end_job` for it.
        self.store_message(ctx, id, child, true);
        self.steps.add_child(job_key(key), label.clone(), (&child_topic, id), body_crc, ctx.time);
        self.note_progress(key);
        let parent =
            Parent { first_id: self.messages.first_id(key.id).unwrap_or(key.id), entry: (number, label) };
        if let Some(group) = self.topics.find_group(&child_topic, None)? {
            let seniority = self.steps.job(job_key(key)).map(|job| job.seniority().of_child());
            let seniority = seniority.filter(|_| ctx.level.has(LevelChange::JobsWaitForRoom));
            self.steps.open_child(JobKey { id, group }, self.counters.next_number(), parent, seniority);
            self.note_begun(DeliveryKey { group, id });
        }
        Ok(id)
    }

    /// Called when a job has succeeded. Does nothing unless it is a child whose parent exists.
    #[inline]
    pub(super) fn give_result_to_parent(&mut self, ctx: &Ctx, key: DeliveryKey, result: Option<&Bytes>) {
        let Some(parent) = self.steps.take_parent(job_key(key)) else { return };
        let Some(job) = self.view().find_parent(&parent) else { return };
        match self.steps.check_result(ctx.level, job, result.map_or(0, Bytes::len)) {
            Ok(()) => self.close_entry(
                ctx,
                job,
                parent.entry.1,
                (StepEntryState::Done, result.map(|result| &result[..])),
            ),
            Err(why) => self.fail_child(ctx, &parent, format!("{RESULT_TOO_LARGE}: {why}").as_bytes()),
        }
    }

    pub(super) fn fail_child(&mut self, ctx: &Ctx, parent: &Parent, reason: &[u8]) {
        if let Some(job) = self.view().find_parent(parent) {
            let reason = cut_text(reason, CHILD_REASON_BYTES);
            self.close_entry(ctx, job, parent.entry.1.clone(), (StepEntryState::Failed, Some(&reason)));
        }
    }

    /// Removes the step entries of jobs that are gone, and tells their parents and children.
    pub(super) fn continue_ended_jobs(&mut self, ctx: &Ctx, budget: &mut WorkBudget) {
        if self.steps.has_ended_jobs() {
            let relatives = self.steps.remove_ended(ctx.level, budget);
            for parent in relatives.parents {
                self.fail_child(ctx, &parent, b"the child was removed, or has expired");
            }
            for (first_id, cause) in relatives.children {
                self.steps.abandon_child(self.messages.ids_of_job(first_id), cause);
            }
        }
    }

    /// Called when a job has stored a step. With a failed child's name, it is the caught error.
    pub(super) fn note_caught_failure(&mut self, ctx: &Ctx, job: JobKey, name: &[u8]) {
        if ctx.level.has(LevelChange::AbandonedChildrenSkipped)
            && let Some(first_id) = self.steps.failed_child(job, name)
        {
            self.steps.abandon_child(self.messages.ids_of_job(first_id), Abandoned::Caught);
        }
    }

    /// Called before a job ends for good. If it is removed, or an ancestor has given it up, its
    /// children must learn that, because they cannot ask the ancestors through it any more.
    #[inline]
    pub(super) fn pass_on_abandonment(&mut self, ctx: &Ctx, job: JobKey, is_removed: bool) {
        if self.steps.job(job).is_some_and(|row| row.entries > 0)
            && ctx.level.has(LevelChange::AbandonedChildrenSkipped)
            && let Some(cause) =
                is_removed.then_some(Abandoned::Cancelled).or_else(|| self.view().abandonment(job))
        {
            self.steps.abandon(job, cause);
        }
    }

    /// Called when the dead letter `id` has returned to its group, where it has the key `key`.
    pub(super) fn revive_steps(&mut self, ctx: &Ctx, id: u64, key: DeliveryKey) {
        if let Some(parent) = self.steps.revive(id, job_key(key), ctx.time)
            && let Some(job) = self.view().find_parent(&parent)
        {
            self.steps.reopen_child(job, parent.entry.1, ctx.time);
            self.statistics.mark_changed(job.group);
        }
        self.note_begun(key);
    }
}
