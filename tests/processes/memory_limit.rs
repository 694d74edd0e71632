//! Tests the memory limit for keys on real nodes: writes are rejected, or other keys are evicted.

use quorate_harness::metrics::metric_sum;
use quorate_harness::{Client, Cluster, poll};

/// The memory limit for the keys of one shard, in bytes. The cluster has 16 shards.
const SHARD_BYTES: usize = 64 << 10;

fn start_with_memory_limit(flags: &[&'static str]) -> Cluster {
    let mut cluster = Cluster::plan(3);
    cluster.shards = 16;
    cluster.flags = [&["--store-max-memory", "1m"], flags].concat();
    cluster.spawn_all();
    cluster
}

fn set(connection: &mut Client, n: usize) -> String {
    connection.ask(&format!("SET {{a}}{n} {}", "v".repeat(2000)))
}

/// Returns the number that a node reports under this name in the reply to INFO.
fn info(cluster: &Cluster, node: usize, name: &str) -> u64 {
    let text = cluster.client(node).ask_all("INFO memory");
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    line.and_then(|number| number.parse().ok()).unwrap_or_else(|| panic!("no {name} in {text}"))
}

#[test]
fn a_full_shard_rejects_only_writes_that_need_memory() {
    let cluster = start_with_memory_limit(&[]);
    let mut connections: Vec<Client> = (1..=3).map(|node| cluster.client(node)).collect();
    let rejected =
        (0..200).find(|n| set(&mut connections[n % 3], *n) != "+OK").expect("the shard becomes full");
    assert_eq!(rejected, SHARD_BYTES / (2000 + 104 + 5), "the number of keys that fit");
    let reply = set(&mut connections[0], rejected);
    let expected = "-OOM command not allowed when used memory > 'maxmemory'. The keys of shard";
    assert!(reply.starts_with(expected) && reply.ends_with("or raise store-max-memory"), "{reply}");
    assert_eq!(connections[1].ask("GET {a}0"), "v".repeat(2000));
    assert_eq!(connections[1].ask("EXPIRE {a}1 1000"), "1");
    assert_eq!(connections[2].ask("SET {a}2 short"), "+OK");
    assert_eq!(connections[2].ask("SET elsewhere v"), "+OK", "other shards are not full");
    assert_eq!(connections[0].ask("DEL {a}3 {a}4"), "2");
    assert_eq!(set(&mut connections[1], rejected), "+OK", "deleted keys make room");
    assert_eq!(connections[0].ask("CONFIG GET maxmemory"), "maxmemory: 1048576");
    poll("the memory in INFO", || {
        let used = info(&cluster, 1, "used_memory");
        (used > 60_000 && used <= info(&cluster, 1, "maxmemory")).then_some(())
    });
    poll("two rejected writes in the metrics", || {
        (metric_sum(&cluster, "quorate_refused_oom_total") == 2).then_some(())
    });
}

#[test]
fn eviction_makes_room_for_writes_and_keeps_recently_read_keys() {
    let cluster = start_with_memory_limit(&["--store-eviction", "lru"]);
    let mut connections: Vec<Client> = (1..=3).map(|node| cluster.client(node)).collect();
    let hot = ["{a}hot1", "{a}hot2"];
    for key in hot {
        assert_eq!(connections[0].ask(&format!("SET {key} kept")), "+OK");
    }
    for n in 0..400 {
        assert_eq!(set(&mut connections[n % 3], n), "+OK");
        for (at, key) in hot.iter().enumerate() {
            assert_eq!(connections[(n + at) % 3].ask(&format!("GET {key}")), "kept", "after {n} writes");
        }
    }
    let evicted_keys = (0..400).filter(|n| connections[0].ask(&format!("GET {{a}}{n}")) == "(nil)").count();
    assert!(evicted_keys >= 400 - SHARD_BYTES / 2100, "only {evicted_keys} of 400 keys were evicted");
    poll("the memory and evictions in INFO", || {
        let (used, evicted) = (info(&cluster, 2, "used_memory"), info(&cluster, 2, "evicted_keys"));
        (used <= SHARD_BYTES as u64 && evicted == evicted_keys as u64).then_some(())
    });
    // This value needs nearly all memory of the shard, so the write waits until about thirty keys
    // are evicted.
    assert_eq!(connections[1].ask(&format!("SET {{a}}large {}", "w".repeat(60_000))), "+OK");
    let too_large = connections[1].ask("SETRANGE {a}large 65500 w");
    assert!(too_large.starts_with("-OOM"), "{too_large}");
    assert_eq!(connections[2].ask("STRLEN {a}large"), "60000");
}

#[test]
fn a_burst_of_small_messages_for_many_groups_fits_into_a_small_node() {
    let mut cluster = Cluster::plan(1);
    cluster.flags = vec!["--max-memory", "256m"];
    cluster.spawn_all();
    (0..63).for_each(|n| assert!(!cluster.client(1).ask(&format!("GROUPADD t g{n}")).starts_with('-')));
    let mut clients: Vec<_> = (0..6).map(|_| cluster.resp_client(1)).collect();
    for client in &mut clients {
        (0..1000).for_each(|_| client.send(["PUB", "t", "x"]));
    }
    for client in &mut clients {
        let refusal = (0..1000).map(|_| client.read().text()).find(|reply| reply.starts_with('-'));
        assert_eq!(refusal, None);
    }
}

#[test]
fn a_small_node_keeps_a_connection_that_overwrites_a_large_value() {
    let mut cluster = Cluster::plan(1);
    cluster.flags = vec!["--max-memory", "128m"];
    cluster.spawn_all();
    let (mut client, value) = (cluster.resp_client(1), "v".repeat(8_000_000));
    let mut is_stored = || {
        let reply = client.ask(["SET", "large", &value]).text();
        assert!(reply == "OK" || reply.starts_with("-OOM"), "{reply}");
        reply == "OK"
    };
    let mut stored_at_once = 0;
    for _ in 0..30 {
        if is_stored() {
            stored_at_once += 1;
        } else {
            // A snapshot that keeps an old value can fill the node for a moment.
            poll("a refused write succeeds", || is_stored().then_some(()));
        }
    }
    assert!(stored_at_once >= 20, "only {stored_at_once} of 30 writes succeed at the first attempt");
    assert_eq!(cluster.client(1).ask("STRLEN large"), "8000000");
}

#[test]
fn a_full_cache_takes_every_large_write() {
    let mut cluster = Cluster::plan(1);
    cluster.shards = 1;
    cluster.flags = vec!["--max-memory", "80m", "--store-eviction", "lru"];
    cluster.spawn_all();
    let (mut client, value) = (cluster.resp_client(1), "v".repeat(2 << 20));
    for n in 0..300 {
        let reply = client.ask(["SET", &n.to_string(), &value[n % 11 * 100_000..]]);
        assert_eq!(reply.text(), "OK", "write {n}");
    }
    let kept: usize = client.ask(["DBSIZE"]).text().parse().unwrap();
    assert!(kept >= 10, "only {kept} keys are left");
}

#[test]
fn a_node_that_was_nearly_full_takes_writes_after_a_restart() {
    let mut cluster = Cluster::plan(1);
    cluster.shards = 1;
    cluster.flags = vec!["--max-memory", "64m"];
    cluster.spawn_all();
    let (mut client, value) = (cluster.resp_client(1), "v".repeat(200_000));
    for n in 0..130 {
        poll("a write", || (client.ask(["SET", &n.to_string(), &value]).text() == "OK").then_some(()));
    }
    cluster.kill(1);
    cluster.spawn(1);
    let mut client = cluster.resp_client(1);
    poll("the data", || (client.ask(["DBSIZE"]).text() == "130").then_some(()));
    for n in 0..10 {
        poll("a new key", || (client.ask(["SET", &format!("new{n}"), &value]).text() == "OK").then_some(()));
    }
}
