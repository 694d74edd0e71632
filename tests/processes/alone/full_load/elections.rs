//! Tests that clients cannot cause an election, however much they send.

use std::sync::atomic::{AtomicBool, Ordering};

use quorate_engine::placement::Ring;
use quorate_harness::{Cluster, poll};
use quorate_protocol::id::{NodeId, ShardId};

use crate::tls::limits::{allow_many_sockets, begin_handshakes, connect_at_once, root};

fn field_of_shards(cluster: &Cluster, field: &str) -> Vec<String> {
    let status = cluster.root(1).ask_all("STATUS");
    status
        .split_whitespace()
        .skip_while(|word| *word != "shards:")
        .take_while(|word| *word != "groups:")
        .collect::<Vec<_>>()
        .windows(2)
        .filter(|pair| pair[0] == field)
        .map(|pair| pair[1].to_owned())
        .collect()
}

/// Waits until each shard has moved to its preferred leader, as it does after the start of a
/// cluster. Returns the terms of the shards.
fn settled_terms(cluster: &Cluster) -> Vec<String> {
    let ring = Ring::new((1..=3).map(NodeId));
    let preferred: Vec<_> =
        (0..cluster.shards).map(|shard| ring.voters(ShardId(shard))[0].0.to_string()).collect();
    poll("the preferred leaders", || (field_of_shards(cluster, "leader:") == preferred).then_some(()));
    let terms = field_of_shards(cluster, "term:");
    assert_eq!(terms.len(), preferred.len());
    terms
}

#[test]
fn high_load_causes_no_election() {
    let cluster = Cluster::plan(3).sharded().with_default_timing().spawned();
    let before = settled_terms(&cluster);
    std::thread::scope(|scope| {
        for n in 0..16 {
            let mut client = cluster.client(n % 3 + 1);
            scope.spawn(move || {
                let value = "v".repeat(128);
                for batch in 0..10 {
                    (0..100).for_each(|key| client.send(&format!("SET key-{n}-{batch}-{key} {value}")));
                    (0..100).for_each(|_| assert_eq!(client.line(), "+OK"));
                }
            });
        }
    });
    assert_eq!(field_of_shards(&cluster, "term:"), before, "the leaders have changed");
}

#[test]
fn five_thousand_clients_reconnect_without_an_election() {
    allow_many_sockets();
    let mut cluster = Cluster::plan_secured(3).with_default_timing().spawned();
    let before = settled_terms(&cluster);
    let leader = cluster.leader(1);
    let follower = leader % 3 + 1;
    let mut writer = root(&cluster, leader);
    let is_done = AtomicBool::new(false);
    let clients = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                assert_eq!(writer.ask("SET k v"), "+OK");
            }
        });
        let storm = |_| scope.spawn(|| connect_at_once(&cluster, leader, 1250));
        let clients = [0; 4].map(storm).map(|thread| thread.join());
        is_done.store(true, Ordering::Relaxed);
        clients.map(Result::unwrap)
    });
    assert_eq!(field_of_shards(&cluster, "term:"), before, "the leader has changed");
    drop(clients);

    // The handshakes of a restarted node do not wait behind those of clients.
    cluster.kill(follower);
    let _waiting = begin_handshakes(&cluster, leader, 3000);
    cluster.spawn(follower);
    cluster.wait_ready(follower);
    assert!(!cluster.log(follower).contains("no response to the TLS handshake"));
}
