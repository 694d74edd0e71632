//! Checks that clients of other nodes hardly notice when a leader is killed, frozen or stopped.
//!
//! `bench-client failover` measures the pause (docs/operating/bench-client.md). The limits in
//! this file are much higher, so that the tests also pass on busy machines.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate_harness::{Client, Cluster, millis, poll};
use quorate_protocol::op::shard_of;
use rustix::process::Signal;

/// The maximum time that clients may wait for a new leader. The usual time is much shorter, and
/// time limits of clients are much longer.
const FAILOVER_MAX_MS: u64 = 4000;

/// Returns four keys in shards whose leader is node `leader`, according to SHARDS on node
/// `seen_by`.
fn keys_led_by(cluster: &Cluster, leader: usize, seen_by: usize) -> Vec<String> {
    poll(&format!("four keys that node {leader} leads"), || {
        let text = cluster.client(seen_by).ask_all("SHARDS");
        let leads = |key: &String| {
            let shard = shard_of(key.as_bytes(), 16).0;
            let row = text.split("shard: ").find(|row| row.starts_with(&format!("{shard}\n")));
            row.is_some_and(|row| row.contains(&format!("leader: {leader}\n")))
        };
        let keys: Vec<String> = (0..1000).map(|n| format!("key-{n}")).filter(leads).take(4).collect();
        (keys.len() == 4).then_some(keys)
    })
}

#[test]
fn keys_of_a_killed_leader_are_soon_writable_again() {
    let mut cluster = Cluster::plan(3).sharded().with_default_timing().spawned();
    for victim in 1..=3 {
        let other = victim % 3 + 1;
        let keys = keys_led_by(&cluster, victim, other);
        let mut client = cluster.client(other);
        keys.iter().for_each(|key| assert_eq!(client.ask(&format!("SET {key} before")), "+OK"));
        let start = millis();
        cluster.kill(victim);
        for key in &keys {
            poll("an acknowledged write", || {
                (client.ask(&format!("SET {key} after")) == "+OK").then_some(())
            });
        }
        let elapsed = millis() - start;
        assert!(elapsed < FAILOVER_MAX_MS, "the keys were not writable for {elapsed} ms");
        cluster.spawn(victim);
        cluster.wait_ready(victim);
    }
}

/// Clients get normal replies to requests that were sent to a frozen leader. The node that has
/// forwarded the requests sees in its own copy of the log that they have not taken effect and never
/// will. So this node can safely send them to the next leader.
#[test]
fn requests_to_a_frozen_leader_are_sent_to_the_next_leader() {
    let mut cluster = Cluster::plan(3).sharded().with_default_timing().spawned();
    let frozen = cluster.leader(1);
    let other = frozen % 3 + 1;
    let keys = keys_led_by(&cluster, frozen, other);
    let mut clients: Vec<Client> = keys.iter().map(|_| cluster.client(other)).collect();
    for (client, key) in clients.iter_mut().zip(&keys) {
        assert_eq!(client.ask(&format!("SET {key} 0")), "+OK");
    }
    cluster.signal(frozen, Signal::STOP);
    let start = millis();
    for (client, key) in clients.iter_mut().zip(&keys) {
        client.send(&format!("INCR {key}"));
        client.send(&format!("GET {key}"));
    }
    for (client, key) in clients.iter_mut().zip(&keys) {
        assert_eq!(client.line(), "1", "{key} must be incremented once");
        assert_eq!(client.line(), "1");
    }
    let elapsed = millis() - start;
    assert!(elapsed < FAILOVER_MAX_MS, "the replies came after {elapsed} ms");
    cluster.signal(frozen, Signal::CONT);
    cluster.wait_ready(frozen);
    // The old leader still has these requests in its sockets and reads them now. It must not
    // execute them a second time.
    let mut old_leader = cluster.client(frozen);
    for key in &keys {
        let found = poll("a read through the old leader", || {
            old_leader.ask(&format!("GET {key}")).parse::<u64>().ok()
        });
        assert_eq!(found, 1, "{key} must be incremented once");
    }
}

#[test]
fn clients_of_other_nodes_do_not_notice_a_stopping_leader() {
    let mut cluster = Cluster::plan(3).sharded().with_default_timing().spawned();
    let leader = cluster.leader(1);
    let others = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let keys = keys_led_by(&cluster, leader, others[0]);
    let (over, rounds) = (AtomicBool::new(false), AtomicU64::new(0));
    std::thread::scope(|scope| {
        for (n, key) in keys.iter().enumerate() {
            let (mut client, over, rounds) = (cluster.client(others[n % 2]), &over, &rounds);
            scope.spawn(move || {
                while !over.load(Ordering::Relaxed) {
                    let start = millis();
                    let reply = client.ask(&format!("SET {key} {start}"));
                    let elapsed = millis() - start;
                    over.fetch_or(reply != "+OK", Ordering::Relaxed);
                    assert_eq!(reply, "+OK", "{key}");
                    assert!(elapsed < FAILOVER_MAX_MS, "the write to {key} took {elapsed} ms");
                    rounds.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let wait_for_writes = || {
            let start = rounds.load(Ordering::Relaxed);
            let done = || rounds.load(Ordering::Relaxed) > start + 100 || over.load(Ordering::Relaxed);
            poll("a hundred more writes", || done().then_some(()));
        };
        wait_for_writes();
        let code = cluster.stop(leader);
        wait_for_writes();
        over.store(true, Ordering::Relaxed);
        assert_eq!(code, Some(0));
    });
    let log = cluster.log(leader);
    let (_, after) = log.split_once(&format!("node {leader} stops")).expect("the node logs its stop");
    assert!(
        after.contains("this node leads no shard"),
        "the node must transfer leadership before it stops: {log}"
    );
}
