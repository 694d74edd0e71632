//! Tests that real clients work with a secured cluster, as users that `quorate user add` has made.

mod command_line;
mod rust_client;
mod tools;
