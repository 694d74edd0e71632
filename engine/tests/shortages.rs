//! Tests of shards whose nodes are short of disk space or memory.

use crate::simulated_cluster::{SimulatedCluster, get, op, set};
use quorate_engine::deliberate_bugs::ActiveBug;
use quorate_engine::effect::{Input, NodeCommand, NodeMemory};
use quorate_engine::engine::Shortage;
use quorate_engine::journal::File;
use quorate_protocol::id::{NodeId, ShardId};
use quorate_protocol::op::{Commands, Fetch, Multi, Op, Pub, shard_of};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::wire::Added;

const LITTLE_SPACE_BYTES: u64 = 16 << 20;
/// With so little disk space, a node keeps no log for an absent one, which then needs a snapshot.
const NO_SPACE_FOR_LOG_BYTES: u64 = 150 << 20;
const CAPACITY_BYTES: u64 = 4 << 20;

/// The shard of all keys and topics in these tests.
fn shard() -> ShardId {
    shard_of(b"{a}", 16)
}

/// Returns a cluster with some data, the leader of this data, and its two followers.
fn cluster(evicts: bool) -> (SimulatedCluster, u64, [u64; 2]) {
    let mut cluster = SimulatedCluster::with_bounds(3, 1 << 20, (u64::MAX, evicts));
    cluster.run(150);
    for op in [set("{a}old", "value"), publish()] {
        assert_eq!(code(&mut cluster, 1, op), None);
    }
    let report = cluster.engine(1).report()[shard().slot()];
    let leader = report.leader.expect("the shard has a leader").0;
    (cluster, leader, [leader % 3 + 1, (leader + 1) % 3 + 1])
}

fn publish() -> Op {
    Op::Pub(Pub::new("{a}jobs", "job").into())
}

fn fetch() -> Op {
    Op::Fetch(Fetch::new("{a}jobs", 1))
}

fn reply(cluster: &mut SimulatedCluster, node: u64, id: u64) -> Reply {
    cluster.run_until("a reply", |cluster| cluster.answer(node, id).is_some());
    cluster.answer(node, id).expect("the reply has arrived")
}

fn code(cluster: &mut SimulatedCluster, node: u64, op: Op) -> Option<Code> {
    let id = cluster.submit_next(node, vec![op]);
    reply(cluster, node, id).failure().map(|failure| failure.code)
}

fn set_memory(cluster: &mut SimulatedCluster, node: u64, free_bytes: u64, is_exhausted: bool) {
    cluster.post(node, Input::Memory(NodeMemory { free_bytes, is_exhausted, ..full_by(0) }));
    cluster.run(3);
}

fn full_by(excess_bytes: u64) -> NodeMemory {
    let excess_bytes = Added(Some(excess_bytes));
    NodeMemory { capacity_bytes: CAPACITY_BYTES, free_bytes: 0, excess_bytes, is_exhausted: false }
}

/// Writes up to `count` values of 50,000 bytes, and returns how many are accepted.
fn write(cluster: &mut SimulatedCluster, node: u64, count: usize) -> usize {
    let mut accept = |n: &usize| {
        cluster.run(1);
        code(cluster, node, set(&format!("{{a}}{n}"), &"v".repeat(50_000))).is_none()
    };
    (0..count).take_while(&mut accept).count()
}

fn snapshot_bytes(cluster: &SimulatedCluster, node: u64) -> usize {
    let disk = &cluster.disks[&NodeId(node)];
    disk.files.get(&File::Snapshot(shard(), disk.rows[&shard()].snapshot.0)).map_or(0, Vec::len)
}

#[test]
fn the_leader_admits_by_the_memory_of_a_follower() {
    let (mut cluster, leader, [small, _]) = cluster(false);
    // A FETCH that finds no message needs no memory.
    assert_eq!([publish(), publish()].map(|op| code(&mut cluster, leader, op)), [None; 2]);
    set_memory(&mut cluster, small, 0, false);
    assert_eq!(cluster.engine(leader).shortage(), Some(Shortage::Memory(NodeId(small))));
    let mut codes = |ops: [Op; 5]| ops.map(|op| code(&mut cluster, leader, op));
    let ops =
        || [set("{a}new", "v"), publish(), set("{a}old", "other"), fetch(), Op::Del(vec!["{a}x".into()])];
    let oom = Some(Code::Oom);
    assert_eq!(codes(ops()), [oom, oom, None, None, None]);
    set_memory(&mut cluster, small, 0, true);
    assert_eq!(ops().map(|op| code(&mut cluster, leader, op)), [oom, oom, oom, oom, None]);
    assert_eq!(code(&mut cluster, small, get("{a}old")), None);
    set_memory(&mut cluster, small, CAPACITY_BYTES, false);
    assert_eq!(ops().map(|op| code(&mut cluster, leader, op)), [None; 5]);
}

#[test]
fn a_follower_that_fails_in_a_shortage_limits_its_shard_by_its_capacity() {
    let (mut cluster, leader, [small, _]) = cluster(false);
    set_memory(&mut cluster, small, 0, true);
    cluster.cut_off.insert(NodeId(small));
    cluster.run(120);
    let accepted = write(&mut cluster, leader, 200);
    assert!((60..=68).contains(&accepted), "{accepted} values of 50,000 bytes are accepted for 4 MiB");
}

#[test]
fn with_eviction_a_full_node_makes_room_for_keys() {
    let (mut cluster, leader, [small, _]) = cluster(true);
    assert_eq!(write(&mut cluster, leader, 20), 20);
    set_memory(&mut cluster, small, 0, false);
    let before = cluster.engine(leader).metrics().store_bytes;
    assert_eq!(code(&mut cluster, leader, set("{a}new", &"v".repeat(100_000))), None);
    let after = cluster.engine(leader).metrics().store_bytes;
    assert!(after <= before - 100_000 && after > before / 2, "{before} bytes have become {after}");
}

#[test]
fn with_eviction_a_write_waits_a_limited_time_for_an_exhausted_node() {
    for (recovers, expected) in [(true, None), (false, Some(Code::Oom))] {
        let (mut cluster, leader, [small, _]) = cluster(true);
        assert_eq!(write(&mut cluster, leader, 60), 60);
        set_memory(&mut cluster, small, 0, true);
        let id = cluster.submit_next(leader, vec![set("{a}new", &"v".repeat(100_000))]);
        cluster.run(3);
        assert_eq!((cluster.answer(leader, id), cluster.engine(leader).metrics().evicted), (None, 0));
        if recovers {
            set_memory(&mut cluster, small, CAPACITY_BYTES, false);
        }
        assert_eq!(reply(&mut cluster, leader, id).failure().map(|failure| failure.code), expected);
        let evicted = cluster.engine(leader).metrics().evicted;
        assert_eq!(evicted <= 2, recovers, "{evicted} keys are evicted");
    }
}

#[test]
fn after_a_refusal_keys_are_evicted_until_the_full_node_has_memory() {
    for is_exhausted in [false, true] {
        let (mut cluster, leader, [small, _]) = cluster(true);
        assert_eq!(write(&mut cluster, leader, 20), 20);
        let evicted = |cluster: &SimulatedCluster| cluster.engine(leader).metrics().evicted;
        set_memory(&mut cluster, small, 0, is_exhausted);
        cluster.run(50);
        assert_eq!(evicted(&cluster), 0);
        assert_eq!(code(&mut cluster, leader, publish()), Some(Code::Oom));
        cluster.run_until("evictions", |cluster| evicted(cluster) >= 5);
        set_memory(&mut cluster, small, 1 << 30, false);
        cluster.run(200);
        assert!(evicted(&cluster) < 8, "{}", evicted(&cluster));
    }
}

#[test]
fn no_key_is_evicted_if_all_of_them_could_not_end_the_shortage() {
    for (keys, excess_bytes, is_leader_full) in [(4, 0, false), (20, 900_000, false), (20, 900_000, true)] {
        let (mut cluster, leader, [follower, _]) = cluster(true);
        assert_eq!(write(&mut cluster, leader, keys), keys);
        cluster.post(if is_leader_full { leader } else { follower }, Input::Memory(full_by(excess_bytes)));
        for _ in 0..10 {
            cluster.run(20);
            assert_eq!(code(&mut cluster, leader, publish()), Some(Code::Oom));
            assert_eq!(code(&mut cluster, leader, set("{a}new", "v")), Some(Code::Oom));
        }
        assert_eq!(cluster.engine(leader).metrics().evicted, 0);
    }
}

#[test]
fn keys_that_a_node_replays_after_a_measurement_do_not_make_its_shortage_curable() {
    let (mut cluster, leader, [small, _]) = cluster(true);
    assert_eq!(write(&mut cluster, leader, 20), 20);
    cluster.start(small);
    assert_eq!(cluster.engine(small).metrics().store_keys, 0);
    cluster.post(small, Input::Memory(full_by(1000)));
    for _ in 0..3 {
        cluster.run(10);
        assert_eq!(code(&mut cluster, leader, publish()), Some(Code::Oom));
    }
    assert_eq!(cluster.engine(leader).metrics().evicted, 0);
    // Without a new measurement, the old one also holds with these keys.
    cluster.run_until("evictions", |cluster| cluster.engine(leader).metrics().evicted > 0);
}

#[test]
fn a_refusal_in_a_shard_without_keys_lets_other_leaders_evict() {
    let (mut cluster, leader, [small, _]) = cluster(true);
    assert_eq!(write(&mut cluster, leader, 20), 20);
    let reports = cluster.engine(1).report();
    let is_elsewhere =
        |name: &String| reports[shard_of(name.as_bytes(), 16).slot()].leader != Some(NodeId(leader));
    let topic = (0..1000).map(|n| n.to_string()).find(is_elsewhere).expect("another node leads a shard");
    set_memory(&mut cluster, small, 0, false);
    assert_eq!(code(&mut cluster, small, op(&format!("PUB {topic} x"))), Some(Code::Oom));
    cluster.run_until("evictions", |cluster| cluster.engine(leader).metrics().evicted >= 5);
}

#[test]
fn during_a_snapshot_a_full_node_takes_small_changes_only_with_eviction() {
    // SNAPSHOT begins with shard 0.
    let tag = (0..1000).map(|n| format!("{{{n}}}")).find(|tag| shard_of(tag.as_bytes(), 16) == ShardId(0));
    let tag = tag.expect("a tag of shard 0");
    for (evicts, expected) in [(false, Some(Code::Oom)), (true, None)] {
        let (mut cluster, ..) = cluster(evicts);
        let leader = cluster.engine(1).report()[0].leader.expect("the shard has a leader").0;
        for n in 0..6 {
            assert_eq!(code(&mut cluster, leader, op(&format!("SETRANGE {tag}{n} 8000000 x"))), None);
        }
        assert_eq!(code(&mut cluster, leader, set(&tag, "1")), None);
        cluster.suspended_writers.insert(NodeId(leader));
        cluster.submit_to_node(leader, NodeCommand::Snapshot);
        set_memory(&mut cluster, leader, 0, false);
        assert_eq!(code(&mut cluster, leader % 3 + 1, op(&format!("INCR {tag}"))), expected);
    }
}

#[test]
fn followers_with_full_disks_store_what_frees_space() {
    let (mut cluster, leader, followers) = cluster(false);
    cluster.post(followers[0], Input::DiskSpace(LITTLE_SPACE_BYTES));
    cluster.run(3);
    assert_eq!(write(&mut cluster, leader, 3), 3, "a majority has space");
    cluster.post(followers[1], Input::DiskSpace(LITTLE_SPACE_BYTES));
    cluster.run(3);
    let ops = [set("{a}old", "v"), publish(), fetch(), Op::Purge("{a}jobs".into()), Op::FlushAll];
    let busy = Some(Code::Busy);
    assert_eq!(ops.map(|op| code(&mut cluster, leader, op)), [busy, busy, None, None, None]);
    cluster.run_until("equal replicas", |cluster| cluster.agree(&[1, 2, 3]));
    let id = cluster.submit_to_node(followers[0], NodeCommand::Snapshot);
    assert_eq!(reply(&mut cluster, followers[0], id), Reply::OK);
}

/// Returns a cluster with a topic, a group and a tenant, whose nodes then get `shortage`.
fn topic_in_shortage(bug: ActiveBug, shortage: impl Fn() -> Input) -> SimulatedCluster {
    let mut cluster = SimulatedCluster::new(3);
    (cluster.shards, cluster.bug) = (1, bug);
    for node in 1..=3 {
        cluster.start(node);
    }
    cluster.run(150);
    for line in ["QSET t HISTORY 10 60000", "GROUPADD t audit", "PUB t job TENANT acme"] {
        assert_eq!(code(&mut cluster, 1, op(line)), None, "{line}");
    }
    for node in 1..=3 {
        cluster.post(node, shortage());
    }
    cluster.run(3);
    cluster
}

const CONFIGURE_EXISTING: [&str; 8] = [
    "QSET t DEDUP 86400000 MAXDELIVER 20 HISTORY 10 60000",
    "QSET t MAXLEASED 5",
    "QSET t TENANT * MAXLEASED 5",
    "QSET t TENANT acme MAXLEASED 5",
    "GROUPADD t audit",
    "GROUPADD t audit FROM START",
    "QPAUSE t GROUP audit",
    "QPAUSE t",
];

#[test]
fn a_full_node_configures_only_what_exists() {
    let memory = topic_in_shortage(ActiveBug::default(), || Input::Memory(full_by(CAPACITY_BYTES / 10)));
    let disk = topic_in_shortage(ActiveBug::default(), || Input::DiskSpace(LITTLE_SPACE_BYTES));
    for (mut cluster, refusal) in [(memory, Code::Oom), (disk, Code::Busy)] {
        for line in CONFIGURE_EXISTING {
            assert_eq!(code(&mut cluster, 1, op(line)), None, "{line}");
        }
        for line in [
            "QSET new DEDUP 1000",
            "QSET t TENANT new MAXLEASED 5",
            "GROUPADD t new",
            "GROUPADD new default",
            "QPAUSE new",
            "QPAUSE t TENANT new",
        ] {
            assert_eq!(code(&mut cluster, 1, op(line)), Some(refusal), "{line}");
        }
        let first = cluster.submit_next(1, ["FETCH t", "QRESUME t", "FETCH t"].map(op).into());
        assert_eq!(reply(&mut cluster, 1, first), Reply::Nil, "the topic is paused");
        assert!(matches!(reply(&mut cluster, 1, first + 2), Reply::Array(jobs) if jobs.len() == 1));
    }
}

#[test]
fn an_exhausted_node_takes_no_setting_but_the_limits_of_a_history() {
    let exhausted = || Input::Memory(NodeMemory { is_exhausted: true, ..full_by(CAPACITY_BYTES / 5) });
    let mut cluster = topic_in_shortage(ActiveBug::default(), exhausted);
    assert_eq!(CONFIGURE_EXISTING.map(|line| code(&mut cluster, 1, op(line))), [Some(Code::Oom); 8]);
    assert_eq!(code(&mut cluster, 1, op("QSET new HISTORY 5 60000")), Some(Code::Oom));
    assert_eq!(code(&mut cluster, 1, op("QSET t HISTORY 5 60000")), None);
    assert_eq!(code(&mut cluster, 1, op("QSET t HISTORY OFF")), None);
}

#[cfg(feature = "bugs")]
#[test]
fn a_full_node_that_refuses_the_start_of_workers_is_found() {
    let bug = ActiveBug(Some(quorate_engine::deliberate_bugs::Bug::FullNodeRefusesWorkers));
    let mut cluster = topic_in_shortage(bug, || Input::Memory(full_by(CAPACITY_BYTES / 10)));
    assert_eq!(CONFIGURE_EXISTING.map(|line| code(&mut cluster, 1, op(line))), [Some(Code::Oom); 8]);
}

/// Returns the error codes of the commands of a handler: PUB, LOCK, and ACK with a result.
fn handle_job(cluster: &mut SimulatedCluster, node: u64) -> [Option<Code>; 3] {
    cluster.run(30);
    let request = cluster.submit_next(node, vec![fetch()]);
    let Reply::Array(jobs) = reply(cluster, node, request) else { panic!("FETCH works") };
    let Reply::Array(job) = &jobs[0] else { panic!("{jobs:?}") };
    let Reply::Int(id) = job[0] else { panic!("{job:?}") };
    let commands = Commands(vec![op(&format!("ACK {{a}}jobs {id}")), set("{a}result", "v")]);
    let commit = Op::Multi(Multi { watched: Vec::new(), commands }.into());
    [publish(), op("LOCK {a}lock"), commit].map(|op| code(cluster, node, op))
}

#[test]
fn locks_and_results_use_a_part_of_the_memory_reserve() {
    let oom = Some(Code::Oom);
    for (leaked_locks, parts, expected) in [
        (20, 100, [oom, None, None]),
        (20, 20, [oom, oom, None]),
        (20, 10, [oom; 3]),
        (0, 20, [oom, None, None]),
        (0, 10, [oom, None, oom]),
        (0, 6, [oom, None, oom]),
    ] {
        let (mut cluster, leader, [small, _]) = cluster(false);
        set_memory(&mut cluster, small, 0, false);
        for n in 0..leaked_locks {
            assert_eq!(code(&mut cluster, leader, op(&format!("LOCK {{a}}{n} OWNER o TTL 600000"))), None);
        }
        cluster.post(small, Input::Memory(full_by(CAPACITY_BYTES / parts)));
        assert_eq!(handle_job(&mut cluster, leader), expected, "{leaked_locks} locks, full by 1/{parts}");
    }
}

#[test]
fn locks_and_results_use_half_of_the_disk_reserve_of_a_majority() {
    let busy = Some(Code::Busy);
    for (free_mib, expected) in [([60, 16], [busy, None, None]), ([30, 16], [busy; 3])] {
        let (mut cluster, leader, followers) = cluster(false);
        followers
            .into_iter()
            .zip(free_mib)
            .for_each(|(node, mib)| cluster.post(node, Input::DiskSpace(mib << 20)));
        assert_eq!(handle_job(&mut cluster, leader), expected, "{free_mib:?}");
    }
}

#[test]
fn a_snapshot_that_fills_the_disk_is_removed_and_written_later() {
    let (mut cluster, leader, _) = cluster(false);
    cluster.suspended_writers.insert(NodeId(leader));
    write(&mut cluster, leader, 60);
    cluster.post(leader, Input::DiskSpace(0));
    cluster.run(3);
    cluster.resume_writes();
    cluster.run(3);
    assert_eq!(cluster.disks[&NodeId(leader)].files.keys().collect::<Vec<_>>(), [&File::Meta; 0]);
    cluster.post(leader, Input::DiskSpace(u64::MAX));
    cluster.run_until("a snapshot", |cluster| snapshot_bytes(cluster, leader) > 2 << 20);
}

#[test]
fn a_follower_without_memory_for_two_states_drops_the_old_one() {
    let (mut cluster, leader, [small, _]) = cluster(false);
    write(&mut cluster, leader, 40);
    cluster.post(leader, Input::DiskSpace(NO_SPACE_FOR_LOG_BYTES));
    cluster.cut_off.insert(NodeId(small));
    cluster.run(120);
    // The follower needs more than one tick for this much.
    for n in 0..4 {
        assert_eq!(code(&mut cluster, leader, set(&format!("{{a}}large{n}"), &"v".repeat(4 << 20))), None);
    }
    let id = cluster.submit_to_node(leader, NodeCommand::Snapshot);
    assert_eq!(reply(&mut cluster, leader, id), Reply::OK);
    set_memory(&mut cluster, small, 0, false);
    cluster.suspended_writers.insert(NodeId(small));
    cluster.cut_off.clear();
    let is_dropped = |_: u32| {
        cluster.run(1);
        cluster.engine(small).metrics().store_keys == 0
    };
    assert!((0..500).any(is_dropped), "{:?}", cluster.engine(small).report()[shard().slot()]);
    cluster.resume_writes();
    cluster.run_until("equal replicas", |cluster| cluster.agree(&[1, 2, 3]));
    assert_eq!(cluster.engine(small).metrics().store_keys, 45);
}

#[test]
fn a_follower_frees_the_space_of_a_fetched_snapshot_whose_data_is_already_deleted() {
    let (mut cluster, leader, [late, _]) = cluster(false);
    cluster.post(leader, Input::DiskSpace(NO_SPACE_FOR_LOG_BYTES));
    cluster.cut_off.insert(NodeId(late));
    cluster.run(120);
    write(&mut cluster, leader, 40);
    let id = cluster.submit_to_node(leader, NodeCommand::Snapshot);
    assert_eq!(reply(&mut cluster, leader, id), Reply::OK);
    assert_eq!(code(&mut cluster, leader, Op::FlushAll), None);
    cluster.cut_off.clear();
    cluster.run_until("the large snapshot", |cluster| snapshot_bytes(cluster, late) > 1 << 20);
    cluster.run(500);
    assert!(snapshot_bytes(&cluster, late) < 10_000);
}
