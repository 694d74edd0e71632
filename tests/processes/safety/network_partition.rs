//! Tests network partitions between real nodes. Each node runs in its own network namespace.
//!
//! - A node that cannot reach a majority rejects reads and writes.
//! - No node returns an old value.
//! - After the partition, all replicas are equal.
//!
//! In every test, each node has two clients. One writes increasing numbers to its own key, and the
//! other reads all keys. If a number was acknowledged through any node before a read began, the
//! read must return this number or a higher one.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quorate_harness::external_programs::or_skip;
use quorate_harness::network_namespaces::Network;
use quorate_harness::{Client, Cluster, millis, poll};
use quorate_protocol::op::shard_of;

const NODES: [usize; 3] = [1, 2, 3];
/// The maximum time until a node without a majority rejects a request. It should take at most one
/// second, but a busy machine may need longer.
const REJECTION_MAX_MS: u64 = 2500;

/// One direction of the connection between two nodes: (sender, receiver).
type Link = (usize, usize);

/// Starts a cluster in which each node has its own network. Returns `None` if this machine does not
/// support that. Then the test is skipped.
fn cluster() -> Option<(Cluster, Network)> {
    or_skip(Network::new(3)).map(|network| {
        (Cluster::plan_at(network.places()).sharded().with_default_timing().spawned(), network)
    })
}

/// Returns three keys, one for the writing client of each node. Node `leader` leads the shards of
/// all three keys.
fn keys_led_by(cluster: &Cluster, leader: usize) -> Vec<String> {
    poll(&format!("three keys that node {leader} leads"), || {
        let text = cluster.client(leader).ask_all("SHARDS");
        let leads = |key: &String| {
            let shard = shard_of(key.as_bytes(), 16).0;
            let row = text.split("shard: ").find(|row| row.starts_with(&format!("{shard}\n")));
            row.is_some_and(|row| row.contains(&format!("leader: {leader}\n")))
        };
        let keys: Vec<String> = (0..1000).map(|n| format!("key-{n}")).filter(leads).take(3).collect();
        (keys.len() == 3).then_some(keys)
    })
}

/// What the clients have seen so far. All of them update these values.
struct Traffic {
    keys: Vec<String>,
    /// For each key, the newest number whose write was acknowledged.
    acknowledged: [AtomicU64; 3],
    /// For each node, the number of requests that succeeded.
    served: [AtomicU64; 3],
    /// For each node, the number of writes that it rejected.
    rejected: [AtomicU64; 3],
    /// For each node, the longest time until it rejected a write, in milliseconds.
    slowest: [AtomicU64; 3],
    over: AtomicBool,
}

impl Traffic {
    fn write(&self, mut client: Client, at: usize) {
        for n in 1.. {
            if self.over.load(Ordering::Relaxed) {
                return;
            }
            let start = millis();
            let reply = client.ask(&format!("SET {} {n}", self.keys[at]));
            if reply == "+OK" {
                self.acknowledged[at].store(n, Ordering::SeqCst);
                self.served[at].fetch_add(1, Ordering::Relaxed);
            } else {
                let expected =
                    ["-CLUSTERDOWN", "-TRYAGAIN", "-INDOUBT"].iter().any(|code| reply.starts_with(code));
                assert!(expected, "node {}: {reply}", at + 1);
                self.rejected[at].fetch_add(1, Ordering::Relaxed);
                self.slowest[at].fetch_max(millis() - start, Ordering::Relaxed);
            }
            std::thread::park_timeout(Duration::from_millis(3));
        }
    }

    fn read(&self, mut client: Client, at: usize) {
        while !self.over.load(Ordering::Relaxed) {
            for (key, newest) in self.keys.iter().zip(&self.acknowledged) {
                let known = newest.load(Ordering::SeqCst);
                let reply = client.ask(&format!("GET {key}"));
                if reply.starts_with('-') {
                    continue;
                }
                let found: u64 = reply.parse().unwrap_or(0);
                assert!(
                    found >= known,
                    "node {} returned {found} for {key}, but {known} was acknowledged",
                    at + 1
                );
                self.served[at].fetch_add(1, Ordering::Relaxed);
            }
            std::thread::park_timeout(Duration::from_millis(3));
        }
    }

    /// Waits until a node has served more reads and writes.
    fn wait_for_service(&self, node: usize) {
        let before = self.served[node - 1].load(Ordering::Relaxed);
        let writes = self.acknowledged[node - 1].load(Ordering::SeqCst);
        poll(&format!("reads and writes through node {node}"), || {
            let served = self.served[node - 1].load(Ordering::Relaxed) > before + 20;
            (served && self.acknowledged[node - 1].load(Ordering::SeqCst) > writes + 3).then_some(())
        });
    }

    /// Waits until a node has rejected several writes. The client of this node sends a write only
    /// after the reply to the previous one. So by then, the write that was pending when the
    /// partition began has a reply too, and `slowest` includes its time.
    fn wait_for_rejections(&self, node: usize) {
        let before = self.rejected[node - 1].load(Ordering::Relaxed);
        poll(&format!("rejected writes of node {node}"), || {
            (self.rejected[node - 1].load(Ordering::Relaxed) > before + 2).then_some(())
        });
    }
}

/// Returns true if a reply guarantees that the command never takes effect.
fn is_rejection(reply: &str) -> bool {
    reply.starts_with("-CLUSTERDOWN") || reply.starts_with("-TRYAGAIN")
}

/// Runs `scenario` while clients read and write through all nodes. All their keys are in shards
/// whose leader is node `leader`. Then checks that all replicas are equal.
fn with_traffic(cluster: &Cluster, leader: usize, scenario: impl FnOnce(&Traffic)) {
    let zeros = || [(); 3].map(|()| AtomicU64::new(0));
    let traffic = Traffic {
        keys: keys_led_by(cluster, leader),
        acknowledged: zeros(),
        served: zeros(),
        rejected: zeros(),
        slowest: zeros(),
        over: AtomicBool::new(false),
    };
    std::thread::scope(|scope| {
        for at in 0..3 {
            let (writer, reader, traffic) = (cluster.client(at + 1), cluster.client(at + 1), &traffic);
            scope.spawn(move || traffic.write(writer, at));
            scope.spawn(move || traffic.read(reader, at));
        }
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            NODES.iter().for_each(|node| traffic.wait_for_service(*node));
            scenario(&traffic);
            NODES.iter().for_each(|node| traffic.wait_for_service(*node));
        }));
        traffic.over.store(true, Ordering::Relaxed);
        result.expect("the scenario succeeds");
    });
    for (key, newest) in traffic.keys.iter().zip(&traffic.acknowledged) {
        // The node was disconnected a moment ago, so it may still reject requests.
        let reply = poll(&format!("a reply of node {leader}"), || {
            let reply = cluster.client(leader).ask(&format!("GET {key}"));
            (!is_rejection(&reply)).then_some(reply)
        });
        let found: u64 = reply.parse().unwrap_or(0);
        let newest = newest.load(Ordering::SeqCst);
        assert!(found >= newest, "{key}: {newest} was acknowledged, node {leader} returned {reply}");
    }
    poll("equal replicas on all nodes", || {
        let [first, second, third] = NODES.map(|node| replicas(&cluster.client(node).ask_all("STATUS")));
        (first.len() == 16 && first == second && second == third).then_some(())
    });
}

/// Returns the last applied log index and the digest (a hash of the state) of each shard, from the
/// reply to STATUS.
fn replicas(status: &str) -> BTreeMap<String, (String, String)> {
    let mut found = BTreeMap::new();
    let (mut shard, mut applied) = (String::new(), String::new());
    let words: Vec<&str> = status.split_whitespace().collect();
    for pair in words.windows(2) {
        match pair[0] {
            "shard:" => shard = pair[1].to_owned(),
            "applied:" => applied = pair[1].to_owned(),
            "digest:" => drop(found.insert(shard.clone(), (applied.clone(), pair[1].to_owned()))),
            _ => {}
        }
    }
    found
}

/// Returns the connections between a node and the other two nodes: first the directions in which
/// the node sends, and then those in which it receives.
fn links(node: usize) -> (Vec<Link>, Vec<Link>) {
    let others = NODES.into_iter().filter(move |other| *other != node);
    others.map(|other| ((node, other), (other, node))).unzip()
}

/// Drops all packets in the directions that `cut` lists. Checks that node `node` then rejects
/// requests, and that the other nodes serve clients. At the end, packets are delivered again.
#[allow(clippy::print_stdout, reason = "the results are shown with --nocapture")]
fn isolate(cluster: &Cluster, network: &Network, traffic: &Traffic, node: usize, cut: &[Link]) {
    cut.iter().for_each(|(from, to)| network.cut(*from, *to));
    NODES.iter().filter(|other| **other != node).for_each(|other| traffic.wait_for_service(*other));
    // This client connects after the partition has begun, so it tests a new request, not a pending
    // one.
    let mut late = cluster.client(node);
    let start = millis();
    let reply = late.ask("SET late 0");
    let elapsed = millis() - start;
    assert!(reply.starts_with("-CLUSTERDOWN") || reply.starts_with("-INDOUBT"), "{reply}");
    assert!(elapsed < REJECTION_MAX_MS, "a new write was rejected after {elapsed} ms");
    traffic.wait_for_rejections(node);
    let slowest = traffic.slowest[node - 1].load(Ordering::Relaxed);
    println!("a new write was rejected after {elapsed} ms, the slowest pending one after {slowest} ms");
    assert!(slowest < REJECTION_MAX_MS, "a pending write was rejected after {slowest} ms");
    NODES.iter().filter(|other| **other != node).for_each(|other| traffic.wait_for_service(*other));
    cut.iter().for_each(|(from, to)| network.heal(*from, *to));
}

#[test]
fn an_isolated_leader_rejects_requests_and_rejoins_as_a_follower() {
    let Some((cluster, network)) = cluster() else { return };
    let leader = cluster.leader(1);
    let (outgoing, incoming) = links(leader);
    with_traffic(&cluster, leader, |traffic| {
        isolate(&cluster, &network, traffic, leader, &[outgoing, incoming].concat());
    });
}

#[test]
fn a_leader_that_cannot_send_or_cannot_receive_is_replaced() {
    let Some((cluster, network)) = cluster() else { return };
    let leader = cluster.leader(1);
    let (outgoing, incoming) = links(leader);
    with_traffic(&cluster, leader, |traffic| {
        isolate(&cluster, &network, traffic, leader, &outgoing);
        NODES.iter().for_each(|node| traffic.wait_for_service(*node));
        isolate(&cluster, &network, traffic, leader, &incoming);
    });
}

#[test]
fn a_link_cut_in_one_direction_does_not_stop_the_leader() {
    let Some((cluster, network)) = cluster() else { return };
    let leader = cluster.leader(1);
    let (receiver, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    with_traffic(&cluster, leader, |traffic| {
        network.cut(leader, receiver);
        traffic.wait_for_service(leader);
        traffic.wait_for_service(other);
        network.heal(leader, receiver);
    });
}

#[test]
fn all_nodes_serve_while_two_of_them_cannot_reach_each_other() {
    let Some((cluster, network)) = cluster() else { return };
    with_traffic(&cluster, 1, |traffic| {
        network.cut(1, 3);
        network.cut(3, 1);
        poll("all leaders on node 2", || {
            (cluster.client(2).ask_all("SHARDS").matches(" leader: 2\n").count() == 16).then_some(())
        });
        NODES.iter().for_each(|node| traffic.wait_for_service(*node));
        network.heal(1, 3);
        network.heal(3, 1);
    });
}

#[test]
fn a_flapping_network_loses_no_acknowledged_write() {
    let Some((cluster, network)) = cluster() else { return };
    let leader = cluster.leader(1);
    let (outgoing, incoming) = links(leader);
    let all = [outgoing, incoming].concat();
    with_traffic(&cluster, leader, |_| {
        let start = millis();
        for flap in 1.. {
            all.iter().for_each(|(from, to)| network.cut(*from, *to));
            let until =
                |at: u64| std::thread::park_timeout(Duration::from_millis(at.saturating_sub(millis())));
            until(start + 600 * flap - 300);
            all.iter().for_each(|(from, to)| network.heal(*from, *to));
            until(start + 600 * flap);
            if millis() > start + 20_000 {
                break;
            }
        }
    });
}
