//! Tests that a client whose machine or network fails loses its locks within a minute.
//!
//! Such a client closes no connection, so the node must find out by itself. Each node runs in its
//! own network namespace. The test drops all packets between its own clients and node 1, and uses
//! node 2 to see when the locks are free.

use std::time::Duration;

use quorate_harness::external_programs::or_skip;
use quorate_harness::network_namespaces::Network;
use quorate_harness::{Cluster, millis, poll};

/// The maximum time from the failure of a client until its locks are free.
const RELEASE_MAX_MS: u64 = 60_000;
/// The time after which the test makes a node send data to a client that has vanished. This is the
/// worst case: the node is about to close the connection, because the client has acknowledged
/// nothing for almost 25 s. For the new data, the node waits another 25 s.
const LATE_OUTPUT_MS: u64 = 24_000;

#[test]
fn a_client_that_vanishes_loses_its_locks_within_a_minute() {
    let Some(network) = or_skip(Network::new(2)) else { return };
    let cluster = Cluster::plan_at(network.places()).sharded().spawned();
    let mut other = cluster.client(2);
    assert_ne!(other.ask("LOCK promised"), "(nil)");

    let [mut silent, mut consumer, mut waiter] = [(); 3].map(|()| cluster.client(1));
    assert_ne!(silent.ask("LOCK silent"), "(nil)");
    assert_ne!(consumer.ask("LOCK consumer"), "(nil)");
    assert_eq!(consumer.ask("SUB jobs"), "+OK");
    waiter.send("LOCK promised WAIT 600000");
    poll("the waiting request", || other.ask_all("LOCKINFO promised").contains("waiting: 1").then_some(()));

    network.cut_clients(1);
    let start = millis();
    std::thread::scope(|scope| {
        for lock in ["silent", "consumer", "promised"] {
            let mut next = cluster.client(2);
            scope.spawn(move || {
                let reply = next.ask(&format!("LOCK {lock} WAIT {RELEASE_MAX_MS}"));
                let elapsed = millis() - start;
                assert!(reply.parse::<u64>().is_ok(), "{lock}: {reply} after {elapsed} ms");
                assert!(elapsed < RELEASE_MAX_MS, "{lock} was free after {elapsed} ms");
            });
        }
        // The node sends this message to the vanished consumer. While the message is not
        // acknowledged, TCP sends no keep-alive probes. The node must notice the failure
        // nevertheless.
        assert!(other.ask("PUB jobs hello").parse::<u64>().is_ok());
        std::thread::park_timeout(Duration::from_millis(LATE_OUTPUT_MS));
        // Now the vanished client `waiter` gets the lock for which it waits. So node 1 sends a
        // reply to this client, which is never acknowledged.
        assert_eq!(other.ask("UNLOCK promised"), "1");
    });
}
