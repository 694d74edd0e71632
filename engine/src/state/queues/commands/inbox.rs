//! The option INBOX of QSIGNAL and QWAIT.
//!
//! Invariant: no job waits in a receive beside an unread message. A new message wakes the job, and
//! QWAIT examines the inbox before it lets the job wait.

use quorate_protocol::op::{Awaited, SetEntry};
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use super::steps::Stored;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};
use crate::state::queues::parts::steps::{JobKey, StepEntryKind, StepEntryState, job_key};
use crate::state::queues::types::{DeliveryKey, Label};

impl Queues {
    /// Applies QSIGNAL with INBOX.
    pub(crate) fn add_to_inbox(
        &mut self,
        ctx: &Ctx,
        requester: &Requester,
        op: &SetEntry,
        out: &mut Outcomes,
    ) {
        let reply = self.send_to_job(ctx, op, |queues, job| queues.store_in_inbox(ctx, job, op));
        if reply == Reply::Nil && self.in_transaction {
            self.keep_late_message(ctx, op);
        }
        push_reply(out, *requester, reply);
        self.deliver(ctx, out);
    }

    fn store_in_inbox(&mut self, ctx: &Ctx, job: JobKey, op: &SetEntry) -> Result<Stored, Reply> {
        let label = StepEntryKind::Message.label(&op.name);
        if self.steps.entry(job, &label).is_some() {
            return Ok(Stored::Already);
        }
        if self.steps.is_inbox_closed(job) && !self.bug.is(Bug::ClosedInboxAccepts) {
            return Err(Reply::Nil);
        }
        let bytes = op.name.len() + op.value.len();
        if !self.in_transaction {
            let too_big = |text| Reply::error(Code::TooBig, text);
            self.steps.check_inbox(job, 1, bytes).map_err(too_big)?;
            self.steps.check_room_for_receives(ctx.level, job, 1, 1).map_err(too_big)?;
        }
        self.admit_entry(ctx, job, bytes)?;
        self.steps.add_message(job, label, &op.value, ctx.time);
        if self.view().waits_for_inbox(job) && !self.bug.is(Bug::MessageWakesNoJob) {
            self.end_delay(ctx, job.delivery_key());
        }
        Ok(Stored::Now)
    }

    /// Returns true if the receive `label` has no message, and may neither wait nor time out.
    pub(super) fn must_take_or_close(&self, job: JobKey, label: &Label, awaited: &Awaited) -> bool {
        let Some(receive) = self.steps.entry(job, label) else { return false };
        let Awaited::InboxOrClose((_, timeout)) = awaited else { return false };
        receive.state == StepEntryState::Timeout || (receive.is_open() && timeout.is_none())
    }

    /// Gives the oldest unread message to the receive `label`, however late it came. If there is
    /// none, closes the inbox.
    pub(super) fn take_or_close(&mut self, ctx: &Ctx, key: DeliveryKey, label: Label) {
        let job = job_key(key);
        match self.steps.oldest_unread(job).map(|(id, _)| id.clone()) {
            Some(id) if !self.bug.is(Bug::CloseSkipsLateMessage) => {
                self.steps.receive(job, label, id, ctx.time)
            }
            _ => self.steps.close_inbox(job, label, ctx.time),
        }
        self.note_progress(key);
    }

    /// Gives the oldest unread message to the receive `label`, unless it came after the deadline of
    /// this receive. A closed inbox ends the receive at once. `clock` is the wall-clock time at
    /// which shard time was 0.
    pub(super) fn read_inbox(&mut self, ctx: &Ctx, key: DeliveryKey, label: &Label, clock: i64) {
        let job = job_key(key);
        let receive = self.steps.entry(job, label);
        if receive.is_some_and(|entry| !entry.is_open()) {
            return;
        }
        if self.steps.is_inbox_closed(job) {
            return self.take_or_close(ctx, key, label.clone());
        }
        let Some((id, message)) = self.steps.oldest_unread(job) else { return };
        let clock_then = self.clock_changes.nearest_to(message.time).unwrap_or(clock);
        // After a clock was set back, the deadline may lie ahead. The job must not wait then.
        let came_late = receive
            .is_some_and(|entry| entry.is_late(message.time, clock_then) && entry.is_late(ctx.time, clock));
        let id = id.clone();
        if !came_late {
            self.steps.receive(job, label.clone(), id, ctx.time);
            self.note_progress(key);
        } else if self.bug.is(Bug::TimeoutSkipsMessage) {
            self.steps.mark_read(job, id, ctx.time);
        }
    }
}
