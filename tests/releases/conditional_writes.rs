//! Tests DELEX, and SET with IFEQ or IFNE, during an upgrade. `replies/keys.txt` has their replies.

use quorate_harness::releases::wait_for_level;
use quorate_harness::{Cluster, poll};
use quorate_protocol::feature_level::FeatureLevel;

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
    wait_for_level(&cluster, 2, FeatureLevel::NEWEST.0.into());
    poll("the write", || (client.ask("SET k b IFEQ a") == "+OK" || client.ask("GET k") == "b").then_some(()));
    assert_eq!(client.ask("DELEX k IFEQ b"), "1");
}
