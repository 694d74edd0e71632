//! Tests of snapshots, compaction and the replacement of replicas, on a perfect network.

use std::collections::{BTreeMap, BTreeSet};

use crate::simulated_cluster::{SimulatedCluster, get, set};
use quorate_engine::consensus::Role;
use quorate_engine::effect::Input;
use quorate_engine::journal::{Configuration, File, ReplicaRecord, Standing};
use quorate_engine::placement::Ring;
use quorate_protocol::id::{NodeId, ShardId};
use quorate_protocol::members::MemberStanding;
use quorate_protocol::op::{MemberAdd, MemberOp, Op, Pub};
use quorate_protocol::reply::{Code, Reply};

/// Overwrites a key and publishes a message in each round. A round takes one tick.
fn write_and_publish(cluster: &mut SimulatedCluster, node: u64, from: u64, rounds: u64) {
    for n in from..from + rounds {
        let value = format!("{n}{}", "v".repeat(2000));
        let message = Pub::new(format!("topic{}", n % 20), value.clone());
        let ops = vec![set(&format!("key{}", n % 50), &value), Op::Pub(message.into())];
        cluster.submit_next(node, ops);
        cluster.run(1);
    }
    cluster.run(5);
}

fn log_bytes(cluster: &SimulatedCluster, node: u64) -> usize {
    cluster.disks[&NodeId(node)].rows.keys().map(|shard| cluster.engine(node).log_bytes(*shard)).sum()
}

#[test]
fn a_log_that_grows_is_replaced_by_snapshots_and_a_restart_finds_the_same_state() {
    let mut cluster = SimulatedCluster::with_floor(3, 64 << 10);
    cluster.run(30);
    write_and_publish(&mut cluster, 1, 1, 300);
    cluster.run_until("equal replicas", |cluster| cluster.agree(&[1, 2, 3]));
    for node in 1..=3 {
        let disk = &cluster.disks[&NodeId(node)];
        let snapshots = disk.rows.values().filter(|record| record.snapshot.0 > 0).count();
        assert!(snapshots > 10, "only {snapshots} shards of node {node} have snapshots");
        assert!(
            log_bytes(&cluster, node) < 900_000,
            "the logs still have {} bytes",
            log_bytes(&cluster, node)
        );
    }
    let before = cluster.engine(2).report();
    cluster.start(2);
    for (before, after) in before.iter().zip(cluster.engine(2).report()) {
        assert!(after.applied > 0 || before.applied < 20, "{after:?} must start from a snapshot");
    }
    cluster.run_until("node 2 catches up", |cluster| cluster.agree(&[1, 2, 3]));
    cluster.submit_next(2, vec![get("key1")]);
    cluster.run(5);
    let (_, last) = cluster.replies_of(2).pop().expect("a reply");
    assert!(matches!(&last, Reply::Bulk(value) if value.starts_with(b"251v")), "{last:?}");
}

/// With so little disk space, nodes 1 and 2 remove old log entries. So node 3 needs snapshots.
fn keep_no_log_for_absent_nodes(cluster: &mut SimulatedCluster) {
    (1..=2).for_each(|node| cluster.post(node, Input::DiskSpace(150 << 20)));
}

#[test]
fn a_node_that_was_cut_off_for_long_fetches_snapshots() {
    let mut cluster = SimulatedCluster::with_floor(3, 64 << 10);
    cluster.run(30);
    write_and_publish(&mut cluster, 1, 1, 30);
    cluster.cut_off.insert(NodeId(3));
    cluster.run(60);
    let behind = cluster.engine(3).report();
    keep_no_log_for_absent_nodes(&mut cluster);
    write_and_publish(&mut cluster, 1, 31, 400);
    cluster.cut_off.clear();
    cluster.run_until("node 3 catches up", |cluster| cluster.agree(&[1, 2, 3]));
    let skipped = behind.iter().filter(|old| {
        let record = &cluster.disks[&NodeId(3)].rows[&old.shard];
        record.snapshot.0 > old.applied && old.shard != ShardId::FIRST
    });
    assert!(skipped.count() > 5, "most shards must need a snapshot");
    cluster.start(3);
    cluster.run_until("node 3 catches up after a restart", |cluster| cluster.agree(&[1, 2, 3]));
}

#[test]
fn many_messages_are_written_to_a_file_of_their_own_and_not_to_the_snapshot() {
    let mut cluster = SimulatedCluster::with_floor(1, 9 << 20);
    cluster.run(30);
    let body = "m".repeat(40_000);
    for _ in 0..250 {
        cluster.submit_next(1, vec![Op::Pub(Pub::new("jobs", body.clone()).into())]);
        cluster.run(1);
    }
    let snapshots = |cluster: &SimulatedCluster| {
        let rows = &cluster.disks[&NodeId(1)].rows;
        rows.iter()
            .filter(|(_, record)| record.snapshot.0 > 0)
            .map(|(&id, record)| (id, record.snapshot.0))
            .collect()
    };
    cluster.run_until("a snapshot is written", |cluster| !Vec::is_empty(&snapshots(cluster)));
    let files = &cluster.disks[&NodeId(1)].files;
    for (shard, index) in snapshots(&cluster) {
        let size = files[&File::Snapshot(shard, index)].len();
        assert!(size < 1 << 20, "the snapshot has {size} bytes, so it contains messages");
    }
}

#[test]
fn a_node_with_a_slow_disk_requests_no_more_than_it_can_write() {
    let mut cluster = SimulatedCluster::with_floor(3, 64 << 10);
    cluster.run(30);
    cluster.cut_off.insert(NodeId(3));
    cluster.run(60);
    keep_no_log_for_absent_nodes(&mut cluster);
    let value = "v".repeat(60_000);
    for n in 0..400 {
        cluster.submit_next(1, vec![set(&format!("{{one}}{n}"), &value)]);
        cluster.run(1);
    }
    // For 10 s, the other nodes keep the log entries that node 3 lacks. Then they remove them, so
    // node 3 must fetch snapshots.
    cluster.run(500);
    cluster.suspended_writers.insert(NodeId(3));
    cluster.cut_off.clear();
    cluster.run(300);
    let sent = cluster.sent[&NodeId(3)];
    // Six pieces wait for the disk, and eight more were requested by then.
    assert!(sent > 0 && sent <= 14 << 20, "{sent} bytes of 24 MB were sent to a node that cannot write");
    cluster.resume_writes();
    cluster.run_until("node 3 catches up", |cluster| cluster.agree(&[1, 2, 3]));
    assert!(cluster.sent[&NodeId(3)] > 20 << 20, "the node must fetch the rest");
}

#[test]
fn a_replica_that_has_lost_acknowledged_entries_is_replaced() {
    let mut cluster = SimulatedCluster::with_floor(3, 64 << 10);
    cluster.run(30);
    write_and_publish(&mut cluster, 1, 1, 200);
    let disk = cluster.disks.get_mut(&NodeId(2)).expect("every node has a disk");
    disk.entries.clear();
    disk.files.retain(|file, _| !matches!(file, File::Snapshot(..)));
    for record in disk.rows.values_mut() {
        record.standing = Standing::Lost;
        record.snapshot = (0, 0);
    }
    cluster.start(2);
    assert!(cluster.engine(2).report().is_empty(), "node 2 must not act for any shard");
    cluster.run_until("all shards are on node 2 again", |cluster| {
        cluster.engine(2).report().len() == 16 && cluster.agree(&[1, 2, 3])
    });
    cluster.run_until("the replicas of node 2 vote again", |cluster| {
        cluster.disks[&NodeId(2)].rows.values().all(|record| {
            record.standing == Standing::Whole
                && record.incarnation > 0
                && record.conf.outgoing.is_empty()
                && record
                    .conf
                    .voters
                    .iter()
                    .any(|voter| voter.node == NodeId(2) && voter.incarnation == record.incarnation)
        })
    });
    // Node 2 can now form a majority with node 1, so the cluster must work without node 3.
    cluster.cut_off.insert(NodeId(3));
    cluster.run(100);
    write_and_publish(&mut cluster, 1, 1000, 5);
    assert!(
        cluster
            .replies_of(1)
            .iter()
            .filter(|(id, _)| *id >= 10_000)
            .all(|(_, reply)| reply.failure().is_none())
    );
    assert!(cluster.agree(&[1, 2]));
}

/// Removes the data of a shard from the disks of two nodes, and restarts these nodes.
fn lose_data(cluster: &mut SimulatedCluster, shard: ShardId, nodes: [u64; 2]) {
    for node in nodes {
        let disk = cluster.disks.get_mut(&NodeId(node)).expect("every node has a disk");
        disk.entries.remove(&shard);
        let record = disk.rows.get_mut(&shard).expect("every node holds the shard");
        (record.standing, record.snapshot) = (Standing::Lost, (0, 0));
        cluster.start(node);
    }
}

#[test]
fn a_replica_whose_data_is_put_back_votes_again() {
    let mut cluster = SimulatedCluster::new(3);
    cluster.run(30);
    write_and_publish(&mut cluster, 1, 1, 40);
    cluster.run_until("equal replicas", |cluster| cluster.agree(&[1, 2, 3]));
    let ring = Ring::new((1..=3).map(NodeId));
    let shard = (0..16).map(ShardId).find(|shard| ring.voters(*shard).first() == Some(&NodeId(1)));
    let shard = shard.expect("node 1 is the preferred leader of a shard");
    let (record, log) =
        (cluster.disks[&NodeId(2)].rows[&shard].clone(), cluster.disks[&NodeId(2)].entries[&shard].clone());
    lose_data(&mut cluster, shard, [2, 3]);
    cluster.run(200);
    assert!(cluster.engine(1).report().iter().any(|one| one.shard == shard && one.leader.is_none()));
    let disk = cluster.disks.get_mut(&NodeId(2)).expect("every node has a disk");
    disk.rows.insert(shard, record);
    disk.entries.insert(shard, log);
    cluster.start(2);
    for _ in 0..600 {
        cluster.run(1);
        let conf = &cluster.disks[&NodeId(1)].rows[&shard].conf;
        assert!(conf.voters.len() > 1, "node 2 must keep its data: {conf:?}");
    }
    let rows = |node: u64| &cluster.disks[&NodeId(node)].rows[&shard];
    assert!(rows(2).standing == Standing::Whole && rows(2).incarnation == 0, "{:?}", rows(2));
    assert_eq!(
        (rows(3).standing, rows(1).conf.voters.len()),
        (Standing::Whole, 3),
        "the replica on node 3 must be replaced"
    );
    assert!(cluster.agree(&[1, 2, 3]));
}

#[test]
fn a_shard_without_a_majority_of_intact_replicas_stops_and_logs_a_warning() {
    let mut cluster = SimulatedCluster::new(5);
    cluster.run(50);
    write_and_publish(&mut cluster, 1, 1, 20);
    // The test damages a shard that has no replica on node 1. Two of its three nodes lose their
    // data, and the third node keeps it.
    let places = places(&cluster);
    let holders = |shard: &ShardId| places[shard].iter().copied().collect::<Vec<_>>();
    let shard = (0..16).map(ShardId).find(|shard| !holders(shard).contains(&NodeId(1)));
    let shard = shard.expect("some shards are not on node 1");
    let damaged_nodes = &holders(&shard)[..2];
    for node in damaged_nodes {
        let disk = cluster.disks.get_mut(node).expect("every node has a disk");
        disk.entries.clear();
        disk.files.clear();
        let lost =
            ReplicaRecord { incarnation: u32::MAX, standing: Standing::Lost, ..ReplicaRecord::default() };
        disk.rows = (0..16).map(|shard| (ShardId(shard), lost.clone())).collect();
        cluster.start(node.0);
    }
    let last = holders(&shard)[2];
    cluster.run_until("the two nodes give up their replicas", |cluster| {
        damaged_nodes.iter().all(|node| cluster.disks[node].rows[&shard].standing == Standing::Absent)
    });
    cluster.run(600);
    let mut warnings = cluster
        .logs
        .iter()
        .filter(|(node, line)| *node == last && line.contains("have lost acknowledged data"));
    let named = format!("{}", shard.0);
    let names = |line: &str| line.split([' ', ',', ':']).any(|word| word == named);
    assert!(warnings.any(|(_, line)| names(line)), "node {} must log a warning for shard {named}", last.0);
}

#[test]
fn leadership_returns_to_preferred_nodes_and_leaves_a_stopping_node() {
    let mut cluster = SimulatedCluster::new(3);
    cluster.run(30);
    let leads = |cluster: &SimulatedCluster, node: u64| {
        cluster.engine(node).report().iter().filter(|report| report.leader == Some(NodeId(node))).count()
    };
    let spread: Vec<usize> = (1..=3).map(|node| leads(&cluster, node)).collect();
    assert!(spread.iter().all(|&n| n > 0), "{spread:?}");
    cluster.post(1, Input::Resign);
    cluster.run_until("node 1 leads no shard", |cluster| leads(cluster, 1) == 0);
    cluster.run(200);
    assert!(cluster.engine(1).is_idle());
    assert_eq!(leads(&cluster, 1), 0, "node 1 must not get leadership while it stops");
    cluster.start(1);
    let began = cluster.now.mono;
    cluster.run_until("the former leaders lead again", |cluster| {
        (1..=3).map(|node| leads(cluster, node)).collect::<Vec<_>>() == spread
    });
    let took = (cluster.now.mono - began) / 1000;
    let bound = (spread[0] as u64 + 1) * 500;
    assert!(took < bound, "each node transfers two shards per second, so {took} ms is too long");
}

/// The kind of the Raft message MsgTimeoutNow, with which a leader asks another replica to
/// campaign.
const TIMEOUT_NOW: u8 = 7;

#[test]
fn a_leader_gets_a_lease_again_after_a_failed_transfer() {
    let mut cluster = SimulatedCluster::new(3);
    cluster.run(30);
    let with_lease = |cluster: &SimulatedCluster, node: u64| {
        let now = cluster.now.mono;
        cluster
            .engine(node)
            .report()
            .iter()
            .filter(|report| report.role == Role::Leader && report.lease > now)
            .count()
    };
    let before = with_lease(&cluster, 1);
    assert!(before > 0);
    cluster.lost_message_kind = Some(TIMEOUT_NOW);
    cluster.post(1, Input::DiskSpace(16 << 20));
    cluster.run_until("node 1 tries to transfer its leadership", |cluster| with_lease(cluster, 1) == 0);
    cluster.post(1, Input::DiskSpace(u64::MAX));
    cluster.run(200);
    assert!(with_lease(&cluster, 1) == 0, "node 1 must not get a lease in the same term");
    cluster.lost_message_kind = None;
    cluster.run_until("node 1 leads in new terms", |cluster| with_lease(cluster, 1) == before);
}

#[test]
fn a_replica_that_did_not_accept_leadership_does_not_delay_later_leases() {
    let mut cluster = SimulatedCluster::new(3);
    cluster.run(30);
    cluster.cut_off.insert(NodeId(1));
    let led = |cluster: &SimulatedCluster| {
        let now = cluster.now.mono;
        let reports = [2, 3].map(|node| cluster.engine(node).report());
        let leads: Vec<_> =
            reports.into_iter().flatten().filter(|report| report.role == Role::Leader).collect();
        (leads.len(), leads.iter().filter(|report| report.lease > now).count())
    };
    cluster.run_until("nodes 2 and 3 lead all shards", |cluster| led(cluster) == (16, 16));
    cluster.lost_message_kind = Some(TIMEOUT_NOW);
    cluster.cut_off.clear();
    cluster.run_until("a transfer to node 1 begins", |cluster| led(cluster).1 < 16);
    cluster.run(20);
    cluster.cut_off.insert(NodeId(1));
    cluster.lost_message_kind = None;
    cluster.run_until("nodes 2 and 3 get their leases without node 1", |cluster| led(cluster) == (16, 16));
}

fn change(cluster: &mut SimulatedCluster, op: MemberOp) {
    let id = cluster.submit_next(1, vec![Op::Member(op)]);
    cluster.run(10);
    let (_, reply) = cluster.replies_of(1).into_iter().find(|(other, _)| *other == id).expect("a reply");
    assert_eq!(reply, Reply::OK);
}

/// For each shard: the nodes that hold it, according to the newest Raft configuration.
fn places(cluster: &SimulatedCluster) -> BTreeMap<ShardId, BTreeSet<NodeId>> {
    let rows = cluster.disks.values().flat_map(|disk| &disk.rows);
    let mut newest: BTreeMap<ShardId, &Configuration> = BTreeMap::new();
    for (&shard, record) in rows.filter(|(_, record)| record.standing == Standing::Whole) {
        let known = newest.entry(shard).or_insert(&record.conf);
        if record.conf.index > known.index {
            *known = &record.conf;
        }
    }
    let nodes = |conf: &Configuration| conf.replicas().into_iter().map(|replica| replica.node).collect();
    newest.into_iter().map(|(shard, conf)| (shard, nodes(conf))).collect()
}

#[test]
fn a_growing_and_shrinking_cluster_serves_clients_and_moves_few_shards() {
    let mut cluster = SimulatedCluster::with_floor(3, 64 << 10);
    cluster.run(30);
    write_and_publish(&mut cluster, 1, 1, 200);
    let three = places(&cluster);
    for node in [4, 5] {
        let add = MemberAdd { node: NodeId(node), peer_address: format!("peer{node}:7412") };
        change(&mut cluster, MemberOp::Add(add));
        cluster.start(node);
    }
    let ring = Ring::new((1..=5).map(NodeId));
    let expected: BTreeMap<ShardId, BTreeSet<NodeId>> =
        (0..16).map(ShardId).map(|shard| (shard, ring.voters(shard).into_iter().collect())).collect();
    let mut round = 0;
    while places(&cluster) != expected {
        round += 1;
        write_and_publish(&mut cluster, 1, 1000 + round * 10, 3);
        assert!(round < 300, "the shards have not moved: {:?}", places(&cluster));
    }
    let moved = expected.iter().filter(|(shard, nodes)| three[shard] != **nodes).count();
    assert!((8..=16).contains(&moved), "{moved} of 16 shards have moved");
    cluster.run_until("equal replicas", |cluster| cluster.agree(&[1, 2, 3, 4, 5]));
    let held = |cluster: &SimulatedCluster, node: u64| cluster.engine(node).report().len();
    assert!((4..16).contains(&held(&cluster, 4)) && (4..16).contains(&held(&cluster, 5)));

    for node in [4, 5] {
        change(&mut cluster, MemberOp::Remove(NodeId(node)));
    }
    round = 0;
    while places(&cluster) != three {
        round += 1;
        write_and_publish(&mut cluster, 1, 5000 + round * 10, 3);
        assert!(round < 300, "the shards have not moved back: {:?}", places(&cluster));
    }
    cluster
        .run_until("nodes 4 and 5 hold no shard", |cluster| (held(cluster, 4), held(cluster, 5)) == (0, 0));
    cluster.run_until("equal replicas", |cluster| cluster.agree(&[1, 2, 3]));
    let replies = cluster.replies_of(1);
    let refused: Vec<_> = replies.iter().filter(|(_, reply)| reply.failure().is_some()).collect();
    assert!(refused.is_empty(), "requests were rejected: {refused:?}");
}

#[test]
fn a_node_is_removed_only_when_enough_others_run() {
    let mut cluster = SimulatedCluster::new(3);
    cluster.run(30);
    let before = places(&cluster);
    cluster.cut_off.insert(NodeId(3));
    cluster.run(300);
    change(&mut cluster, MemberOp::Remove(NodeId(2)));
    for round in 1..=20 {
        write_and_publish(&mut cluster, 1, 1000 * round, 3);
    }
    assert_eq!(places(&cluster), before, "two nodes are not enough without node 2");
    let replies = cluster.replies_of(1);
    let refused: Vec<_> = replies.iter().filter(|(_, reply)| reply.failure().is_some()).collect();
    assert!(refused.is_empty(), "requests were rejected: {refused:?}");
    cluster.cut_off.clear();
    cluster.run_until("node 2 holds no shard", |cluster| cluster.engine(2).report().is_empty());
}

/// The first five of seven nodes hold shard 0. Nodes 6 and 7 get the member list from them.
#[test]
fn a_node_without_shard_0_learns_of_every_member_and_remembers_them() {
    let mut cluster = SimulatedCluster::new(7);
    cluster.run(30);
    let holders = |cluster: &SimulatedCluster| places(cluster).remove(&ShardId::FIRST).unwrap_or_default();
    assert_eq!(holders(&cluster), (1..=5).map(NodeId).collect());
    let standing = |cluster: &SimulatedCluster, node: u64| cluster.engine(7).standing_of(NodeId(node));
    assert_eq!(standing(&cluster, 8), None);
    change(&mut cluster, MemberOp::Add(MemberAdd { node: NodeId(8), peer_address: "peer8:7412".into() }));
    cluster.start(8);
    change(&mut cluster, MemberOp::Remove(NodeId(3)));
    cluster.run_until("node 6 replaces node 3 in shard 0", |cluster| {
        holders(cluster) == [1, 2, 4, 5, 6].map(NodeId).into()
    });
    let knows_all = |cluster: &SimulatedCluster| {
        let known = (standing(cluster, 3), standing(cluster, 8));
        known == (Some(MemberStanding::Gone), Some(MemberStanding::Active))
    };
    cluster.run_until("node 7 learns that node 3 was removed", knows_all);
    cluster.cut_off.insert(NodeId(7));
    cluster.start(7);
    assert!(knows_all(&cluster), "node 7 starts with the member list from its disk");
}

fn led(cluster: &SimulatedCluster, node: u64) -> usize {
    cluster.engine(node).report().iter().filter(|report| report.leader == Some(NodeId(node))).count()
}

#[test]
fn a_node_with_a_full_disk_stops_writing_and_recovers_when_there_is_space() {
    let mut cluster = SimulatedCluster::with_floor(3, 64 << 10);
    cluster.run(30);
    cluster.post(1, Input::DiskSpace(0));
    cluster.run_until("node 1 leads no shard", |cluster| led(cluster, 1) == 0);
    let before = cluster.engine(1).report();
    write_and_publish(&mut cluster, 1, 1, 50);
    assert!(
        cluster.replies_of(1).iter().all(|(_, reply)| reply.failure().is_none()),
        "node 1 must serve its clients"
    );
    cluster.run(50);
    // Each new leader begins with an entry without commands. Node 1 writes this entry in spite of
    // its full disk, so one new entry is allowed.
    let reports = cluster.engine(1).report();
    let grown = reports.iter().zip(&before).filter(|(now, before)| now.applied > before.applied + 1);
    assert_eq!(grown.count(), 0, "node 1 must not write commands");
    let (_, read) = {
        cluster.submit_next(1, vec![get("key1")]);
        cluster.run(5);
        cluster.replies_of(1).pop().expect("a reply")
    };
    assert!(matches!(read, Reply::Bulk(_)), "node 1 must serve reads: {read:?}");
    // In spite of its full disk, node 1 must vote: without its vote, the remaining node has no
    // majority.
    let other = (2..=3).max_by_key(|&node| led(&cluster, node)).expect("there are two other nodes");
    cluster.cut_off.insert(NodeId(other));
    let left = 5 - other;
    cluster.run_until("the remaining node leads with the vote of node 1", |cluster| led(cluster, left) == 16);
    cluster.cut_off.clear();
    cluster.post(1, Input::DiskSpace(u64::MAX));
    cluster.run_until("equal replicas", |cluster| cluster.agree(&[1, 2, 3]));
}

#[test]
fn if_all_disks_are_full_writes_are_rejected_and_reads_are_served() {
    let mut cluster = SimulatedCluster::new(3);
    cluster.run(30);
    write_and_publish(&mut cluster, 1, 1, 5);
    (1..=3).for_each(|node| cluster.post(node, Input::DiskSpace(16 << 20)));
    cluster.run(20);
    let first = cluster.submit_next(2, vec![set("key1", "v"), get("key1")]);
    cluster.run(10);
    let replies = cluster.replies_of(2);
    let of = |id: u64| &replies.iter().find(|(other, _)| *other == id).expect("a reply").1;
    let refusal = of(first).failure().expect("the write is rejected");
    assert!(refusal.code == Code::Busy && refusal.text.contains("disk"), "{refusal:?}");
    assert!(
        matches!(of(first + 1), Reply::Error(failure) if failure.code == Code::TryAgain),
        "commands after a rejected one must be rejected"
    );
    let second = cluster.submit_next(3, vec![get("key1")]);
    cluster.run(5);
    assert!(matches!(cluster.replies_of(3).iter().find(|(id, _)| *id == second), Some((_, Reply::Bulk(_)))));
    (1..=3).for_each(|node| cluster.post(node, Input::DiskSpace(u64::MAX)));
    cluster.run(5);
    cluster.submit_next(1, vec![set("key1", "again")]);
    cluster.run(20);
    assert_eq!(cluster.replies_of(1).pop().map(|(_, reply)| reply), Some(Reply::OK));
}

#[test]
fn a_shard_without_a_leader_does_not_cause_repeated_snapshots_of_others() {
    let mut cluster = SimulatedCluster::with_floor(3, 64 << 10);
    cluster.run(30);
    write_and_publish(&mut cluster, 1, 1, 100);
    // Node 1 writes new log entries to its disk, but cannot commit them, because it is cut off from
    // the other nodes.
    cluster.cut_off.insert(NodeId(1));
    let before = cluster.disks[&NodeId(1)].entries.clone();
    cluster.submit_next(1, (0..40).map(|n| set(&format!("tail{n}"), "v")).collect());
    cluster.run(3);
    let grown = |(shard, log): &(&ShardId, &Vec<_>)| {
        **shard != ShardId::FIRST && before.get(*shard).is_none_or(|before| log.len() > before.len())
    };
    let stuck = cluster.disks[&NodeId(1)].entries.iter().find(grown).map(|(shard, _)| *shard);
    let stuck = stuck.expect("node 1 leads a shard");
    for node in 2..=3 {
        let disk = cluster.disks.get_mut(&NodeId(node)).expect("every node has a disk");
        disk.entries.remove(&stuck);
        let record = disk.rows.get_mut(&stuck).expect("every node holds the shard");
        (record.standing, record.snapshot) = (Standing::Lost, (0, 0));
        cluster.start(node);
    }
    cluster.cut_off.clear();
    cluster.run(200);
    let mut taken = BTreeMap::from([(1, 0), (2, 0)]);
    for n in 0..400 {
        let before = cluster.disks.clone();
        cluster.submit_next(2, vec![set(&format!("key{}", n % 50), &"v".repeat(4000))]);
        cluster.run(1);
        for (&node, taken) in &mut taken {
            let (before, rows) = (&before[&NodeId(node)].rows, &cluster.disks[&NodeId(node)].rows);
            *taken += rows.iter().filter(|(shard, record)| before[shard].snapshot != record.snapshot).count();
        }
    }
    let report = cluster.engine(1).report();
    assert!(
        report.iter().any(|one| one.shard == stuck && one.leader.is_none()),
        "{stuck:?} must not have a leader"
    );
    assert!(taken[&2] > 10 && 2 * taken[&1] <= 3 * taken[&2], "number of snapshots by node: {taken:?}");
}

#[test]
fn a_node_with_a_slow_disk_transfers_leadership_until_the_disk_recovers() {
    let mut cluster = SimulatedCluster::new(3);
    cluster.run(30);
    let before = led(&cluster, 1);
    assert!(before > 0, "node 1 must lead a shard");
    cluster.suspended_commits.insert(NodeId(1));
    write_and_publish(&mut cluster, 2, 1, 30);
    assert_eq!(led(&cluster, 1), before, "half a second is too short for a transfer");
    write_and_publish(&mut cluster, 2, 31, 100);
    cluster.run_until("node 1 leads no shard", |cluster| led(cluster, 1) == 0);
    write_and_publish(&mut cluster, 2, 131, 20);
    assert!(
        cluster.replies_of(2).iter().all(|(_, reply)| reply.failure().is_none()),
        "clients must not get errors"
    );
    cluster.resume_commits();
    cluster.run(400);
    assert_eq!(led(&cluster, 1), 0, "the disk must work for a while first");
    cluster.run_until("node 1 leads again", |cluster| led(cluster, 1) == before);
    cluster.run_until("equal replicas", |cluster| cluster.agree(&[1, 2, 3]));
}

/// Usually a node removes log entries only when there are many of them. If the disk is full, the
/// node removes all that it can, because its own log may have filled the disk.
#[test]
fn a_node_with_a_full_disk_removes_as_much_log_as_possible() {
    let mut cluster = SimulatedCluster::with_floor(1, 1 << 20);
    cluster.run(30);
    let taken = |cluster: &SimulatedCluster| {
        cluster.disks[&NodeId(1)].rows.values().filter(|record| record.snapshot.0 > 0).count()
    };
    for n in 0..40 {
        cluster.submit_next(1, vec![set("key", &format!("{n}{}", "v".repeat(4000)))]);
        cluster.run(1);
    }
    assert_eq!(taken(&cluster), 0, "the log is still short");
    cluster.post(1, Input::DiskSpace(16 << 20));
    cluster.run(20);
    assert!(taken(&cluster) > 0);
    cluster.post(1, Input::DiskSpace(u64::MAX));
    let before = taken(&cluster);
    cluster.run(20);
    assert_eq!(taken(&cluster), before);
}

#[test]
fn memory_holds_the_log_only_as_long_as_a_follower_lacks_it() {
    let mut cluster = SimulatedCluster::with_floor(3, 1 << 30);
    cluster.run(30);
    let write = |cluster: &mut SimulatedCluster, from: u64| {
        for n in from..from + 100 {
            cluster.submit_next(1, vec![set(&format!("{{one}}{n}"), &"v".repeat(40_000))]);
            cluster.run(1);
        }
        cluster.run(5);
    };
    write(&mut cluster, 0);
    for node in 1..=3 {
        let bytes = log_bytes(&cluster, node);
        assert!(bytes < 2 << 20, "all replicas have the log, but node {node} keeps {bytes} bytes of it");
    }
    cluster.cut_off.insert(NodeId(3));
    cluster.run(60);
    write(&mut cluster, 100);
    let longest = (1..=2).map(|node| log_bytes(&cluster, node)).max();
    assert!(longest > Some(3 << 20), "the leader must keep what node 3 lacks, and has {longest:?} bytes");
    cluster.cut_off.clear();
    cluster.run_until("node 3 catches up", |cluster| cluster.agree(&[1, 2, 3]));
    write(&mut cluster, 200);
    let longest = (1..=3).map(|node| log_bytes(&cluster, node)).max();
    assert!(longest < Some(2 << 20), "a replica still has {longest:?} bytes of the log");
}
