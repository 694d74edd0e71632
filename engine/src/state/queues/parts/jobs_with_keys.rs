//! The jobs to which keys were bound (`state/job_keys.rs`), by their first IDs.
//!
//! Invariant: each job in `stored` has a message, and none in `ended` has one.

use crate::state::ordered_table::Table;
use crate::state::table_id::TableId;
use crate::state::tables::tables;

tables! {
    pub(crate) struct JobsWithKeys {
        replicated {
            stored: Table<u64, ()> = Table::new(TableId::JobsWithKeys),
            ended: Table<u64, ()> = Table::new(TableId::EndedJobsWithKeys),
        }
    }
}

impl JobsWithKeys {
    pub(crate) fn has_stored(&self) -> bool {
        !self.stored.is_empty()
    }

    pub(crate) fn stored(&self) -> impl Iterator<Item = u64> {
        self.stored.iter().map(|(job, ())| *job)
    }

    pub(crate) fn is_stored(&self, job: u64) -> bool {
        self.stored.contains(&job)
    }

    pub(crate) fn add(&mut self, job: u64) {
        self.stored.insert(job, ());
    }

    pub(crate) fn end(&mut self, job: u64) {
        self.stored.remove(&job);
        self.ended.insert(job, ());
    }

    #[inline]
    pub(crate) fn first_ended(&self) -> Option<u64> {
        self.ended.first().map(|(job, ())| *job)
    }

    /// Called when an ended job has no bound key any more.
    pub(crate) fn forget(&mut self, job: u64) {
        self.ended.remove(&job);
    }
}
