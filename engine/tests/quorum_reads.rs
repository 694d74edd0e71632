//! Tests that without lease reads, a leader whose clock has stood still returns no old value.

use quorate_engine::deliberate_bugs::{ActiveBug, Bug};
use quorate_protocol::id::NodeId;
use quorate_protocol::reply::Reply;

use crate::simulated_cluster::{SimulatedCluster, get, set};

/// Suspends the leader's machine until its successor has changed a key. Returns the reply to a read
/// on that machine, which has not heard of the others yet.
fn read_after_suspension(bug: Option<Bug>) -> Option<Reply> {
    let mut cluster = SimulatedCluster::new(3);
    (cluster.bug, cluster.shards, cluster.quorum_reads) = (ActiveBug(bug), 1, true);
    (1..=3).for_each(|node| cluster.start(node));
    cluster.run(50);
    assert!(cluster.is_led_by(&[1]));
    write(&mut cluster, 1, "old");

    let stopped_clock = cluster.now;
    let suspended = cluster.nodes.remove(&NodeId(1)).expect("the node runs");
    cluster.run_until("a successor", |cluster| cluster.is_led_by(&[2, 3]));
    write(&mut cluster, 2, "new");

    // The nodes share one clock, so the others must not run when it goes back.
    cluster.inbox.clear();
    cluster.nodes = [(NodeId(1), suspended)].into();
    cluster.now = stopped_clock;
    let read = cluster.submit_next(1, vec![get("k")]);
    cluster.run(2);
    cluster.answer(1, read)
}

fn write(cluster: &mut SimulatedCluster, node: u64, value: &str) {
    let request = cluster.submit_next(node, vec![set("k", value)]);
    cluster.run_until("the reply", |cluster| cluster.answer(node, request).is_some());
    assert_eq!(cluster.answer(node, request), Some(Reply::OK));
}

#[test]
fn a_leader_whose_clock_has_stood_still_waits_for_a_majority() {
    assert_eq!(read_after_suspension(None), None);
    assert_eq!(read_after_suspension(Some(Bug::LeaseReadsKept)), Some(Reply::text("old")));
}
