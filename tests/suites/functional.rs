//! Tests the main features of Quorate on three real nodes. The script tests/packaging/compose/run
//! also runs these tests, with nodes in containers.

use quorate_harness::{Cluster, poll};

/// When the lease of a lock ends, the next waiting owner gets the lock. The leader logs that the
/// old holder did not release the lock.
#[test]
fn a_timed_out_holder_is_released_and_logged_as_deadlock_detected() {
    let cluster = Cluster::start(3);
    let mut one = cluster.client(1);
    let mut two = cluster.client(2);
    let first: u64 = one.ask("LOCK resource OWNER client-1 TTL 1500").parse().expect("a fencing token");
    assert_eq!(two.ask("LOCK resource OWNER client-2 TTL 30000"), "(nil)");
    assert!(two.ask_all("LOCKINFO resource").contains("client-1"));
    let second: u64 =
        two.ask("LOCK resource OWNER client-2 TTL 30000 WAIT 30000").parse().expect("a fencing token");
    assert!(second > first, "tokens must increase: {first}, {second}");
    assert_eq!(one.ask(&format!("RENEW resource OWNER client-1 TOKEN {first}")), "(nil)");
    assert_eq!(one.ask(&format!("UNLOCK resource OWNER client-1 TOKEN {first}")), "0");
    let leader = cluster.leader(1);
    poll("the log line of the leader", || {
        cluster.log(leader).contains("DEADLOCK DETECTED: lease of client-1").then_some(())
    });
    assert_eq!(two.ask(&format!("UNLOCK resource OWNER client-2 TOKEN {second}")), "1");
}

/// If two owners wait for each other's locks, the second LOCK is rejected, and the error names both
/// owners and locks.
#[test]
fn a_cycle_of_waiting_owners_is_rejected_and_named() {
    let cluster = Cluster::start(3);
    let mut one = cluster.client(1);
    let mut two = cluster.client(3);
    assert!(one.ask("LOCK a OWNER x").parse::<u64>().is_ok());
    assert!(two.ask("LOCK b OWNER y").parse::<u64>().is_ok());
    one.send("LOCK b OWNER x WAIT 60000");
    poll("x in the queue of the lock", || {
        cluster.client(2).ask_all("LOCKINFO b").contains('x').then_some(())
    });
    let refusal = two.ask("LOCK a OWNER y WAIT 60000");
    assert!(refusal.starts_with("-DEADLOCK"), "{refusal}");
    assert!(refusal.contains("y:a -> x:b -> y") || refusal.contains("x:b -> y:a -> x"), "{refusal}");
    poll("the log line", || cluster.logs().contains("DEADLOCK DETECTED").then_some(()));
    assert_eq!(two.ask("UNLOCK b OWNER y"), "1");
    assert!(one.line().parse::<u64>().is_ok(), "x is granted b");
}

/// If a consumer does not acknowledge a message, the message returns to the queue after its lease
/// of 30 s.
#[test]
fn an_unacknowledged_message_returns_after_thirty_seconds() {
    let cluster = Cluster::start(3);
    let mut producer = cluster.client(1);
    let id = producer.ask("PUB jobs hello");
    assert!(id.parse::<u64>().is_ok(), "{id}");
    let mut consumer = cluster.client(2);
    let first = consumer.ask_all("FETCH jobs");
    assert!(first.contains(&id) && first.contains("hello"), "{first}");
    assert_eq!(cluster.client(3).ask_all("FETCH jobs").trim(), "(nil)");
    let again = cluster.client(3).ask_all("FETCH jobs BLOCK 45000");
    assert!(again.contains(&id) && again.contains("hello"), "{again}");
    assert_eq!(consumer.ask(&format!("ACK jobs {id}@1")), "0", "the first delivery is stale");
    assert_eq!(consumer.ask(&format!("ACK jobs {id}")), "1");
    assert_eq!(consumer.ask(&format!("ACK jobs {id}")), "0");
}

/// Node 2 has cached a key. When the key is written through node 3, node 2 logs that its cached
/// value is invalid, and never returns the old value again.
#[test]
fn a_write_through_another_node_invalidates_a_cached_key_and_is_logged() {
    let cluster = Cluster::start_logging_keys(3);
    let (mut one, mut two, mut three) = (cluster.client(1), cluster.client(2), cluster.client(3));
    let mut round = 0;
    // On a slow machine, the cache lease of node 2 may end before the write. Then the node gets no
    // invalidation and logs nothing, so the test tries again.
    poll("the log line of node 2", || {
        round += 1;
        assert_eq!(one.ask(&format!("SET user:7 Alice-{round}")), "+OK");
        assert_eq!(two.ask("GET user:7"), format!("Alice-{round}"));
        if !two.ask_all("CACHEINFO user:7").contains("node: 2\n") {
            return None;
        }
        assert_eq!(three.ask(&format!("SET user:7 Bob-{round}")), "+OK");
        assert_eq!(two.ask("GET user:7"), format!("Bob-{round}"));
        cluster.log(2).contains("Received INVAL for user:7. State -> I").then_some(())
    });
    for client in [&mut one, &mut two, &mut three] {
        assert_eq!(client.ask("GET user:7"), format!("Bob-{round}"));
    }
}

/// The sessions in the manual's page on the cache show all four states.
#[test]
fn the_manual_shows_each_state_of_the_cache() {
    let page = include_str!("../../docs/concepts/cache.md");
    let blocks = page.split("```console\n").skip(1).filter_map(|rest| rest.split("```").next());
    let sessions: Vec<(&str, usize)> = blocks.zip([1, 2, 1]).collect();
    assert!(["I", "E", "S", "M"].iter().all(|state| page.contains(&format!("local_state: {state}"))));
    let cluster = Cluster::start(3);
    let is_command = |line: &&str| ["SET ", "GET ", "CACHEINFO "].iter().any(|name| line.starts_with(name));
    let mut round = 0;
    // On a slow machine, a cache lease may end between two commands. Then the test tries again.
    poll("the replies that the manual shows", || {
        round += 1;
        for (session, node) in &sessions {
            let (mut client, mut reply) = (cluster.client(*node), String::new());
            for line in session.lines().filter(|line| !line.starts_with("$ nc") && *line != "…") {
                if is_command(&line) {
                    reply = client.ask_all(&line.replace("price", &format!("price{round}")));
                } else {
                    reply = reply.split_once(&format!("{line}\n"))?.1.to_owned();
                }
            }
        }
        Some(())
    });
}

/// Every node reports the same leader and the same address of the leader.
#[test]
fn every_node_names_the_leader() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader(1);
    for id in 1..=3 {
        let reply = cluster.client(id).ask_all("LEADER");
        assert_eq!(reply, format!("1) {leader}\n2) {}\n", cluster.address(leader)));
    }
    let shards = cluster.client(2).ask_all("SHARDS");
    assert_eq!(shards.matches("shard: ").count(), 1, "{shards}");
}
