//! Tests the figures of locks and queues that metrics show: the sum over all nodes counts
//! everything once, also after restarts.

use bytes::Bytes;
use quorate_engine::state::activity::Activity;
use quorate_protocol::command::{Command, parse};
use quorate_protocol::id::NodeId;
use quorate_protocol::reply::Reply;

use crate::simulated_cluster::SimulatedCluster;

/// The number of ticks in a second.
const SECOND: u64 = 50;

fn send(cluster: &mut SimulatedCluster, node: u64, line: &str) -> Option<Reply> {
    let words: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
    let Ok(Command::Op(op)) = parse(&words) else { panic!("{line} is not a command for a shard") };
    let request = cluster.submit_next(node, vec![op]);
    cluster.run(4);
    cluster.answer(node, request)
}

fn started() -> SimulatedCluster {
    let mut cluster = SimulatedCluster::new(3);
    (1..=3).for_each(|node| cluster.start(node));
    cluster.run(2 * SECOND);
    cluster
}

fn sum<const N: usize>(cluster: &SimulatedCluster, figures: impl Fn(Activity) -> [u64; N]) -> [u64; N] {
    let nodes = cluster.nodes.values().map(|engine| figures(engine.metrics().activity));
    nodes.fold([0; N], |sum, node| std::array::from_fn(|at| sum[at] + node[at]))
}

#[test]
fn locks_and_keys_count_once() {
    let mut cluster = started();
    for line in ["LOCK {l}a OWNER x TTL 2000", "LOCK {l}b OWNER y", "SET k v", "SET e v PX 1500"] {
        send(&mut cluster, 1, line);
    }
    assert_eq!(send(&mut cluster, 2, "LOCK {l}a OWNER y WAIT 9000"), None);
    assert!(send(&mut cluster, 3, "LOCK {l}b OWNER x WAIT 9000").unwrap().failure().is_some());
    cluster.run(SECOND);
    let amounts = |a: Activity| [a.locks_held, a.lock_waiters, a.keys, a.expiring_keys];
    assert_eq!(sum(&cluster, amounts), [2, 1, 2, 1]);
    let [longest_ms] = sum(&cluster, |a| [a.longest_lock_wait_ms]);
    assert!((1000..1200).contains(&longest_ms), "{longest_ms}");

    cluster.run(2 * SECOND);
    assert_eq!(sum(&cluster, amounts), [2, 0, 1, 0]);
    let counters = |a: Activity| [a.lock_grants, a.lock_expirations, a.deadlocks, a.expired_keys];
    assert_eq!(sum(&cluster, counters), [3, 1, 1, 1]);
    assert_eq!(sum(&cluster, |a| a.lock_waits), [2, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0]);
    let [waited_ms, longest_ms] = sum(&cluster, |a| [a.lock_wait_sum_ms, a.longest_lock_wait_ms]);
    assert!((1500..1800).contains(&waited_ms) && longest_ms == 0, "{waited_ms} and {longest_ms}");
}

#[test]
fn messages_count_once_and_keep_their_age_through_restarts() {
    let mut cluster = started();
    let ids = ["a", "b", "c", "d", "e DELAY 600000"].map(|body| {
        match send(&mut cluster, 1, &format!("PUB jobs {body}")) {
            Some(Reply::Int(id)) => id,
            other => panic!("{other:?}"),
        }
    });
    let fetch = "FETCH jobs COUNT 3 LEASE 600000 DETACHED";
    send(&mut cluster, 2, fetch);
    send(&mut cluster, 2, &format!("ACK jobs {}", ids[0]));
    send(&mut cluster, 2, &format!("NACK jobs {} DEAD", ids[1]));
    send(&mut cluster, 2, &format!("NACK jobs {}", ids[2]));
    send(&mut cluster, 2, &fetch.replace('3', "1"));
    cluster.run(5 * SECOND);
    let amounts = |a: Activity| [a.messages_ready, a.messages_delayed, a.messages_leased, a.messages_dead];
    let counters = |a: Activity| [a.published, a.acknowledged, a.redelivered, a.dead_letters];
    assert_eq!((sum(&cluster, amounts), sum(&cluster, counters)), ([1, 1, 1, 1], [5, 1, 1, 1]));

    let leader = (1..=3).find(|node| cluster.engine(*node).metrics().activity.published > 0).unwrap();
    cluster.cut_off.insert(NodeId(leader));
    cluster.run(5 * SECOND);
    assert_eq!((sum(&cluster, amounts), sum(&cluster, counters)), ([1, 1, 1, 1], [5, 1, 1, 1]));

    cluster.cut_off.clear();
    (1..=3).for_each(|node| cluster.start(node));
    cluster.run(5 * SECOND);
    assert_eq!(
        (sum(&cluster, amounts), sum(&cluster, counters)),
        ([1, 1, 1, 1], [0; 4]),
        "a replay is not counted"
    );
    let [age_ms] = sum(&cluster, |a| [a.oldest_ready_ms]);
    assert!((9000..16_000).contains(&age_ms), "{age_ms}");
}

#[test]
fn a_shard_without_sessions_and_deadlines_remembers_how_old_its_messages_are() {
    let mut cluster = started();
    (0..8).for_each(|n| drop(send(&mut cluster, 1, &format!("PUB jobs{n} m"))));
    cluster.run(20 * SECOND);
    (1..=3).for_each(|node| cluster.start(node));
    cluster.run(3 * SECOND);
    for n in 0..8 {
        let Some(Reply::Map(info)) = send(&mut cluster, 2, &format!("QINFO jobs{n}")) else {
            panic!("no topic")
        };
        let age = info.iter().find(|(name, _)| *name == Reply::text("age"));
        assert!(matches!(age, Some((_, Reply::Int(19_000..25_000)))), "{age:?}");
    }
}

#[test]
fn the_log_names_a_stuck_lock_and_a_queue_without_workers_once() {
    let mut cluster = SimulatedCluster::new(1);
    cluster.start(1);
    cluster.run(2 * SECOND);
    for line in
        ["PUB jobs a", "PUB jobs b", "LOCK d\"b OWNER ann TTL 600000", "LOCK d\"b OWNER bob WAIT 600000"]
    {
        send(&mut cluster, 1, line);
    }
    cluster.run(33 * SECOND);
    let lines = cluster.logs.iter().filter_map(|(_, line)| Some(&line[line.find(" has waited")?..]));
    assert_eq!(
        lines.collect::<Vec<_>>(),
        [
            " has waited 30 s in the topic \"jobs\", whose group \"default\" has 2 ready messages, 0 leased ones and 0 \
             consumers; see quorate show queues",
            " has waited 30 s for the lock \"d\\\"b\", which \"ann\" (node 1, client 1) has held for 30 s; see \
             quorate show locks",
        ]
    );
}
