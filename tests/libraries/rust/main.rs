//! Tests of the Rust library, each with a node of its own.
//!
//! `QUORATE_SERVER_BINARY=$PWD/target/debug/quorate-server cargo test --workspace --test tasks`

mod computed_keys;
mod guide;
mod handles;
mod keys;
mod locks;
mod outages;
mod prefixes;
mod proxy;
mod schedules;
mod searches;
mod setup;
mod start_and_stop;
mod support;
mod test_node;
mod transactions;
mod worker;
