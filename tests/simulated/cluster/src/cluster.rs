//! Starts a cluster, advances its time, and shows its state.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use quorate_engine::effect::{Input, Now};
use quorate_engine::engine::Config;
use quorate_engine::journal::{Entry, File};
use quorate_engine::placement::Ring;
use quorate_protocol::id::{NodeId, ShardId};
use quorate_protocol::op::shard_of;
use quorate_security::Secret;
use quorate_server::client::simulated::SimulatedConnection;
use quorate_server::metrics;
use quorate_server::os::clock;
use quorate_server::shared_state::Shared;

use crate::network::{Network, links_down, links_up};
use crate::node::{Node, Process};
use crate::setup::Setup;

const START_WALL_MS: u64 = 1_800_000_000_000;
const PATIENCE_US: u64 = 120_000_000;

pub(crate) struct Connection {
    pub(crate) node: u64,
    pub(crate) driver: Box<dyn SimulatedConnection>,
    pub(crate) is_open: bool,
}

/// The nodes, their links and their clients. A thread can have one cluster at a time, because the
/// cluster sets its clock.
pub struct ThreadCluster {
    /// The time from the read of a batch of scripts until it has run.
    pub script_time_us: u64,
    /// The jobs for the interpreter, each with its time.
    script_jobs: VecDeque<(u64, Box<dyn FnOnce() + Send>)>,
    pub(crate) setup: Setup,
    pub(crate) secret: Option<Secret>,
    pub(crate) nodes: BTreeMap<u64, Node>,
    pub(crate) network: Network,
    pub(crate) connections: Vec<Connection>,
}

fn set_time(mono: u64) {
    clock::simulate(Some(Now { mono, wall: START_WALL_MS + mono / 1000 }));
}

impl Drop for ThreadCluster {
    #[allow(clippy::print_stderr, reason = "the test framework shows it if the test fails")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (id, node) in &self.nodes {
                let lines: Vec<&str> = node.log.lines().collect();
                eprintln!("--- node {id}:\n{}", lines[lines.len().saturating_sub(15)..].join("\n"));
            }
        }
        self.connections.clear();
        clock::simulate(None);
    }
}

impl ThreadCluster {
    /// Starts a cluster, and runs it until it is ready.
    #[must_use]
    pub fn start(setup: Setup) -> Self {
        Self::start_with(setup, |_| {})
    }

    /// Like `start`, with other settings of the engines.
    pub fn start_with(setup: Setup, configure: impl Fn(&mut Config)) -> Self {
        let mut cluster = Self::plan(setup);
        for node in cluster.nodes.values_mut() {
            configure(&mut node.config);
            node.start(setup, cluster.secret.as_ref());
        }
        cluster.open_links();
        cluster.wait_ready();
        cluster
    }

    /// Creates a cluster in which no node runs yet.
    #[must_use]
    pub fn plan(setup: Setup) -> Self {
        set_time(1_000_000);
        Self {
            script_time_us: 0,
            script_jobs: VecDeque::new(),
            setup,
            secret: setup.has_secret.then(Secret::generate),
            nodes: (1..=setup.nodes).map(|id| (id, Node::new(id, setup.seed))).collect(),
            network: Network::new(setup.round_trip_us),
            connections: Vec::new(),
        }
    }

    /// The settings with which a node starts from now on.
    pub fn config(&mut self, node: u64) -> &mut Config {
        &mut self.node_mut(node).config
    }

    pub(crate) fn node_mut(&mut self, node: u64) -> &mut Node {
        self.nodes.get_mut(&node).unwrap_or_else(|| panic!("there is no node {node}"))
    }

    pub(crate) fn process(&self, node: u64) -> &Process {
        self.nodes[&node].process.as_ref().unwrap_or_else(|| panic!("node {node} does not run"))
    }

    fn active(&self) -> impl Iterator<Item = (u64, &Process)> {
        self.nodes.iter().filter_map(|(id, node)| Some((*id, node.active()?)))
    }

    /// Connects each two nodes that can reach each other and have no link.
    pub(crate) fn open_links(&mut self) {
        let active: Vec<u64> = self.active().map(|(id, _)| id).collect();
        for &node in &active {
            for &peer in &active {
                if peer != node && self.network.open((node, peer)) {
                    let greeted = Input::Greeted {
                        peer: NodeId(peer),
                        boot: self.process(peer).turns.engine().boot(),
                        allowed: self.process(peer).config.max_level,
                    };
                    for input in [greeted].into_iter().chain(links_down(peer)).chain(links_up(peer)) {
                        self.process(node).post(input);
                    }
                }
            }
        }
    }

    #[must_use]
    pub fn now_us(&self) -> u64 {
        clock::mono()
    }

    #[must_use]
    pub fn shared(&self, node: u64) -> &Arc<Shared> {
        &self.process(node).shared
    }

    /// The lines that the engine of a node has logged since its first start, without those for
    /// debugging. The lines of the server are missing, because they belong to the whole process.
    #[must_use]
    pub fn log(&self, node: u64) -> &str {
        &self.nodes[&node].log
    }

    /// The log entries on the disk of a node.
    #[must_use]
    pub fn entries(&self, node: u64) -> &BTreeMap<ShardId, Vec<Entry>> {
        &self.nodes[&node].disk.entries
    }

    /// The snapshots and message files on the disk of a node.
    pub fn files(&self, node: u64) -> impl Iterator<Item = File> {
        self.nodes[&node].disk.files.keys().copied()
    }

    /// Returns a value of `/metrics`. Those of the engine are from its last tick.
    #[must_use]
    pub fn metric<T: std::str::FromStr>(&self, node: u64, name: &str) -> T {
        let Process { shared, registry, .. } = self.process(node);
        let text = metrics::text(shared, registry);
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
        value.unwrap_or_else(|| panic!("no {name} in {text}"))
    }

    /// Returns the sum of a metric over all nodes that run and are not frozen.
    #[must_use]
    pub fn metric_sum(&self, name: &str) -> u64 {
        self.active().map(|(node, _)| self.metric::<u64>(node, name)).sum()
    }

    /// Returns the leader of a shard in the newest term that a running node knows.
    #[must_use]
    pub fn leader(&self, shard: u16) -> Option<u64> {
        let reports = self.active().flat_map(|(_, process)| process.turns.engine().report());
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

    /// Runs until each running node has a session, knows a running leader of each of its shards,
    /// and has a feature level that all nodes allow.
    pub fn wait_ready(&mut self) {
        let level =
            self.nodes.values().map(|node| node.config.max_level).min().expect("a cluster has a node");
        self.run_until("the cluster is ready", |cluster| {
            let runs = |leader: NodeId| cluster.nodes[&leader.0].active().is_some();
            let is_ready = |(_, Process { turns, shared, .. }): (u64, &Process)| {
                shared.counts.lock().session
                    && turns.engine().feature_level() >= level
                    && turns.engine().report().iter().all(|shard| shard.leader.is_some_and(runs))
            };
            cluster.active().all(is_ready).then_some(())
        });
    }

    /// Runs until each shard has its preferred leader, so that no handover follows by itself.
    pub fn wait_for_preferred_leaders(&mut self) {
        let ring = Ring::new(self.nodes.keys().copied().map(NodeId));
        for shard in 0..self.setup.shards {
            let preferred = ring.voters(ShardId(shard))[0].0;
            self.run_until("a preferred leader", |cluster| {
                (cluster.leader(shard)? == preferred).then_some(())
            });
        }
        self.wait_ready();
    }

    /// Runs until `result` returns a value. Panics after two simulated minutes.
    #[track_caller]
    pub fn run_until<T>(&mut self, what: &str, result: impl FnMut(&mut Self) -> Option<T>) -> T {
        let Some(value) = self.run_at_most(PATIENCE_US, result) else {
            panic!("waited in vain for: {what} ({:?})", self.setup)
        };
        value
    }

    /// Like `run_until`, and returns `None` when the time has passed.
    pub fn run_at_most<T>(
        &mut self,
        time_us: u64,
        mut result: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<T> {
        let until_us = self.now_us() + time_us;
        loop {
            let value = result(self);
            if value.is_some() || self.now_us() >= until_us {
                return value;
            }
            self.step(until_us);
        }
    }

    /// Like `run_until`, for a check that sends commands: 10 ms pass between two attempts.
    #[track_caller]
    pub fn poll<T>(&mut self, what: &str, mut result: impl FnMut(&mut Self) -> Option<T>) -> T {
        self.run_until(what, |cluster| {
            let value = result(cluster);
            if value.is_none() {
                cluster.run_for(10_000);
            }
            value
        })
    }

    pub fn run_for(&mut self, time_us: u64) {
        self.run_at_most(time_us, |_| None::<()>);
    }

    /// Like `run_for`, but the nodes also learn their round trips, which elections need on slow
    /// links.
    pub fn run_with_pings(&mut self, seconds: u64) {
        for _ in 0..seconds {
            for (from, to) in self.network.open_links() {
                if let (Some(process), Some(_)) = (self.nodes[&from].active(), self.nodes[&to].active()) {
                    process.post(Input::RoundTrip { peer: NodeId(to), sample_us: self.setup.round_trip_us });
                }
            }
            self.run_for(1_000_000);
        }
    }

    /// Runs the connections, and a turn of each node that has work. If nothing has happened,
    /// advances the time to the next event, but not beyond `until_us`.
    pub fn step(&mut self, until_us: u64) {
        let now_us = self.now_us();
        let mut has_worked = self.run_connections();
        has_worked |= self.run_scripts();
        for (to, input) in self.network.take_arrived() {
            self.nodes[&to].process.as_ref().expect("no frame travels to a node that has ended").post(input);
        }
        for node in self.nodes.values_mut() {
            has_worked |= node.run_turn(&mut self.network);
        }
        let wakes = self.active().map(|(_, process)| process.turns.wake_at_us());
        let wakes = wakes.chain(self.script_jobs.front().map(|(at_us, _)| *at_us));
        let next_us = wakes.chain(self.network.next_arrival_us()).fold(until_us, u64::min);
        // Work takes a moment, so that a deadline passes although a node keeps waking for it.
        set_time(if has_worked { now_us + 1 } else { next_us.max(now_us) });
    }

    /// Returns true if a connection has written or ended.
    fn run_connections(&mut self) -> bool {
        let mut has_worked = false;
        for Connection { node, driver, is_open } in &mut self.connections {
            if *is_open && self.nodes[node].active().is_some() {
                let output_bytes = driver.buffers().output.len();
                *is_open = driver.run();
                has_worked |= !*is_open || driver.buffers().output.len() != output_bytes;
            }
        }
        has_worked
    }

    /// Returns true if a scheduler has had work.
    fn run_scripts(&mut self) -> bool {
        let (now, mut has_worked) = (clock::now(), false);
        let due = self.script_jobs.iter().take_while(|(at_us, _)| *at_us <= now.mono).count();
        for (_, job) in self.script_jobs.drain(..due) {
            job();
        }
        for Process { shared, .. } in self.nodes.values().filter_map(Node::active) {
            if shared.scripts.has_work() {
                let jobs = shared.scripts.turn(now).into_iter();
                self.script_jobs.extend(jobs.map(|job| (now.mono + self.script_time_us, job)));
                has_worked = true;
            }
        }
        has_worked
    }
}
