//! The closed connections whose messages and consumers are not all released yet.
//!
//! A row stands for one connection, or for all connections of a node whose session has ended. Its
//! key is the last of these connections.
//!
//! Invariant: between two commands, each key of `aborted` is a key of `rows`.

use alloc::vec::Vec;
use quorate_protocol::id::ConnId;
use quorate_protocol::wire_struct;

use crate::state::ordered_table::Table;
use crate::state::queues::types::GroupNumber;
use crate::state::table_id::TableId;
use crate::state::tables::tables;

wire_struct! {
    /// The progress in releasing what a range of closed connections held: unacknowledged messages,
    /// subscriptions and waiting FETCHes. One log entry does only a part of this work. The
    /// connections are visited in the order of `ConnId::counter`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Disconnecting {
        /// True if all subscriptions and waiting FETCHes of the connections are removed. Then the
        /// connections are visited a second time, to make their messages ready again.
        pub consumers_removed: bool,
        /// The `conn_number` of the first connection of the range. The connections are visited
        /// twice, each time from this one on.
        pub first: u64,
        /// The `conn_number` of the connection with which the next log entry continues.
        pub next: u64,
        /// The groups in which a message of the connection `next` has counted as failed. Only the
        /// first message of each group counts, because the client has probably not begun with the
        /// others.
        pub failed_groups: Vec<GroupNumber>,
    }
}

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

    /// Adds the connections from the `conn_number` `first` to `last`. RESET repeats its command
    /// until everything is released, so an existing row keeps its progress.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::test_commands::conn;

    #[test]
    fn a_repeated_close_keeps_its_progress_until_it_is_finished() {
        let mut disconnects = Disconnects::default();
        disconnects.mark_aborted(conn(3));
        disconnects.begin(3, conn(3));
        disconnects.save(conn(3), Disconnecting { consumers_removed: true, ..disconnects.progress(conn(3)) });
        disconnects.begin(3, conn(3));
        assert!(disconnects.progress(conn(3)).consumers_removed && disconnects.is_aborted(conn(3)));
        disconnects.finish(conn(3));
        assert_eq!((disconnects.first(), disconnects.is_aborted(conn(3))), (None, false));
    }

    #[test]
    fn the_end_of_a_session_covers_all_its_connections() {
        let mut disconnects = Disconnects::default();
        disconnects.begin(3, conn(3));
        assert!(!disconnects.has_lost_session(conn(3)));
        disconnects.begin(0, conn(u64::MAX));
        assert!(disconnects.has_lost_session(conn(3)) && disconnects.has_lost_session(conn(9)));
    }
}
