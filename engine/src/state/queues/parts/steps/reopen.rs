//! Discards the value of a receive or a signal, for QREOPEN.

use super::Steps;
use super::rows::{JobKey, StepEntry, StepEntryKind, StepEntryState, kind_and_name};
use crate::state::queues::types::Label;

impl Steps {
    /// Finds the receive with this name, or else the signal.
    pub(crate) fn find_wait(&self, job: JobKey, name: &[u8]) -> Option<(Label, &StepEntry)> {
        [StepEntryKind::Receive, StepEntryKind::Signal].into_iter().find_map(|kind| {
            let label = kind.label(name);
            let entry = self.entry(job, &label)?;
            let is_sleep = entry.details.as_ref().is_some_and(|details| details.is_sleep);
            (!is_sleep).then_some((label, entry))
        })
    }

    /// The name of an entry that the job itself may have stored after `wait` got its value.
    pub(crate) fn stored_since(&self, job: JobKey, wait: &StepEntry) -> Option<&[u8]> {
        self.entries_of(self.job(job)?.number).find_map(|((_, label), entry)| {
            let (kind, name) = kind_and_name(label);
            let is_newer = (entry.time, entry.position) > (wait.time, wait.position);
            let is_by_job = match kind {
                StepEntryKind::Step | StepEntryKind::Receive => true,
                StepEntryKind::Message => false,
                // This signal has come before any wait for it.
                StepEntryKind::Signal if entry.details.is_none() && !entry.is_open() => false,
                // The job adds these entries, but others close them, which changes their time.
                StepEntryKind::Signal | StepEntryKind::Child => entry.position > wait.position,
            };
            (is_newer && is_by_job).then_some(name)
        })
    }

    /// Opens an entry again, without a deadline.
    pub(crate) fn reopen(&mut self, job: JobKey, label: Label, now: u64) {
        let earlier = self.entry(job, &label).and_then(StepEntry::reopenings).unwrap_or(0);
        let mut entry = StepEntry::new(StepEntryState::Open, None, now);
        entry.details_mut().reopenings.0 = Some(earlier.wrapping_add(1));
        self.put(job, label, entry);
    }

    /// Ends a delivery as QWAIT does, so that it can neither store nor answer any more.
    pub(crate) fn end_attempt(&mut self, job: JobKey, attempt: u32) {
        self.jobs.change(&job, |row| {
            row.wait.attempt = attempt;
            row.wait.open = 0;
        });
    }
}
