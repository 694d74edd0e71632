//! Estimates the memory and the disk space of a state by kind, from the counters of its tables.
//!
//! The sizes per row include the indexes. They are means, measured on real nodes;
//! `tests/processes/usage.rs` fails when they no longer fit.

use quorate_protocol::limits::STORE_ROW;

use super::State;
use super::table_id::TableId;
use crate::usage::{Kind, Space, Usage};

/// A key without its name and its value.
const KEY: Space = Space::new(120, 32);
const KEY_DEADLINE: Space = Space::new(16, 8);

/// The kind of a table, and the size of a row without its `Rows::excess_bytes`. `None` if its part
/// of the state estimates it.
fn row_of(table: TableId) -> Option<(Kind, Space)> {
    use TableId as T;
    Some(match table {
        T::PublisherIds | T::HashedIds | T::DurableJobs | T::StepEntries | T::Deliveries | T::Topics => {
            return None;
        }
        _ if table.database().is_some() => return None,
        T::LockHolds | T::LockWaits => (Kind::Locks, Space::new(340, 100)),
        T::Uniques => (Kind::Names, Space::new(200, 60)),
        T::Histories => (Kind::Events, Space::new(512, 32)),
        T::EndedDurableJobs => (Kind::Steps, Space::new(64, 16)),
        T::Groups => (Kind::Jobs, Space::new(900, 64)),
        T::Tenants | T::TenantsServed => (Kind::Jobs, Space::new(140, 48)),
        T::LastServed => (Kind::Jobs, Space::new(360, 48)),
        T::Ttls | T::LongerTtls => (Kind::Jobs, Space::new(80, 32)),
        T::Reasons | T::Throttles | T::JobsWithKeys => (Kind::Jobs, Space::new(160, 48)),
        T::ClientSessions
        | T::OpenedClientSessions
        | T::ClientUsers
        | T::ClientReporters
        | T::ConnectedClients
        | T::ConfirmedReplies
        | T::ExecutedRequests
        | T::Waiters
        | T::Subscriptions
        | T::Unanswered
        | T::Answers => (Kind::Clients, Space::new(128, 48)),
        _ => (Kind::Other, Space::new(64, 32)),
    })
}

impl State {
    /// This visits each table once, and no row.
    pub(crate) fn usage(&mut self) -> Usage {
        let mut usage = self.queues.view().usage();
        let key_data_bytes = self.keys.bytes().saturating_sub(self.keys.len() as u64 * STORE_ROW);
        usage.add(Kind::Keys, KEY.times(self.keys.len()).with_data(key_data_bytes));
        usage.add(Kind::Keys, KEY_DEADLINE.times(self.keys.len_with_deadline()));
        usage.memory[Kind::Keys] += self.keys.extra_bytes();
        for table in self.tables(self.level) {
            if let Some((kind, row)) = row_of(table.id()) {
                usage.add(kind, row.times(table.count()).with_data(table.excess_bytes()));
            }
        }
        usage
    }
}
