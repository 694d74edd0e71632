//! Tests of the memory that a follower needs while it loads a snapshot, and afterwards.

use crate::simulated_cluster::{SimulatedCluster, op, set};
use quorate_engine::effect::{Input, NodeCommand, NodeMemory};
use quorate_engine::engine::CatchUp;
use quorate_protocol::id::NodeId;
use quorate_protocol::op::{Op, Pub};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::wire::Added;

const MIB: usize = 1 << 20;

/// A cluster with one shard, in which the follower `late` needs a snapshot.
struct Lag {
    cluster: SimulatedCluster,
    leader: u64,
    late: u64,
}

impl Lag {
    /// The follower is still cut off, and has missed `ops`.
    fn by(ops: impl Iterator<Item = Op>) -> Self {
        let mut cluster = SimulatedCluster::with_floor(3, 1 << 20);
        cluster.shards = 1;
        cluster.message_memory = Some(MIB);
        (1..=3).for_each(|node| cluster.start(node));
        cluster.run(150);
        let leader = cluster.engine(1).report()[0].leader.expect("the shard has a leader").0;
        let late = leader % 3 + 1;
        // With so little disk space, the leader keeps no log for the follower.
        cluster.post(leader, Input::DiskSpace(150 << 20));
        cluster.cut_off.insert(NodeId(late));
        cluster.run(120);
        let mut lag = Self { cluster, leader, late };
        for op in ops {
            assert_eq!(lag.code(op), None);
        }
        let id = lag.cluster.submit_to_node(leader, NodeCommand::Snapshot);
        assert_eq!(lag.reply(id), Reply::OK);
        lag
    }

    fn by_32_mib_of_keys() -> Self {
        Self::by((0..64).map(|n| set(&n.to_string(), &"v".repeat(MIB / 2))))
    }

    fn reply(&mut self, id: u64) -> Reply {
        self.cluster.run_until("a reply", |cluster| cluster.answer(self.leader, id).is_some());
        self.cluster.answer(self.leader, id).expect("the reply has arrived")
    }

    fn call(&mut self, op: Op) -> Reply {
        let id = self.cluster.submit_next(self.leader, vec![op]);
        self.reply(id)
    }

    fn code(&mut self, op: Op) -> Option<Code> {
        self.call(op).failure().map(|failure| failure.code)
    }

    fn measure(&mut self, free_mib: u64, is_exhausted: bool) {
        let (free_bytes, excess_bytes) = (free_mib << 20, Added(Some(0)));
        let memory = NodeMemory { capacity_bytes: 64 << 20, free_bytes, excess_bytes, is_exhausted };
        self.cluster.post(self.late, Input::Memory(memory));
        self.cluster.run(30);
    }

    /// Lets the follower fetch until it waits for its disk.
    fn fetch_a_part(&mut self) {
        let late = NodeId(self.late);
        self.cluster.sent.insert(late, 0);
        self.cluster.suspended_writers.insert(late);
        self.cluster.cut_off.clear();
        self.cluster.run_until("a piece", |cluster| cluster.sent[&late] >= MIB);
        self.cluster.run(10);
    }

    fn catch_up(&mut self) {
        self.cluster.cut_off.clear();
        self.cluster.resume_writes();
        self.cluster.run_until("equal replicas", |cluster| cluster.agree(&[1, 2, 3]));
    }
}

#[test]
fn the_loaded_part_of_a_snapshot_counts_once() {
    let mut lag = Lag::by_32_mib_of_keys();
    lag.measure(60, false);
    lag.fetch_a_part();
    lag.measure(30, false);
    assert_eq!([lag.code(set("new", "v")), lag.code(op("LOCK a"))], [None; 2]);
    lag.catch_up();
    lag.cluster.run(60);
    lag.measure(0, false);
    assert_eq!(lag.code(set("newer", "v")), Some(Code::Oom), "after the load, each measurement counts");
}

#[test]
fn a_follower_reports_how_much_of_a_snapshot_it_has() {
    let mut lag = Lag::by_32_mib_of_keys();
    lag.fetch_a_part();
    let progress = lag.cluster.engine(lag.late).metrics().catch_up;
    assert_eq!(progress.snapshots, 1);
    assert!((1..32).contains(&(progress.fetched_bytes >> 20)), "{progress:?}");
    lag.catch_up();
    lag.cluster.run(60);
    for node in 1..=3 {
        assert_eq!(lag.cluster.engine(node).metrics().catch_up, CatchUp::default());
    }
}

#[test]
fn a_loading_follower_stops_writes_that_it_could_not_hold() {
    for (free_mib_before, is_exhausted) in [(20, false), (60, true)] {
        let mut lag = Lag::by_32_mib_of_keys();
        lag.measure(free_mib_before, false);
        lag.fetch_a_part();
        lag.measure(0, is_exhausted);
        if is_exhausted {
            assert_eq!(lag.code(op("FETCH t")), None, "the load may yet free memory");
            lag.cluster.run(150);
        }
        assert_eq!(lag.code(set("new", "v")), Some(Code::Oom), "{free_mib_before} MiB were free");
    }
}

#[test]
fn a_fetched_backlog_stays_on_the_disk_while_it_drains() {
    let mut lag = Lag::by((0..640).map(|_| Op::Pub(Pub::new("jobs", "j".repeat(MIB / 16)).into())));
    lag.catch_up();
    let mut peak_bytes = 0;
    for _ in 0..640 {
        let Reply::Array(jobs) = lag.call(op("FETCH jobs")) else { panic!("a job is left") };
        let Reply::Array(job) = &jobs[0] else { panic!("FETCH returns jobs") };
        let Reply::Int(id) = job[0] else { panic!("a job begins with its id") };
        assert_eq!(lag.code(op(&format!("ACK jobs {id}"))), None);
        peak_bytes = peak_bytes.max(lag.cluster.engine(lag.late).metrics().message_bytes);
    }
    assert!(peak_bytes <= 4 * MIB, "{peak_bytes} bytes of 40 MiB were in memory");
    lag.catch_up();
}

#[test]
fn a_snapshot_that_lacks_memory_does_not_blame_the_disk() {
    let mut lag = Lag::by_32_mib_of_keys();
    lag.catch_up();
    assert_eq!(lag.code(set("new", "v")), None);
    lag.cluster.suspended_writers.insert(NodeId(lag.late));
    let id = lag.cluster.submit_to_node(lag.late, NodeCommand::Snapshot);
    lag.cluster.run(10);
    lag.cluster.suspended_commits.insert(NodeId(lag.late));
    assert_eq!(lag.code(set("newer", "v")), None);
    lag.measure(0, true);
    let reply = lag.cluster.answer(lag.late, id).expect("the snapshot is given up");
    let error = reply.failure().expect("the reply is an error").to_string();
    assert!(error.starts_with("BUSY the memory of this node is full"), "{error}");
}

#[test]
fn the_replay_of_a_backlog_waits_for_its_message_files() {
    let mut cluster = SimulatedCluster::new(1);
    cluster.shards = 1;
    cluster.message_memory = Some(MIB);
    cluster.start(1);
    cluster.run(150);
    for _ in 0..160 {
        let id = cluster.submit_next(1, vec![Op::Pub(Pub::new("jobs", "j".repeat(MIB / 4)).into())]);
        cluster.run_until("a reply", |cluster| cluster.answer(1, id).is_some());
    }
    let written = cluster.engine(1).report()[0];
    assert_eq!(written.snapshot, 0, "all messages are in the log");
    cluster.start(1);
    let mut peak_bytes = 0;
    while cluster.engine(1).report()[0].applied < written.applied {
        cluster.run_one();
        peak_bytes = peak_bytes.max(cluster.engine(1).metrics().message_bytes);
    }
    assert!(peak_bytes <= 4 * MIB, "{peak_bytes} bytes of 40 MiB were in memory");
}

#[test]
fn a_follower_that_cannot_apply_stops_the_entries_of_its_leader() {
    let mut lag = Lag::by((0..64).map(|_| Op::Pub(Pub::new("jobs", "j".repeat(MIB / 8)).into())));
    lag.catch_up();
    lag.measure(32, false);
    let late = NodeId(lag.late);
    lag.cluster.suspended_loads.insert(late, Vec::new());
    lag.cluster.submit_next(lag.late, vec![op("FETCH jobs")]);
    lag.cluster.run_until("a load", |cluster| !cluster.suspended_loads[&late].is_empty());
    for _ in 0..128 {
        assert_eq!(lag.code(set("key", &"v".repeat(MIB / 8))), None);
    }
    let log_bytes = lag.cluster.engine(lag.late).metrics().log_bytes;
    assert!((2 * MIB..8 * MIB).contains(&log_bytes), "the follower holds {log_bytes} bytes of 16 MiB");
    for input in lag.cluster.suspended_loads.remove(&late).expect("the loads are suspended") {
        lag.cluster.post(lag.late, input);
    }
    lag.catch_up();
}

#[test]
fn a_small_entry_does_not_keep_its_frame_in_memory() {
    let mut lag = Lag::by([set("first", "v")].into_iter());
    lag.catch_up();
    lag.cluster.submit_next(lag.leader, vec![set("second", "v")]);
    let frame = loop {
        if let Some((to, Input::Raft { frame, .. })) = lag.cluster.inbox.front_mut()
            && to.0 == lag.late
            && let Some(entry) = frame.messages.iter_mut().flat_map(|message| &mut message.entries).next()
        {
            entry.data = entry.data.to_vec().into();
            break entry.data.clone();
        }
        assert!(!lag.cluster.inbox.is_empty(), "the entry is on its way");
        lag.cluster.run_one();
    };
    lag.cluster.run(5);
    lag.catch_up();
    assert!(frame.is_unique(), "the follower still refers to the received bytes");
}
