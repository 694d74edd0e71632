//! A cluster in one thread: the server's connections, caches and engines, with a simulated clock
//! and network.
//!
//! Only the links between nodes take time. Disks confirm at once and store nothing, so no node
//! restarts. A thread can have one cluster at a time, because the cluster sets its clock.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use quorate_engine::effect::{Effect, Input, Now, Side};
use quorate_engine::engine::{Config, Engine};
use quorate_engine::journal::{Meta, Recovered};
use quorate_harness::resp::{Value, encode, read_value};
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{Boot, ClusterId, Identity, NodeId};
use quorate_protocol::op::shard_of;
use quorate_server::cache::read_cache::ReadCache;
use quorate_server::client::registry::ClientRegistry;
use quorate_server::client::simulated::{self, Buffers, SimulatedConnection};
use quorate_server::node::event_loop::Turns;
use quorate_server::os::clock;
use quorate_server::shared_state::Shared;
use quorate_server::statistics::node_description::NodeDescription;

const START_WALL_MS: u64 = 1_800_000_000_000;
const PATIENCE_US: u64 = 120_000_000;

/// The shape of a cluster.
#[derive(Debug, Clone, Copy)]
pub struct Setup {
    /// The nodes have the numbers from 1.
    pub nodes: u64,
    pub shards: u16,
    pub round_trip_us: u64,
    pub seed: u64,
}

impl Default for Setup {
    fn default() -> Self {
        Self { nodes: 3, shards: 4, round_trip_us: 1000, seed: 1 }
    }
}

/// Names a connection of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Client(usize);

struct Node {
    turns: Turns,
    shared: Arc<Shared>,
    registry: Arc<ClientRegistry>,
}

impl Node {
    fn new(id: u64, setup: Setup, config: Config) -> Self {
        let (cluster, node, shards, started) = (ClusterId(1), NodeId(id), setup.shards, clock::now());
        let founders = (1..=setup.nodes).map(|id| (NodeId(id), format!("peer{id}"))).collect();
        let meta = Meta { cluster, node, identity: Identity(id.into()), boot: Boot(1), shards, founders };
        let (records, snapshots, messages, entries, damage) = Default::default();
        let recovered =
            Recovered { meta, records, snapshots, messages, entries, damage, members: None, lockout_us: 0 };
        let description = NodeDescription {
            cluster,
            node,
            life: 0,
            port: 1,
            clients_max: 10_000,
            settings: Vec::new(),
            started,
        };
        let shared = Shared::new(description, ReadCache::new(shards, 16 << 20), 256 << 20, Arc::default());
        let engine = Engine::new(started, config, recovered);
        shared.peers.address_book.set_cluster_level(engine.feature_level());
        Self { turns: Turns::new(engine), shared: Arc::new(shared), registry: Arc::default() }
    }
}

/// A frame between two nodes.
struct Transit {
    arrives_us: u64,
    from: u64,
    to: u64,
    input: Input,
}

/// The nodes, their links and their clients.
pub struct ThreadCluster {
    /// The time from the read of a batch of scripts until it has run.
    pub script_time_us: u64,
    /// The jobs for the interpreter, each with its time.
    script_jobs: VecDeque<(u64, Box<dyn FnOnce() + Send>)>,
    setup: Setup,
    nodes: BTreeMap<u64, Node>,
    /// In the order of arrival.
    transits: VecDeque<Transit>,
    cut_links: BTreeSet<(u64, u64)>,
    /// Each connection, and whether it is open.
    connections: Vec<(Box<dyn SimulatedConnection>, bool)>,
}

fn set_time(mono: u64) {
    clock::simulate(Some(Now { mono, wall: START_WALL_MS + mono / 1000 }));
}

impl Drop for ThreadCluster {
    fn drop(&mut self) {
        self.connections.clear();
        clock::simulate(None);
    }
}

impl ThreadCluster {
    /// Starts a cluster, and runs it until every shard has a leader.
    #[must_use]
    pub fn start(setup: Setup) -> Self {
        Self::start_with(setup, |_| {})
    }

    /// Like `start`, with other settings of the engines.
    pub fn start_with(setup: Setup, configure: impl Fn(&mut Config)) -> Self {
        set_time(1_000_000);
        let mut level = FeatureLevel::NEWEST;
        let node = |id| {
            let mut config = Config::new(setup.seed, format!("client{id}"));
            (config.log_memory, config.message_memory) = (1 << 30, 1 << 30);
            configure(&mut config);
            level = level.min(config.max_level);
            (id, Node::new(id, setup, config))
        };
        let ids = || 1..=setup.nodes;
        let cut_links = ids().flat_map(|a| ids().map(move |b| (a, b))).filter(|(a, b)| a != b).collect();
        let nodes = ids().map(node).collect();
        let mut cluster = Self {
            script_time_us: 0,
            script_jobs: VecDeque::new(),
            setup,
            nodes,
            transits: VecDeque::new(),
            cut_links,
            connections: Vec::new(),
        };
        cluster.repair();
        cluster.run_until("the cluster is ready", |cluster| {
            let is_ready = |Node { turns, shared, .. }: &Node| {
                shared.counts.lock().session
                    && turns.engine().feature_level() == level
                    && turns.engine().report().iter().all(|shard| shard.leader.is_some())
            };
            cluster.nodes.values().all(is_ready).then_some(())
        });
        cluster
    }

    #[must_use]
    pub fn now_us(&self) -> u64 {
        clock::mono()
    }

    #[must_use]
    pub fn shared(&self, node: u64) -> &Arc<Shared> {
        &self.nodes[&node].shared
    }

    /// Returns the leader of a shard in its newest term.
    #[must_use]
    pub fn leader(&self, shard: u16) -> Option<u64> {
        let reports = self.nodes.values().flat_map(|node| node.turns.engine().report());
        let newest = reports
            .filter(|report| report.shard.0 == shard)
            .max_by_key(|report| (report.term, report.leader));
        Some(newest?.leader?.0)
    }

    /// Returns a prefix such as `{7}`, which puts a name into this shard.
    #[must_use]
    pub fn tag(&self, shard: u16) -> String {
        let is_in_shard = |tag: &String| shard_of(tag.as_bytes(), self.setup.shards).0 == shard;
        (0..100_000).map(|n| format!("{{{n}}}")).find(is_in_shard).expect("the shard exists")
    }

    /// Cuts all links of a node, and loses the frames on them. Unless the cut `is_reported`, the
    /// nodes notice only the silence.
    pub fn isolate(&mut self, node: u64, is_reported: bool) {
        self.transits.retain(|transit| transit.from != node && transit.to != node);
        for other in (1..=self.setup.nodes).filter(|other| *other != node) {
            for link in [(node, other), (other, node)] {
                if self.cut_links.insert(link) && is_reported {
                    self.report(link, |peer, side| Input::LinkDown { peer, side });
                }
            }
        }
    }

    /// Replaces each link that was cut with a new one.
    pub fn repair(&mut self) {
        for link in std::mem::take(&mut self.cut_links) {
            self.report(link, |peer, side| Input::LinkDown { peer, side });
            self.report(link, |peer, side| Input::LinkUp { peer, side });
        }
    }

    fn report(&self, (node, peer): (u64, u64), event: fn(NodeId, Side) -> Input) {
        for side in [Side::Opener, Side::Reached] {
            self.shared(node).engine_queue.post(event(NodeId(peer), side), 0);
        }
    }

    /// Opens a connection for RESP and inline commands.
    pub fn connect(&mut self, node: u64) -> Client {
        self.open(node, false)
    }

    /// Opens a connection for frames.
    pub fn connect_binary(&mut self, node: u64) -> Client {
        self.open(node, true)
    }

    fn open(&mut self, node: u64, is_binary: bool) -> Client {
        let Node { shared, registry, .. } = &self.nodes[&node];
        self.connections.push((simulated::connect(shared, registry, is_binary), true));
        Client(self.connections.len() - 1)
    }

    #[must_use]
    pub fn is_open(&self, client: Client) -> bool {
        self.connections[client.0].1
    }

    /// Ends a connection at once, as CLIENT KILL does.
    pub fn kill(&self, client: Client) {
        self.connections[client.0].0.kill();
    }

    pub fn buffers(&mut self, client: Client) -> &mut Buffers {
        self.connections[client.0].0.buffers()
    }

    /// Sends commands as RESP in one write. `; ` separates the commands, and a space their words.
    /// Returns their number.
    pub fn send(&mut self, client: Client, commands: &str) -> usize {
        let requests: Vec<_> = commands.split("; ").map(|command| encode(command.split(' '))).collect();
        self.buffers(client).input.extend_from_slice(&requests.concat());
        requests.len()
    }

    /// Takes the next reply or push, if it has arrived.
    pub fn try_read(&mut self, client: Client) -> Option<Value> {
        let output = &mut self.buffers(client).output;
        let mut rest = &output[..];
        let value = read_value(&mut rest)?;
        output.drain(..output.len() - rest.len());
        Some(value)
    }

    /// Runs until a reply or push arrives.
    pub fn read(&mut self, client: Client) -> Value {
        self.run_until("a reply", |cluster| cluster.try_read(client))
    }

    /// Like `send`, and returns the text of each reply.
    pub fn ask(&mut self, client: Client, commands: &str) -> Vec<String> {
        (0..self.send(client, commands)).map(|_| self.read(client).text()).collect()
    }

    /// Runs until `result` returns a value. Panics after two simulated minutes.
    pub fn run_until<T>(&mut self, what: &str, mut result: impl FnMut(&mut Self) -> Option<T>) -> T {
        let until_us = self.now_us() + PATIENCE_US;
        loop {
            if let Some(value) = result(self) {
                return value;
            }
            assert!(self.now_us() < until_us, "waited in vain for: {what} ({:?})", self.setup);
            self.step(until_us);
        }
    }

    pub fn run_for(&mut self, time_us: u64) {
        let until_us = self.now_us() + time_us;
        while self.now_us() < until_us {
            self.step(until_us);
        }
    }

    /// Like `run_for`, but the nodes also learn their round trips, which elections need on slow
    /// links.
    pub fn run_with_pings(&mut self, seconds: u64) {
        for _ in 0..seconds {
            for (&from, node) in &self.nodes {
                for &to in
                    self.nodes.keys().filter(|to| **to != from && !self.cut_links.contains(&(from, **to)))
                {
                    let sample = Input::RoundTrip { peer: NodeId(to), sample_us: self.setup.round_trip_us };
                    node.shared.engine_queue.post_urgent(sample, 0);
                }
            }
            self.run_for(1_000_000);
        }
    }

    /// Runs the connections, and a turn of each node that has work. If nothing has happened,
    /// advances the time to the next event, but not beyond `until_us`.
    pub fn step(&mut self, until_us: u64) {
        let (now_us, mut is_idle) = (self.now_us(), true);
        for (connection, is_open) in self.connections.iter_mut().filter(|(_, is_open)| *is_open) {
            let output_bytes = connection.buffers().output.len();
            *is_open = connection.run();
            is_idle &= *is_open && connection.buffers().output.len() == output_bytes;
        }
        is_idle &= !self.run_scripts();
        let arrived = self.transits.partition_point(|transit| transit.arrives_us <= now_us);
        for Transit { to, input, .. } in self.transits.drain(..arrived) {
            let queue = &self.nodes[&to].shared.engine_queue;
            if matches!(input, Input::Link { .. }) {
                queue.post(input, 0)
            } else {
                queue.post_urgent(input, 0)
            }
        }
        let arrives_us = now_us + self.setup.round_trip_us / 2;
        for (&from, Node { turns, shared, .. }) in &mut self.nodes {
            if turns.has_work(shared) || turns.wake_at_us() <= now_us {
                is_idle = false;
                turns.run(shared, |effect| {
                    if let Some((NodeId(to), input)) = perform(effect, shared)
                        && !self.cut_links.contains(&(from, to))
                    {
                        self.transits.push_back(Transit { arrives_us, from, to, input });
                    }
                });
            }
        }
        let wakes = self.nodes.values().map(|node| node.turns.wake_at_us());
        let wakes = wakes.chain(self.script_jobs.front().map(|(at_us, _)| *at_us));
        let next_us =
            wakes.chain(self.transits.front().map(|first| first.arrives_us)).fold(until_us, u64::min);
        // Work takes a moment, so that a deadline passes although a node keeps waking for it.
        set_time(if is_idle { next_us.max(now_us) } else { now_us + 1 });
    }

    /// Returns true if a scheduler has had work.
    fn run_scripts(&mut self) -> bool {
        let (now, mut has_worked) = (clock::now(), false);
        while self.script_jobs.front().is_some_and(|(at_us, _)| *at_us <= now.mono) {
            self.script_jobs.pop_front().into_iter().for_each(|(_, job)| job());
        }
        for node in self.nodes.values().filter(|node| node.shared.scripts.has_work()) {
            let jobs = node.shared.scripts.turn(now).into_iter();
            self.script_jobs.extend(jobs.map(|job| (now.mono + self.script_time_us, job)));
            has_worked = true;
        }
        has_worked
    }
}

/// Performs an effect on the disk, or returns the input for another node.
fn perform(effect: Effect, shared: &Shared) -> Option<(NodeId, Input)> {
    let from = shared.description.node;
    match effect {
        Effect::Raft { to, frame } => return Some((to, Input::Raft { from, frame: Box::new(frame) })),
        Effect::Link { peer, side, frame } => {
            let side = if side == Side::Opener { Side::Reached } else { Side::Opener };
            return Some((peer, Input::Link { peer: from, side, frame }));
        }
        Effect::Persist(persist) => shared.engine_queue.post_urgent(Input::Persisted(persist.seq), 0),
        Effect::Background { number, .. } => {
            shared.engine_queue.post_urgent(Input::BackgroundDone(number), 0)
        }
        Effect::Log(..) | Effect::LogEvent(..) | Effect::BypassCache(_) | Effect::ReadAhead(_) => {}
        effect => panic!("a cluster in one thread cannot perform {effect:?}"),
    }
    None
}
