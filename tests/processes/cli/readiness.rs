//! Tests that `quorate member --wait` and `quorate ready` succeed only for a node that serves.

use std::io::{BufRead as _, BufReader};

use quorate_harness::{Cluster, poll, quorate_command};
use rustix::process::Signal;

use super::{Running, run_cli, stdout};

#[test]
fn the_wait_lasts_until_the_node_votes() {
    let mut cluster = Cluster::start(3);
    stdout(&cluster, &["member", "drain", "3", "--wait"]);
    stdout(&cluster, &["SET", "k", "v"]);
    // The frozen node is listed as a replica, but copies nothing.
    cluster.signal(3, Signal::STOP);
    let mut waiting = Running::start(quorate_command(&cluster, 1, &["member", "cancel", "3", "--wait"]));
    let mut notes = BufReader::new(waiting.child.stderr.take().expect("the output is piped")).lines();
    assert!(notes.any(|note| note.expect("text").contains("node 3 does not vote in shard 0")));
    assert_eq!(waiting.read_until("node 3"), "node 3: 0 of 1 shards moved");

    cluster.signal(3, Signal::CONT);
    waiting.read_until("node 3 has all its replicas");
    cluster.kill(2);
    poll("a write without node 2", || (run_cli(&cluster, &["SET", "k", "w"]).code == Some(0)).then_some(()));
}

#[test]
fn the_wait_says_if_the_node_gets_no_replica() {
    let mut cluster = Cluster::start(5);
    let id = cluster.plan_node();
    cluster.spawn(id);
    let add = |id: usize| {
        run_cli(
            &cluster,
            &["member", "add", &id.to_string(), &cluster.peer_address(id).to_string(), "--wait"],
        )
    };
    // Shard 0 has at most five replicas.
    let notes = [id, 1, 2, 3, 4, 5].map(|id| add(id).err);
    assert_eq!(notes.iter().filter(|note| note.contains("gets no replica")).count(), 1, "{notes:?}");
}

#[test]
fn ready_fails_as_soon_as_the_node_says_so() {
    let mut cluster = Cluster::start(3);
    cluster.kill(2);
    cluster.kill(3);
    poll("the loss of the majority", || cluster.client(1).ask("READY").starts_with("-LOADING").then_some(()));
    assert_eq!(run_cli(&cluster, &["ready"]).code, Some(69));
}
