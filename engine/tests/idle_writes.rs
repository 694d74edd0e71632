//! Tests that a cluster without commands writes little, and that no client notices why.

use std::collections::{BTreeMap, BTreeSet};

use quorate_engine::journal::BLOCK;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{NodeId, ShardId};
use quorate_protocol::reply::Reply;

use crate::client_sessions::{SECOND, open, start};
use crate::simulated_cluster::{SimulatedCluster, op};

/// Returns the reply to the last command, and the ticks that have passed until then.
fn ask(cluster: &mut SimulatedCluster, node: u64, lines: &[impl AsRef<str>]) -> (Reply, u64) {
    let first = cluster.submit_next(node, lines.iter().map(|line| op(line.as_ref())).collect());
    for ticks in 0..10 * SECOND {
        cluster.run(1);
        if let Some(reply) = cluster.answer(node, first + lines.len() as u64 - 1) {
            assert!(reply.failure().is_none(), "{reply:?}");
            return (reply, ticks);
        }
    }
    panic!("no reply");
}

/// Measures the journal of node 1 for 10 s. In each tick, the entries of each leading node count as
/// one commit, and a frontier follows them.
fn megabytes_per_day(cluster: &mut SimulatedCluster) -> u64 {
    cluster.run(5 * SECOND);
    let logs = &cluster.disks[&NodeId(1)].entries;
    let mut lengths: BTreeMap<ShardId, usize> = logs.iter().map(|(shard, log)| (*shard, log.len())).collect();
    let mut blocks = 0;
    for _ in 0..10 * SECOND {
        cluster.run(1);
        let (mut writers, mut bytes) = (BTreeSet::new(), 0);
        for (shard, log) in &cluster.disks[&NodeId(1)].entries {
            for entry in &log[lengths.insert(*shard, log.len()).unwrap_or(0)..] {
                writers.extend(cluster.leaders()[shard.slot()].map(|(node, _)| node));
                bytes += 40 + entry.data.len() as u64;
            }
        }
        blocks += writers.len() as u64 + u64::from(bytes > 0) + bytes / BLOCK;
    }
    blocks * BLOCK * 8640 / 1_000_000
}

/// One commit and one frontier each second.
const LEAST_MEGABYTES: u64 = 707;

#[test]
fn connected_clients_cause_no_writes() {
    let mut cluster = start(1, FeatureLevel::NEWEST);
    assert_eq!(megabytes_per_day(&mut cluster), LEAST_MEGABYTES);
    (1..=3).for_each(|node| _ = open(&mut cluster, node, 10..3350));
    assert_eq!(megabytes_per_day(&mut cluster), LEAST_MEGABYTES);
}

#[test]
fn the_shards_of_a_node_share_their_commits() {
    let mut cluster = start(16, FeatureLevel::NEWEST);
    for n in 0..150 {
        ask(&mut cluster, 1 + n % 3, &[format!("LOCK l{n} TTL 600000")]);
    }
    let megabytes = megabytes_per_day(&mut cluster);
    assert!((LEAST_MEGABYTES..1500).contains(&megabytes), "{megabytes} MB");
}

#[test]
fn expiring_keys_messages_and_ids_cause_no_further_commits() {
    let mut cluster = start(1, FeatureLevel::NEWEST);
    ask(&mut cluster, 1, &["QSET mail DEDUP 16000"]);
    cluster.submit_next(2, vec![op("GETV absent AFTER 0 WAIT 60000")]);
    for tick in 0..16 * SECOND {
        let lines = |n| [format!("SET k{n} v PX 16000"), format!("PUB mail x ID i{n} TTL 16000")];
        ask(&mut cluster, 1, &[lines(2 * tick), lines(2 * tick + 1)].concat());
    }
    assert_eq!(megabytes_per_day(&mut cluster), LEAST_MEGABYTES);
}

/// Returns a cluster that has just written its regular entry.
fn at_whole_second() -> SimulatedCluster {
    let mut cluster = start(1, FeatureLevel::NEWEST);
    cluster.run_until("a whole second", |cluster| cluster.now.wall % 1000 == 20);
    cluster
}

#[test]
fn the_first_command_after_a_pause_sees_nothing_that_has_expired() {
    let after_pause = |line: &str| {
        let mut cluster = at_whole_second();
        ask(&mut cluster, 1, &["QSET mail DEDUP 300", "SET k v PX 300"]);
        let lines: Vec<String> = (0..700).map(|n| format!("PUB mail x ID i{n:03} TTL 300")).collect();
        let (last_id, _) = ask(&mut cluster, 1, &lines);
        cluster.run(SECOND / 2);
        let (reply, ticks) = ask(&mut cluster, 2, &[line]);
        assert_eq!(ticks, 0, "{line}");
        (reply, last_id)
    };
    assert_eq!(after_pause("GET k").0, Reply::Nil);
    assert_eq!(after_pause("DBSIZE").0, Reply::Int(0));
    assert_eq!(after_pause("KEYS *").0, Reply::Array(Vec::new()));
    assert_eq!(after_pause("PEEK mail").0, Reply::Array(Vec::new()));
    assert_eq!(after_pause("PURGE mail").0, Reply::Int(0));
    let (id, last_id) = after_pause("PUB mail x ID i699");
    assert_ne!(id, last_id);
}

#[test]
fn a_timer_that_a_client_waits_for_is_on_time() {
    let cases: [(&[&str], &str); 5] = [
        (&["SET k v PX 400", "GETV k"], "GETV k AFTER VERSION WAIT 5000"),
        (&["LOCK l TTL 400"], "LOCK l WAIT 5000"),
        (&["PUB mail x DELAY 400"], "FETCH mail BLOCK 5000"),
        (&["QSET mail ONEXPIRY DEAD", "PUB mail x TTL 400"], "FETCH mail.dlq BLOCK 5000"),
        (&["DEL k"], "FETCH mail BLOCK 380"),
    ];
    for (setup, wait) in cases {
        let mut cluster = at_whole_second();
        ask(&mut cluster, 1, &["SET other v PX 200", "PUB others x TTL 200"]);
        let mut wait = wait.to_owned();
        if let (Reply::Array(values), _) = ask(&mut cluster, 1, setup)
            && let [_, Reply::Int(version), _] = values[..]
        {
            wait = wait.replace("VERSION", &version.to_string());
        }
        assert_eq!(ask(&mut cluster, 2, &[&wait]).1, 20, "{wait}");
    }
}
