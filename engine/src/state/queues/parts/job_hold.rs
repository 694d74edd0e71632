//! Stores which jobs may run while a node is short of room. The leader decides that
//! (`shard/leader/job_holder.rs`), and logs it, so that all replicas deliver the same jobs.
//!
//! Invariant: `rows` is empty, or has the key 0.

use quorate_protocol::resources::JobHold;

use crate::state::ordered_table::Table;
use crate::state::table_id::TableId;
use crate::state::tables::tables;

tables! {
    pub(crate) struct StoredJobHold {
        replicated {
            rows: Table<u8, JobHold> = Table::new(TableId::JobHold),
        }
    }
}

impl StoredJobHold {
    pub(crate) fn get(&self) -> Option<&JobHold> {
        self.rows.get(&0)
    }

    pub(crate) fn set(&mut self, hold: Option<JobHold>) {
        match hold {
            Some(hold) => self.rows.insert(0, hold),
            None => self.rows.remove(&0),
        };
    }
}
