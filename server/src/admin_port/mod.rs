//! The admin port: health checks, metrics and the status page, over HTTP.
//!
//! Invariants:
//! - Only `actions.rs` changes anything, and only for a request of the page itself (`viewer.rs`).
//! - A response contains the name of a lock or topic only if `viewer.rs` has admitted the request,
//!   and the name came from a command that this viewer may send (`query.rs`).
//! - The port has its own thread, so handshakes and large responses delay no client.

mod action_scope;
mod actions;
mod cluster_search;
mod content;
mod finished_jobs;
mod history;
mod job_search;
mod jobs;
mod json;
mod listener;
mod names;
mod node;
mod open_job;
mod page_data;
mod parameters;
mod problems;
mod query;
mod response;
mod routes;
mod schedules;
mod tenants;
mod timed_reader;
mod topic_metrics;
mod viewer;

pub use listener::start;
pub use node::Node;
