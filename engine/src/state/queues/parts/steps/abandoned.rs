//! Remembers the children that their parents have given up, so that REDRIVE does not run them.
//!
//! While the entry of a child exists, it shows what the parent knows. The entries go with their
//! parent, so each passes its knowledge to the child then (`ends.rs`).

use super::Steps;
use super::rows::{Abandoned, JobKey, Parent, StepEntry, StepEntryKind, StepEntryState, kind_and_name};
use crate::deliberate_bugs::Bug;
use crate::state::queues::types::Label;

impl StepEntry {
    /// Returns true for a failed child that a QWAIT has named.
    pub(super) fn is_joined_failure(&self) -> bool {
        self.state == StepEntryState::Failed && self.details.as_ref().is_some_and(|details| details.wait != 0)
    }
}

impl Steps {
    /// Takes a `DurableJob::number`.
    pub(crate) fn abandoned(&self, number: u64) -> Option<Abandoned> {
        self.abandoned.get(&number).copied()
    }

    #[cfg(test)]
    pub(crate) fn abandoned_count(&self) -> usize {
        self.abandoned.len()
    }

    /// Marks a job, if it is durable. The first cause stays.
    pub(crate) fn abandon(&mut self, job: JobKey, cause: Abandoned) {
        if let Some(number) = self.job(job).map(|row| row.number).filter(|it| !self.abandoned.contains(it)) {
            self.abandoned.insert(number, cause);
        }
    }

    /// Marks a child, unless it is gone. `ids` are the IDs that it may have now.
    pub(crate) fn abandon_child(&mut self, ids: impl Iterator<Item = u64>, cause: Abandoned) {
        let child = ids.flat_map(|id| self.jobs_of(id)).next().map(|(job, _)| job);
        if let Some(child) = child.filter(|_| !self.bug.is(Bug::AbandonmentEndsWithParent)) {
            self.abandon(child, cause);
        }
    }

    /// Notes that a QWAIT has named this entry, if it is that of a failed child.
    pub(crate) fn note_joined(&mut self, job: JobKey, label: Label, entry: &StepEntry) {
        if entry.state == StepEntryState::Failed && !entry.is_joined_failure() {
            let mut entry = entry.clone();
            entry.details_mut().wait = 1;
            self.put(job, label, entry);
        }
    }

    /// The first ID of the child with this name, if it has failed.
    pub(crate) fn failed_child(&self, parent: JobKey, name: &[u8]) -> Option<u64> {
        let entry = self.entry(parent, &StepEntryKind::Child.label(name))?;
        entry.child_id().filter(|_| entry.state == StepEntryState::Failed)
    }

    /// Returns true if a child has failed, and its parent has a step with its name.
    pub(crate) fn has_stored_failure(&self, job: JobKey, parent: &Parent) -> bool {
        let name = kind_and_name(&parent.entry.1).1;
        self.failed_child(job, name).is_some() && self.entry(job, &StepEntryKind::Step.label(name)).is_some()
    }

    /// Returns true if a child has failed, and a QWAIT of its parent has named it.
    pub(crate) fn has_joined_failure(&self, parent: &Parent) -> bool {
        self.entries.get(&parent.entry).is_some_and(StepEntry::is_joined_failure)
    }

    /// What an entry of the ended job `number` passes to its child, with that child's first ID.
    pub(super) fn left_to_child(&self, number: u64, entry: &StepEntry) -> Option<(u64, Abandoned)> {
        let child = entry.child_id().filter(|_| entry.state != StepEntryState::Done)?;
        let cause = self.abandoned(number).or(entry.is_joined_failure().then_some(Abandoned::Caught))?;
        Some((child, cause))
    }
}
