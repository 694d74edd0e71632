//! How a durable job ends, becomes a dead letter, and returns.

use alloc::boxed::Box;
use alloc::vec::Vec;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};

use super::Steps;
use super::counts::StepCounts;
use super::rows::{Abandoned, DEAD, DurableJob, JobKey, Parent, StepEntry, StepEntryState, kind_and_name};
use crate::deliberate_bugs::Bug;
use crate::state::queues::types::Label;
use crate::state::work_budget::WorkBudget;

/// Up to this many entries are deleted with their job. More are deleted by later log entries.
const REMOVED_AT_ONCE_MAX: u16 = 16;
/// One unit of `WorkBudget` pays for the removal of this many entries.
const REMOVALS_PER_UNIT: usize = 2;

/// Whom the caller of `remove_ended` must tell.
#[derive(Default)]
pub(crate) struct Relatives {
    /// The parents whose children are gone.
    pub parents: Vec<Parent>,
    /// The first IDs of the children that `abandon_child` must mark.
    pub children: Vec<(u64, Abandoned)>,
}

impl Steps {
    /// Returns the parent of a job that has succeeded. The caller must give it the result.
    #[inline]
    pub(crate) fn take_parent(&mut self, job: JobKey) -> Option<Box<Parent>> {
        self.job(job)?.parent.as_ref()?;
        self.jobs.change(&job, |row| row.parent.take())?
    }

    /// Ends a job, if it is durable. If it still has a parent, `remove_ended` reports this later.
    /// Returns the number of its unread messages.
    #[inline]
    pub(crate) fn end(&mut self, level: FeatureLevel, job: JobKey) -> u64 {
        if self.jobs.is_empty() { 0 } else { self.remove_job(level, job) }
    }

    /// Ends the durable jobs of a deleted message: its dead letter, or one that had no row in its
    /// group when PURGE took all messages from it. Returns the number of their unread messages.
    #[inline]
    pub(crate) fn end_message(&mut self, level: FeatureLevel, id: u64) -> u64 {
        let mut unread = 0;
        while !self.jobs.is_empty() {
            let Some((job, _)) = self.jobs_of(id).next() else { break };
            unread += self.remove_job(level, job);
        }
        unread
    }

    fn remove_job(&mut self, level: FeatureLevel, job: JobKey) -> u64 {
        let group = job.group;
        let Some(row) = self.take(job) else { return 0 };
        let unread = row.unread_messages().map_or(0, u64::from);
        // The parent of a dead letter has learned of the failure when the child died.
        let parent = row.parent.filter(|_| group != DEAD && !self.bug.is(Bug::RemovedChildUnreported));
        let leaves_children = || {
            level.has(LevelChange::AbandonedChildrenSkipped)
                && self
                    .children_of(row.number)
                    .any(|(_, entry)| self.left_to_child(row.number, entry).is_some())
        };
        if parent.is_some() || row.entries > REMOVED_AT_ONCE_MAX || leaves_children() {
            self.ended.insert(row.number, parent);
        } else if !self.bug.is(Bug::EntriesOutliveJob) {
            while self.remove_entry_of(row.number).is_some() {}
            self.abandoned.remove(&row.number);
        }
        unread
    }

    /// Removes one entry of a job that is gone, and returns it.
    fn remove_entry_of(&mut self, number: u64) -> Option<StepEntry> {
        let first = self.entries_of(number).next().map(|(key, _)| key.clone())?;
        self.entries.remove(&first)
    }

    /// Returns true if `remove_ended` has work.
    pub(crate) fn has_ended_jobs(&self) -> bool {
        !self.ended.is_empty()
    }

    /// Removes the entries of ended jobs as far as `budget` permits.
    pub(crate) fn remove_ended(&mut self, level: FeatureLevel, budget: &mut WorkBudget) -> Relatives {
        let mut relatives = Relatives::default();
        budget.spend_in_parts(REMOVALS_PER_UNIT, |parts| {
            while let Some((&number, parent)) = self.ended.first().filter(|_| parts.take(1)) {
                if let Some(parent) = parent {
                    parts.take(2 * REMOVALS_PER_UNIT);
                    relatives.parents.push(Parent::clone(parent));
                    self.ended.insert(number, None);
                } else if let Some(entry) = self.remove_entry_of(number) {
                    if level.has(LevelChange::AbandonedChildrenSkipped)
                        && let Some(child) = self.left_to_child(number, &entry)
                    {
                        parts.take(REMOVALS_PER_UNIT);
                        relatives.children.push(child);
                    }
                } else {
                    self.ended.remove(&number);
                    self.abandoned.remove(&number);
                }
            }
        });
        relatives
    }

    /// Takes a job out without ending it. The caller must pass it to `add_dead_letter`.
    pub(crate) fn take(&mut self, job: JobKey) -> Option<DurableJob> {
        self.jobs
            .remove(&job)
            .inspect(|row| self.counts.replace(job.group, StepCounts::of(row), StepCounts::default()))
    }

    /// Stores a job that has become the dead letter `id`. It keeps its entries and its parent.
    pub(crate) fn add_dead_letter(&mut self, id: u64, mut row: DurableJob) {
        // The attempts of the message begin at 1 again when it returns.
        row.spent_attempts = 0;
        row.wait.attempt = 0;
        row.wait.open = 0;
        self.insert_job(JobKey { id, group: DEAD }, row);
        if self.bug.is(Bug::DeadLetterLosesSteps) {
            self.end(FeatureLevel::NEWEST, JobKey { id, group: DEAD });
        }
    }

    /// Called when the dead letter `id` has returned to its group as `job`. If it has died after a
    /// timeout, it may wait for this signal again. Returns its parent, for `reopen_child`.
    pub(crate) fn revive(&mut self, id: u64, job: JobKey, now: u64) -> Option<Box<Parent>> {
        let mut row = self.take(JobKey { id, group: DEAD })?;
        let (parent, last_timeout) = (row.parent.clone(), row.last_timeout.take());
        self.insert_job(job, row);
        if let Some(label) = last_timeout.filter(|label| self.entry(job, label).is_some()) {
            self.put(job, label, StepEntry::new(StepEntryState::Open, None, now));
        }
        parent
    }

    /// Removes the closed entries of children that are gone. So their parent publishes them again
    /// when it runs.
    pub(crate) fn forget_children(&mut self, parent: JobKey, labels: &[Label]) {
        let Some(number) = self.job(parent).map(|row| row.number) else { return };
        let (mut positions, mut bytes) = (Vec::new(), 0);
        for label in labels {
            if let Some(entry) = self.entries.remove(&(number, label.clone())) {
                positions.push(entry.position);
                bytes += entry.bytes() + kind_and_name(label).1.len();
            }
        }
        positions.sort_unstable();
        let removed_before = |position: u16| {
            u16::try_from(positions.partition_point(|other| *other < position)).unwrap_or(position)
        };
        // The next entry gets the number of entries as its position, so there must be no gaps.
        let later = self.entries_of(number).filter(|(_, entry)| removed_before(entry.position) > 0);
        for key in later.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.entries.change(&key, |entry| entry.position -= removed_before(entry.position));
        }
        self.jobs.change(&parent, |row| {
            let before = StepCounts::of(row);
            row.entries -= removed_before(u16::MAX);
            row.bytes = row.bytes.saturating_sub(u32::try_from(bytes).unwrap_or(u32::MAX));
            self.counts.replace(parent.group, before, StepCounts::of(row));
        });
    }

    /// Opens the entry of a child again, because the child has returned from the dead letters. So
    /// its parent waits for it when the parent runs again.
    pub(crate) fn reopen_child(&mut self, parent: JobKey, label: Label, now: u64) {
        if let Some(old) = self.entry(parent, &label) {
            let mut entry =
                StepEntry { details: old.details.clone(), ..StepEntry::new(StepEntryState::Open, None, now) };
            entry.details_mut().wait = 0;
            self.put(parent, label, entry);
        }
    }
}
