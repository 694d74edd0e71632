//! Tests `--lease-reads off`. The simulator checks it with clocks that stand still.

use quorate_tests::support::Cluster;
use quorate_tests::support::metrics::metric_sum;

#[test]
fn without_lease_reads_each_read_needs_a_majority() {
    let mut cluster = Cluster::plan(3);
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
