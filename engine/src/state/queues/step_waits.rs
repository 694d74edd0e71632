//! QWAIT and QSIGNAL: a job waits for entries as a delayed message, and so has no consumer.
//!
//! Invariant: a job that waits has `Wait::open` open entries with the number of this wait. Each is
//! closed by `close_entry`, and the last one makes the job ready. So no wake-up is lost.

use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_protocol::op::{AwaitEntries, Awaited, SetEntry};
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use super::deadlines::shard_time;
use super::label::Label;
use super::rows::{DeliveryKey, DeliverySeq, MessageState, NEVER};
use super::step_rows::{DEAD, Entry, EntryState, Kind, RecordKey, Wait, WaitKind, record_key};
use crate::deliberate_bugs::Bug;
use crate::shard_time::is_over;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};

impl Entry {
    /// The shard time at which the wait for a signal ends.
    pub(super) fn deadline(&self, clock: i64) -> Option<u64> {
        match self.details.as_ref()?.until.as_ref()? {
            MessageState::Delayed(until @ ..NEVER) => Some(*until),
            MessageState::Scheduled(unix_ms) => Some(shard_time(*unix_ms, clock)),
            _ => None,
        }
    }

    fn is_late(&self, ctx: &Ctx, clock: i64) -> bool {
        self.deadline(clock).is_some_and(|deadline| is_over(deadline, ctx.time))
    }
}

fn labels(awaited: &Awaited) -> impl Iterator<Item = Label> {
    let kind = if matches!(awaited, Awaited::Children(_)) { Kind::Child } else { Kind::Signal };
    awaited.names().iter().map(move |name| kind.label(name))
}

impl Queues {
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
            && let Ok(Some(group)) = self.find_group(&op.topic, None)
        {
            self.record_answer(requester.conn, group, &op.receipt);
        }
        push_reply(out, *requester, reply);
        self.deliver(ctx, out);
    }

    fn wait_or_read(
        &mut self,
        ctx: &Ctx,
        requester: &Requester,
        op: &AwaitEntries,
        clock: i64,
    ) -> Result<Reply, Reply> {
        let key = self.running_job(&op.topic, &op.receipt)?;
        let kind = match &op.awaited {
            Awaited::Signal((name, timeout)) => {
                self.open_signal(ctx, clock, key, name, (WaitKind::Signal, *timeout))?
            }
            Awaited::Sleep((name, time)) => {
                self.open_signal(ctx, clock, key, name, (WaitKind::Sleep, Some(*time)))?
            }
            Awaited::Children(_) => WaitKind::Children,
        };
        let find = |(label, name): (Label, &Bytes)| match self.steps.entry(record_key(key), &label) {
            Some(entry) => Ok((label, entry.clone())),
            None => {
                let text =
                    format!("the job has no child '{}'; publish it with PARENT first", name.escape_ascii());
                Err(Reply::error(Code::Err, text))
            }
        };
        let mut entries: Vec<_> =
            labels(&op.awaited).zip(op.awaited.names()).map(find).collect::<Result<_, _>>()?;
        if entries.iter().all(|(_, entry)| entry.state != EntryState::Open) {
            let rows =
                entries.iter().map(|(label, entry)| entry.describe(label, (ctx.time, clock), None, u64::MAX));
            return Ok(Reply::Array(rows.collect()));
        }
        entries.retain(|(_, entry)| entry.state == EntryState::Open);
        self.suspend(ctx, requester, key, kind, entries);
        Ok(Reply::Nil)
    }

    /// Gives a signal its entry and its deadline, or closes it after this deadline.
    fn open_signal(
        &mut self,
        ctx: &Ctx,
        clock: i64,
        key: DeliveryKey,
        name: &Bytes,
        (kind, time_ms): (WaitKind, Option<u64>),
    ) -> Result<WaitKind, Reply> {
        let (label, place) = (Kind::Signal.label(name), record_key(key));
        let mut entry = match self.steps.entry(place, &label) {
            Some(entry) if entry.state != EntryState::Open => return Ok(kind),
            Some(entry) => entry.clone(),
            None => self.admit_entry(place, name.len()).map(|_| Entry::new(ctx, EntryState::Open, None))?,
        };
        let is_first = entry.details_mut().until.is_none() || self.bug.is(Bug::EachWaitMovesDeadline);
        if is_first {
            let until = MessageState::Delayed(time_ms.map_or(NEVER, |ms| ctx.time.saturating_add(ms)));
            (entry.details_mut().until, entry.details_mut().is_sleep) =
                (Some(until), kind == WaitKind::Sleep);
            self.note_progress(key);
        }
        if entry.is_late(ctx, clock) || (is_first && time_ms == Some(0)) {
            let is_sleep = entry.details_mut().is_sleep;
            (entry.state, entry.time) =
                (if is_sleep { EntryState::Done } else { EntryState::Timeout }, ctx.time);
            self.steps
                .records
                .change(&place, |record| record.last_timeout = (!is_sleep).then(|| label.clone()));
        }
        self.steps.put(place, label, entry);
        Ok(kind)
    }

    fn suspend(
        &mut self,
        ctx: &Ctx,
        requester: &Requester,
        key: DeliveryKey,
        kind: WaitKind,
        open: Vec<(Label, Entry)>,
    ) {
        self.note_progress(key);
        let (Some(row), Some(record)) = (self.deliveries.get(key), self.record(key)) else { return };
        let answered =
            row.lease().map_or((requester.conn, DeliverySeq::default()), |lease| (lease.conn, lease.seq));
        let number = record.wait.number.checked_add(1).unwrap_or(1);
        let wait =
            Wait { number, attempt: row.attempt, open: u16::try_from(open.len()).unwrap_or(u16::MAX), kind };
        let mut state = MessageState::Delayed(NEVER);
        self.steps.records.change(&record_key(key), |record| record.wait = wait);
        for (label, mut entry) in open {
            entry.details_mut().wait = number;
            state = entry.details_mut().until.clone().unwrap_or(state);
            self.steps.put(record_key(key), label, entry);
        }
        self.change_delivery(key, |row| row.state = state);
        self.restart_leases(ctx, answered.0, &[answered.1], None);
        self.end_slowdown(key.0);
        self.dispatch.wake(key.0);
    }

    /// Returns true if a QWAIT adds no entry.
    pub(super) fn has_entries_for(&self, key: RecordKey, awaited: &Awaited) -> bool {
        matches!(awaited, Awaited::Children(_))
            || labels(awaited).all(|label| self.steps.entry(key, &label).is_some())
    }

    /// The wait in which a job is now.
    pub(super) fn present_wait(&self, place @ (id, group): RecordKey) -> Option<Wait> {
        let wait =
            self.steps.records.get(&place).filter(|record| record.wait.open > 0 && group != DEAD)?.wait;
        let row = self.deliveries.get((group, id))?;
        let is_delayed = matches!(row.state, MessageState::Delayed(_) | MessageState::Scheduled(_));
        (is_delayed && row.attempt == wait.attempt).then_some(wait)
    }

    /// Gives an entry its outcome, and wakes the job if it has waited only for this one.
    pub(super) fn close_entry(
        &mut self,
        ctx: &Ctx,
        place: RecordKey,
        label: Label,
        state: EntryState,
        value: Option<&[u8]>,
    ) {
        let Some(old) = self.steps.entry(place, &label).cloned() else { return };
        let mark = old.details.as_ref().filter(|_| old.state == EntryState::Open).map(|details| details.wait);
        self.steps.put(
            place,
            label,
            Entry { position: old.position, details: old.details, ..Entry::new(ctx, state, value) },
        );
        let Some(wait) = self.present_wait(place).filter(|wait| Some(wait.number) == mark) else { return };
        self.steps.records.change(&place, |record| record.wait.open -= 1);
        let is_lost = self.bug.is(if wait.kind == WaitKind::Children {
            Bug::ChildWakesNoParent
        } else {
            Bug::SignalWakesNoJob
        });
        if wait.open == 1 && !is_lost {
            self.end_delay(ctx, (place.1, place.0));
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
        let reply = self.store_signal(ctx, op, clock).map_or_else(|refusal| refusal, |()| Reply::Int(1));
        push_reply(out, *requester, reply);
        self.deliver(ctx, out);
    }

    fn store_signal(&mut self, ctx: &Ctx, op: &SetEntry, clock: i64) -> Result<(), Reply> {
        let (place, label) =
            (self.find_record(&op.topic, op.receipt.id).ok_or(Reply::Nil)?, Kind::Signal.label(&op.name));
        match self.steps.entry(place, &label) {
            Some(entry) if entry.state != EntryState::Open || entry.is_late(ctx, clock) => {
                return Err(Reply::Int(0));
            }
            Some(_) => {
                if !self.in_transaction {
                    self.check_entries(place, 0, op.value.len())
                        .map_err(|text| Reply::error(Code::TooBig, text))?;
                }
                self.close_entry(ctx, place, label, EntryState::Done, Some(&op.value));
            }
            None if self.bug.is(Bug::EarlySignalLost) => {}
            None => {
                self.admit_entry(place, op.name.len() + op.value.len())?;
                self.steps.put(place, label, Entry::new(ctx, EntryState::Done, Some(&op.value)));
            }
        }
        Ok(())
    }

    /// Called when a dead letter has returned. If it has died of a timeout, it may wait again.
    pub(super) fn reopen_last_timeout(&mut self, ctx: &Ctx, place: RecordKey) {
        let Some(label) = self.steps.records.change(&place, |record| record.last_timeout.take()).flatten()
        else {
            return;
        };
        if let Some(&Entry { position, .. }) = self.steps.entry(place, &label) {
            self.steps.put(place, label, Entry { position, ..Entry::new(ctx, EntryState::Open, None) });
        }
    }

    /// Like `make_delays_absolute`, for the deadlines of signals.
    pub(super) fn make_deadlines_absolute(
        &mut self,
        absolute: impl Fn(&MessageState) -> Option<MessageState>,
    ) {
        let open = self.steps.entries.iter().filter(|(_, entry)| entry.state == EntryState::Open);
        let changes = open.filter_map(|(key, entry)| {
            Some((key.clone(), absolute(entry.details.as_ref()?.until.as_ref()?)?))
        });
        for (key, until) in changes.collect::<Vec<_>>() {
            self.steps.entries.change(&key, |entry| entry.details_mut().until = Some(until));
        }
    }
}
