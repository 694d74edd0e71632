//! How a job waits for signals and children.
//!
//! A waiting job is a delayed message, which is not state of this part. So the caller passes
//! `delayed_attempt`: the number of the job's latest delivery, if the job is delayed.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::op::Awaited;

use super::Steps;
use super::rows::{JobKey, JobWait, StepEntry, StepEntryKind, StepEntryState, WaitKind};
use crate::deliberate_bugs::Bug;
use crate::state::queues::types::{Label, MessageState, NEVER};

fn labels(awaited: &Awaited) -> impl Iterator<Item = Label> {
    let kind = match awaited {
        Awaited::Signal(_) | Awaited::Sleep(_) => StepEntryKind::Signal,
        Awaited::Children(_) => StepEntryKind::Child,
        Awaited::Inbox(_) | Awaited::InboxOrClose(_) => StepEntryKind::Receive,
    };
    awaited.names().iter().map(move |name| kind.label(name))
}

impl Steps {
    /// Returns true if QWAIT has ended this delivery, so that it cannot be answered any more.
    #[inline]
    pub(crate) fn has_waited(&self, job: JobKey, attempt: u32) -> bool {
        self.job(job).is_some_and(|row| row.wait.attempt == attempt) && !self.bug.is(Bug::AckAfterWait)
    }

    /// The wait in which a job is now. A timeout or QRETRY ends it without a change in this part.
    pub(crate) fn current_wait(&self, job: JobKey, delayed_attempt: Option<u32>) -> Option<JobWait> {
        let wait = self.job(job)?.wait;
        (wait.open > 0 && delayed_attempt == Some(wait.attempt)).then_some(wait)
    }

    /// Returns true if a QWAIT adds no entry.
    pub(crate) fn has_entries_for(&self, job: JobKey, awaited: &Awaited) -> bool {
        matches!(awaited, Awaited::Children(_))
            || labels(awaited).all(|label| self.entry(job, &label).is_some())
    }

    /// Copies of the entries that a QWAIT names. If one is missing, returns its name.
    pub(crate) fn awaited_entries<'a>(
        &self,
        job: JobKey,
        awaited: &'a Awaited,
    ) -> Result<Vec<(Label, StepEntry)>, &'a Bytes> {
        let find = |(label, name): (Label, &'a Bytes)| {
            let entry = self.entry(job, &label).ok_or(name)?.clone();
            Ok((label, entry))
        };
        labels(awaited).zip(awaited.names()).map(find).collect()
    }

    /// Returns true if the next QWAIT for a signal sets its deadline. Later ones keep it, so that a
    /// job that runs again does not wait longer.
    pub(crate) fn needs_deadline(&self, job: JobKey, label: &Label) -> bool {
        self.entry(job, label).is_none_or(|entry| {
            let has_deadline = entry.details.as_ref().is_some_and(|details| details.until.is_some());
            entry.is_open() && (!has_deadline || self.bug.is(Bug::EachWaitMovesDeadline))
        })
    }

    /// Gives a signal, a sleep or a receive its entry and its deadline, or closes it after this
    /// deadline. `time_ms` is the timeout, or the length of the sleep.
    pub(crate) fn open_signal(
        &mut self,
        job: JobKey,
        label: Label,
        (kind, time_ms): (WaitKind, Option<u64>),
        now: u64,
        clock: i64,
    ) {
        let mut entry = match self.entry(job, &label) {
            Some(entry) if !entry.is_open() => return,
            Some(entry) => entry.clone(),
            None => StepEntry::new(StepEntryState::Open, None, now),
        };
        let is_first = self.needs_deadline(job, &label);
        if is_first {
            let details = entry.details_mut();
            details.until = Some(MessageState::Delayed(time_ms.map_or(NEVER, |ms| now.saturating_add(ms))));
            details.is_sleep = kind == WaitKind::Sleep;
        }
        if entry.is_late(now, clock) || (is_first && time_ms == Some(0)) {
            let is_sleep = entry.details_mut().is_sleep;
            entry.state = if is_sleep { StepEntryState::Done } else { StepEntryState::Timeout };
            entry.time = now;
            // The timeout of a receive is an ordinary result, so no retry opens it again.
            let may_reopen = !is_sleep && kind != WaitKind::Inbox;
            self.jobs.change(&job, |row| row.last_timeout = may_reopen.then(|| label.clone()));
        }
        self.put(job, label, entry);
    }

    /// Lets a durable job wait for these open entries, which ends its delivery `attempt`. Returns
    /// the state in which its message must stay until then.
    pub(crate) fn begin_wait(
        &mut self,
        job: JobKey,
        attempt: u32,
        kind: WaitKind,
        open: Vec<(Label, StepEntry)>,
    ) -> Option<MessageState> {
        let number = self.job(job)?.wait.number.checked_add(1).unwrap_or(1);
        let wait = JobWait { number, attempt, open: u16::try_from(open.len()).unwrap_or(u16::MAX), kind };
        self.jobs.change(&job, |row| row.wait = wait);
        let mut state = MessageState::Delayed(NEVER);
        for (label, mut entry) in open {
            entry.details_mut().wait = number;
            state = entry.details_mut().until.clone().unwrap_or(state);
            self.put(job, label, entry);
        }
        Some(state)
    }

    /// Gives a signal or a child its state and its value. Returns true if the job has waited only
    /// for this entry. The caller must then make it ready.
    pub(crate) fn close_entry(
        &mut self,
        job: JobKey,
        label: Label,
        (state, value): (StepEntryState, Option<&[u8]>),
        now: u64,
        delayed_attempt: Option<u32>,
    ) -> bool {
        let Some(old) = self.entry(job, &label) else { return false };
        let awaited_in = old.details.as_ref().filter(|_| old.is_open()).map(|details| details.wait);
        let closed = StepEntry { details: old.details.clone(), ..StepEntry::new(state, value, now) };
        self.put(job, label, closed);
        let Some(wait) =
            self.current_wait(job, delayed_attempt).filter(|wait| Some(wait.number) == awaited_in)
        else {
            return false;
        };
        self.jobs.change(&job, |row| row.wait.open -= 1);
        let bug =
            if wait.kind == WaitKind::Children { Bug::ChildWakesNoParent } else { Bug::SignalWakesNoJob };
        wait.open == 1 && !self.bug.is(bug)
    }
}
