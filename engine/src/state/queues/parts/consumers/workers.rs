//! The connections that have declared themselves workers of a group (QSERVE).
//!
//! A worker whose slots are all busy has no waiting FETCH, and may have no lease in a group.
//! Without its row, nobody could tell it from a missing one. No delivery depends on these rows.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::RangeInclusive;
use quorate_protocol::id::ConnId;
use quorate_protocol::wire_struct;

use crate::collections::deferred_drop::DeferredDrop;
use crate::state::ordered_table::{Table, discard};
use crate::state::queues::types::{GroupNumber, Label};
use crate::state::table_id::TableId;
use crate::state::tables::tables;

pub(crate) type WorkerKey = (ConnId, GroupNumber);

wire_struct! {
    /// The key of this row is (connection, group).
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Worker {
        pub name: Label,
        /// All groups that the connection serves under this name share the slots.
        pub slots: u32,
    }
}

tables! {
    #[cfg_attr(test, derive(PartialEq))]
    pub(crate) struct Workers {
        replicated {
            rows: Table<WorkerKey, Worker> = Table::new(TableId::Workers),
        }
        local {
            by_group: BTreeMap<GroupNumber, BTreeSet<ConnId>>,
        }
    }
}

impl Workers {
    pub(crate) fn get(&self, key: WorkerKey) -> Option<&Worker> {
        self.rows.get(&key)
    }

    /// `None` if the group has no worker.
    pub(crate) fn of_group(&self, group: GroupNumber) -> Option<&BTreeSet<ConnId>> {
        self.by_group.get(&group)
    }

    pub(crate) fn count(&self, group: GroupNumber) -> usize {
        self.of_group(group).map_or(0, BTreeSet::len)
    }

    pub(crate) fn of_conns(
        &self,
        conns: RangeInclusive<ConnId>,
    ) -> impl Iterator<Item = (WorkerKey, &Worker)> {
        self.rows.range((*conns.start(), 0)..=(*conns.end(), GroupNumber::MAX)).map(|(key, row)| (*key, row))
    }

    pub(crate) fn first_of_conn(&self, conn: ConnId) -> Option<WorkerKey> {
        self.of_conns(conn..=conn).next().map(|(key, _)| key)
    }

    pub(crate) fn insert(&mut self, key @ (conn, group): WorkerKey, worker: Worker) {
        self.by_group.entry(group).or_default().insert(conn);
        self.rows.insert(key, worker);
    }

    pub(crate) fn remove(&mut self, key @ (conn, group): WorkerKey) {
        self.rows.remove(&key);
        let Some(conns) = self.by_group.get_mut(&group) else { return };
        conns.remove(&conn);
        if conns.is_empty() {
            self.by_group.remove(&group);
        }
    }

    /// Removes the workers of a group, and adds them to `successor` if there is one.
    pub(crate) fn leave_group(&mut self, group: GroupNumber, successor: Option<GroupNumber>) {
        for conn in self.by_group.remove(&group).unwrap_or_default() {
            if let (Some(worker), Some(successor)) = (self.rows.remove(&(conn, group)), successor) {
                self.insert((conn, successor), worker);
            }
        }
    }

    pub(super) fn discard_index(self, deferred: &mut DeferredDrop) {
        discard(self.by_group.into_values().flatten(), deferred);
    }
}
