//! Tests how long a client with default options waits for a cluster that has lost nodes.

use std::time::Duration;

use quorate_client::{Client, Connector, Set};
use quorate_harness::Cluster;
use rustix::process::Signal;
use tokio::time::timeout;

async fn connect(cluster: &Cluster, first: usize) -> Client {
    let addresses = (0..3).map(|n| cluster.address((first + n - 1) % 3 + 1).to_string());
    Connector::new(addresses).prefer_leader(false).connect().await.expect("a node serves clients")
}

#[tokio::test]
async fn calls_outlast_a_frozen_leader_and_give_up_without_a_majority() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader(1);
    let client = connect(&cluster, leader).await;
    cluster.signal(leader, Signal::STOP);
    assert_eq!(client.incr("n", 1).await, Ok(1));

    // The client uses the next node, which is now alone.
    cluster.kill((leader + 1) % 3 + 1);
    let limit = Duration::from_secs(25);
    let write = timeout(limit, client.set("k", "v", Set::default())).await.expect("no write waits for 30 s");
    // If that node leads, it may rightly answer a read until its lease ends. By now it has ended.
    let read = timeout(limit, client.get("k")).await.expect("no read waits for 30 s");
    assert!(write.is_err() && read.is_err(), "{write:?} {read:?}");
}
