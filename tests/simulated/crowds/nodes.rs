//! Three nodes with one shard, on which each turn takes the time that its work needs.
//!
//! So a long turn has the consequences that it has on a real node: requests queue up behind it,
//! and heartbeats are late.

use std::collections::{BTreeMap, VecDeque};

use quorate_engine::deliberate_bugs::{ActiveBug, Bug};
use quorate_engine::effect::{Effect, Input, Now, Side, TICK};
use quorate_engine::engine::Counts;
use quorate_protocol::id::NodeId;
use quorate_protocol::peer::LinkFrame;
use serde::{Deserialize, Serialize};

use crate::engine_tests::simulated_cluster::{SimulatedCluster, kinds};
use crate::work::{self, BLOCKS_PER_US};

const NETWORK_US: u64 = 100;
/// A turn takes no further requests and replies after this many, as in the server's `EngineQueue`.
const TURN_REQUESTS_MAX: usize = 256;

#[derive(Default)]
struct EventLoop {
    urgent: Vec<Input>,
    requests: VecDeque<Input>,
    busy_until_us: u64,
    next_tick_us: u64,
    /// The end of the last sync that the disk has planned.
    synced_at_us: u64,
}

impl EventLoop {
    fn take_inputs(&mut self, now_us: u64) -> Vec<Input> {
        let (mut inputs, mut requests) = (std::mem::take(&mut self.urgent), 0);
        while requests < TURN_REQUESTS_MAX
            && let Some(input) = self.requests.pop_front()
        {
            requests += match &input {
                Input::Requests { requests, .. } => requests.len(),
                Input::Link { frame: LinkFrame::Forward(forward), .. } => forward.requests.len(),
                Input::Link { frame: LinkFrame::Answers(answers), .. } => answers.len(),
                Input::Link { frame: LinkFrame::Pushes(pushes), .. } => pushes.len(),
                Input::Link { frame: LinkFrame::TrackedPushes(pushes), .. } => pushes.len(),
                _ => 1,
            };
            inputs.push(input);
        }
        if now_us >= self.next_tick_us {
            self.next_tick_us = (self.next_tick_us + TICK).max(now_us);
            inputs.push(Input::Tick);
        }
        inputs
    }
}

/// The work of all nodes, in basic blocks.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
pub(crate) struct Work {
    pub(crate) total: u64,
    pub(crate) longest_turn: u64,
    /// The node, the time and the inputs of this turn.
    pub(crate) longest_turn_label: String,
}

pub(crate) struct Nodes {
    cluster: SimulatedCluster,
    loops: BTreeMap<NodeId, EventLoop>,
    /// Inputs on their way, by their time of arrival, each with its sender and its receiver.
    arrivals: BTreeMap<u64, Vec<(NodeId, NodeId, Input)>>,
    sync_us: u64,
    pub(crate) work: Work,
}

impl Nodes {
    pub(crate) fn new(sync_us: u64, bug: Option<Bug>) -> Self {
        let mut cluster = SimulatedCluster::new(3);
        (cluster.shards, cluster.bug) = (1, ActiveBug(bug));
        (1..=3).for_each(|node| cluster.start(node));
        cluster.run(300);
        let loops = cluster.nodes.keys().map(|node| (*node, EventLoop::default())).collect();
        cluster.inbox.clear();
        Self { cluster, loops, arrivals: BTreeMap::new(), sync_us, work: Work::default() }
    }

    pub(crate) fn now_us(&self) -> u64 {
        self.cluster.now.mono
    }

    pub(crate) fn running(&self) -> Vec<NodeId> {
        self.loops.keys().copied().collect()
    }

    /// Returns the leader and its term.
    pub(crate) fn leader(&self) -> Option<(NodeId, u64)> {
        self.cluster.leaders()[0].map(|(node, term)| (NodeId(node), term))
    }

    pub(crate) fn counts_of_leader(&self) -> Option<Counts> {
        self.leader().map(|(node, _)| self.cluster.nodes[&node].metrics())
    }

    pub(crate) fn agree(&self) -> bool {
        self.cluster.agree(&Vec::from_iter(self.loops.keys().map(|node| node.0)))
    }

    pub(crate) fn post(&mut self, node: NodeId, input: Input) {
        let Some(event_loop) = self.loops.get_mut(&node) else { return };
        match input {
            Input::Raft { .. } | Input::Persisted(_) | Input::Memory(_) => event_loop.urgent.push(input),
            _ => event_loop.requests.push_back(input),
        }
    }

    pub(crate) fn kill(&mut self, node: NodeId) {
        self.cluster.nodes.remove(&node);
        self.loops.remove(&node);
        self.arrivals.values_mut().for_each(|all| all.retain(|(from, to, _)| ![*from, *to].contains(&node)));
        for other in self.running() {
            for side in [Side::Opener, Side::Reached] {
                self.post(other, Input::LinkDown { peer: node, side });
            }
        }
    }

    /// Starts a node from its disk. That is work, but no turn: the node serves nobody yet.
    pub(crate) fn start(&mut self, node: NodeId) {
        self.work.total += work::count(|| self.cluster.start(node.0));
        self.loops.insert(node, EventLoop::default());
        std::mem::take(&mut self.cluster.inbox).into_iter().for_each(|(to, input)| self.post(to, input));
    }

    fn next_turn_us(&self, node: NodeId) -> u64 {
        let (event_loop, engine) = (&self.loops[&node], &self.cluster.nodes[&node]);
        let is_idle =
            event_loop.urgent.is_empty() && event_loop.requests.is_empty() && !engine.has_deferred_work();
        let wake_us = engine.deadline().unwrap_or(u64::MAX).min(event_loop.next_tick_us);
        event_loop.busy_until_us.max(if is_idle { wake_us } else { 0 })
    }

    /// Advances to the next arrival or turn, but not beyond `until_us`. Returns the effects of a
    /// turn on clients, and the time at which they get there.
    pub(crate) fn step(&mut self, until_us: u64) -> (u64, Vec<Effect>) {
        let turn = self.loops.keys().map(|node| (self.next_turn_us(*node), *node)).min();
        let arrival_us = self.arrivals.keys().next().copied();
        let next_us = arrival_us.into_iter().chain(turn.map(|turn| turn.0)).fold(until_us, u64::min);
        let (before, now_us) = (self.cluster.now, next_us.max(self.now_us()));
        self.cluster.now = Now { mono: now_us, wall: before.wall + now_us / 1000 - before.mono / 1000 };
        if let Some(arrived) = self.arrivals.remove(&now_us) {
            arrived.into_iter().for_each(|(_, to, input)| self.post(to, input));
        }
        turn.filter(|turn| turn.0 <= now_us).map_or_else(Default::default, |(_, node)| self.run_turn(node))
    }

    fn run_turn(&mut self, node: NodeId) -> (u64, Vec<Effect>) {
        let (now, mut effects) = (self.cluster.now, Vec::new());
        let engine = self.cluster.nodes.get_mut(&node).expect("the node runs");
        let event_loop = self.loops.get_mut(&node).expect("the node runs");
        let inputs = event_loop.take_inputs(now.mono);
        let label = kinds(&inputs);
        let blocks = work::count(|| {
            for input in inputs.into_iter().chain([Input::EndOfTurn]) {
                if matches!(input, Input::Tick) {
                    std::hint::black_box((engine.metrics(), engine.health(now.mono)));
                }
                engine.step(now, input, &mut effects);
            }
        });
        self.work.total += blocks;
        if blocks > self.work.longest_turn {
            self.work.longest_turn = blocks;
            let role = if engine.leads_first_shard() { "leader" } else { "follower" };
            self.work.longest_turn_label = format!("{role} {} at {} ms: {label}", node.0, now.mono / 1000);
        }
        let end_us = now.mono + blocks.div_ceil(BLOCKS_PER_US);
        event_loop.busy_until_us = end_us;
        let (for_clients, others): (Vec<_>, Vec<_>) = effects
            .into_iter()
            .partition(|it| matches!(it, Effect::Reply { .. } | Effect::Push { .. } | Effect::Close { .. }));
        others.into_iter().for_each(|effect| self.cluster.perform(node, effect));
        for (to, input) in self.cluster.inbox.drain(..) {
            let mut at_us = end_us + NETWORK_US;
            if matches!(input, Input::Persisted(_)) {
                // A write joins a sync that has not begun.
                if event_loop.synced_at_us < end_us + self.sync_us {
                    event_loop.synced_at_us = event_loop.synced_at_us.max(end_us) + self.sync_us;
                }
                at_us = event_loop.synced_at_us;
            }
            self.arrivals.entry(at_us).or_default().push((node, to, input));
        }
        (end_us + NETWORK_US, for_clients)
    }
}
