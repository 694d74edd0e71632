//! A cluster of engines for tests, with a reliable network and reliable disks.
//!
//! `disk.rs` and `effects.rs` also serve the cluster with the server's connections, in
//! `tests/simulated/cluster`. Only the simulator has faults of networks and disks.
#![allow(dead_code, reason = "each test file uses a part of the functions")]

mod disk;
mod effects;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_engine::cache::CacheEffect;
use quorate_engine::deliberate_bugs::ActiveBug;
use quorate_engine::effect::{Effect, Input, NodeCommand, Now, Request, RequestKind, Side, TICK};
use quorate_engine::engine::{Config, Counts, Engine};
use quorate_engine::journal::{Io, Meta};
use quorate_protocol::acl::User;
use quorate_protocol::command::{Command, parse};
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{Boot, NodeId, ShardId};
use quorate_protocol::op::{Expiry, Op, Set, When};
use quorate_protocol::peer::SnapshotFrame;
use quorate_protocol::placement::Zone;
use quorate_protocol::reply::Reply;

pub(crate) use disk::{Disk, meta};
use effects::Outcome;

/// Measures the duration of engine turns, with a clock that the benchmark provides.
pub(crate) struct Watch {
    pub(crate) clock: fn() -> u64,
    pub(crate) phase: &'static str,
    /// All turns, in order. Each has a kind (phase of the benchmark, node, and kinds of inputs) and
    /// a duration.
    pub(crate) turns: Vec<((&'static str, u64, String), u64)>,
}

impl Watch {
    fn note(&mut self, node: NodeId, what: String, began: u64) {
        let took = (self.clock)() - began;
        self.turns.push(((self.phase, node.0, what), took));
    }
}

/// The kinds of inputs that an engine gets in one turn, as text: `raft+tick`, for example.
pub(crate) fn kinds(inputs: &[Input]) -> String {
    let kind = |input: &Input| match input {
        Input::Tick => "tick",
        Input::Persisted(_) => "persisted",
        Input::BackgroundDone(_) => "background",
        Input::Snapshot { frame: SnapshotFrame::Piece(_), .. } => "piece",
        Input::Requests { .. } => "requests",
        Input::Raft { .. } => "raft",
        Input::Link { .. } => "link",
        _ => "other",
    };
    let kinds: BTreeSet<&str> = inputs.iter().map(kind).collect();
    kinds.into_iter().collect::<Vec<_>>().join("+")
}

type TurnWork = Option<(fn(&Counts) -> [u64; 2], [u64; 2])>;

fn end_turn(engine: &mut Engine, now: Now, turn_work: &mut TurnWork, fx: &mut Vec<Effect>) {
    let before = turn_work.as_ref().map(|(count, _)| count(&engine.metrics()));
    engine.step(now, Input::EndOfTurn, fx);
    if let (Some((count, most)), Some(before)) = (turn_work, before) {
        let after = count(&engine.metrics());
        (0..2).for_each(|n| most[n] = most[n].max(after[n] - before[n]));
    }
}

pub(crate) struct SimulatedCluster {
    pub(crate) now: Now,
    pub(crate) nodes: BTreeMap<NodeId, Engine>,
    pub(crate) disks: BTreeMap<NodeId, Disk>,
    /// Nodes that neither send nor receive.
    pub(crate) cut_off: BTreeSet<NodeId>,
    /// The frames from the first node to the second one are lost.
    pub(crate) cut_links: BTreeSet<(u64, u64)>,
    /// At its next start, node N gets letter N as its zone. A `-` stands for none.
    pub(crate) zones: &'static str,
    pub(crate) log_floor: u64,
    /// The number of shards. To change it, start all nodes again before the first `run`.
    pub(crate) shards: u16,
    /// The deliberate bug of all nodes that start from now on. Tests use it to prove that they
    /// would find a real bug.
    pub(crate) bug: ActiveBug,
    /// The memory limit for keys in bytes, and true if keys are evicted at this limit:
    /// `store_memory` and `store_evicts` in `Config`.
    pub(crate) store: (u64, bool),
    pub(crate) inbox: VecDeque<(NodeId, Input)>,
    pub(crate) replies: Vec<(NodeId, u64, u64, Reply)>,
    founders: Vec<(NodeId, String)>,
    boots: u64,
    /// For each node: the next free request number on its client connection.
    next_requests: BTreeMap<u64, u64>,
    /// Nodes whose writes of snapshot files are delayed until the test calls `resume_writes`.
    pub(crate) suspended_writers: BTreeSet<NodeId>,
    suspended_plans: Vec<(NodeId, u64, Vec<Io>)>,
    /// Nodes whose disks seem to be slow: their engines do not learn that their log entries are
    /// durable (`Input::Persisted`), until the test calls `resume_commits`.
    pub(crate) suspended_commits: BTreeSet<NodeId>,
    unreported_commits: BTreeMap<NodeId, u64>,
    /// For each of these nodes: the results of its loads of cold pages, which it does not get.
    pub(crate) suspended_loads: BTreeMap<NodeId, Vec<Input>>,
    /// If set, the network loses all Raft messages of this kind.
    pub(crate) lost_message_kind: Option<u8>,
    /// For each node: how many bytes of snapshots other nodes have sent to it.
    pub(crate) sent: BTreeMap<NodeId, usize>,
    /// True if a node handles all waiting inputs in one turn, as a server does.
    pub(crate) gathers: bool,
    pub(crate) watch: Option<Watch>,
    /// For each node and each key that it has cached: the time until which the node may use the
    /// key.
    pub(crate) cached_until: BTreeMap<(NodeId, Bytes), u64>,
    /// For each node: its copy of the users, and the time until which the copy is valid.
    pub(crate) users: BTreeMap<NodeId, (Vec<User>, u64)>,
    /// The highest feature level that nodes allow if they start from now on.
    pub(crate) max_level: FeatureLevel,
    /// Replaces `Config::in_flight_max` at the next start of a node.
    pub(crate) in_flight_max: Option<usize>,
    /// `Config::quorum_reads` of the nodes that start from now on.
    pub(crate) quorum_reads: bool,
    /// The log lines of all nodes.
    pub(crate) logs: Vec<(NodeId, String)>,
    /// If set, measures the work of a turn: a function that reads two counters of an engine, and
    /// for each counter its largest increase in one turn.
    pub(crate) turn_work: TurnWork,
    /// Replaces `Config::message_memory` at the next start of a node.
    pub(crate) message_memory: Option<usize>,
}

impl SimulatedCluster {
    pub(crate) fn new(n: u64) -> Self {
        Self::with_floor(n, 64 << 20)
    }

    /// Creates a cluster in which a shard writes a new snapshot when its log has grown by about
    /// `log_floor` bytes (`Config::log_floor`).
    pub(crate) fn with_floor(n: u64, log_floor: u64) -> Self {
        Self::with_bounds(n, log_floor, (u64::MAX, false))
    }

    /// Creates a cluster in which a shard writes a new snapshot when its log has grown by about
    /// `log_floor` bytes. `store` contains the memory limit for keys in bytes, and true if keys are
    /// evicted at this limit.
    pub(crate) fn with_bounds(n: u64, log_floor: u64, store: (u64, bool)) -> Self {
        let mut this = Self {
            store,
            now: Now { mono: 1_000_000, wall: 0 },
            nodes: BTreeMap::new(),
            disks: BTreeMap::new(),
            cut_off: BTreeSet::new(),
            cut_links: BTreeSet::new(),
            zones: "",
            log_floor,
            shards: 16,
            bug: ActiveBug::default(),
            inbox: VecDeque::new(),
            replies: Vec::new(),
            founders: (1..=n).map(|id| (NodeId(id), format!("peer{id}"))).collect(),
            boots: 0,
            next_requests: BTreeMap::new(),
            suspended_writers: BTreeSet::new(),
            suspended_plans: Vec::new(),
            suspended_commits: BTreeSet::new(),
            suspended_loads: BTreeMap::new(),
            unreported_commits: BTreeMap::new(),
            lost_message_kind: None,
            sent: BTreeMap::new(),
            gathers: false,
            watch: None,
            cached_until: BTreeMap::new(),
            users: BTreeMap::new(),
            max_level: FeatureLevel::NEWEST,
            in_flight_max: None,
            quorum_reads: false,
            logs: Vec::new(),
            turn_work: None,
            message_memory: None,
        };
        (1..=n).for_each(|id| this.start(id));
        this
    }

    /// Starts or restarts a node from its disk.
    pub(crate) fn start(&mut self, id: u64) {
        let node = NodeId(id);
        self.boots += 1;
        self.inbox.retain(|(to, _)| *to != node);
        let meta = Meta { boot: Boot(self.boots), shards: self.shards, ..meta(id, &self.founders) };
        let recovered = self.disks.entry(node).or_default().recover(meta);
        let mut config = Config::new(7, format!("client{id}"));
        (config.log_floor, config.bug) = (self.log_floor, self.bug);
        (config.store_memory, config.store_evicts) = self.store;
        let letter = (1..).zip(self.zones.bytes()).find(|(at, _)| *at == id);
        config.zone = letter.and_then(|(_, letter)| Zone::parse(&[letter]).ok());
        config.max_level = self.max_level;
        config.quorum_reads = self.quorum_reads;
        config.in_flight_max = self.in_flight_max.unwrap_or(config.in_flight_max);
        config.message_memory = self.message_memory.unwrap_or(config.message_memory);
        self.users.remove(&node);
        self.nodes.insert(node, Engine::new(self.now, config, recovered));
        let others: Vec<NodeId> = self.nodes.keys().copied().filter(|other| *other != node).collect();
        for other in others {
            self.connect(node, other);
            self.connect(other, node);
        }
        self.inbox.push_back((node, Input::Connected { conn: 1, ordered: true, user: None }));
    }

    /// Ends the process of a node. Its links close after the frames that it has sent.
    pub(crate) fn kill(&mut self, id: u64) {
        self.nodes.remove(&NodeId(id));
        for &other in self.nodes.keys() {
            for side in [Side::Opener, Side::Reached] {
                self.inbox.push_back((other, Input::LinkDown { peer: NodeId(id), side }));
            }
        }
    }

    fn connect(&mut self, from: NodeId, to: NodeId) {
        for side in [Side::Opener, Side::Reached] {
            self.inbox.push_back((from, Input::LinkUp { peer: to, side }));
        }
    }

    /// Ends the cuts of `cut_links`. The nodes connect again, because a link loses no frames.
    pub(crate) fn repair_links(&mut self) {
        for (from, to) in core::mem::take(&mut self.cut_links) {
            self.connect(NodeId(from), NodeId(to));
            self.connect(NodeId(to), NodeId(from));
        }
    }

    /// Returns the node and the term of each shard's newest leader.
    pub(crate) fn leaders(&self) -> Vec<Option<(u64, u64)>> {
        let mut leaders = vec![None; self.shards.into()];
        for (node, engine) in self.nodes.iter().filter(|(node, _)| !self.cut_off.contains(node)) {
            for report in engine.report().iter().filter(|report| report.leader == Some(*node)) {
                let known = &mut leaders[report.shard.slot()];
                *known = known.filter(|(_, term)| *term > report.term).or(Some((node.0, report.term)));
            }
        }
        leaders
    }

    /// Returns true if each shard has a leader among these nodes.
    pub(crate) fn is_led_by(&self, nodes: &[u64]) -> bool {
        self.leaders().iter().all(|leader| leader.is_some_and(|(node, _)| nodes.contains(&node)))
    }

    fn send(&mut self, from: NodeId, to: NodeId, mut input: Input) {
        match &mut input {
            Input::Raft { frame, .. } => {
                frame.messages.retain(|message| Some(message.kind) != self.lost_message_kind);
            }
            Input::Snapshot { frame: SnapshotFrame::Piece(piece), .. } => {
                *self.sent.entry(to).or_default() += piece.bytes.len();
            }
            _ => {}
        }
        if !self.cut_links.contains(&(from.0, to.0))
            && !self.cut_off.contains(&from)
            && !self.cut_off.contains(&to)
        {
            self.inbox.push_back((to, input));
        }
    }

    fn step(&mut self, node: NodeId, input: Input) {
        let mut inputs = vec![input];
        if self.gathers {
            let (mine, others) = self.inbox.drain(..).partition(|(to, _)| *to == node);
            self.inbox = others;
            let mine: VecDeque<(NodeId, Input)> = mine;
            inputs.extend(mine.into_iter().map(|(_, input)| input));
        }
        let mut fx = Vec::new();
        let Some(engine) = self.nodes.get_mut(&node) else { return };
        let what = self.watch.as_ref().map(|_| kinds(&inputs));
        let mut began = self.watch.as_ref().map_or(0, |watch| (watch.clock)());
        for input in inputs {
            engine.step(self.now, input, &mut fx);
        }
        end_turn(engine, self.now, &mut self.turn_work, &mut fx);
        while engine.has_deferred_work() {
            if let (Some(watch), Some(what)) = (&mut self.watch, &what) {
                watch.note(node, what.clone(), began);
                began = (watch.clock)();
            }
            end_turn(engine, self.now, &mut self.turn_work, &mut fx);
        }
        if let (Some(watch), Some(what)) = (&mut self.watch, what) {
            watch.note(node, what, began);
        }
        fx.into_iter().for_each(|effect| self.perform(node, effect));
    }

    /// Performs the delayed writes of snapshot files, and delays no further ones.
    pub(crate) fn resume_writes(&mut self) {
        self.suspended_writers.clear();
        for (node, number, ios) in core::mem::take(&mut self.suspended_plans) {
            self.perform(node, Effect::Background { number, ios });
        }
    }

    /// Ends the simulation of slow disks: reports to the engines that their log entries are
    /// durable.
    pub(crate) fn resume_commits(&mut self) {
        self.suspended_commits.clear();
        let unreported_commits = core::mem::take(&mut self.unreported_commits);
        self.inbox.extend(unreported_commits.into_iter().map(|(node, seq)| (node, Input::Persisted(seq))));
    }

    pub(crate) fn perform(&mut self, node: NodeId, effect: Effect) {
        let effect = match effect {
            Effect::Background { number, ios } if self.suspended_writers.contains(&node) => {
                return self.suspended_plans.push((node, number, ios));
            }
            effect => effect,
        };
        let disk = self.disks.get_mut(&node).expect("every node has a disk");
        match effects::perform(node, disk, effect) {
            Outcome::DiskDone(Input::Persisted(seq)) if self.suspended_commits.contains(&node) => {
                self.unreported_commits.insert(node, seq);
            }
            Outcome::DiskDone(input @ Input::PagesLoaded(_)) if self.suspended_loads.contains_key(&node) => {
                self.suspended_loads.entry(node).or_default().push(input);
            }
            Outcome::DiskDone(input) => self.inbox.push_back((node, input)),
            Outcome::Sent(to, input) => self.send(node, to, input),
            Outcome::Logged(_, line) => self.logs.push((node, line)),
            Outcome::ForServer(effect) => self.record(node, effect),
            Outcome::Nothing => {}
        }
    }

    /// Keeps what tests check of the effects on connections, caches and users.
    fn record(&mut self, node: NodeId, effect: Effect) {
        match effect {
            Effect::Reply { conn, request, reply } => self.replies.push((node, conn, request, reply)),
            Effect::Cache(CacheEffect::Fill { key, until, .. }) => {
                self.cached_until.insert((node, key), until);
            }
            Effect::Users(users) => self.users.entry(node).or_default().0 = users,
            Effect::UsersValidUntil(until) => self.users.entry(node).or_default().1 = until,
            _ => {}
        }
    }

    pub(crate) fn run(&mut self, ticks: u64) {
        for _ in 0..ticks {
            while let Some((node, input)) = self.inbox.pop_front() {
                self.step(node, input);
            }
            self.now = Now { mono: self.now.mono + TICK, wall: self.now.wall + TICK / 1000 };
            let ids: Vec<_> = self.nodes.keys().copied().collect();
            self.inbox.extend(ids.into_iter().map(|id| (id, Input::Tick)));
        }
    }

    /// Handles this number of inputs of all nodes, and then stops, even if other inputs are
    /// waiting. So a test can act in the middle of an exchange of messages.
    pub(crate) fn run_some(&mut self, inputs: usize) {
        for _ in 0..inputs {
            let Some((node, input)) = self.inbox.pop_front() else { break };
            self.step(node, input);
        }
    }

    /// Handles one input. If none waits, advances time to the next tick.
    pub(crate) fn run_one(&mut self) {
        if self.inbox.is_empty() { self.run(1) } else { self.run_some(1) }
    }

    /// Advances time until a condition holds. Panics if it does not hold after 100 seconds of
    /// simulated time.
    pub(crate) fn run_until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        for _ in 0..5000 {
            if holds(self) {
                return;
            }
            self.run(1);
        }
        panic!("{what}: not after 100 seconds");
    }

    pub(crate) fn post(&mut self, node: u64, input: Input) {
        self.inbox.push_back((NodeId(node), input));
    }

    pub(crate) fn submit(&mut self, node: u64, first: u64, ops: Vec<Op>) {
        self.submit_kinds(node, first, ops.into_iter().map(RequestKind::from).collect());
    }

    fn submit_kinds(&mut self, node: u64, first: u64, kinds: Vec<RequestKind>) {
        let request = |(id, kind)| Request { id, kind, client: None, after: None };
        let requests = (first..).zip(kinds).map(request).collect();
        self.inbox.push_back((NodeId(node), Input::Requests { conn: 1, requests }));
    }

    /// Sends a command to the node itself, not to a shard, for example SNAPSHOT. Returns the
    /// request number.
    pub(crate) fn submit_to_node(&mut self, node: u64, command: NodeCommand) -> u64 {
        let next = self.next_requests.entry(node).or_insert(1);
        let id = *next;
        *next += 1;
        self.submit_kinds(node, id, [RequestKind::Node(command)].into());
        id
    }

    /// The reply to a request, if it has arrived.
    pub(crate) fn answer(&self, node: u64, id: u64) -> Option<Reply> {
        let found = self.replies.iter().find(|reply| (reply.0, reply.2) == (NodeId(node), id));
        found.map(|(.., reply)| reply.clone())
    }

    /// Sends commands to a node, with the next free request numbers. Returns the first number.
    pub(crate) fn submit_next(&mut self, node: u64, ops: Vec<Op>) -> u64 {
        let next = self.next_requests.entry(node).or_insert(1);
        let first = *next;
        *next += ops.len() as u64;
        self.submit(node, first, ops);
        first
    }

    pub(crate) fn replies_of(&self, node: u64) -> Vec<(u64, Reply)> {
        self.replies.iter().filter(|r| r.0 == NodeId(node)).map(|r| (r.2, r.3.clone())).collect()
    }

    /// Returns true if the replicas on these nodes have applied the same log entries and have equal
    /// states.
    pub(crate) fn agree(&self, nodes: &[u64]) -> bool {
        let mut seen: BTreeMap<ShardId, (u64, u64)> = BTreeMap::new();
        nodes.iter().flat_map(|id| self.nodes[&NodeId(*id)].report()).all(|report| {
            let here = (report.applied, report.digest);
            *seen.entry(report.shard).or_insert(here) == here
        })
    }

    pub(crate) fn engine(&self, node: u64) -> &Engine {
        &self.nodes[&NodeId(node)]
    }
}

pub(crate) fn set(key: &str, value: &str) -> Op {
    let (key, value) = (Bytes::copy_from_slice(key.as_bytes()), Bytes::copy_from_slice(value.as_bytes()));
    Op::Set(Set { key, value, when: When::Always, expiry: Expiry::Never, get: false })
}

pub(crate) fn get(key: &str) -> Op {
    Op::Get(Bytes::copy_from_slice(key.as_bytes()))
}

/// Parses a command such as `SETBIT k 7 1`.
pub(crate) fn op(line: &str) -> Op {
    let words: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
    let Ok(Command::Op(op)) = parse(&words) else { panic!("{line} is no command for a shard") };
    op
}
