//! Starts the node that answers the probes.

use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_harness::{Cluster, cli};

pub(super) fn present_programs() -> PathBuf {
    cli().parent().expect("the directory of the programs").to_owned()
}

/// Starts a cluster of one node with the server in the directory `programs`.
pub(super) fn start_node(programs: &Path) -> Cluster {
    let mut cluster = Cluster::plan(1);
    let mut command = Command::new(programs.join("quorate-server"));
    // The first release has no flag for the number of shards, and ignores this variable.
    command.args(cluster.command(1).get_args()).env("QUORATE_SHARDS", "2");
    command.args(["--store-max-memory", "4m"]);
    cluster.spawn_with(1, command);
    cluster.wait_for_all_shards(1);
    cluster
}
