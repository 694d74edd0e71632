//! Tests when a node may stop, when it has caught up, and its figures for metrics.

use quorate_engine::effect::Input;
use quorate_engine::engine::StopRisk;
use quorate_protocol::health::Impairment;
use quorate_protocol::id::NodeId;

use crate::simulated_cluster::{SimulatedCluster, set};

fn is_well(cluster: &SimulatedCluster) -> bool {
    let counts = cluster.nodes.values().map(|engine| engine.metrics());
    counts.into_iter().all(|counts| counts.is_caught_up && counts.stop_risk.is_none())
}

fn start() -> SimulatedCluster {
    let mut cluster = SimulatedCluster::new(3);
    cluster.run_until("a healthy cluster", is_well);
    cluster
}

fn cause(cluster: &SimulatedCluster, node: u64) -> Option<(u64, Impairment)> {
    match cluster.engine(node).metrics().stop_risk? {
        StopRisk::NoMajority(_, cause) => cause.map(|(node, impairment)| (node.0, impairment)),
        _ => None,
    }
}

#[test]
fn a_full_or_stopping_node_forbids_other_stops_but_has_caught_up() {
    for (input, impairment) in
        [(Input::DiskSpace(0), Impairment::FullDisk), (Input::Resign, Impairment::Stopping)]
    {
        let mut cluster = start();
        cluster.post(3, input);
        cluster.run_until("the refusal", |cluster| cause(cluster, 2) == Some((3, impairment)));
        assert!(cluster.engine(3).metrics().is_caught_up);
        cluster.run_until("the permission", |cluster| cluster.engine(3).metrics().stop_risk.is_none());
    }
}

#[test]
fn a_replica_that_lacks_one_old_entry_has_not_caught_up() {
    let mut cluster = start();
    cluster.suspended_commits.insert(NodeId(3));
    cluster.submit_next(1, vec![set("k", "v")]);
    cluster.run_until("the lag", |cluster| !cluster.engine(3).metrics().is_caught_up);
    cluster.run(200);
    assert_eq!(cause(&cluster, 2), Some((3, Impairment::SlowDisk)));
    let health = cluster.engine(1).health(cluster.now.mono);
    assert!(health.shards[0].lag_entries > Some(0), "{health:?}");
    assert_eq!(cluster.engine(2).health(cluster.now.mono).shards[0].lag_entries, None);
    cluster.resume_commits();
    cluster.run_until("the recovery", is_well);
}

#[test]
fn the_loss_of_the_majority_shows_within_two_seconds_and_an_election_does_not() {
    let mut cluster = start();
    let changes =
        |cluster: &SimulatedCluster| cluster.engine(2).health(cluster.now.mono).shards[0].leader_changes;
    let before = changes(&cluster);
    cluster.cut_off.insert(NodeId(1));
    for _ in 0..99 {
        cluster.run(1);
        assert!((2..=3).all(|node| cluster.engine(node).metrics().reaches_leader));
    }
    assert!(!cluster.engine(1).metrics().reaches_leader);
    assert!(cluster.engine(1).health(cluster.now.mono).shards.iter().all(|shard| !shard.has_leader));
    assert_eq!(cluster.engine(2).health(cluster.now.mono).peers, [(NodeId(1), false), (NodeId(3), true)]);
    assert!(changes(&cluster) > before);
}
