//! Tests that a new node which is too small for a shard waits, and costs the shard no write.

use quorate_harness::resp::{RespClient, Value};
use quorate_harness::{Cluster, millis, poll, quorate};

const WAITING: &str = "the data of shard 0 does not fit on this node";
/// A shard needs its learners when a voter has been silent for 30 s.
const LONG_OUTAGE_MS: u64 = 36_000;

/// Starts one shard with keys of about this size.
fn start(nodes: usize, flags: &[&'static str], mebibytes: usize) -> (Cluster, RespClient) {
    let mut cluster = Cluster::plan(nodes);
    cluster.shards = 1;
    cluster.flags = flags.to_vec();
    cluster.spawn_all();
    let mut client = cluster.resp_client(1);
    for n in 0..mebibytes * 16 {
        let set = ["SETRANGE", &format!("key{n}"), "65000", "v"];
        poll("a write", || matches!(client.ask(set), Value::Int(_)).then_some(()));
    }
    for id in 1..=nodes {
        assert_eq!(quorate(&cluster, id, &["SNAPSHOT"]).code, Some(0));
    }
    (cluster, client)
}

/// A limit of 64 MiB leaves 48 MiB for data.
fn spawn_with_memory(cluster: &mut Cluster, id: usize, limit: &str) {
    let mut command = cluster.command(id);
    command.args(["--max-memory", limit]);
    cluster.spawn_with(id, command);
}

fn names_waiting_replica(cluster: &Cluster, id: usize) -> bool {
    let status = quorate(cluster, 1, &["status"]).out;
    status.lines().any(|line| line.contains(&format!("node {id}")) && line.contains(WAITING))
}

fn publish(client: &mut RespClient) {
    let reply = client.ask(["PUB", "jobs", "work"]).text();
    assert!(!reply.starts_with("-OOM"), "{reply}");
}

fn publish_for(client: &mut RespClient, duration_ms: u64) {
    let end = millis() + duration_ms;
    while millis() < end {
        publish(client);
        client.ask(["FETCH", "empty", "BLOCK", "100"]);
    }
}

fn enlarge_and_wait_for_replica(cluster: &mut Cluster, id: usize) {
    cluster.stop(id);
    spawn_with_memory(cluster, id, "512m");
    poll("the replica", || cluster.http(id, "GET /readyz?caught-up")?.contains(" 200 ").then_some(()));
}

#[test]
fn writes_go_on_while_a_voter_restarts_beside_a_node_that_is_far_too_small() {
    let (mut cluster, mut client) = start(3, &[], 100);
    let small = cluster.plan_node();
    spawn_with_memory(&mut cluster, small, "64m");
    poll("the waiting replica", || names_waiting_replica(&cluster, small).then_some(()));
    poll("can-stop", || (quorate(&cluster, 3, &["can-stop"]).code == Some(0)).then_some(()));
    assert_eq!(cluster.stop(3), Some(0));

    publish_for(&mut client, LONG_OUTAGE_MS);
    assert!(matches!(client.ask(["PUB", "jobs", "work"]), Value::Int(_)));
    assert!(names_waiting_replica(&cluster, small));
    let problems = quorate(&cluster, 1, &["show", "problems"]).out;
    let first = format!("1. On node {small}, the data of shard 0 does not fit");
    assert!(problems.starts_with(&first), "{problems}");

    cluster.spawn(3);
    enlarge_and_wait_for_replica(&mut cluster, small);
}

/// A shard with one voter needs each learner at once.
fn assert_needed_node_waits(flags: &[&'static str], mebibytes: usize) {
    let (mut cluster, mut client) = start(1, flags, mebibytes);
    let small = cluster.plan_node();
    spawn_with_memory(&mut cluster, small, "64m");
    poll("the waiting replica", || {
        publish(&mut client);
        names_waiting_replica(&cluster, small).then_some(())
    });
    publish_for(&mut client, 3000);
    assert_eq!(client.ask(["DBSIZE"]).text(), (mebibytes * 16).to_string());
    enlarge_and_wait_for_replica(&mut cluster, small);
}

#[test]
fn a_node_that_is_a_little_too_small_costs_no_write() {
    assert_needed_node_waits(&[], 54);
}

#[test]
fn a_node_that_is_far_too_small_for_a_cache_costs_no_write_and_no_key() {
    assert_needed_node_waits(&["--store-eviction", "lru"], 100);
}
