//! Checks that a client can send any command to any of three nodes, with the same result.

use std::collections::BTreeMap;

use quorate_thread_cluster::{Setup, ThreadCluster};

use crate::fields::values;

/// After a SET has returned OK, a GET through any node returns the new value.
#[test]
fn a_read_on_any_node_sees_every_acknowledged_write() {
    let mut cluster = ThreadCluster::start(Setup::new(3, 1));
    let clients = [1, 2, 3].map(|node| cluster.connect(node));
    for round in 0..60 {
        let key = round % 5;
        assert_eq!(cluster.ask_last(clients[round % 3], &format!("SET seen-{key} {round}")), "OK");
        for client in clients {
            assert_eq!(cluster.ask_last(client, &format!("GET seen-{key}")), round.to_string());
        }
    }
}

#[test]
fn a_minority_rejects_requests_within_a_second_and_recovers() {
    let mut cluster = ThreadCluster::start(Setup::new(3, 1));
    let client = cluster.connect(3);
    assert_eq!(cluster.ask_last(client, "SET before 1"), "OK");
    (1..=2).for_each(|node| cluster.freeze(node));
    // Until node 3 notices that it has no majority, its clients get `-INDOUBT`.
    cluster.poll("node 3 knows that it has no majority", |cluster| {
        cluster.ask_last(client, "SET probe 1").starts_with("-CLUSTERDOWN").then_some(())
    });
    for line in ["SET after 1", "INCR n", "LOCK l", "PUB topic x", "FETCH topic", "DEL before", "GET before"]
    {
        let start_us = cluster.now_us();
        let reply = cluster.ask_last(client, line);
        let elapsed_us = cluster.now_us() - start_us;
        assert!(reply.starts_with("-CLUSTERDOWN") && reply.contains("retry later"), "{line}: {reply}");
        assert!(elapsed_us < 1_000_000, "{line} was rejected after {elapsed_us} µs");
    }
    assert_eq!(cluster.ask(client, "LEADER; PING"), ["nil", "PONG"], "the node itself replies");
    (1..=2).for_each(|node| cluster.thaw(node));
    cluster.poll("the node serves writes again", |cluster| {
        (cluster.ask_last(client, "SET probe 2") == "OK").then_some(())
    });
    assert_eq!(cluster.ask(client, "GET before; GET after"), ["1", "nil"], "a rejected write has no effect");
    (0..40).for_each(|n| assert_eq!(cluster.ask_last(client, &format!("SET k{n} x")), "OK"));
}

#[test]
fn replicas_have_equal_digests_at_equal_indexes() {
    let mut cluster = ThreadCluster::start(Setup::new(3, 1));
    let clients = [1, 2, 3].map(|node| cluster.connect(node));
    let observers = [1, 2, 3].map(|node| cluster.connect(node));
    let mut digests = BTreeMap::new();
    // Returns true if all replicas are at the same index.
    let mut compare = |cluster: &mut ThreadCluster| {
        let indexes = observers.map(|observer| {
            let status = cluster.ask_inline(observer, "STATUS");
            assert_eq!(values(&status, "shard"), ["0"], "STATUS must list every shard: {status}");
            let [applied, digest] = ["applied", "digest"].map(|name| values(&status, name).remove(0));
            assert_eq!(*digests.entry(applied.clone()).or_insert(digest.clone()), digest, "at {applied}");
            applied
        });
        indexes.iter().all(|index| *index == indexes[0])
    };
    for n in 0..150 {
        for command in [
            format!("SET key-{} #-{n} PX {}", n % 40, 1 + n * 20),
            format!("INCR number-{}", n % 7),
            format!("LOCK lock-{} OWNER o# TTL 500ms", n % 5),
            format!("UNLOCK lock-{} OWNER o#", (n + 3) % 5),
            format!("PUB topic-{} body-{n}", n % 4),
            format!("FETCH topic-{} LEASE 200ms", n % 4),
            format!("DEL key-{}", n % 11),
        ] {
            for (node, client) in ["1", "2", "3"].into_iter().zip(clients) {
                cluster.send(client, &command.replace('#', node));
            }
            for client in clients {
                cluster.read(client);
            }
        }
        compare(&mut cluster);
    }
    cluster.poll("all replicas at the same index", |cluster| compare(cluster).then_some(()));
}
