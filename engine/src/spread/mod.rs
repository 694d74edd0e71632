//! Plans an even placement for MEMBER SPREAD.
//!
//! The plan makes the numbers of replicas as even as possible, with the fewest new replicas. Then
//! it does the same for the leaders. Shard 0 stores the result, so this code may change without a
//! feature level.
//!
//! Invariants:
//! - Shard 0 stays where the ring puts it.
//! - A shard has as many replicas as by the ring, and no more of them in one zone.
//! - A plan that starts from a plan changes nothing.

mod assignment;
pub(crate) mod move_order;
#[cfg(test)]
mod tests;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_protocol::id::{NodeId, ShardId};
use quorate_protocol::placement::PlacementRules;

use crate::placement::is_in_leader_zone;
use assignment::{Group, Need, REQUIRED, assign};

/// The nodes of each shard, with the preferred leader first.
type Voters = Vec<Vec<NodeId>>;

/// A new replica costs more than new leaders for all shards.
const COPY_COST: i64 = 1 << 10;

/// What a plan must respect.
pub(crate) struct Planner<'a> {
    /// The active members.
    pub(crate) nodes: &'a [NodeId],
    pub(crate) rules: &'a PlacementRules,
    /// The placement that the ring gives for these nodes and rules.
    pub(crate) by_ring: &'a [Vec<NodeId>],
}

impl Planner<'_> {
    /// Returns the even placement that is nearest to `present`, which may name inactive nodes.
    pub(crate) fn plan(&self, present: &[Vec<NodeId>]) -> Voters {
        let replicas = self.place_replicas(present, |shard| self.fixed_leader(shard));
        let leaders = self.place_leaders(present, |shard, node| replicas[shard].contains(&node));
        let plan = self.ordered(replicas, &leaders, present);
        // A node may lead too little because it holds the wrong shards. Then it gets other ones.
        let best_leaders = self.place_leaders(&plan, |_, _| true);
        if self.unevenness(&best_leaders) == self.unevenness(&leaders) {
            return plan;
        }
        let replicas = self.place_replicas(present, |shard| Some(best_leaders[shard]));
        let holds_leaders = replicas.iter().zip(&best_leaders).all(|(nodes, leader)| nodes.contains(leader));
        if holds_leaders && self.unevenness(&replicas.concat()) == self.unevenness(&plan.concat()) {
            return self.ordered(replicas, &best_leaders, present);
        }
        plan
    }

    fn fixed_leader(&self, shard: usize) -> Option<NodeId> {
        let first = self.by_ring[shard].first();
        let chosen = self.rules.chosen_leaders.get(&ShardId(shard.try_into().ok()?));
        first.copied().filter(|_| shard == 0 || chosen == first)
    }

    fn may_lead(&self, shard: usize, node: NodeId) -> bool {
        let is_in_zone = |node| is_in_leader_zone(self.rules, node);
        match self.fixed_leader(shard) {
            Some(leader) => node == leader,
            // The chosen zone may have no active node.
            None => is_in_zone(node) || !is_in_zone(self.by_ring[shard][0]),
        }
    }

    /// Returns the nodes of each zone. A node without a zone counts as a zone of its own.
    fn zones(&self) -> Vec<Vec<NodeId>> {
        let mut zones: BTreeMap<_, Vec<NodeId>> = BTreeMap::new();
        for node in self.nodes {
            let zone = self.rules.zones.get(node).filter(|_| self.rules.uses_zones);
            zones.entry(zone.ok_or(node)).or_default().push(*node);
        }
        zones.into_values().collect()
    }

    fn place_replicas(&self, present: &[Vec<NodeId>], leader_of: impl Fn(usize) -> Option<NodeId>) -> Voters {
        let zones = self.zones();
        let need = |(shard, by_ring): (usize, &Vec<NodeId>)| {
            let leader = leader_of(shard);
            let share = |zone: &Vec<NodeId>| by_ring.iter().filter(|node| zone.contains(node)).count();
            let count_max = zones.iter().map(share).max().unwrap_or(0);
            let with_cost = |node: &NodeId| {
                let is_required = leader == Some(*node) || (shard == 0 && by_ring.contains(node));
                (*node, if is_required { REQUIRED } else { cost(&present[shard], *node) })
            };
            let group = |zone: &Vec<NodeId>| Group {
                costs: zone.iter().map(with_cost).collect(),
                count_max,
                is_required: leader.is_none() && is_in_leader_zone(self.rules, zone[0]),
            };
            Need { count: by_ring.len(), groups: zones.iter().map(group).collect() }
        };
        assign(self.nodes, self.by_ring.iter().enumerate().map(need))
    }

    fn place_leaders(&self, present: &[Vec<NodeId>], holds: impl Fn(usize, NodeId) -> bool) -> Vec<NodeId> {
        let need = |(shard, voters): (usize, &Vec<NodeId>)| {
            let nodes = self.nodes.iter().filter(|node| holds(shard, **node) && self.may_lead(shard, **node));
            let costs = nodes.map(|node| (*node, cost(voters, *node))).collect();
            Need { count: 1, groups: [Group { costs, count_max: 1, is_required: false }].into() }
        };
        assign(self.nodes, present.iter().enumerate().map(need)).concat()
    }

    fn ordered(&self, mut replicas: Voters, leaders: &[NodeId], present: &[Vec<NodeId>]) -> Voters {
        for ((voters, leader), before) in replicas.iter_mut().zip(leaders).zip(present) {
            let rank = |node| crate::placement::rank(before, node);
            voters.sort_by_key(|node| (node != leader, !is_in_leader_zone(self.rules, *node), rank(*node)));
        }
        replicas
    }

    fn unevenness(&self, places: &[NodeId]) -> usize {
        counts(self.nodes, places).map(|count| count * count).sum()
    }
}

fn cost(present: &[NodeId], node: NodeId) -> i64 {
    match present.iter().position(|voter| *voter == node) {
        Some(0) => 0,
        Some(_) => 1,
        None => COPY_COST,
    }
}

fn counts(nodes: &[NodeId], places: &[NodeId]) -> impl Iterator<Item = usize> {
    nodes.iter().map(|node| places.iter().filter(|place| *place == node).count())
}

fn leaders(voters: &[Vec<NodeId>]) -> Vec<NodeId> {
    voters.iter().filter_map(|nodes| nodes.first().copied()).collect()
}

/// Returns a text for the status, if the plan would relieve the busiest node.
pub(crate) fn advice(nodes: &[NodeId], present: &[Vec<NodeId>], plan: &[Vec<NodeId>]) -> Option<String> {
    let compare = |verb: &str, before: &[NodeId], after: &[NodeId]| {
        let (most, NodeId(node)) = counts(nodes, before).zip(nodes).max()?;
        let planned = counts(nodes, after).max().filter(|planned| *planned < most)?;
        Some(format!(
            "node {node} {verb} {most} of {} shards; after `quorate member spread`, no node {verb} more than {planned}",
            present.len()
        ))
    };
    compare("holds", &present.concat(), &plan.concat())
        .or_else(|| compare("leads", &leaders(present), &leaders(plan)))
}
