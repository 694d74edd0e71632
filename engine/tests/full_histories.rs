//! Tests that a full node keeps its events, and what gives way instead.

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
    fn new(events: usize) -> Self {
        let mut cluster = SimulatedCluster::with_bounds(3, 64 << 20, (u64::MAX, true));
        cluster.shards = 1;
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

fn code(reply: &Reply) -> Option<Code> {
    reply.failure().map(|failure| failure.code)
}

#[test]
fn a_history_at_its_count_takes_jobs_where_a_growing_one_does_not() {
    let mut nodes = Nodes::new(200);
    nodes.ask("DEL cached");
    nodes.other_bytes = Some(CAPACITY_BYTES - 220 * EVENT_BYTES);
    nodes.run(10);
    assert_eq!(code(&nodes.ask("PUB t m")), Some(Code::Oom));
    assert_eq!(nodes.ask("QSET t HISTORY 200 3600000"), Reply::OK);
    nodes.add_events(3);
    assert_eq!(nodes.events(), 200);
}

#[test]
fn an_exhausted_node_writes_no_event_and_says_so() {
    let mut nodes = Nodes::new(20);
    let ids = nodes.publish(30);
    nodes.other_bytes = Some(2 * CAPACITY_BYTES);
    nodes.run(10);
    assert_eq!(nodes.ask(&format!("QREMOVE t {ids}")), Reply::Int(30));
    nodes.run(2 * SECOND);
    nodes.other_bytes = Some(0);
    nodes.run(10);
    assert_eq!(nodes.events(), 20);
    assert!(nodes.cluster.logs.iter().any(|(_, line)| line.contains("30 history events were not kept")));
    nodes.add_events(5);
    assert_eq!(nodes.events(), 25);
}

#[test]
fn events_are_written_while_a_majority_has_disk_space() {
    let mut nodes = Nodes::new(20);
    let leader = nodes.cluster.engine(1).report()[0].leader.expect("the shard has a leader").0;
    let ids = nodes.publish(5);
    nodes.cluster.post(leader % 3 + 1, Input::DiskSpace(6 << 20));
    nodes.run(10);
    nodes.add_events(5);
    nodes.cluster.post((leader + 1) % 3 + 1, Input::DiskSpace(70 << 20));
    nodes.run(10);
    nodes.ask(&format!("QREMOVE t {ids}"));
    assert_eq!(nodes.events(), 30);
}
