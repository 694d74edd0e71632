//! Tests how the feature level of a cluster is chosen and rises, and what levels have added.

use quorate_engine::command_batch::Batch;
use quorate_engine::engine::InitialQuorum;
use quorate_engine::journal::COMMANDS;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_thread_cluster::{Client, Setup, ThreadCluster};

use crate::fields::ask_values;

const FLOOR: u16 = FeatureLevel::FLOOR.0;
const NEWEST: u16 = FeatureLevel::NEWEST.0;

fn numbers(cluster: &mut ThreadCluster, node: u64, command: &str, name: &str) -> Vec<Option<u16>> {
    let client = cluster.connect(node);
    ask_values(cluster, client, command, name).iter().map(|text| text.parse().ok()).collect()
}

/// Plans three nodes, of which two can form the cluster.
fn plan_with_late_founder(shards: u16) -> ThreadCluster {
    let mut cluster = ThreadCluster::plan(Setup::new(3, shards));
    (1..=3).for_each(|node| cluster.config(node).initial_quorum = InitialQuorum::Majority);
    cluster
}

/// Waits until a node and its four replicas have `level`, and it knows these levels of the members.
fn wait_for_levels(cluster: &mut ThreadCluster, node: u64, level: u16, reported: [Option<u16>; 3]) {
    cluster.poll("the levels", |cluster| {
        let has_level = numbers(cluster, node, "STATUS", "level") == [Some(level); 5];
        (has_level && numbers(cluster, node, "MEMBERS", "reported_level") == reported).then_some(())
    });
}

#[test]
fn a_new_cluster_logs_no_command_below_the_newest_level_although_a_founder_is_absent() {
    let mut cluster = plan_with_late_founder(4);
    cluster.start_node(1);
    cluster.start_node(2);
    let client = cluster.connect(1);
    for key in 0..20 {
        cluster.poll("a write", |cluster| {
            (cluster.ask_last(client, &format!("SET k{key} v")) == "OK").then_some(())
        });
    }
    wait_for_levels(&mut cluster, 2, NEWEST, [Some(NEWEST), Some(NEWEST), None]);
    assert_eq!(cluster.metric::<u16>(1, "quorate_feature_level"), NEWEST);
    cluster.stop(1);
    let logs = cluster.entries(1);
    assert_eq!(logs.len(), 4);
    let commands = logs.values().flatten().filter(|entry| entry.kind == COMMANDS);
    assert_eq!(commands.filter_map(|entry| Batch::level_of(&entry.data)).min(), Some(FeatureLevel::NEWEST));
}

#[test]
fn the_level_rises_when_the_last_member_allows_it_and_never_falls() {
    let cluster = &mut plan_with_late_founder(4);
    let start_first = |cluster: &mut ThreadCluster, level| {
        cluster.config(1).max_level = FeatureLevel(level);
        cluster.start_node(1);
    };
    // Node 2 is the only other founder that runs, so the first leader learns of the limit.
    start_first(cluster, FLOOR);
    cluster.start_node(2);
    cluster.wait_ready();
    cluster.start_node(3);
    let limited = [FLOOR, NEWEST, NEWEST].map(Some);
    wait_for_levels(cluster, 2, FLOOR, limited);

    cluster.stop(1);
    let client = cluster.connect(2);
    assert_eq!(cluster.ask_last(client, "SET k v"), "OK");
    // The report of node 1 outlasts its session.
    cluster.run_for(15_000_000);
    wait_for_levels(cluster, 2, FLOOR, limited);

    start_first(cluster, NEWEST);
    (1..=3).for_each(|node| wait_for_levels(cluster, node, NEWEST, [Some(NEWEST); 3]));

    cluster.stop(1);
    start_first(cluster, FLOOR);
    cluster.wait_ready();
    let reported = numbers(cluster, 1, "STATUS", "reported_level");
    assert_eq!(reported, [Some(NEWEST)], "the operator must not see a way back");
    assert!(cluster.log(1).contains(&format!("--max-feature-level {FLOOR} has no effect")));
    let client = cluster.connect(1);
    assert_eq!(cluster.ask_last(client, "GET k"), "v");
}

fn messages(cluster: &mut ThreadCluster, client: Client, topic: &str) -> u64 {
    let counts = ask_values(cluster, client, &format!("QINFO {topic}"), "messages");
    counts.first().map_or(0, |count| count.parse().expect("a number"))
}

fn make_dead_letters(cluster: &mut ThreadCluster, client: Client) {
    assert_eq!(cluster.ask_inline(client, "QSET t MAXDELIVER 1"), "+OK");
    let publishes: String = (0..1000).map(|n| format!("PUB t m{n}\n")).collect();
    cluster.ask_inline(client, &format!("{publishes}FETCH t COUNT 1000 LEASE 1ms DETACHED"));
    cluster.poll("the dead letters", |cluster| (messages(cluster, client, "t.dlq") == 1000).then_some(()));
}

#[test]
fn every_dead_letter_that_redrive_counts_has_arrived_for_the_next_command() {
    let cluster = &mut ThreadCluster::start(Setup::new(3, 1));
    let (client, other) = (cluster.connect(1), cluster.connect(2));
    for (next, reply) in
        [("QDEL t.dlq", "0"), ("PURGE t.dlq", "0"), ("FETCH t.dlq", "nil"), ("REDRIVE t.dlq", "0")]
    {
        make_dead_letters(cluster, client);
        // As `printf … | nc -N` does, the client sends both commands and closes its side.
        let pipeline = cluster.connect(3);
        cluster.send(pipeline, &format!("REDRIVE t.dlq; {next}"));
        cluster.close(pipeline);
        assert_eq!([(); 2].map(|()| cluster.read(pipeline).text()), ["1000", reply], "{next}");
        assert_eq!(cluster.ask_inline(other, "QDEL t"), "1000", "after {next}");
    }

    // A deletion by another client takes effect before the REDRIVE or after it.
    for (redriver_node, deleter_node, deleted) in [(1, 2, 0), (2, 1, 1000)] {
        cluster.wait_for_preferred_leaders();
        make_dead_letters(cluster, client);
        let (redriver, deleter) = (cluster.connect(redriver_node), cluster.connect(deleter_node));
        cluster.send(redriver, "REDRIVE t.dlq");
        assert_eq!(cluster.ask_last(deleter, "QDEL t.dlq"), deleted.to_string());
        assert_eq!(cluster.read(redriver).text(), (1000 - deleted).to_string());
        assert_eq!(messages(cluster, other, "t"), 1000 - deleted);
        cluster.ask_inline(other, "QDEL t");
    }
}

#[test]
fn a_client_can_keep_the_cursor_of_scan_in_a_double() {
    let mut cluster = ThreadCluster::start(Setup::new(1, 64));
    let client = cluster.connect(1);
    let pairs: String = (0..500).map(|n| format!(" key{n} v")).collect();
    assert_eq!(cluster.ask_last(client, &format!("MSET{pairs}")), "OK");
    let (mut cursor, mut keys) = (0.0, 0);
    while cursor != 0.0 || keys == 0 {
        let page = cluster.ask_last(client, &format!("SCAN {cursor} COUNT 3"));
        let number = page.split(' ').next().expect("a cursor");
        assert!(number.parse::<u64>().is_ok_and(|number| number < 1 << 53), "{page}");
        cursor = number.parse::<f64>().expect("a number");
        keys += page.matches("key").count();
    }
    assert_eq!(keys, 500);
}

#[test]
fn a_new_node_has_the_floor_at_once_and_tells_libraries_to_wait_for_the_level() {
    let mut cluster = plan_with_late_founder(1);
    cluster.start_node(3);
    let early = cluster.connect(3);
    assert_eq!(cluster.ask_last(early, &format!("CLIENT LEVEL {FLOOR}")), "OK");
    let needs_newest = format!("CLIENT LEVEL {NEWEST}");
    assert!(cluster.ask_last(early, &needs_newest).starts_with("-LOADING"));
    cluster.start_node(1);
    cluster.poll("the level", |cluster| {
        let reply = cluster.ask_last(early, &needs_newest);
        assert!(reply == "OK" || reply.starts_with("-LOADING"), "{reply}");
        (reply == "OK").then_some(())
    });
}
