//! Tests three real nodes on links with delay and a bottleneck.
//!
//! The tests assert counts: bytes on the wire, terms, cache hits, kept locks and errors. Times are
//! only printed, which `--nocapture` shows.
#![allow(clippy::print_stdout, reason = "the figures are shown with --nocapture")]

mod bulk_data;
mod bystanders;
mod cache;
mod catch_up;
mod elections;
mod linked_cluster;
mod router;
