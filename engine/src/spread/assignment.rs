//! Gives each shard its nodes, so that the loads of the nodes are as even as possible, at the
//! lowest cost.
//!
//! This is a minimum-cost flow from shards through groups to nodes, found by successive shortest
//! paths. A path may take places back from earlier shards, so it finds the chains of moves that a
//! greedy search misses.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec;
use alloc::vec::Vec;

use quorate_protocol::id::NodeId;

/// A place costs this much for each place that its node has already. It outweighs all moves.
const LOAD_COST: i64 = 1 << 24;
/// The cost of a place that a shard must get. It outweighs all loads.
pub(super) const REQUIRED: i64 = -(1 << 44);

/// A shard needs `count` different nodes.
pub(super) struct Need {
    pub(super) count: usize,
    pub(super) groups: Vec<Group>,
}

/// Nodes of which a shard may get `count_max`.
pub(super) struct Group {
    pub(super) costs: Vec<(NodeId, i64)>,
    pub(super) count_max: usize,
    /// The shard must get at least one of them.
    pub(super) is_required: bool,
}

/// Returns the nodes for each need.
pub(super) fn assign(nodes: &[NodeId], needs: impl Iterator<Item = Need>) -> Vec<Vec<NodeId>> {
    let mut network = Network { edges: Vec::new(), outgoing: Vec::new(), loads: vec![0; nodes.len()] };
    let vertices: BTreeMap<NodeId, usize> = nodes.iter().map(|node| (*node, network.add_vertex())).collect();
    let mut places = Vec::new();
    for need in needs {
        let shard = network.add_vertex();
        let mut edges = Vec::new();
        for group in need.groups {
            let from = network.add_group(shard, &group);
            for (node, cost) in group.costs {
                edges.push((node, network.add_edge(from, vertices[&node], 1, cost)));
            }
        }
        for _ in 0..need.count {
            network.add_place(shard);
        }
        places.push(edges);
    }
    let if_used = |&(node, edge): &(NodeId, usize)| (network.edges[edge].room == 0).then_some(node);
    places.iter().map(|edges| edges.iter().filter_map(if_used).collect()).collect()
}

struct Edge {
    to: usize,
    room: usize,
    cost: i64,
}

struct Network {
    /// Edge `n ^ 1` is the reverse of edge `n`.
    edges: Vec<Edge>,
    /// The edges that leave each vertex. The first vertices are the nodes.
    outgoing: Vec<Vec<usize>>,
    loads: Vec<i64>,
}

impl Network {
    fn add_vertex(&mut self) -> usize {
        self.outgoing.push(Vec::new());
        self.outgoing.len() - 1
    }

    fn add_edge(&mut self, from: usize, to: usize, room: usize, cost: i64) -> usize {
        let edge = self.edges.len();
        self.edges.extend([Edge { to, room, cost }, Edge { to: from, room: 0, cost: -cost }]);
        self.outgoing[from].push(edge);
        self.outgoing[to].push(edge ^ 1);
        edge
    }

    /// Returns the vertex at which the edges to the nodes of the group start.
    fn add_group(&mut self, shard: usize, group: &Group) -> usize {
        if !group.is_required && group.costs.len() <= group.count_max {
            return shard;
        }
        let vertex = self.add_vertex();
        if group.is_required {
            self.add_edge(shard, vertex, 1, REQUIRED);
        }
        self.add_edge(shard, vertex, group.count_max - usize::from(group.is_required), 0);
        vertex
    }

    /// Gives a shard one more node, by the cheapest path. The flow always has the lowest cost, so
    /// no cycle has a negative cost, and the search ends.
    fn add_place(&mut self, shard: usize) {
        let mut costs = vec![i64::MAX; self.outgoing.len()];
        let mut last_edges = vec![0; self.outgoing.len()];
        let mut is_queued = vec![false; self.outgoing.len()];
        let mut queue = VecDeque::from([shard]);
        costs[shard] = 0;
        while let Some(from) = queue.pop_front() {
            is_queued[from] = false;
            for &edge in &self.outgoing[from] {
                let Edge { to, room, cost } = self.edges[edge];
                if room > 0 && costs[from] + cost < costs[to] {
                    costs[to] = costs[from] + cost;
                    last_edges[to] = edge;
                    if !core::mem::replace(&mut is_queued[to], true) {
                        queue.push_back(to);
                    }
                }
            }
        }
        let reached = (0..self.loads.len()).filter(|node| costs[*node] < i64::MAX);
        let Some(mut at) = reached.min_by_key(|node| costs[*node] + LOAD_COST * self.loads[*node]) else {
            return;
        };
        self.loads[at] += 1;
        while at != shard {
            let edge = last_edges[at];
            self.edges[edge].room -= 1;
            self.edges[edge ^ 1].room += 1;
            at = self.edges[edge ^ 1].to;
        }
    }
}
