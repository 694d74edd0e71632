//! How many durable jobs, entries and bytes each group has, for estimates of size.

use alloc::collections::BTreeMap;
use core::ops::{AddAssign, SubAssign};

use super::rows::DurableJob;
use crate::collections::deferred_drop::DeferredDrop;
use crate::state::ordered_table::discard;
use crate::state::queues::types::GroupNumber;

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct StepCounts {
    pub jobs: usize,
    pub entries: usize,
    /// The sum of `DurableJob::bytes`.
    pub bytes: u64,
}

impl StepCounts {
    pub(super) fn of(job: &DurableJob) -> Self {
        Self { jobs: 1, entries: job.entries.into(), bytes: job.bytes.into() }
    }
}

impl AddAssign for StepCounts {
    fn add_assign(&mut self, other: Self) {
        self.jobs += other.jobs;
        self.entries += other.entries;
        self.bytes += other.bytes;
    }
}

impl SubAssign for StepCounts {
    fn sub_assign(&mut self, other: Self) {
        self.jobs -= other.jobs;
        self.entries -= other.entries;
        self.bytes -= other.bytes;
    }
}

#[derive(Default)]
pub(super) struct GroupCounts {
    /// Only the groups that have durable jobs.
    by_group: BTreeMap<GroupNumber, StepCounts>,
    total: StepCounts,
}

impl GroupCounts {
    pub(super) fn of(&self, group: GroupNumber) -> StepCounts {
        self.by_group.get(&group).copied().unwrap_or_default()
    }

    pub(super) fn total(&self) -> StepCounts {
        self.total
    }

    /// Notes that a job has changed. The default stands for a job that does not exist.
    pub(super) fn replace(&mut self, group: GroupNumber, old: StepCounts, new: StepCounts) {
        let of_group = self.by_group.entry(group).or_default();
        for counts in [&mut *of_group, &mut self.total] {
            *counts += new;
            *counts -= old;
        }
        if of_group.jobs == 0 {
            self.by_group.remove(&group);
        }
    }

    pub(super) fn discard(self, deferred: &mut DeferredDrop) {
        discard(self.by_group, deferred);
    }
}
