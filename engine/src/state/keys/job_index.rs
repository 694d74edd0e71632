//! Finds the keys of a database that belong to jobs. A version identifies such a key, because each
//! SET has its own log position.

use alloc::collections::BTreeMap;

use super::row::{JobTie, Row};

#[derive(Default)]
pub(super) struct JobIndex {
    /// By job and version.
    bound: BTreeMap<(u64, u64), Row>,
    /// By version, so the oldest is first.
    spare: BTreeMap<u64, Row>,
    spare_bytes: u64,
}

impl JobIndex {
    #[inline]
    pub(super) fn add(&mut self, row: &Row) {
        match row.job_tie() {
            None => {}
            Some(JobTie::Bound(binding)) => _ = self.bound.insert((binding.job, row.version()), row.clone()),
            Some(JobTie::Spare) => {
                self.spare_bytes += row.cost();
                self.spare.insert(row.version(), row.clone());
            }
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, row: &Row) {
        match row.job_tie() {
            None => {}
            Some(JobTie::Bound(binding)) => _ = self.bound.remove(&(binding.job, row.version())),
            Some(JobTie::Spare) => {
                self.spare_bytes -= row.cost();
                self.spare.remove(&row.version());
            }
        }
    }

    pub(super) fn first_bound_to(&self, job: u64) -> Option<&Row> {
        self.bound.range((job, 0)..=(job, u64::MAX)).next().map(|(_, row)| row)
    }

    pub(super) fn spare(&self) -> impl Iterator<Item = &Row> {
        self.spare.values()
    }

    pub(super) fn spare_bytes(&self) -> u64 {
        self.spare_bytes
    }

    pub(super) fn into_rows(self) -> impl Iterator<Item = Row> {
        self.bound.into_values().chain(self.spare.into_values())
    }
}
