//! Tests of `Op::Reserve`: while a node runs scripts on keys, the writes of others wait.

use bytes::Bytes;
use quorate_engine::effect::TICK;
use quorate_protocol::limits::RESERVATION_HOLD;
use quorate_protocol::op::{Commands, Multi, Op, Reserve};
use quorate_protocol::reply::{Code, Reply};

use crate::simulated_cluster::{SimulatedCluster, get, set};

const KEY: &str = "{a}key";
const BESIDE: &str = "{a}beside";
const IN_FLIGHT_MAX: usize = 32;
const HOLD_TICKS: u64 = RESERVATION_HOLD * 1000 / TICK;

fn reserve() -> Op {
    Op::Reserve(Reserve { keys: vec![KEY.into(), BESIDE.into()], reserved: vec![KEY.into()] }.into())
}

/// Returns the value and the version of `KEY` in the reply to `reserve`.
fn value_and_version(reply: Option<Reply>) -> (Reply, u64) {
    let Some(Reply::Array(replies)) = &reply else { panic!("{reply:?}") };
    let Reply::Array(fields) = &replies[0] else { panic!("{reply:?}") };
    let Reply::Int(version) = fields[1] else { panic!("{reply:?}") };
    (fields[0].clone(), version.cast_unsigned())
}

fn commit(version: u64, value: &str) -> Op {
    let watched = vec![(Bytes::from(KEY), version)];
    Op::Multi(Multi { watched, commands: Commands(vec![set(KEY, value)]) }.into())
}

fn call(cluster: &mut SimulatedCluster, node: u64, op: Op) -> Option<Reply> {
    let id = cluster.submit_next(node, vec![op]);
    cluster.run_until("a reply", |cluster| cluster.answer(node, id).is_some());
    cluster.answer(node, id)
}

/// Returns a cluster in which node 1 has reserved `KEY`, and the version of the key.
fn reserved() -> (SimulatedCluster, u64) {
    reserved_in(SimulatedCluster::new(3))
}

fn reserved_in(mut cluster: SimulatedCluster) -> (SimulatedCluster, u64) {
    cluster.in_flight_max = Some(IN_FLIGHT_MAX);
    (1..=3).for_each(|node| cluster.start(node));
    (1..=3).for_each(|node| assert_eq!(call(&mut cluster, node, set(KEY, "old")), Some(Reply::OK)));
    let (value, version) = value_and_version(call(&mut cluster, 1, reserve()));
    assert_eq!(value, Reply::text("old"));
    (cluster, version)
}

#[test]
fn the_transaction_goes_first_then_the_writes_and_then_the_next_reservation() {
    let (mut cluster, version) = reserved();
    let next = cluster.submit_next(3, vec![reserve()]);
    let writes = cluster.submit_next(2, vec![set(KEY, "first"), set(KEY, "second")]);
    cluster.run(1);
    assert_eq!([cluster.answer(2, writes), cluster.answer(3, next)], [None, None]);
    assert_eq!(call(&mut cluster, 1, commit(version, "script")), Some(Reply::Array(vec![Reply::OK])));
    cluster.run(1);
    assert_eq!(cluster.answer(2, writes + 1), Some(Reply::OK));
    let (value, version) = value_and_version(cluster.answer(3, next));
    assert_eq!(value, Reply::text("second"));
    assert_eq!(call(&mut cluster, 3, commit(version, "next")), Some(Reply::Array(vec![Reply::OK])));
}

#[test]
fn reads_and_the_writes_of_other_keys_do_not_wait() {
    let (mut cluster, _) = reserved();
    let write = cluster.submit_next(2, vec![set(KEY, "new")]);
    assert_eq!(call(&mut cluster, 3, set(BESIDE, "v")), Some(Reply::OK));
    assert_eq!(call(&mut cluster, 1, Op::Strlen(KEY.into())), Some(Reply::Int(3)));
    assert_eq!(cluster.answer(2, write), None, "a read does not end the reservation of its connection");
    assert_eq!(call(&mut cluster, 1, Op::EndReservation(KEY.into())), Some(Reply::OK));
    cluster.run(1);
    assert_eq!(cluster.answer(2, write), Some(Reply::OK));
}

#[test]
fn a_reservation_ends_by_itself_and_a_late_transaction_fails() {
    let (mut cluster, version) = reserved();
    let write = cluster.submit_next(2, vec![set(KEY, "new")]);
    cluster.run(HOLD_TICKS - 2);
    assert_eq!(cluster.answer(2, write), None);
    cluster.run(4);
    assert_eq!(cluster.answer(2, write), Some(Reply::OK));
    assert_eq!(call(&mut cluster, 1, commit(version, "late")), Some(Reply::Nil));
    assert_eq!(call(&mut cluster, 3, get(KEY)), Some(Reply::text("new")));
}

#[test]
fn a_rejected_transaction_ends_the_reservation() {
    let (mut cluster, version) = reserved();
    let write = cluster.submit_next(2, vec![set(KEY, "new"); IN_FLIGHT_MAX]);
    cluster.run(1);
    assert_eq!(cluster.answer(2, write), None);
    let reply = call(&mut cluster, 1, commit(version, "script")).unwrap();
    assert_eq!(reply.failure().map(|failure| failure.code), Some(Code::Busy));
    cluster.run(1);
    assert_eq!(cluster.answer(2, write), Some(Reply::OK));
}

#[cfg(feature = "bugs")]
#[test]
fn a_later_read_of_the_connection_returns_no_older_value_than_the_reservation() {
    use quorate_engine::deliberate_bugs::{ActiveBug, Bug};

    let values_read = |bug| {
        let mut cluster = SimulatedCluster::new(3);
        cluster.bug = ActiveBug(bug);
        let (mut cluster, _) = reserved_in(cluster);
        cluster.submit_next(2, vec![set(KEY, "new")]);
        let reads = cluster.submit_next(3, vec![reserve(), get(KEY)]);
        cluster.run(1);
        assert_eq!(call(&mut cluster, 1, Op::EndReservation(KEY.into())), Some(Reply::OK));
        cluster.run_until("both reads", |cluster| cluster.answer(3, reads + 1).is_some());
        [value_and_version(cluster.answer(3, reads)).0, cluster.answer(3, reads + 1).unwrap()]
    };
    assert_eq!(values_read(None), ["old", "old"].map(Reply::text));
    assert_eq!(values_read(Some(Bug::ReservationReadOvertaken)), ["new", "old"].map(Reply::text));
}
