//! Tests of GETV FILL: if a key is missing, one client is told to fill it, that is, to compute and
//! write its value. If this client disconnects, the next client is told to do it.

use crate::simulated_cluster::{SimulatedCluster, op, set};
use bytes::Bytes;
use quorate_engine::deliberate_bugs::{ActiveBug, Bug};
use quorate_engine::effect::{Input, Side};
use quorate_protocol::id::NodeId;
use quorate_protocol::op::{FillV, Op, shard_of};
use quorate_protocol::reply::Reply;

const KEY: &str = "{a}key";
const BESIDE: &str = "{a}beside";
/// The time that a client has to fill a missing key, that is, to compute and write its value, in
/// milliseconds. It is so long that it never ends during a test.
const FILL_TIME_MS: u64 = 600_000;
/// A node replies to GETV FILL within this number of ticks, unless the request must wait until
/// another client has filled the key.
const REPLY_TICKS: u64 = 10;

fn fill() -> Op {
    Op::FillV(FillV { key: Bytes::from_static(KEY.as_bytes()), ms: FILL_TIME_MS })
}

fn told_to_fill() -> Option<Reply> {
    Some(Reply::Array(vec![Reply::Nil, Reply::Int(0), Reply::Int(1)]))
}

/// A cluster of three nodes, and the leader of the key's shard (its home).
fn cluster() -> (SimulatedCluster, u64) {
    let mut cluster = SimulatedCluster::new(3);
    assert_eq!(call(&mut cluster, 1, set(BESIDE, "v")), Reply::OK);
    let home = home(&cluster);
    (cluster, home)
}

fn home(cluster: &SimulatedCluster) -> u64 {
    home_seen_by(cluster, 1).expect("the shard has a leader")
}

fn home_seen_by(cluster: &SimulatedCluster, node: u64) -> Option<u64> {
    let shard = shard_of(KEY.as_bytes(), 16);
    let report = cluster.engine(node).report().into_iter().find(|report| report.shard == shard);
    report.and_then(|report| report.leader).map(|leader| leader.0)
}

fn call(cluster: &mut SimulatedCluster, node: u64, op: Op) -> Reply {
    let id = cluster.submit_next(node, vec![op]);
    cluster.run_until("a reply", |cluster| cluster.answer(node, id).is_some());
    cluster.answer(node, id).expect("the reply has arrived")
}

#[test]
fn the_next_client_fills_a_key_at_once_when_the_node_of_the_first_is_cut_off() {
    let (mut cluster, home) = cluster();
    let (first, second) = (home % 3 + 1, 6 - home - (home % 3 + 1));
    let id = cluster.submit_next(first, vec![fill()]);
    cluster.run(REPLY_TICKS);
    assert_eq!(cluster.answer(first, id), told_to_fill());
    let waits = cluster.submit_next(second, vec![fill()]);
    cluster.run(REPLY_TICKS);
    assert_eq!(cluster.answer(second, waits), None, "one client already fills the key");
    cluster.post(home, Input::LinkDown { peer: NodeId(first), side: Side::Reached });
    cluster.run(REPLY_TICKS);
    assert_eq!(cluster.answer(second, waits), told_to_fill());
    let late = cluster.submit_next(first, vec![fill()]);
    cluster.run(REPLY_TICKS);
    assert_eq!(cluster.answer(first, late), None, "the node is back, but another client fills the key");
    assert_eq!(call(&mut cluster, second, set(KEY, "filled")), Reply::OK);
    cluster.run(REPLY_TICKS);
    assert!(matches!(cluster.answer(first, late), Some(Reply::Array(fields)) if fields[2] == Reply::Int(0)));
}

#[test]
fn a_home_that_is_cut_off_does_not_tell_clients_to_fill_keys() {
    let (mut cluster, home) = cluster();
    let (first, second) = (home % 3 + 1, 6 - home - (home % 3 + 1));
    let leads = cluster.submit_next(first, vec![fill()]);
    cluster.run(REPLY_TICKS);
    assert_eq!(cluster.answer(first, leads), told_to_fill());
    let waits = cluster.submit_next(home, vec![fill()]);
    cluster.run(REPLY_TICKS);
    // The leader of the shard learns that the link to the node of the filling client is down. It
    // still considers itself the leader, but its leader lease has ended. So it must not tell
    // another client to fill the key.
    cluster.cut_off.insert(NodeId(home));
    cluster.run(12);
    cluster.post(home, Input::LinkDown { peer: NodeId(first), side: Side::Reached });
    cluster.run(1);
    assert_eq!(cluster.answer(home, waits), None, "a new leader may have written the key");
    cluster.run_until("another node leads", |cluster| {
        home_seen_by(cluster, second).is_some_and(|leader| leader != home)
    });
    assert_eq!(call(&mut cluster, second, set(KEY, "filled")), Reply::OK);
    assert_eq!(cluster.answer(home, waits), None);
    cluster.cut_off.clear();
    cluster.run_until("a reply", |cluster| cluster.answer(home, waits).is_some());
    let reply = cluster.answer(home, waits);
    assert!(matches!(&reply, Some(Reply::Array(fields)) if fields[2] == Reply::Int(0)), "{reply:?}");
}

#[test]
fn a_client_that_disconnects_before_the_reply_does_not_fill_the_key() {
    let (mut cluster, home) = cluster();
    let others = [home % 3 + 1, 6 - home - (home % 3 + 1)];
    // While the leader of the shard has no leader lease, it must ask the other nodes whether it
    // still leads before it reads a key. The client disconnects in the meantime.
    cluster.cut_off.extend(others.map(NodeId));
    cluster.run(12);
    let gone = cluster.submit_next(home, vec![fill()]);
    cluster.post(home, Input::Disconnected { conn: 1 });
    cluster.run(1);
    assert_eq!(cluster.answer(home, gone), None);
    cluster.cut_off.clear();
    cluster.run(REPLY_TICKS);
    assert_eq!(self::home(&cluster), home, "the same node must lead");
    assert_eq!(cluster.engine(home).metrics().fills, [0, 0], "no client may be registered for the key");
    let waits = cluster.submit_next(others[0], vec![fill()]);
    cluster.run(REPLY_TICKS);
    assert_eq!(cluster.answer(others[0], waits), told_to_fill());
}

/// Takes a ticket and uses it while an earlier DEL waits for the disks. Returns the reply to SET.
fn store_during_delete(bug: ActiveBug) -> Option<Reply> {
    let mut cluster = SimulatedCluster::new(3);
    cluster.bug = bug;
    (1..=3).for_each(|node| cluster.start(node));
    cluster.run(100);
    assert_eq!(call(&mut cluster, 1, set(BESIDE, "v")), Reply::OK);
    let home = home(&cluster);
    cluster.suspended_commits.extend([1, 2, 3].map(NodeId));
    // The DEL of only a missing key would be answered at once.
    let delete = cluster.submit_next(home % 3 + 1, vec![op(&format!("DEL {KEY} {BESIDE}"))]);
    cluster.run(1);
    let reply = call(&mut cluster, home, op(&format!("GETV {KEY} FILL {FILL_TIME_MS} TICKET")));
    let Reply::Array(fields) = &reply else { panic!("{reply:?}") };
    let Reply::Int(ticket) = fields[2] else { panic!("{reply:?}") };
    let store = cluster.submit_next(home, vec![op(&format!("SET {KEY} old TICKET {ticket}"))]);
    cluster.run(1);
    assert_eq!(cluster.answer(home % 3 + 1, delete), None, "the DEL is still in flight");
    cluster.resume_commits();
    cluster.run(REPLY_TICKS);
    cluster.answer(home, store)
}

#[test]
fn a_write_in_flight_revokes_a_later_ticket() {
    assert_eq!(store_during_delete(ActiveBug::default()), Some(Reply::Nil));
    assert_eq!(store_during_delete(ActiveBug(Some(Bug::TicketOvertakesWrite))), Some(Reply::OK));
}
