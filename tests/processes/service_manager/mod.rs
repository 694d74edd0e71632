//! Tests what systemd and container runtimes expect of a node.

mod notify_socket;
mod signals;
pub(crate) mod slow_start;
