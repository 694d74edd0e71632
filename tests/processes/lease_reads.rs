//! Tests the settings for leases. The simulator checks them with clocks that stand still.

use quorate_harness::metrics::{metric_sum, metrics};
use quorate_harness::{Cluster, poll};

#[test]
fn without_lease_reads_each_read_needs_a_majority() {
    let mut cluster = Cluster::plan(3).with_default_timing();
    cluster.flags = vec!["--lease-reads", "off"];
    cluster.spawn_all();
    assert_eq!(cluster.client(1).ask("SET k v"), "+OK");
    for id in [1, 2, 3, 1, 2, 3] {
        assert_eq!(cluster.client(id).ask("GET k"), "v");
    }
    assert_eq!(metric_sum(&cluster, "quorate_cache_hits_total"), 0);

    let leader = cluster.leader(1);
    let mut client = cluster.client(leader);
    (1..=3).filter(|id| *id != leader).for_each(|id| cluster.kill(id));
    let reply = client.ask("GET k");
    assert!(reply.starts_with("-CLUSTERDOWN"), "the leader has answered from its lease: {reply}");
}

#[test]
fn the_election_timeout_has_a_lower_bound_that_outlasts_a_restart() {
    let mut cluster = Cluster::plan(3);
    cluster.election_timeout = Some("1.5s");
    cluster.spawn_all();
    poll("the round trips", || {
        let text = metrics(&cluster, 1);
        (text.matches("quorate_peer_round_trip_seconds{").count() == 2).then_some(())
    });
    assert_eq!(cluster.client(1).ask("SET k v"), "+OK");
    let status = cluster.client(1).ask_all("STATUS");
    assert!(status.contains("election_timeout_ms: 1500"), "{status}");
    assert_eq!(status.matches("round_trip_us").count(), 2, "{status}");

    cluster.kill(1);
    cluster.election_timeout = None;
    cluster.spawn(1);
    poll("the fall of the stored timeout", || {
        cluster.log(1).contains("the election timeout is now 240 ms").then_some(())
    });
}
