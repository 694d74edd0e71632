//! Tests what systemd and container runtimes expect of a node.

mod notify_socket;
mod signals;
mod slow_start;
