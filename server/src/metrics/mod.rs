//! The metrics of a node in the text format of Prometheus (`/metrics`).
//!
//! The modules have the names, help texts and kinds of all metrics. docs/operating/monitoring.md
//! explains them. The node always updates the counters, and a request for metrics only reads them.
//!
//! Invariants:
//! - A request for metrics walks no table, and keeps each mutex locked only for a moment. So it
//!   does not delay the engine or the clients, and may come from any thread.
//! - The page needs no login. So no label contains the name of a key, lock, topic or user, or any
//!   other text that a client has chosen.

mod clients;
mod cluster;
mod data;
mod family;
mod node;

pub use family::{Family, Value, encode};

use crate::client::registry::ClientRegistry;
use crate::shared_state::Shared;

/// The value of the HTTP header `Content-Type` for the text format of Prometheus.
pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Returns all metrics as text.
#[must_use]
pub fn text(shared: &Shared, client_registry: &ClientRegistry) -> String {
    let counts = *shared.counts.lock();
    let health = shared.health.lock().clone();
    let families = [
        node::process(shared),
        node::resources(shared, &counts, &health),
        node::security(shared),
        cluster::health(shared, &counts, &health),
        cluster::replication(&counts),
        clients::connections(shared, client_registry),
        clients::commands(shared, &counts),
        data::locks(&counts.activity),
        data::queues(&counts),
        data::dropped(&counts.activity),
        data::keys(&counts),
        data::cache(&shared.read_cache, &counts),
    ];
    encode(families.into_iter().flatten())
}
