//! QREOPEN, with which an operator frees a job from a value that its handler cannot read.
//!
//! Invariant: nothing that a job has stored, or stores later, depends on a discarded value.

use alloc::format;
use alloc::string::String;
use quorate_protocol::op::Reopen;
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};
use crate::state::queues::parts::steps::{DEAD, JobKey, StepEntry};

const OTHER_REMEDIES: &str = "deploy a handler that accepts the value, or remove the job";

impl Queues {
    /// Applies QREOPEN.
    pub(crate) fn reopen(&mut self, ctx: &Ctx, requester: &Requester, op: &Reopen, out: &mut Outcomes) {
        let reply = match self.view().find_writable_job(&op.topic, op.id, &op.rights) {
            Ok(Some(job)) => {
                self.reopen_wait(ctx, job, &op.name).unwrap_or_else(|text| Reply::error(Code::Err, text))
            }
            Ok(None) => Reply::Nil,
            Err(refusal) => refusal,
        };
        push_reply(out, *requester, reply);
    }

    fn reopen_wait(&mut self, ctx: &Ctx, job: JobKey, name: &[u8]) -> Result<Reply, String> {
        let Some((label, entry)) = self.steps.find_wait(job, name) else {
            return Err(format!(
                "the job has no receive or signal '{}'; QSTEPS and `quorate job show` list the names",
                name.escape_ascii()
            ));
        };
        if entry.is_open() {
            return Ok(Reply::Int(0));
        }
        self.check_discard(job, entry)?;
        self.steps.reopen(job, label, ctx.time);
        // A worker whose lease has ended may still have the value.
        if let Some(row) = self.deliveries.get(job.delivery_key())
            && !self.bug.is(Bug::ReopenKeepsDelivery)
        {
            self.steps.end_attempt(job, row.attempt);
        }
        self.statistics.mark_changed(job.group);
        Ok(Reply::Int(1))
    }

    fn check_discard(&self, job: JobKey, entry: &StepEntry) -> Result<(), String> {
        if entry.value.is_none() {
            return Err(
                "this wait has ended without a value; name the one whose value the job cannot read".into()
            );
        }
        if let Some(name) = self.steps.stored_since(job, entry)
            && !self.bug.is(Bug::ReopenIgnoresLaterSteps)
        {
            return Err(format!(
                "the job has stored '{}' since it got this value; {OTHER_REMEDIES}",
                name.escape_ascii()
            ));
        }
        if self.view().current_wait(job).is_some() {
            return Err(format!(
                "the job is in another wait, and may have used this value; {OTHER_REMEDIES}"
            ));
        }
        let is_leased = if job.group == DEAD {
            self.messages.options(job.id).is_some_and(|options| options.is_leased())
        } else {
            self.deliveries.get(job.delivery_key()).is_some_and(|row| row.lease().is_some())
        };
        if is_leased {
            return Err("the job is leased; try again when this delivery has ended, and pause the topic if the next one \
                begins too soon".into());
        }
        Ok(())
    }
}
