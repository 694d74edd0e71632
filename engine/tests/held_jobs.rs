//! Tests which jobs run while a node is short of room.

use quorate_engine::effect::{Input, NodeCommand, NodeMemory};
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::wire::Added;

use crate::client_sessions::SECOND;
use crate::simulated_cluster::{SimulatedCluster, op};

const CAPACITY_BYTES: u64 = 48 << 20;
/// One of the 32 parts of the reserve.
const PART_BYTES: u64 = 512 << 10;
const MONTH_MS: u64 = 30 * 86_400_000;

struct Shard(SimulatedCluster);

impl Shard {
    fn new(level: FeatureLevel) -> Self {
        let mut cluster = SimulatedCluster::new(3);
        (cluster.shards, cluster.max_level) = (1, level);
        (1..=3).for_each(|node| cluster.start(node));
        cluster.run(3 * SECOND);
        Self(cluster)
    }

    fn ask(&mut self, line: &str) -> Reply {
        let id = self.0.submit_next(1, vec![op(line)]);
        self.0.run_until(line, |cluster| cluster.answer(1, id).is_some());
        self.0.answer(1, id).expect("the reply has arrived")
    }

    fn code(&mut self, line: &str) -> Option<Code> {
        self.ask(line).failure().map(|failure| failure.code)
    }

    /// Lets all nodes use so many parts of their reserve.
    fn fill(&mut self, parts: u64) {
        let excess_bytes = Added(Some(parts * PART_BYTES));
        self.tell(NodeMemory {
            capacity_bytes: CAPACITY_BYTES,
            free_bytes: 0,
            excess_bytes,
            is_exhausted: false,
        });
    }

    fn tell(&mut self, memory: NodeMemory) {
        (1..=3).for_each(|node| self.0.post(node, Input::Memory(memory)));
        self.0.run(5);
    }

    /// Returns the bodies and the receipts of the jobs that a worker gets within a moment.
    fn fetch(&mut self, topic: &str) -> (Vec<String>, Vec<String>) {
        let mut jobs = Vec::new();
        for _ in 0..3 {
            if let Reply::Array(fetched) = self.ask(&format!("FETCH {topic} COUNT 100 LEASE 600000 DETACHED"))
            {
                jobs.extend(fetched);
            }
            self.0.run(3);
        }
        let describe = |job: &Reply| match job {
            Reply::Array(fields) => match &fields[..] {
                [Reply::Int(id), Reply::Int(attempt), Reply::Bulk(body)] => {
                    (body.escape_ascii().to_string(), format!("{topic} {id}@{attempt}"))
                }
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        };
        jobs.iter().map(describe).unzip()
    }

    /// Publishes jobs with these bodies and options, which store a step and are ready again.
    fn begin(&mut self, jobs: &[&str]) -> Vec<String> {
        jobs.iter().for_each(|job| assert_eq!(self.code(&format!("PUB t {job}")), None));
        let (_, receipts) = self.fetch("t");
        for line in ["QSTEP # first v", "NACK # KEEP"] {
            receipts.iter().for_each(|it| assert_eq!(self.ask(&line.replace('#', it)), Reply::Int(1)));
        }
        receipts
    }

    fn waits_for(&mut self, receipt: &str, cause: &str) -> bool {
        let job = receipt.split('@').next().expect("a topic and an ID");
        format!("{:?}", self.ask(&format!("QGET {job}"))).contains(&format!("b\"{cause}\""))
    }

    fn status(&mut self, node: u64) -> String {
        let id = self.0.submit_to_node(node, NodeCommand::Status);
        self.0.run_until("the status", |cluster| cluster.answer(node, id).is_some());
        format!("{:?}", self.0.answer(node, id))
    }
}

const SIX: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

#[test]
fn children_come_before_new_jobs_only_near_the_limit() {
    for (is_full, first) in [(true, "child"), (false, "new")] {
        let mut shard = Shard::new(FeatureLevel::NEWEST);
        shard.ask("PUB t parent");
        let (_, parent) = shard.fetch("t");
        shard.ask("PUB t new");
        shard.ask(&format!("PUB t child PARENT {} c", parent[0]));
        shard.ask(&format!("QWAIT {} CHILDREN c", parent[0]));
        shard.fill(0);
        if !is_full {
            shard.tell(NodeMemory::UNLIMITED);
        }
        let (bodies, _) = shard.fetch("t");
        assert_eq!((bodies[0].as_str(), bodies.len()), (first, 2), "full: {is_full}");
    }
}

#[test]
fn only_the_oldest_jobs_use_the_last_parts_of_the_reserve() {
    let mut shard = Shard::new(FeatureLevel::NEWEST);
    let begun = shard.begin(&SIX);
    shard.ask("PUB plain m");
    shard.fill(8);
    let (bodies, receipts) = shard.fetch("t");
    assert_eq!(bodies, SIX[..4]);
    assert!(shard.waits_for(&begun[4], "memory"));
    assert_eq!(shard.fetch("plain").0, ["m"], "a topic without steps is not held");
    assert_eq!(shard.code(&format!("QSTEP {} second v", receipts[3])), None);
    assert_eq!(shard.code("LOCK of:a:handler"), None);

    shard.fill(11);
    assert_eq!(shard.code(&format!("QSTEP {} third v", receipts[3])), Some(Code::Oom));
    assert_eq!(shard.code(&format!("QSTEP {} second v", receipts[0])), None);
    shard.fill(8);
    shard.ask(&format!("ACK {}", receipts[0]));
    assert_eq!(shard.fetch("t").0, ["e"]);
    shard.fill(0);
    assert_eq!(shard.fetch("t").0, ["f"]);
}

#[test]
fn jobs_that_fill_a_node_leave_room_for_the_first_steps_of_another_topic() {
    let mut shard = Shard::new(FeatureLevel::NEWEST);
    shard.begin(&["waits"; 16]);
    for receipt in shard.fetch("t").1 {
        shard.ask(&format!("QWAIT {receipt} SIGNAL go"));
    }
    shard.ask("PUB t waits");
    shard.ask("PUB senders sends");
    shard.fill(5);
    let codes = ["t", "senders"].map(|topic| {
        let step = format!("QSTEP {} first v", shard.fetch(topic).1[0]);
        shard.code(&step)
    });
    assert_eq!(codes, [Some(Code::Oom), None]);
}

#[test]
fn jobs_that_wait_for_a_month_give_their_places_to_others() {
    let mut shard = Shard::new(FeatureLevel::NEWEST);
    shard.begin(&SIX);
    shard.fill(8);
    for receipt in shard.fetch("t").1 {
        assert_eq!(shard.ask(&format!("QWAIT {receipt} SLEEP s {MONTH_MS}")), Reply::Nil);
    }
    assert_eq!(shard.fetch("t").0, ["e", "f"]);
}

#[test]
fn a_job_that_has_used_the_reserve_keeps_its_place_while_it_sleeps_also_after_a_restart() {
    let mut shard = Shard::new(FeatureLevel::NEWEST);
    shard.begin(&SIX);
    shard.fill(11);
    let (bodies, receipts) = shard.fetch("t");
    assert_eq!(bodies, ["a"]);
    shard.ask(&format!("QWAIT {} SLEEP s 20000", receipts[0]));
    for node in [2, 3] {
        let id = shard.0.submit_to_node(node, NodeCommand::Snapshot);
        shard.0.run_until("the snapshot", |cluster| cluster.answer(node, id).is_some());
        shard.0.start(node);
        shard.fill(11);
        shard.0.run(5 * SECOND);
        assert_eq!(shard.fetch("t").0, [""; 0]);
    }
    shard.0.run(10 * SECOND);
    assert_eq!(shard.fetch("t").0[0], "a");
    shard.0.run_until("equal replicas", |cluster| cluster.agree(&[1, 2, 3]));
}

#[test]
fn pauses_limits_and_keys_hold_for_the_oldest_jobs_too() {
    let mut shard = Shard::new(FeatureLevel::NEWEST);
    shard.ask("QSET t KEYLIMIT 2");
    let paused = ["p TENANT paused"; 10];
    let others = ["l1 TENANT limited", "l2 TENANT limited", "k1 KEY k", "k2 KEY k"];
    shard.begin(&[&paused[..], &others].concat());
    for line in
        ["QSET t KEYLIMIT 1", "QPAUSE t TENANT paused", "QSET t TENANT limited MAXLEASED 1", "QPAUSE t"]
    {
        assert_eq!(shard.code(line), None);
    }
    shard.fill(8);
    assert_eq!(shard.fetch("t").0, [""; 0]);
    shard.ask("QRESUME t");
    assert_eq!(shard.fetch("t").0, ["l1", "k1"]);
}

#[test]
fn the_status_and_the_log_name_a_topic_whose_jobs_cannot_end() {
    const TEXT: &str = "and no job of the topic 't' can end; remove some jobs";
    let mut shard = Shard::new(FeatureLevel::NEWEST);
    shard.begin(&SIX);
    shard.fill(15);
    let step = format!("QSTEP {} second v", shard.fetch("t").1[0]);
    assert_eq!(shard.code(&step), Some(Code::Oom));
    let is_reported = |shard: &mut Shard| [1, 2, 3].map(|node| shard.status(node).contains(TEXT));
    assert_eq!(is_reported(&mut shard), [false; 3]);
    shard.0.run(11 * SECOND);
    assert_eq!(is_reported(&mut shard), [true; 3]);
    assert_eq!(shard.0.logs.iter().filter(|(_, line)| line.contains(TEXT)).count(), 1);
    shard.fill(8);
    assert_eq!(shard.code(&step), None);
    shard.0.run(5);
    assert_eq!(is_reported(&mut shard), [false; 3]);
}

#[test]
fn a_full_node_lets_a_job_close_its_inbox_as_long_as_it_can_commit() {
    let mut shard = Shard::new(FeatureLevel::NEWEST);
    shard.begin(&["job"; 24]);
    let (_, receipts) = shard.fetch("t");
    let mut closes_without_room_for_steps = 0;
    for (parts, receipt) in (1..=13).zip(receipts.iter().rev()) {
        shard.fill(parts);
        let step = shard.code(&format!("QSTEP {receipt} second v"));
        let close = shard.code(&format!("QWAIT {receipt} INBOX last CLOSE"));
        assert_eq!(close, shard.code(&format!("ACK {receipt} RESULT v")), "{parts} parts");
        closes_without_room_for_steps += u32::from(step.is_some() && close.is_none());
    }
    assert!(closes_without_room_for_steps > 0);
}
