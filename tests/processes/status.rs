//! Tests what `quorate status` says about a replica that lags, and about a node without contact.

use std::fs;
use std::process::Command;

use quorate_harness::external_programs::compile_library;
use quorate_harness::{Cluster, Scratch, free_ports, poll, quorate};
use serde_json::Value;

fn status(cluster: &Cluster) -> Value {
    serde_json::from_str(&quorate(cluster, 1, &["-o", "json", "status"]).out).expect("JSON")
}

#[test]
fn a_replica_with_a_stalled_disk_is_behind() {
    let scratch = Scratch::new();
    let Some(library) = compile_library("slow_services.c", &scratch) else { return };
    let (mut cluster, switch) = (Cluster::plan(3), scratch.path().join("slow"));
    let mut command = cluster.command(3);
    command.env("LD_PRELOAD", &library).env("SYNC_MS", "5000").env("SYNC_WHILE", &switch);
    cluster.spawn_with(3, command);
    (1..=2).for_each(|id| cluster.spawn(id));
    (1..=3).for_each(|id| cluster.wait_ready(id));
    poll("the preferred leader", || (cluster.leader(2) == 1).then_some(()));
    fs::write(&switch, "").expect("the file can be written");
    let mut client = cluster.client(1);
    poll("the lag", || {
        (0..200).for_each(|n| assert_eq!(client.ask(&format!("SET k {n}")), "+OK"));
        let status = status(&cluster);
        let shard = &status["shards"][0];
        let is_shown = shard["health"] == "node 3 is behind" && shard["lag"][2].as_u64() > Some(100);
        (is_shown && status["nodes"][2]["health"] == "behind").then_some(())
    });
    fs::remove_file(switch).expect("the file exists");
    poll("the recovery", || {
        let table = quorate(&cluster, 1, &["status"]).out;
        table.contains("  0,0,0  ok\n").then_some(())
    });
}

#[test]
fn a_node_that_the_others_cannot_reach_is_not_ok() {
    let mut cluster = Cluster::start(3);
    cluster.kill(3);
    let (usual, [port]) = (cluster.command(3), free_ports());
    let mut words: Vec<_> = usual.get_args().map(ToOwned::to_owned).collect();
    let at = words.iter().position(|word| word == "--peer-listen").expect("the command has the flag");
    words[at + 1] = format!("127.0.0.1:{port}").into();
    let mut command = Command::new(usual.get_program());
    command.args(words).args(["--peer-advertise", &cluster.peer_address(3).to_string()]);
    cluster.spawn_with(3, command);
    poll("the cause", || {
        let status = status(&cluster);
        (status["nodes"][2]["health"] == "unreachable for other nodes").then_some(())
    });
}
