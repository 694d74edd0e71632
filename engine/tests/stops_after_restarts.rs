//! Tests that no node may stop while the replicas of a restarted node are lost.

use quorate_engine::deliberate_bugs::{ActiveBug, Bug};
use quorate_engine::journal::Standing;
use quorate_protocol::id::NodeId;
use quorate_protocol::reply::Reply;

use crate::simulated_cluster::{Disk, SimulatedCluster, set};

fn can_stop(cluster: &SimulatedCluster, node: u64) -> bool {
    cluster.engine(node).metrics().stop_risk.is_none()
}

fn damage_that_a_start_finds(disk: &mut Disk) {
    disk.rows.values_mut().for_each(|record| record.standing = Standing::Lost);
    disk.entries.clear();
}

fn damage_that_only_the_leader_finds(disk: &mut Disk) {
    disk.entries.values_mut().for_each(|log| drop(log.pop()));
}

/// Restarts the follower with a damaged disk, and kills the leader as soon as it may stop.
fn writes_go_on(bug: Option<Bug>, damage: fn(&mut Disk), down_ticks: u64) -> bool {
    let mut cluster = SimulatedCluster::new(3);
    (cluster.bug, cluster.shards) = (ActiveBug(bug), 1);
    (1..=3).for_each(|node| cluster.start(node));
    cluster.run(100);
    assert!((1..=3).all(|node| can_stop(&cluster, node)));
    let leads = |node: &u64| cluster.engine(*node).health(cluster.now.mono).shards[0].lag_entries.is_some();
    let leader = (1..=3).find(leads).expect("a leader");
    let (damaged, survivor) = (1 + leader % 3, 1 + (leader + 1) % 3);

    cluster.kill(damaged);
    damage(cluster.disks.get_mut(&NodeId(damaged)).expect("a disk"));
    cluster.run(down_ticks);
    cluster.start(damaged);
    while !can_stop(&cluster, leader) {
        assert!(cluster.now.mono < 60_000_000, "the leader can never stop");
        cluster.run_one();
    }
    cluster.kill(leader);
    cluster.run(100);
    let write = cluster.submit_next(survivor, vec![set("k", "v")]);
    cluster.run(10);
    cluster.answer(survivor, write) == Some(Reply::OK)
}

#[test]
fn a_restarted_node_counts_only_after_its_replica_has_answered_again() {
    for damage in [damage_that_a_start_finds, damage_that_only_the_leader_finds] {
        let failure = |bug| [25, 21, 1, 37].into_iter().find(|ticks| !writes_go_on(bug, damage, *ticks));
        assert_eq!(failure(None), None);
        assert_ne!(failure(Some(Bug::StopReliesOnOldAnswers)), None);
    }
}
