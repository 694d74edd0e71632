//! The client sessions of one shard that connections to this node use, and which of them have come
//! or gone since the node's last report to the shard.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use quorate_protocol::id::ClientId;

use crate::collections::multiset::Multiset;

/// A report names at most this many sessions, so that it is applied in a short turn.
pub(crate) const REPORTED_CLIENTS_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct ConnectedClients {
    /// A session can be on a new connection before the node notices the end of the old one.
    connected: Multiset<ClientId>,
    changed: BTreeSet<ClientId>,
}

impl ConnectedClients {
    /// Called when a connection exchanges its session.
    pub(super) fn replace(&mut self, old: Option<ClientId>, new: Option<ClientId>) {
        if let Some(client) = old {
            self.connected.remove(client);
        }
        if let Some(client) = new {
            self.connected.insert(client);
        }
        self.changed.extend(old.into_iter().chain(new));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.connected.distinct() == 0
    }

    /// Called when the shard has no report of this node, so the next ones must name all clients.
    pub(crate) fn restart_reports(&mut self) {
        self.changed = self.connected.values().collect();
    }

    /// Returns the contents of the next `ClientReport`.
    pub(crate) fn take_changes(&mut self) -> Vec<(ClientId, bool)> {
        let changed = core::iter::from_fn(|| self.changed.pop_first()).take(REPORTED_CLIENTS_MAX);
        changed.map(|client| (client, self.connected.contains(client))).collect()
    }

    /// Called with the sessions of a report that may not have arrived.
    pub(crate) fn report_again(&mut self, clients: Vec<ClientId>) {
        self.changed.extend(clients);
    }
}
