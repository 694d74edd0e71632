//! Tests the metrics of real nodes, and that docs/operating/monitoring.md explains all of them.

use quorate_tests::support::metrics::{metric, metric_sum, metrics};
use quorate_tests::support::{Client, Cluster, poll};

#[test]
fn metrics_follow_the_work_of_the_cluster() {
    let cluster = Cluster::start_sharded(3);
    let mut connections: Vec<Client> = (1..=3).map(|node| cluster.client(node)).collect();
    poll("a leader for each shard", || (metric_sum(&cluster, "quorate_leader_shards") == 16).then_some(()));
    assert!(metric_sum(&cluster, "quorate_elections_won_total") >= 16);
    let names = ["hits_total", "misses_total", "invalidations_sent_total", "invalidations_received_total"];
    let before = names.map(|name| metric_sum(&cluster, &format!("quorate_cache_{name}")));
    let (commits, applied) = (
        metric_sum(&cluster, "quorate_journal_commits_total"),
        metric_sum(&cluster, "quorate_applied_entries"),
    );
    assert_eq!(connections[0].ask("SET k one"), "+OK");
    for connection in &mut connections {
        poll("the new value", || (connection.ask("GET k") == "one").then_some(()));
        poll("a cache hit", || {
            connection.ask("GET k");
            (metric_sum(&cluster, "quorate_cache_hits_total") > before[0]).then_some(())
        });
    }
    poll("two nodes that share the line", || {
        connections.iter_mut().for_each(|connection| drop(connection.ask("GET k")));
        (metric_sum(&cluster, "quorate_cache_lines{state=\"S\"}") >= 2).then_some(())
    });
    assert_eq!(connections[1].ask("SET k two"), "+OK");
    poll("new values of all cache metrics", || {
        let after = names.map(|name| metric_sum(&cluster, &format!("quorate_cache_{name}")));
        before.iter().zip(after).all(|(before, after)| after > *before).then_some(())
    });
    poll("the key and the log entries on all replicas", || {
        let moved = metric_sum(&cluster, "quorate_journal_commits_total") >= commits + 2
            && metric_sum(&cluster, "quorate_applied_entries") >= applied + 6;
        (moved && metric_sum(&cluster, "quorate_store_keys") == 3).then_some(())
    });
    assert_eq!(metric_sum(&cluster, "quorate_store_bytes"), 3 * (104 + 1 + 3));
    assert!(metric(&cluster, 1, "quorate_connections") >= 1);
    let text = metrics(&cluster, 1);
    assert!(
        text.contains("# HELP quorate_cache_hits GET requests answered from the cache of this node"),
        "{text}"
    );
    assert!(text.contains("# TYPE quorate_cache_hits counter") && text.ends_with("# EOF\n"), "{text}");
    // docs/operating/monitoring.md must explain every metric, except for the aliases.
    let manual = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operating/monitoring.md");
    let manual = std::fs::read_to_string(manual).expect("docs/operating/monitoring.md");
    for name in text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()) {
        let is_alias = text.contains(&format!("# HELP {name} Deprecated"));
        assert!(
            is_alias || manual.contains(&format!("`{name}")),
            "docs/operating/monitoring.md does not explain {name}"
        );
    }
}
