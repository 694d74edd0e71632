//! The access of one client connection to the rest of the node.

use std::sync::Arc;

use super::registry::RegisteredClient;
use crate::handoff::output_queue::OutputQueue;
use crate::shared_state::Shared;

/// What the parts of a connection use of the node. Nothing in it changes while the connection
/// exists.
pub(super) struct NodeHandle {
    pub(super) conn: u64,
    pub(super) shared: Arc<Shared>,
    pub(super) output_queue: Arc<OutputQueue>,
    pub(super) client: RegisteredClient,
}

impl NodeHandle {
    /// Registers the output queue of a new connection. The connection must remove it when it ends.
    pub(super) fn new(conn: u64, shared: Arc<Shared>, client: RegisteredClient) -> Self {
        let output_queue = Arc::<OutputQueue>::default();
        shared.output_queues.insert(conn, Arc::clone(&output_queue));
        Self { conn, shared, output_queue, client }
    }
}
