//! Tests that nodes keep the sessions of their clients alive, however many there are.

use std::collections::BTreeMap;
use std::ops::Range;

use quorate_engine::deliberate_bugs::ActiveBug;
use quorate_engine::effect::{Input, NodeCommand, NodeMemory, Request, RequestKind, TICK};
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{ClientId, NodeId, ShardId};
use quorate_protocol::reply::{Code, Reply};

use crate::simulated_cluster::SimulatedCluster;

pub(crate) const SECOND: u64 = 1_000_000 / TICK;

pub(crate) fn start(shards: u16, level: FeatureLevel) -> SimulatedCluster {
    let mut cluster = SimulatedCluster::new(3);
    (cluster.shards, cluster.max_level, cluster.gathers) = (shards, level, true);
    (1..=3).for_each(|node| cluster.start(node));
    cluster.run(3 * SECOND);
    cluster
}

/// Sends each request on a new connection, with the numbers from `first_conn` on.
fn ask_all(
    cluster: &mut SimulatedCluster,
    node: u64,
    first_conn: u64,
    kinds: Vec<RequestKind>,
) -> Vec<Reply> {
    cluster.replies.clear();
    let count = kinds.len();
    for (conn, kind) in (first_conn..).zip(kinds) {
        cluster.post(node, Input::Connected { conn, ordered: false, user: None });
        let requests = vec![Request { id: 1, kind, client: None, after: None }];
        cluster.post(node, Input::Requests { conn, requests });
    }
    cluster.run_until("all replies", |cluster| cluster.replies.len() == count);
    cluster.replies.drain(..).map(|(.., reply)| reply).collect()
}

pub(crate) fn open(cluster: &mut SimulatedCluster, node: u64, conns: Range<u64>) -> Vec<ClientId> {
    let kinds = conns.clone().map(|_| RequestKind::OpenClient(ShardId::FIRST)).collect();
    let id = |reply: Reply| {
        let Reply::Array(values) = &reply else { panic!("{reply:?}") };
        let Reply::Int(id) = values[0] else { panic!("{reply:?}") };
        ClientId(id.unsigned_abs())
    };
    ask_all(cluster, node, conns.start, kinds).into_iter().map(id).collect()
}

/// Returns how many of the sessions were still open.
fn resume(cluster: &mut SimulatedCluster, node: u64, first_conn: u64, clients: &[ClientId]) -> usize {
    let kinds = clients.iter().copied().map(RequestKind::ResumeClient).collect();
    ask_all(cluster, node, first_conn, kinds).iter().filter(|reply| reply.failure().is_none()).count()
}

#[test]
fn a_deploy_replaces_21_000_clients_while_a_node_is_down() {
    let mut cluster = start(1, FeatureLevel::NEWEST);
    let old = [1, 2, 3].map(|node| open(&mut cluster, node, 10..7010));
    cluster.run(3 * SECOND);
    let snapshot = cluster.submit_to_node(3, NodeCommand::Snapshot);
    cluster.run_until("the snapshot", |cluster| cluster.answer(3, snapshot).is_some());
    cluster.nodes.remove(&NodeId(3));
    cluster.run(2 * SECOND);
    assert_eq!(resume(&mut cluster, 1, 10_000, &old[2]), 7000);

    let new = [1, 2].map(|node| open(&mut cluster, node, 20_000..30_500));
    for (node, conns) in [(1, 10..7010), (2, 10..7010), (1, 10_000..17_000)] {
        conns.for_each(|conn| cluster.post(node, Input::Disconnected { conn }));
    }
    cluster.start(3);
    cluster.run(65 * SECOND);
    assert_eq!(resume(&mut cluster, 3, 10, &old.concat()), 0);
    assert_eq!(resume(&mut cluster, 3, 30_000, &new.concat()), 21_000);
    cluster.run_until("equal replicas", |cluster| cluster.agree(&[1, 2, 3]));
}

#[test]
fn a_full_node_opens_only_a_limited_number_of_sessions() {
    let mut cluster = start(1, FeatureLevel::NEWEST);
    cluster.post(2, Input::Memory(NodeMemory { free_bytes: 0, ..NodeMemory::UNLIMITED }));
    cluster.run(SECOND);
    open(&mut cluster, 1, 10..10 + 16_384);
    let replies = ask_all(&mut cluster, 3, 10, vec![RequestKind::OpenClient(ShardId::FIRST)]);
    assert_eq!(replies[0].failure().map(|failure| failure.code), Some(Code::Busy));
    cluster.post(2, Input::Memory(NodeMemory::UNLIMITED));
    cluster.run(SECOND);
    assert_eq!(open(&mut cluster, 3, 11..12).len(), 1);
}

#[test]
fn a_session_from_before_the_rise_of_the_level_stays_open() {
    let mut cluster = start(1, FeatureLevel::FLOOR);
    cluster.max_level = FeatureLevel::NEWEST;
    cluster.start(1);
    cluster.run(3 * SECOND);
    let clients = open(&mut cluster, 1, 10..12);
    for node in [2, 3] {
        cluster.run(65 * SECOND);
        cluster.start(node);
    }
    cluster.run(70 * SECOND);
    assert_eq!(resume(&mut cluster, 2, 10, &clients), 2);
}

#[test]
fn a_session_ends_a_minute_after_its_last_connection() {
    move_clients(ActiveBug::default());
}

#[cfg(feature = "bugs")]
#[should_panic(expected = "open is true")]
#[test]
fn a_session_that_never_ends_is_found() {
    move_clients(ActiveBug(Some(quorate_engine::deliberate_bugs::Bug::DepartedClientKept)));
}

/// Clients change their nodes or use two at once, while nodes restart or lose their sessions.
fn move_clients(bug: ActiveBug) {
    let mut outcomes = [0, 0];
    for seed in 1..=2_u64 {
        let mut state = seed;
        let mut random = |below: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) % below
        };
        let mut cluster = start(1, FeatureLevel::NEWEST);
        cluster.bug = bug;
        (1..=3).for_each(|node| cluster.start(node));
        cluster.run(3 * SECOND);
        let (mut conns, mut seen_us) = (Vec::new(), BTreeMap::new());
        for conn in 10..90 {
            let node = 1 + random(3);
            let pick = usize::try_from(random(1000)).expect("a small number");
            match random(10) {
                0..=2 => conns.push((node, conn, open(&mut cluster, node, conn..conn + 1)[0])),
                3 if !conns.is_empty() => {
                    let (node, conn, _) = conns.swap_remove(pick % conns.len());
                    cluster.post(node, Input::Disconnected { conn });
                }
                4 => {
                    conns.retain(|(other, ..)| *other != node);
                    cluster.start(node);
                }
                5 => {
                    cluster.cut_links.extend((1..=3).flat_map(|other| [(node, other), (other, node)]));
                    cluster.cut_links.remove(&(node, node));
                    cluster.run(random(15 * SECOND));
                    cluster.repair_links();
                }
                _ => {
                    let Some((&client, &at_us)) = seen_us.iter().cycle().nth(pick) else { continue };
                    let absent_s = (cluster.now.mono - at_us) / 1_000_000;
                    let is_open = resume(&mut cluster, node, conn, &[client]) == 1;
                    let is_right = if is_open { absent_s < 80 } else { absent_s >= 57 };
                    assert!(is_right, "seed {seed}: open is {is_open} after {absent_s} s");
                    conns.extend(is_open.then_some((node, conn, client)));
                    outcomes[usize::from(is_open)] += 1;
                }
            }
            cluster.run(3 * SECOND);
            seen_us.extend(conns.iter().map(|(.., client)| (*client, cluster.now.mono)));
        }
    }
    assert!(outcomes.iter().all(|count| *count >= 5), "{outcomes:?}");
}

/// With this limit, the leader is always as busy as when thousands of connections close.
#[cfg(feature = "bugs")]
#[test]
fn nodes_keep_their_sessions_with_a_leader_that_rejects_all_else() {
    for bug in [None, Some(quorate_engine::deliberate_bugs::Bug::RenewalRefusedUnderLoad)] {
        let mut cluster = SimulatedCluster::new(3);
        (cluster.shards, cluster.in_flight_max, cluster.bug) = (1, Some(0), ActiveBug(bug));
        (1..=3).for_each(|node| cluster.start(node));
        cluster.run(30 * SECOND);
        let count = |words| cluster.logs.iter().filter(|(_, line)| line.contains(words)).count();
        let expected = if bug.is_some() { 0 } else { 3 };
        assert_eq!([count("in shard 0 is open"), count("in shard 0 expired")], [expected, 0]);
    }
}
