//! Tests of SNAPSHOT and SNAPSHOT READ: which snapshots clients can list and read, and when the
//! node rejects their requests.

use crate::simulated_cluster::{SimulatedCluster, op, set};
use quorate_engine::effect::{Input, NodeCommand};
use quorate_protocol::id::{NodeId, ShardId};
use quorate_protocol::limits::SNAPSHOT_WAITERS_MAX;
use quorate_protocol::peer::SnapshotAt;
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::snapshot_chunks::Checker;

fn cluster_with_data() -> SimulatedCluster {
    let mut cluster = SimulatedCluster::new(3);
    cluster.run(30);
    // The snapshot of the shard with these keys is so large that clients must read it in several
    // pieces.
    let ops = (0..300).map(|n| set(&format!("{{t}}{n}"), &"v".repeat(2000))).collect();
    cluster.submit_next(2, ops);
    cluster.run(20);
    cluster
}

/// Sends a request to a node, and waits for the reply.
fn call(cluster: &mut SimulatedCluster, node: u64, what: NodeCommand) -> Reply {
    let id = cluster.submit_to_node(node, what);
    cluster.run_until("a reply", |cluster| cluster.answer(node, id).is_some());
    cluster.answer(node, id).expect("the reply has arrived")
}

/// `[shard, index, term, shard time, bytes]` of each snapshot of a node.
fn list(cluster: &mut SimulatedCluster, node: u64) -> Vec<[u64; 5]> {
    let Reply::Array(rows) = call(cluster, node, NodeCommand::Snapshots) else {
        panic!("the reply is not a list")
    };
    let numbers = |row: &Reply| {
        let Reply::Array(values) = row else { panic!("{row:?}") };
        let number = |value: &Reply| match value {
            Reply::Int(n) => u64::try_from(*n).expect("the number is positive"),
            other => panic!("{other:?}"),
        };
        values.iter().map(number).collect::<Vec<_>>().try_into().expect("a row has five numbers")
    };
    rows.iter().map(numbers).collect()
}

fn read(cluster: &mut SimulatedCluster, node: u64, [shard, index, ..]: [u64; 5], offset: u64) -> Reply {
    let shard = ShardId(u16::try_from(shard).expect("a shard ID fits in u16"));
    call(cluster, node, NodeCommand::SnapshotRead(SnapshotAt { shard, index, of_messages: false, offset }))
}

fn code_of(reply: Option<&Reply>) -> Option<Code> {
    reply.and_then(Reply::failure).map(|failure| failure.code)
}

#[test]
fn after_ok_the_snapshots_of_a_node_contain_all_acknowledged_writes() {
    let mut cluster = cluster_with_data();
    for node in 1..=3 {
        let before = cluster.engine(node).report();
        assert_eq!(call(&mut cluster, node, NodeCommand::Snapshot), Reply::OK);
        let rows = cluster.disks[&NodeId(node)].rows.clone();
        for report in before {
            let named = rows[&report.shard].snapshot.0;
            assert!(named >= report.commit, "shard {} of node {node}: {named}", report.shard.0);
        }
    }
    // A second SNAPSHOT does not replace the snapshot of a shard that has not changed.
    let before = list(&mut cluster, 1);
    assert_eq!(before.len(), 16);
    assert_eq!(call(&mut cluster, 1, NodeCommand::Snapshot), Reply::OK);
    let same = list(&mut cluster, 1).iter().filter(|row| before.contains(row)).count();
    assert!(same >= 15, "only {same} shards have the same snapshot");
}

#[test]
fn a_snapshot_has_no_key_whose_removal_still_waits_for_a_slow_disk() {
    let mut cluster = SimulatedCluster::new(1);
    cluster.shards = 1;
    cluster.start(1);
    cluster.run(30);
    let id = cluster.submit_next(1, vec![set("kept", "STAYS"), op("SET mortal GONE PX 200")]);
    cluster.run_until("the writes", |cluster| cluster.answer(1, id + 1).is_some());
    cluster.suspended_commits.insert(NodeId(1));
    // Requests keep the leader from putting the removal off.
    for _ in 0..12 {
        cluster.submit_next(1, vec![op("DBSIZE")]);
        cluster.run(1);
    }
    let id = cluster.submit_to_node(1, NodeCommand::Snapshot);
    cluster.run(2);
    cluster.resume_commits();
    cluster.run_until("the snapshot", |cluster| cluster.answer(1, id) == Some(Reply::OK));
    let row = list(&mut cluster, 1)[0];
    let piece = format!("{:?}", read(&mut cluster, 1, row, 0));
    assert!(piece.contains("STAYS") && !piece.contains("GONE"), "{piece}");
}

#[test]
fn a_snapshot_can_be_read_piece_by_piece_and_other_snapshots_cannot() {
    let mut cluster = cluster_with_data();
    assert_eq!(call(&mut cluster, 3, NodeCommand::Snapshot), Reply::OK);
    let rows = list(&mut cluster, 3);
    let largest = *rows.iter().max_by_key(|row| row[4]).expect("the node has snapshots");
    assert!(largest[4] > 600_000, "{largest:?}");
    for row in rows {
        let mut checker =
            Checker::new(ShardId(u16::try_from(row[0]).expect("a shard ID fits in u16")), row[1]);
        let mut offset = 0;
        loop {
            let Reply::Bulk(bytes) = read(&mut cluster, 3, row, offset) else {
                panic!("{row:?} cannot be read")
            };
            if bytes.is_empty() {
                break;
            }
            offset += bytes.len() as u64;
            checker.feed(bytes).expect("the snapshot is intact");
        }
        assert!(offset == row[4] && checker.is_whole(), "{row:?}: {offset}");
        let [shard, index, rest @ ..] = row;
        assert_eq!(read(&mut cluster, 3, [shard, index - 1, rest[0], rest[1], rest[2]], 0), Reply::Nil);
    }
    assert_eq!(read(&mut cluster, 3, [40, 7, 0, 0, 0], 0), Reply::Nil, "the shard does not exist");
}

#[test]
fn a_client_that_copies_a_snapshot_delays_the_next_one_for_a_while() {
    let mut cluster = cluster_with_data();
    assert_eq!(call(&mut cluster, 1, NodeCommand::Snapshot), Reply::OK);
    let row = *list(&mut cluster, 1).iter().max_by_key(|row| row[4]).expect("the node has snapshots");
    cluster.submit_next(1, vec![set("{t}0", "new")]);
    cluster.run(5);
    assert!(matches!(read(&mut cluster, 1, row, 0), Reply::Bulk(_)));
    let id = cluster.submit_to_node(1, NodeCommand::Snapshot);
    cluster.run(50);
    assert_eq!(cluster.answer(1, id), None, "a client copies the current snapshot");
    assert!(matches!(read(&mut cluster, 2, row, 0), Reply::Nil), "node 2 does not have this snapshot");
    cluster.run(400);
    assert_eq!(cluster.answer(1, id), Some(Reply::OK), "the client has read nothing for 5 seconds");
    // A client that has read a snapshot to its end does not delay the next SNAPSHOT.
    let row = *list(&mut cluster, 1).iter().max_by_key(|row| row[4]).expect("the node has snapshots");
    cluster.submit_next(1, vec![set("{t}0", "newer")]);
    cluster.run(5);
    assert!(matches!(read(&mut cluster, 1, row, row[4]), Reply::Bulk(end) if end.is_empty()));
    let id = cluster.submit_to_node(1, NodeCommand::Snapshot);
    cluster.run(50);
    assert_eq!(cluster.answer(1, id), Some(Reply::OK));
}

#[test]
fn a_rejected_snapshot_request_gets_the_reason() {
    let mut cluster = cluster_with_data();
    cluster.post(1, Input::DiskSpace(0));
    let reply = call(&mut cluster, 1, NodeCommand::Snapshot);
    assert!(code_of(Some(&reply)) == Some(Code::Busy) && format!("{reply:?}").contains("free some space"));
    cluster.post(1, Input::DiskSpace(u64::MAX));
    cluster.run(2);

    let all: Vec<u64> =
        (0..SNAPSHOT_WAITERS_MAX + 3).map(|_| cluster.submit_to_node(1, NodeCommand::Snapshot)).collect();
    cluster.run_until("replies to all requests", |cluster| {
        all.iter().all(|id| cluster.answer(1, *id).is_some())
    });
    let refused =
        all.iter().filter(|id| code_of(cluster.answer(1, **id).as_ref()) == Some(Code::Busy)).count();
    let done = all.iter().filter(|id| cluster.answer(1, **id) == Some(Reply::OK)).count();
    assert_eq!((refused, done), (3, SNAPSHOT_WAITERS_MAX));

    cluster.cut_off.extend([NodeId(2), NodeId(3)]);
    cluster.run(200);
    let reply = call(&mut cluster, 1, NodeCommand::Snapshot);
    assert_eq!(code_of(Some(&reply)), Some(Code::ClusterDown), "{reply:?}");
}

#[cfg(feature = "bugs")]
#[test]
fn a_snapshot_that_would_not_load_is_refused_and_replaces_no_log() {
    use crate::simulated_cluster::op;
    use quorate_engine::deliberate_bugs::{ActiveBug, Bug};

    let mut cluster = SimulatedCluster::new(1);
    let run = |cluster: &mut SimulatedCluster, bug, lines: [&str; 2]| {
        cluster.bug = ActiveBug(bug);
        cluster.start(1);
        cluster.run(30);
        let last = cluster.submit_next(1, lines.map(op).into()) + 1;
        cluster.run_until("the replies", |cluster| cluster.answer(1, last).is_some());
        assert_eq!(cluster.answer(1, last), Some(Reply::Int(100_000)));
        call(cluster, 1, NodeCommand::Snapshot)
    };
    let reply = run(&mut cluster, Some(Bug::GapNotHashed), ["SETRANGE k 9999 x", "SETRANGE k 99999 x"]);
    assert!(reply.failure().is_some_and(|failure| failure.text.contains("would not load")), "{reply:?}");
    cluster.run(30);
    assert_eq!(run(&mut cluster, None, ["EXISTS k", "STRLEN k"]), Reply::OK);
}
