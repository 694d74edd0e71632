//! Checks that a client can send any command to any of three nodes, with the same result.

use std::collections::BTreeMap;

use quorate_harness::{Client, Cluster, millis, poll};
use rustix::process::Signal;

#[test]
fn every_node_shows_its_settings_and_closes_sockets() {
    let cluster = Cluster::start(3);
    for node in 1..=3 {
        let (mut client, mut other) = (cluster.client(node), cluster.client(node));
        assert_eq!(client.ask("CONFIG GET appendonly"), "appendonly: yes");
        assert_eq!(client.ask("QUIT"), "+OK");
        assert!(other.ask("SELECT 16").starts_with("-ERR DB index is out of range"));
        assert!(client.is_closed() && other.ask("GET k").starts_with("-ERR no database is selected"));
    }
}

#[test]
fn locks_of_a_connection_are_released_when_it_ends() {
    let mut cluster = Cluster::start(3);
    let mut holder = cluster.client(1);
    let mut other = cluster.client(2);
    assert!(holder.ask("LOCK mine").parse::<u64>().is_ok());
    assert_eq!(other.ask("LOCK mine"), "(nil)");
    other.send("LOCK mine WAIT 30000");
    poll("the second client waits for the lock", || {
        cluster.client(3).ask_all("LOCKINFO mine").contains("conn:2").then_some(())
    });
    let start = millis();
    drop(holder);
    assert!(
        other.line().parse::<u64>().is_ok(),
        "the waiter is granted the lock when the holder disconnects"
    );
    assert!(millis() - start < 5000, "the lock is released at once, not when its lease ends");

    // When a client that waits for a lock disconnects, its request is removed from the queue.
    let mut waiter = cluster.client(3);
    waiter.send("LOCK mine WAIT 30000");
    poll("the waiter is in the queue", || {
        cluster.client(3).ask_all("LOCKINFO mine").contains("conn:3").then_some(())
    });
    drop(waiter);
    poll("the waiter has left the queue", || {
        cluster.client(3).ask_all("LOCKINFO mine").contains("waiters: (empty)").then_some(())
    });

    // When a node is killed, its session with the cluster ends after a while. Then the cluster
    // releases the locks of the node's clients.
    let mut victim = cluster.client(3);
    assert!(victim.ask("LOCK theirs").parse::<u64>().is_ok());
    let mut third = cluster.client(1);
    assert_eq!(third.ask("LOCK theirs"), "(nil)");
    cluster.kill(3);
    assert!(
        third.ask("LOCK theirs WAIT 30000").parse::<u64>().is_ok(),
        "the lock is released when the session's lease ends"
    );
}

#[test]
fn a_minority_rejects_requests_within_a_second_and_recovers() {
    let mut cluster = Cluster::plan(3).with_default_timing().spawned();
    let mut client = cluster.client(3);
    assert_eq!(client.ask("SET before 1"), "+OK");
    for id in [1, 2] {
        cluster.signal(id, Signal::STOP);
    }
    // Nodes 1 and 2 are frozen. If node 3 was the leader, it may need an election timeout to notice
    // that it has no majority. Until then, its clients get `-INDOUBT`.
    poll("node 3 knows that it has no majority", || {
        client.ask("SET probe 1").starts_with("-CLUSTERDOWN").then_some(())
    });
    for line in ["SET after 1", "INCR n", "LOCK l", "PUB topic x", "FETCH topic", "DEL before"] {
        let start = millis();
        let reply = client.ask(line);
        let elapsed = millis() - start;
        assert!(reply.starts_with("-CLUSTERDOWN") && reply.contains("retry later"), "{line}: {reply}");
        assert!(elapsed < 1500, "{line} was rejected after {elapsed} ms");
    }
    let read = client.ask("GET before");
    assert!(read.starts_with("-CLUSTERDOWN"), "a node without a majority must not serve reads: {read}");
    assert_eq!(client.ask("LEADER"), "(nil)");
    assert_eq!(client.ask("PING"), "+PONG", "the node itself replies");
    for id in [1, 2] {
        cluster.signal(id, Signal::CONT);
    }
    poll("the node serves writes again", || (client.ask("SET probe 2") == "+OK").then_some(()));
    assert_eq!(client.ask("GET before"), "1", "a rejected DEL has no effect");
    assert_eq!(client.ask("GET after"), "(nil)");
    poll("writes to many keys", || {
        (0..40).all(|n| client.ask(&format!("SET k{n} x")) == "+OK").then_some(())
    });
}

/// Returns each shard with its last applied log index and its digest (a hash of the state), as the
/// node reports them in STATUS.
fn digests(client: &mut Client) -> Vec<(String, String, String)> {
    let status = client.ask_all("STATUS");
    let field = |name: &'static str| {
        status.lines().filter_map(move |line| Some(line.trim().strip_prefix(name)?.to_owned()))
    };
    field("shard: ").zip(field("applied: ")).zip(field("digest: ")).map(|((g, a), d)| (g, a, d)).collect()
}

mod safety {
    use super::*;

    /// After a SET has returned OK, a GET through any node returns the new value.
    #[test]
    fn a_read_on_any_node_sees_every_acknowledged_write() {
        let cluster = Cluster::start(3);
        let mut clients: Vec<Client> = (1..=3).map(|id| cluster.client(id)).collect();
        for round in 0..60 {
            let key = round % 5;
            assert_eq!(clients[round % 3].ask(&format!("SET seen-{key} {round}")), "+OK");
            for client in &mut clients {
                assert_eq!(client.ask(&format!("GET seen-{key}")), round.to_string());
            }
        }
    }

    #[test]
    fn replicas_have_equal_digests_at_equal_indexes() {
        let cluster = Cluster::start(3);
        std::thread::scope(|scope| {
            for id in 1..=3 {
                let cluster = &cluster;
                scope.spawn(move || {
                    let mut client = cluster.client(id);
                    for n in 0..150 {
                        client.ask(&format!("SET key-{} {id}-{n} PX {}", n % 40, 1 + n * 20));
                        client.ask(&format!("INCR number-{}", n % 7));
                        client.ask(&format!("LOCK lock-{} OWNER o{id} TTL 500", n % 5));
                        client.ask(&format!("UNLOCK lock-{} OWNER o{id}", (n + 3) % 5));
                        client.ask(&format!("PUB topic-{} body-{n}", n % 4));
                        client.ask_all(&format!("FETCH topic-{} LEASE 200", n % 4));
                        client.ask(&format!("DEL key-{}", n % 11));
                    }
                });
            }
        });
        let mut seen: BTreeMap<(String, String), (String, usize)> = BTreeMap::new();
        let mut clients: Vec<Client> = (1..=3).map(|id| cluster.client(id)).collect();
        poll("all replicas at the same index", || {
            let views: Vec<_> = clients.iter_mut().map(digests).collect();
            for (node, view) in views.iter().enumerate() {
                assert_eq!(view.len(), 1, "STATUS must list every shard: {view:?}");
                for (shard, applied, digest) in view {
                    let (first, by) =
                        seen.entry((shard.clone(), applied.clone())).or_insert((digest.clone(), node));
                    assert_eq!(first, digest, "shard {shard} at {applied}: node {by} and node {node} differ");
                }
            }
            views.iter().all(|view| *view == views[0]).then_some(())
        });
    }
}
