//! The closed connections whose messages and consumers are not all released yet.
//!
//! A row stands for one connection, or for all connections of a node whose session has ended. Its
//! key is the last of these connections.

use alloc::vec::Vec;
use quorate_protocol::id::ConnId;

use crate::state::ordered_table::Table;
use crate::state::queues::rows::Disconnecting;
use crate::state::table_id::TableId;
use crate::state::tables::tables;

tables! {
    pub(crate) struct Disconnects {
        replicated {
            rows: Table<ConnId, Disconnecting> = Table::new(TableId::QueueDisconnects),
            /// The set of those connections that their node has ended. The values are 0.
            aborted: Table<ConnId, u8> = Table::new(TableId::AbortedConnections),
        }
    }
}

impl Disconnects {
    pub(crate) fn first(&self) -> Option<ConnId> {
        self.rows.first().map(|(last, _)| *last)
    }

    pub(crate) fn contains(&self, last: ConnId) -> bool {
        self.rows.contains(&last)
    }

    pub(crate) fn has_lost_session(&self, conn: ConnId) -> bool {
        self.contains(ConnId { conn_number: u64::MAX, ..conn })
    }

    pub(crate) fn is_aborted(&self, conn: ConnId) -> bool {
        self.aborted.contains(&conn)
    }

    pub(crate) fn mark_aborted(&mut self, conn: ConnId) {
        self.aborted.insert(conn, 0);
    }

    /// Adds the connections from the `counter` `first` to `last`. RESET repeats its command until
    /// everything is released, so an existing row keeps its progress.
    pub(crate) fn begin(&mut self, first: u64, last: ConnId) {
        if !self.contains(last) {
            self.save(
                last,
                Disconnecting { consumers_removed: false, first, next: first, failed_groups: Vec::new() },
            );
        }
    }

    pub(crate) fn progress(&self, last: ConnId) -> Disconnecting {
        self.rows.get(&last).expect("the caller has seen it").clone()
    }

    pub(crate) fn save(&mut self, last: ConnId, progress: Disconnecting) {
        self.rows.insert(last, progress);
    }

    pub(crate) fn finish(&mut self, last: ConnId) {
        self.rows.remove(&last);
        self.aborted.remove(&last);
    }
}
