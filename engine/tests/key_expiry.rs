//! Tests that a key expires by the time in the log entries, not by the clock of the leader.
//!
//! If a leader used its own clock, a key that has expired for one reader could exist again for the
//! next reader. The reason is that a new leader continues from the time of the last log entry,
//! which can be earlier than the clock of the former leader.

use crate::simulated_cluster::{SimulatedCluster, get};
use quorate_engine::consensus::Role;
use quorate_engine::deliberate_bugs::{ActiveBug, Bug};
use quorate_protocol::op::{Expiry, Moment, Op, Set, When, shard_of};
use quorate_protocol::reply::Reply;

/// Lets a key expire on a leader that cannot commit log entries any more, but may still answer
/// reads, because it has its leader lease. Then reads the key. Returns the reply, or `None` if the
/// leader sends none.
fn read_expired_key(bug: ActiveBug) -> Option<Reply> {
    let mut cluster = SimulatedCluster::new(3);
    cluster.bug = bug;
    (1..=3).for_each(|node| cluster.start(node));
    cluster.run(100);
    let leads = |node: &u64| {
        let reports = cluster.engine(*node).report();
        reports.iter().any(|report| report.shard == shard_of(b"k", 16) && report.role == Role::Leader)
    };
    let leader = (1..=3).find(leads).expect("the shard has a leader");
    let expiry = Expiry::After(50);
    let set = Set { key: "k".into(), value: "v".into(), when: When::Always, expiry, get: false };
    let set = cluster.submit_next(leader, vec![Op::Set(set)]);
    cluster.run(1);
    assert_eq!(cluster.answer(leader, set), Some(Reply::OK));
    cluster.cut_off.insert(quorate_protocol::id::NodeId(leader));
    cluster.run(4);
    let read = cluster.submit_next(leader, vec![get("k")]);
    cluster.run(1);
    cluster.answer(leader, read)
}

#[test]
fn a_key_expires_by_the_time_of_the_log() {
    assert_eq!(read_expired_key(ActiveBug::default()), None, "the read waits for the log");
    assert_eq!(read_expired_key(ActiveBug(Some(Bug::ExpiredByClock))), Some(Reply::Nil));
}

/// A restored cluster starts in the same way: with the wall clock of long ago in its state.
#[test]
fn no_read_after_a_start_finds_a_key_whose_unix_time_has_passed() {
    let mut cluster = SimulatedCluster::new(3);
    cluster.run(100);
    let expiry = Expiry::At(Moment::Unix(60_000));
    let set = Set { key: "k".into(), value: "v".into(), when: When::Always, expiry, get: false };
    let set = cluster.submit_next(1, vec![Op::Set(set)]);
    cluster.run(10);
    assert_eq!(cluster.answer(1, set), Some(Reply::OK));
    cluster.now.wall += 60_000;
    (1..=3).for_each(|node| cluster.start(node));
    let reads = [1, 2, 3].map(|node| (node, cluster.submit_next(node, vec![get("k")])));
    cluster.run(100);
    assert_eq!(reads.map(|(node, read)| cluster.answer(node, read)), [const { Some(Reply::Nil) }; 3]);
}
