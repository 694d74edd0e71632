//! Tests that a pipeline of short but costly commands is spread over turns, and waits for its link.

use crate::simulated_cluster::{SimulatedCluster, op};
use quorate_engine::effect::{Input, Request, RequestKind};
use quorate_protocol::id::NodeId;
use quorate_protocol::reply::Reply;

fn single_node() -> SimulatedCluster {
    let mut cluster = SimulatedCluster::new(1);
    cluster.run(30);
    cluster.gathers = true;
    cluster
}

#[test]
fn costly_reads_let_the_reads_of_other_connections_pass() {
    for line in ["LOCKS MATCH *:x", "KEYS *x", "BITCOUNT k"] {
        let mut cluster = single_node();
        cluster.submit_next(1, vec![op("SETBIT k 24000000 1")]);
        cluster.run(3);
        cluster.replies.clear();
        cluster.submit_next(1, vec![op(line); 12]);
        let requests =
            vec![Request { id: 1, kind: RequestKind::from(op("EXISTS k")), client: None, after: None }];
        cluster.post(1, Input::Connected { conn: 2, ordered: true, user: None });
        cluster.post(1, Input::Requests { conn: 2, requests });
        cluster.run_until("all replies", |cluster| cluster.replies.len() == 13);
        let place = cluster.replies.iter().position(|reply| (reply.1, &reply.3) == (2, &Reply::Int(1)));
        assert!(place.is_some_and(|place| place <= 4), "{line}: {place:?}");
    }
}

/// The value does not exist yet when the leader accepts the commands.
#[test]
fn a_turn_applies_few_commands_that_copy_a_long_value_also_after_a_restart() {
    let mut cluster = single_node();
    cluster.turn_work = Some((|counts| [counts.store_keys, 0], [0, 0]));
    let copy = |n| [op(&format!("COPY k {{k}}{n}")), op("SETBIT k 0 1")];
    cluster.submit_next(1, [op("SETBIT k 24000000 1")].into_iter().chain((0..12).flat_map(copy)).collect());
    for _ in 0..2 {
        cluster.run_until("all copies", |cluster| cluster.engine(1).metrics().store_keys == 13);
        cluster.start(1);
    }
    let [most, _] = cluster.turn_work.expect("the counting is enabled").1;
    assert!((1..=3).contains(&most), "{most} copies in one turn");
}

#[test]
fn large_replies_wait_while_their_link_is_full() {
    let mut cluster = SimulatedCluster::new(3);
    cluster.run(30);
    cluster.submit_next(2, vec![op("SETRANGE k 99999 x")]);
    cluster.run(3);
    let set_full = |cluster: &mut SimulatedCluster, is_full| {
        (1..=3).for_each(|node| cluster.post(node, Input::LinkFull { peer: NodeId(2), is_full }));
    };
    set_full(&mut cluster, true);
    cluster.replies.clear();
    cluster.submit_next(2, ["STRLEN k", "GET k", "EXISTS k"].map(op).into());
    cluster.run(10);
    assert_eq!(cluster.replies.len(), 1);
    set_full(&mut cluster, false);
    cluster.run(1);
    let value = Reply::Bulk([&vec![0; 99_999][..], b"x"].concat().into());
    assert!(cluster.replies.iter().map(|reply| &reply.3).eq(&[Reply::Int(100_000), value, Reply::Int(1)]));
}
