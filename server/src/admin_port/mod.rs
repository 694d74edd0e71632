//! The admin port: health checks, metrics and the status page, over HTTP.
//!
//! Invariants:
//! - No request changes anything.
//! - A response contains the name of a lock or topic only if `viewer.rs` has admitted the request,
//!   and the name came from a command that this viewer may send (`query.rs`).
//! - The port has its own thread, so handshakes and large responses delay no client.

mod history;
mod listener;
mod names;
mod node;
mod page_data;
mod query;
mod response;
mod routes;
mod topic_metrics;
mod viewer;

pub use listener::start;
pub use node::Node;
