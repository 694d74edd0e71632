//! Tests that a busy leader sends entries at once only to the followers that its commits need.

use quorate_engine::effect::Input;
use quorate_protocol::id::NodeId;
use quorate_protocol::op::shard_of;
use quorate_protocol::reply::Reply;

use crate::simulated_cluster::{SimulatedCluster, set};

/// Starts a cluster, and returns it with the leader of the key `k`.
fn start() -> (SimulatedCluster, u64) {
    let mut cluster = SimulatedCluster::new(3);
    cluster.run(40);
    cluster.run_some(usize::MAX);
    let report = cluster.engine(1).report().into_iter().find(|report| report.shard == shard_of(b"k", 16));
    let leader = report.and_then(|report| report.leader).expect("the shard has a leader");
    (cluster, leader.0)
}

/// Sends writes together, and returns the number of the last one. No time passes.
fn write(cluster: &mut SimulatedCluster, leader: u64, count: u64) -> u64 {
    let first = cluster.submit_next(leader, (0..count).map(|_| set("k", "v")).collect());
    cluster.run_some(usize::MAX);
    first + count - 1
}

/// The followers that have the leader's whole log on their disks.
fn up_to_date(cluster: &SimulatedCluster, leader: u64) -> Vec<u64> {
    let length = |node| cluster.disks[&NodeId(node)].entries[&shard_of(b"k", 16)].len();
    (1..=3).filter(|node| *node != leader && length(*node) == length(leader)).collect()
}

fn reach_deadline(cluster: &mut SimulatedCluster, leader: u64) {
    let deadline = cluster.engine(leader).deadline().expect("an append is delayed");
    assert!(deadline <= cluster.now.mono + 4000);
    cluster.now.mono = deadline;
    cluster.post(leader, Input::EndOfTurn);
    cluster.run_some(usize::MAX);
}

#[test]
fn only_a_busy_leader_delays_the_entries_for_one_follower() {
    let (mut cluster, leader) = start();
    write(&mut cluster, leader, 1);
    assert_eq!(up_to_date(&cluster, leader).len(), 2);
    let last = write(&mut cluster, leader, 20);
    assert_eq!(cluster.answer(leader, last), Some(Reply::OK));
    assert_eq!(up_to_date(&cluster, leader).len(), 1);
    reach_deadline(&mut cluster, leader);
    assert_eq!(up_to_date(&cluster, leader).len(), 2);
    assert_eq!(cluster.engine(leader).deadline(), None);
}

#[test]
fn the_failure_of_the_fast_follower_delays_commits_only_once() {
    let (mut cluster, leader) = start();
    write(&mut cluster, leader, 20);
    cluster.cut_off.insert(NodeId(up_to_date(&cluster, leader)[0]));
    let last = write(&mut cluster, leader, 20);
    assert_eq!(cluster.answer(leader, last), None, "only the leader has the entry");
    reach_deadline(&mut cluster, leader);
    assert_eq!(cluster.answer(leader, last), Some(Reply::OK));
    let last = write(&mut cluster, leader, 20);
    assert_eq!(cluster.answer(leader, last), Some(Reply::OK));
}
