//! QSTEP, QWAIT and QSIGNAL. A job waits as a delayed message, so it needs no consumer meanwhile.

use alloc::format;
use alloc::vec::Vec;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::id::ConnId;
use quorate_protocol::op::{AwaitEntries, Awaited, SetEntry};
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};
use crate::state::queues::parts::deliveries::Delivery;
use crate::state::queues::parts::steps::{
    JobKey, StepEntry, StepEntryKind, StepEntryState, WaitKind, job_key,
};
use crate::state::queues::types::{DeliveryKey, Label};
use crate::state::queues::views::replies::steps::describe_entry;

/// The result of QSTEP or QSIGNAL.
pub(super) enum Stored {
    Now,
    /// The name has a value already, or its wait has timed out.
    Already,
}

impl Queues {
    /// Applies QSTEP.
    pub(crate) fn step(&mut self, ctx: &Ctx, requester: &Requester, op: &SetEntry, out: &mut Outcomes) {
        let reply = match self.store_step(ctx, op) {
            Ok(Stored::Now) => Reply::Int(1),
            Ok(Stored::Already) => Reply::Int(2),
            Err(refusal) => refusal,
        };
        push_reply(out, *requester, reply);
        self.deliver(ctx, out);
    }

    fn store_step(&mut self, ctx: &Ctx, op: &SetEntry) -> Result<Stored, Reply> {
        let (key, label) =
            (self.view().running_job(&op.topic, &op.receipt)?, StepEntryKind::Step.label(&op.name));
        if self.steps.entry(job_key(key), &label).is_some() {
            return Ok(Stored::Already);
        }
        self.admit_entry(ctx, job_key(key), op.name.len() + op.value.len())?;
        self.steps.add_value(job_key(key), label, &op.value, ctx.time);
        self.note_caught_failure(ctx, job_key(key), &op.name);
        self.note_progress(key);
        Ok(Stored::Now)
    }

    /// Makes a job durable if it has room for a new step entry, and returns its number. A
    /// transaction has checked the room before.
    pub(super) fn admit_entry(&mut self, ctx: &Ctx, job: JobKey, bytes: usize) -> Result<u64, Reply> {
        if !self.in_transaction {
            self.steps
                .check_room(ctx.level, job, 1, bytes)
                .map_err(|text| Reply::error(Code::TooBig, text))?;
        }
        Ok(self.make_durable(job))
    }

    fn make_durable(&mut self, job: JobKey) -> u64 {
        let number = self.steps.open(job, || self.counters.next_number());
        let key = job.delivery_key();
        self.statistics.mark_changed(key.group);
        // The job no longer counts toward `JobHold::new_max`.
        if self.note_begun(key) && self.job_hold.get().is_some() {
            self.dispatch.wake(key.group);
        }
        number
    }

    /// Called for each new step, child or wait. A job that makes progress loses its failures and
    /// its TTL, and is no suspect any more. Otherwise a long job would die of occasional crashes,
    /// or expire with its work half done.
    pub(super) fn note_progress(&mut self, key: DeliveryKey) {
        let Some(row) = self.deliveries.get(key) else { return };
        self.steps.note_progress(job_key(key), row.attempt);
        if row.has_failures() && !self.bug.is(Bug::ProgressKeepsFailures) {
            self.change_delivery(key, Delivery::forget_failures);
        }
        self.deliveries.forget_crashes(key);
        self.deliveries.forget_reason(key);
        self.messages.cancel_ttl(key.id);
    }

    /// Applies QWAIT. `clock` is the wall-clock time at which shard time was 0.
    pub(crate) fn await_entries(
        &mut self,
        ctx: &Ctx,
        requester: &Requester,
        op: &AwaitEntries,
        clock: i64,
        out: &mut Outcomes,
    ) {
        let reply = self.wait_or_read(ctx, requester, op, clock).unwrap_or_else(|refusal| refusal);
        if !matches!(reply, Reply::Array(_))
            && let Ok(Some(group)) = self.topics.find_group(&op.topic, None)
        {
            self.note_answer(requester.conn, group, &op.receipt);
        }
        push_reply(out, *requester, reply);
        self.deliver(ctx, out);
    }

    /// Returns the awaited entries if all are closed. Otherwise lets the job wait, and returns nil.
    fn wait_or_read(
        &mut self,
        ctx: &Ctx,
        requester: &Requester,
        op: &AwaitEntries,
        clock: i64,
    ) -> Result<Reply, Reply> {
        let key = self.view().running_job(&op.topic, &op.receipt)?;
        let (kind, signal) = match &op.awaited {
            Awaited::Signal((name, timeout)) => (WaitKind::Signal, Some((name, *timeout))),
            Awaited::Sleep((name, time)) => (WaitKind::Sleep, Some((name, Some(*time)))),
            Awaited::Inbox((name, timeout)) | Awaited::InboxOrClose((name, timeout)) => {
                (WaitKind::Inbox, Some((name, *timeout)))
            }
            Awaited::Children(_) => (WaitKind::Children, None),
        };
        if let Some((name, time_ms)) = signal {
            let is_receive = kind == WaitKind::Inbox;
            let label = if is_receive { StepEntryKind::Receive } else { StepEntryKind::Signal }.label(name);
            if self.steps.entry(job_key(key), &label).is_none() {
                if self.steps.may_exceed_limits(ctx.level, job_key(key), &op.awaited) {
                    self.make_durable(job_key(key));
                } else {
                    self.admit_entry(ctx, job_key(key), name.len())?;
                }
            }
            if is_receive {
                self.read_inbox(ctx, key, &label, clock);
            }
            if self.steps.needs_deadline(job_key(key), &label) {
                self.note_progress(key);
            }
            self.steps.open_signal(job_key(key), label.clone(), (kind, time_ms), ctx.time, clock);
            if self.must_take_or_close(job_key(key), &label, &op.awaited) {
                self.take_or_close(ctx, key, label);
            }
        }
        let mut entries = self.steps.awaited_entries(job_key(key), &op.awaited).map_err(|name| {
            let text =
                format!("the job has no child '{}'; publish it with PARENT first", name.escape_ascii());
            Reply::error(Code::Err, text)
        })?;
        if kind == WaitKind::Children && ctx.level.has(LevelChange::AbandonedChildrenSkipped) {
            for (label, entry) in &entries {
                self.steps.note_joined(job_key(key), label.clone(), entry);
            }
        }
        if !entries.iter().any(|(_, entry)| entry.is_open()) {
            let rows = entries
                .iter()
                .map(|(label, entry)| describe_entry(entry, label, (ctx.time, clock), None, u64::MAX));
            return Ok(Reply::Array(rows.collect()));
        }
        entries.retain(|(_, entry)| entry.is_open());
        self.begin_wait(ctx, requester.conn, key, kind, entries);
        Ok(Reply::Nil)
    }

    /// Ends the delivery of a job that waits for the `open` entries. For its consumer and its
    /// group, this counts like an ACK.
    fn begin_wait(
        &mut self,
        ctx: &Ctx,
        conn: ConnId,
        key: DeliveryKey,
        kind: WaitKind,
        open: Vec<(Label, StepEntry)>,
    ) {
        self.note_progress(key);
        let Some(row) = self.deliveries.get(key) else { return };
        let (consumer, seq) = row.answered_by(conn);
        let Some(state) = self.steps.begin_wait(job_key(key), row.attempt, kind, open) else { return };
        self.count_run_time(ctx, key);
        self.change_delivery(key, |row| row.state = state);
        self.deliveries.restart_leases(&self.downtime.for_leases(ctx), consumer, &[seq], None);
        self.end_slowdown(key.group);
        self.dispatch.wake(key.group);
    }

    /// Gives a signal or a child its state and its value, and makes the job ready if it has waited
    /// only for this entry.
    pub(super) fn close_entry(
        &mut self,
        ctx: &Ctx,
        job: JobKey,
        label: Label,
        outcome: (StepEntryState, Option<&[u8]>),
    ) {
        let JobKey { id, group } = job;
        self.statistics.mark_changed(group);
        if self.steps.close_entry(
            job,
            label,
            outcome,
            ctx.time,
            self.deliveries.delayed_attempt(DeliveryKey { group, id }),
        ) {
            self.end_delay(ctx, DeliveryKey { group, id });
        }
    }

    /// Applies QSIGNAL.
    pub(crate) fn signal(
        &mut self,
        ctx: &Ctx,
        requester: &Requester,
        op: &SetEntry,
        clock: i64,
        out: &mut Outcomes,
    ) {
        let reply = self.send_to_job(ctx, op, |queues, job| queues.store_signal(ctx, job, op, clock));
        push_reply(out, *requester, reply);
        self.deliver(ctx, out);
    }

    /// Finds the job of a QSIGNAL, calls `store` for it, and returns the reply.
    pub(super) fn send_to_job(
        &mut self,
        ctx: &Ctx,
        op: &SetEntry,
        store: impl FnOnce(&mut Self, JobKey) -> Result<Stored, Reply>,
    ) -> Reply {
        match self.view().find_signalled_job(op) {
            Ok(Some(job)) if self.view().can_never_wait(ctx.level, job) => Reply::Nil,
            Ok(Some(job)) => match store(self, job) {
                Ok(Stored::Now) => Reply::Int(1),
                Ok(Stored::Already) => Reply::Int(0),
                Err(refusal) => refusal,
            },
            Ok(None) => Reply::Nil,
            // A transaction was checked before, and cannot fail now. Its FETCH may have found the
            // job expired since.
            Err(_) if self.in_transaction => Reply::Nil,
            Err(refusal) => refusal,
        }
    }

    fn store_signal(&mut self, ctx: &Ctx, job: JobKey, op: &SetEntry, clock: i64) -> Result<Stored, Reply> {
        let label = StepEntryKind::Signal.label(&op.name);
        match self.steps.entry(job, &label) {
            Some(entry) if !entry.is_open() || entry.is_late(ctx.time, clock) => return Ok(Stored::Already),
            Some(_) => {
                if !self.in_transaction {
                    self.steps
                        .check_room(ctx.level, job, 0, op.value.len())
                        .map_err(|text| Reply::error(Code::TooBig, text))?;
                }
                self.close_entry(ctx, job, label, (StepEntryState::Done, Some(&op.value)));
            }
            None if self.bug.is(Bug::EarlySignalLost) => {}
            None => {
                self.admit_entry(ctx, job, op.name.len() + op.value.len())?;
                self.steps.add_value(job, label, &op.value, ctx.time);
            }
        }
        Ok(Stored::Now)
    }
}
