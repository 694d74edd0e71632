//! Whether the client has a connection, for the tasks that wait for one and for the log.

use std::collections::BTreeMap;

use tokio::sync::watch;
use tracing::{debug, info, warn};

use super::connection_error::ConnectionError;
use crate::error::Error;

/// The state of the client's connection to a node. Connections are numbered from 1. A connection is
/// *ready* once a client session is open on it, which shows that the node serves clients.
#[derive(Debug, Default)]
pub(crate) struct ConnectionState(watch::Sender<State>);

#[derive(Debug, Default)]
struct State {
    number: u64,
    /// The address of the latest connection.
    address: String,
    is_ready: bool,
    /// The address of the last ready connection, from its loss until another one is ready.
    lost: Option<String>,
    /// The database that each new connection selects.
    database: u8,
    /// For each address: why the last connection to it ended, or could not be opened.
    last_errors: BTreeMap<String, String>,
    /// The cause, while the login or the certificates of the nodes are refused.
    refusal: Option<Error>,
}

impl ConnectionState {
    pub(super) fn new(database: u8) -> Self {
        Self(watch::Sender::new(State { database, ..State::default() }))
    }

    pub(crate) fn database(&self) -> u8 {
        self.0.borrow().database
    }

    pub(super) fn set_database(&self, database: u8) {
        self.0.send_modify(|state| state.database = database);
    }

    pub(super) fn note_connected(&self, address: &str) {
        self.0.send_modify(|state| (state.number, state.address) = (state.number + 1, address.to_owned()));
    }

    pub(super) fn note_ready(&self) {
        let mut lost = None;
        self.0.send_modify(|state| (state.is_ready, lost) = (true, state.lost.take()));
        let (Some(lost), node) = (lost, self.address()) else { return };
        if lost == node {
            info!(node, "reconnected to the node");
        } else {
            info!(node, lost, "failed over to another node");
        }
    }

    pub(super) fn note_moved(&self, leader: &str) {
        self.0.send_modify(|state| state.is_ready = false);
        info!(node = leader, "moving to the node that leads");
    }

    pub(super) fn note_lost(&self, address: &str, error: &ConnectionError) {
        let (was_ready, cause) = (self.is_ready(), error.to_string());
        if was_ready {
            warn!(node = address, cause, "lost the connection to a node");
        } else {
            debug!(node = address, cause, "cannot use a node");
        }
        self.0.send_modify(|state| {
            state.is_ready = false;
            state.lost = state.lost.take().or_else(|| was_ready.then(|| address.to_owned()));
            state.last_errors.insert(address.to_owned(), cause);
        });
    }

    pub(super) fn set_refusal(&self, refusal: Option<Error>) {
        self.0.send_modify(|state| state.refusal = refusal);
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.0.borrow().is_ready
    }

    /// Returns the number of the latest connection, or 0 before the first one.
    pub(crate) fn number(&self) -> u64 {
        self.0.borrow().number
    }

    pub(super) fn address(&self) -> String {
        self.0.borrow().address.clone()
    }

    /// Says for each address why the client has no connection to it.
    pub(crate) fn errors(&self) -> String {
        let state = self.0.borrow();
        let errors = state.last_errors.iter().map(|(address, error)| format!("{address}: {error}"));
        errors.collect::<Vec<_>>().join("; ")
    }

    /// Waits until a connection is ready, or the client is refused.
    pub(crate) async fn ready(&self) -> Result<(), Error> {
        self.reconnected_or_refused(0).await.map(drop)
    }

    /// Waits like `reconnected`, but fails while the client is refused.
    pub(crate) async fn reconnected_or_refused(&self, number: u64) -> Result<u64, Error> {
        let mut changes = self.0.subscribe();
        let is_decided = |state: &State| state.refusal.is_some() || (state.is_ready && state.number > number);
        let state = changes.wait_for(is_decided).await.expect("`self` owns the sender");
        state.refusal.clone().map_or(Ok(state.number), Err)
    }

    /// Waits until a later connection than `number` is ready, and returns its number.
    pub(crate) async fn reconnected(&self, number: u64) -> u64 {
        let mut changes = self.0.subscribe();
        let state = changes.wait_for(|state| state.is_ready && state.number > number).await;
        state.expect("`self` owns the sender").number
    }
}
