//! Tests that the clients of other nodes get no error when a leader stops in order.

use quorate_engine::deliberate_bugs::{ActiveBug, Bug};
use quorate_engine::effect::Input;
use quorate_protocol::id::NodeId;
use quorate_protocol::reply::{Code, Reply};

use crate::simulated_cluster::{SimulatedCluster, op};

/// The server waits no longer than this for the engine.
const STOP_MAX_US: u64 = 2_000_000;

/// When the clients write, and how slow the disks of the two other nodes are.
#[derive(Debug, Clone, Copy)]
struct Case {
    /// In each tick, both nodes get a write after this number of inputs.
    inputs: usize,
    /// The disks report their syncs once in this number of ticks.
    sync_ticks: u64,
}

/// Stops the leader as the server does: its process ends as soon as its engine is idle. Returns the
/// replies that are no numbers.
fn errors_of_a_stop(bug: Option<Bug>, case: Case) -> Vec<Reply> {
    let mut cluster = SimulatedCluster::new(3);
    (cluster.bug, cluster.shards) = (ActiveBug(bug), 1);
    (1..=3).for_each(|node| cluster.start(node));
    cluster.run(50);
    assert!(cluster.is_led_by(&[1]));
    let (began, mut writes) = (cluster.now.mono, 0);
    cluster.inbox.push_front((NodeId(1), Input::Resign));
    let run_inputs = |cluster: &mut SimulatedCluster, count: usize| {
        for _ in 0..count {
            cluster.run_some(1);
            if cluster.nodes.get(&NodeId(1)).is_some_and(|engine| engine.is_idle()) {
                cluster.kill(1);
            }
        }
    };
    for tick in 1.. {
        if tick % case.sync_ticks == 0 {
            cluster.resume_commits();
        } else {
            cluster.suspended_commits.extend([NodeId(2), NodeId(3)]);
        }
        run_inputs(&mut cluster, case.inputs);
        for node in [2, 3] {
            cluster.submit_next(node, vec![op("INCR count")]);
            // A node may read the sockets of its clients before those of the other nodes.
            cluster.inbox.rotate_right(1);
            writes += 1;
        }
        while !cluster.inbox.is_empty() {
            run_inputs(&mut cluster, 1);
        }
        if !cluster.nodes.contains_key(&NodeId(1)) {
            break;
        }
        assert!(cluster.now.mono < began + STOP_MAX_US, "{case:?}: the node does not exit");
        cluster.run(1);
    }
    cluster.resume_commits();
    cluster.run_until("all writes are answered", |cluster| cluster.replies.len() == writes);
    let (mut counts, mut errors) = (Vec::new(), Vec::new());
    for (.., reply) in cluster.replies {
        match reply {
            Reply::Int(count) => counts.push(count),
            error => errors.push(error),
        }
    }
    counts.sort_unstable();
    let is_each_counted_once = counts.iter().zip(1..).all(|(count, expected)| *count == expected);
    assert!(is_each_counted_once || !errors.is_empty(), "{case:?}: {counts:?}");
    errors
}

#[test]
fn no_write_through_another_node_fails_when_a_leader_stops() {
    let cases =
        || [1, 4].into_iter().flat_map(|sync_ticks| (1..20).map(move |inputs| Case { inputs, sync_ticks }));
    for case in cases() {
        assert_eq!(errors_of_a_stop(None, case), [], "{case:?}");
    }
    let mut errors = cases().flat_map(|case| errors_of_a_stop(Some(Bug::FormerLeaderExitsAtOnce), case));
    assert!(errors.any(|error| error.failure().is_some_and(|failure| failure.code == Code::InDoubt)));
}
