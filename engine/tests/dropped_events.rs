//! Tests that histories are the first thing that a full node gives up.

use quorate_engine::deliberate_bugs::ActiveBug;
use quorate_engine::effect::{Input, NodeMemory};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::wire::Added;

use crate::client_sessions::SECOND;
use crate::simulated_cluster::{SimulatedCluster, op};

const CAPACITY_BYTES: u64 = 64_000;
const EVENT_BYTES: u64 = 110;

/// Three nodes with an evictable key and a history. Their memory is that of the events, and
/// `other_bytes`.
struct Nodes {
    cluster: SimulatedCluster,
    other_bytes: Option<u64>,
}

impl Nodes {
    fn new(bug: ActiveBug, events: usize) -> Self {
        let mut cluster = SimulatedCluster::with_bounds(3, 64 << 20, (u64::MAX, true));
        (cluster.shards, cluster.bug) = (1, bug);
        cluster.disks.clear();
        (1..=3).for_each(|node| cluster.start(node));
        cluster.run(3 * SECOND);
        let mut nodes = Self { cluster, other_bytes: None };
        nodes.ask("SETRANGE cached 20000 v");
        nodes.ask("QSET t HISTORY 1000 3600000");
        nodes.add_events(events);
        nodes
    }

    fn ask(&mut self, line: &str) -> Reply {
        let id = self.cluster.submit_next(1, vec![op(line)]);
        self.cluster.run_until(line, |cluster| cluster.answer(1, id).is_some());
        self.cluster.answer(1, id).expect("the reply has arrived")
    }

    fn publish(&mut self, count: usize) -> String {
        let first = self.cluster.submit_next(1, vec![op("PUB t m"); count]);
        self.cluster.run(5);
        let id = |request| match self.cluster.answer(1, request) {
            Some(Reply::Int(id)) => id.to_string(),
            other => panic!("{other:?}"),
        };
        Vec::from_iter((first..first + count as u64).map(id)).join(" ")
    }

    fn add_events(&mut self, count: usize) {
        let ids = self.publish(count);
        self.ask(&format!("QREMOVE t {ids}"));
    }

    fn events(&mut self) -> u64 {
        let Reply::Array(page) = self.ask("QHISTORY t COUNT 1000 MAXBODY 0") else { panic!("a page") };
        let Reply::Array(events) = &page[1] else { panic!("{page:?}") };
        events.len() as u64
    }

    fn run(&mut self, ticks: u64) {
        for _ in 0..ticks {
            if let Some(other_bytes) = self.other_bytes {
                let used_bytes = other_bytes + self.events() * EVENT_BYTES;
                let memory = NodeMemory {
                    capacity_bytes: CAPACITY_BYTES,
                    free_bytes: CAPACITY_BYTES.saturating_sub(used_bytes),
                    excess_bytes: Added(Some(used_bytes.saturating_sub(CAPACITY_BYTES))),
                    is_exhausted: false,
                };
                (1..=3).for_each(|node| self.cluster.post(node, Input::Memory(memory)));
            }
            self.cluster.run(1);
        }
    }
}

/// Fills the nodes, and writes on another connection than that of the measurement. Returns the
/// error codes of the writes that are answered, and the number of events that are left.
fn write_to_full_nodes(bug: ActiveBug) -> (Vec<Option<Code>>, u64) {
    let mut nodes = Nodes::new(bug, 200);
    nodes.other_bytes = Some(CAPACITY_BYTES - 190 * EVENT_BYTES);
    nodes.run(1);
    let first = nodes.cluster.submit_next(2, vec![op("PUB other m"), op("SET new v")]);
    nodes.run(SECOND);
    assert_eq!(nodes.cluster.engine(1).metrics().store_bytes / 20_000, 1, "the key is not evicted");
    let replies = [first, first + 1].into_iter().filter_map(|id| nodes.cluster.answer(2, id));
    (replies.map(|reply| reply.failure().map(|failure| failure.code)).collect(), nodes.events())
}

#[test]
fn events_go_before_keys_are_evicted_or_writes_refused() {
    let (codes, events) = write_to_full_nodes(ActiveBug::default());
    assert_eq!(codes, [None, None]);
    assert!((80..150).contains(&events), "{events} events are left");
}

#[cfg(feature = "bugs")]
#[test]
fn the_deliberate_bug_is_found() {
    use quorate_engine::deliberate_bugs::Bug;
    assert_eq!(write_to_full_nodes(ActiveBug(Some(Bug::HistoryKeptOnFullNode))), (Vec::new(), 200));
}

#[test]
fn a_history_that_cannot_end_the_shortage_only_stops_growing() {
    let mut nodes = Nodes::new(ActiveBug::default(), 20);
    let ids = nodes.publish(30);
    nodes.other_bytes = Some(CAPACITY_BYTES);
    nodes.run(10);
    assert_eq!(nodes.ask(&format!("QREMOVE t {ids}")), Reply::Int(30));
    nodes.run(10);
    assert_eq!(nodes.events(), 20);
    assert!(nodes.cluster.logs.iter().any(|(_, line)| line.contains("30") && line.contains("events")));
    nodes.other_bytes = Some(0);
    nodes.run(10);
    nodes.add_events(5);
    nodes.run(10);
    assert_eq!(nodes.events(), 25);
}

#[test]
fn events_go_only_if_no_majority_has_disk_space() {
    let mut nodes = Nodes::new(ActiveBug::default(), 20);
    let leader = nodes.cluster.engine(1).report()[0].leader.expect("the shard has a leader").0;
    for (follower, expected) in [(leader % 3 + 1, 25), ((leader + 1) % 3 + 1, 25)] {
        let ids = nodes.publish(5);
        nodes.cluster.post(follower, Input::DiskSpace(70 << 20));
        nodes.run(10);
        nodes.ask(&format!("QREMOVE t {ids}"));
        nodes.run(10);
        assert_eq!(nodes.events(), expected);
    }
}
