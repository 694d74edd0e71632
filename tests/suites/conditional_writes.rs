//! Tests the commands that compare the value of a key: DELEX, and SET with IFEQ or IFNE.

use quorate_tests::support::releases::wait_for_level;
use quorate_tests::support::{Cluster, poll};

/// Commands with their replies. Redis 8.8 gives the same ones.
const AS_IN_REDIS: &[(&str, &str)] = &[
    ("DELEX k", "0"),
    ("DELEX k IFEQ a", "0"),
    ("DELEX k IFNE a", "0"),
    ("SET k a IFEQ a", "(nil)"),
    ("SET k a IFEQ a GET", "(nil)"),
    ("EXISTS k", "0"),
    ("SET k a IFNE b", "+OK"),
    ("SET k b IFNE a", "(nil)"),
    ("SET k b IFNE a GET", "a"),
    ("SET k b IFEQ x", "(nil)"),
    ("SET k b IFEQ x GET", "a"),
    ("SET k b IFEQ a EX 1000", "+OK"),
    ("SET k c ifeq b KEEPTTL GET", "b"),
    ("SET k d IFNE b GET", "c"),
    ("TTL k", "-1"),
    ("DELEX k IFEQ x", "0"),
    ("DELEX k IFNE d", "0"),
    ("GET k", "d"),
    ("DELEX k ifeq d", "1"),
    ("SET k a", "+OK"),
    ("DELEX k IFNE b", "1"),
    ("SET k a", "+OK"),
    ("DELEX k", "1"),
    ("EXISTS k", "0"),
];

#[test]
fn values_are_compared_as_in_redis_and_every_node_sees_the_result() {
    let cluster = Cluster::start(3);
    let mut clients = [1, 2, 3].map(|node| cluster.client(node));
    for (at, (command, reply)) in AS_IN_REDIS.iter().enumerate() {
        assert_eq!(clients[at % 3].ask(command), *reply, "{command}");
        // These reads also put the key into each cache, from which the next write must remove it.
        let values = clients.each_mut().map(|client| client.ask("GET k"));
        assert!(values.iter().all(|value| *value == values[0]), "after {command}: {values:?}");
    }
    let client = &mut clients[0];
    for wrong in [
        "SET k e XX IFEQ d",
        "SET k e IFEQ d IFNE x",
        "SET k e IFEQ",
        "DELEX k IFEQ",
        "DELEX k WHAT d",
        "DELEX k IFEQ d IFNE x",
    ] {
        let reply = client.ask(wrong);
        assert!(reply.starts_with("-ERR syntax error") && reply.contains("usage"), "{wrong}: {reply}");
    }
    client.ask_all("MULTI\nSET k a\nSET k b IFEQ a\nDELEX k IFEQ a\nEXEC");
    assert_eq!(client.ask("GET k"), "b");
    let release = r#"EVAL "return redis.call('delex', KEYS[1], 'ifeq', ARGV[1])" 1 k"#;
    assert_eq!(["a", "b"].map(|owner| client.ask(&format!("{release} {owner}"))), ["0", "1"]);
    assert_eq!(client.ask("EXISTS k"), "0");
}

#[test]
fn a_comparison_is_refused_until_every_node_allows_level_2() {
    let mut cluster = Cluster::plan(3);
    let mut limited = cluster.command(1);
    limited.env("QUORATE_MAX_FEATURE_LEVEL", "1");
    cluster.spawn_with(1, limited);
    cluster.spawn(2);
    cluster.wait_ready(2);
    cluster.spawn(3);
    (1..=3).for_each(|node| cluster.wait_ready(node));
    let mut client = cluster.client(2);
    poll("a write", || (client.ask("SET k a") == "+OK").then_some(()));
    let script = r#"EVAL "return redis.call('delex', KEYS[1], 'ifeq', 'a')" 1 k"#;
    for command in ["DELEX k IFEQ a", "SET k b IFNE x", "MULTI\nDEL k\nSET k b IFEQ a\nEXEC", script] {
        let reply = client.ask_all(command);
        assert!(
            reply.contains("needs feature level 2") && reply.contains("upgrade node 1,"),
            "{command}: {reply}"
        );
        assert_eq!(client.ask("GET k"), "a", "{command}");
    }

    cluster.stop(1);
    cluster.spawn(1);
    wait_for_level(&cluster, 2, 3);
    poll("the write", || (client.ask("SET k b IFEQ a") == "+OK" || client.ask("GET k") == "b").then_some(()));
    assert_eq!(client.ask("DELEX k IFEQ b"), "1");
}
