//! Tests that real clients work with a secured cluster, as users that `quorate user add` has made.

mod changed_logins;
mod command_line;
mod node_libraries;
mod rust_client;
mod tools;

use quorate_harness::added_users::quorate_as_root;
use quorate_harness::{Cluster, run};

#[track_caller]
fn as_root(cluster: &Cluster, words: &str) -> String {
    let output = run(&mut quorate_as_root(cluster, words), "");
    assert_eq!(output.code, Some(0), "{words}: {output:?}");
    output.out
}
