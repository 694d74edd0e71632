//! Compares plans with a search of all placements, and tests the order of moves.

use alloc::vec;

use quorate_protocol::placement::Zone;

use super::move_order::{Move, must_wait};
use super::*;
use crate::placement::{Placement, Ring};
use crate::state::test_commands::Random;

#[derive(Debug)]
struct Case {
    nodes: Vec<NodeId>,
    rules: PlacementRules,
    by_ring: Voters,
}

fn zone(number: u64) -> Zone {
    Zone::parse(format!("z{number}").as_bytes()).unwrap()
}

impl Case {
    fn new(nodes: Vec<NodeId>, rules: PlacementRules, shards: u16) -> Self {
        let by_ring = Placement::new(&Ring::new(nodes.clone()), &rules, shards).0;
        Self { nodes, rules, by_ring }
    }

    fn plain(nodes: u64, shards: u16) -> Self {
        Self::new((1..=nodes).map(NodeId).collect(), PlacementRules::default(), shards)
    }

    fn random(random: &mut Random, nodes_max: u64, shards: u16) -> Self {
        let kept = 1 + random.below(nodes_max);
        let nodes =
            Vec::from_iter((1..=nodes_max).filter(|id| *id == kept || random.below(5) > 0).map(NodeId));
        let zones = random.below(6);
        let mut rules = PlacementRules { uses_zones: zones > 0, ..PlacementRules::default() };
        for node in &nodes {
            if zones > 0 && random.below(12) > 0 {
                rules.zones.insert(*node, zone(random.below(zones)));
            }
        }
        rules.leader_zone = (random.below(3) == 0).then(|| zone(0));
        for shard in 0..shards {
            if random.below(6) == 0 {
                rules.chosen_leaders.insert(ShardId(shard), NodeId(1 + random.below(nodes_max)));
            }
        }
        Self::new(nodes, rules, shards)
    }

    fn planner(&self) -> Planner<'_> {
        Planner { nodes: &self.nodes, rules: &self.rules, by_ring: &self.by_ring }
    }

    fn may_lead(&self, shard: usize, node: NodeId) -> bool {
        let chosen = self.rules.chosen_leaders.get(&ShardId(shard.try_into().unwrap()));
        let is_in_zone = |node: &NodeId| is_in_leader_zone(&self.rules, *node);
        match chosen.filter(|node| self.nodes.contains(node)) {
            Some(chosen) => node == *chosen,
            None if shard == 0 => node == self.by_ring[0][0],
            None => is_in_zone(&node) || !self.nodes.iter().any(is_in_zone),
        }
    }

    fn may_hold(&self, shard: usize, voters: &[NodeId]) -> bool {
        let largest_share = |voters: &[NodeId]| {
            let share = |zone| voters.iter().filter(|node| self.rules.zones.get(node) == Some(zone)).count();
            self.rules.zones.values().map(share).fold(1, usize::max)
        };
        let by_ring = &self.by_ring[shard];
        let allowed = if shard == 0 { by_ring } else { &self.nodes };
        voters.len() == by_ring.len()
            && allowed.iter().filter(|node| voters.contains(node)).count() == voters.len()
            && largest_share(voters) <= largest_share(by_ring)
            && voters.iter().any(|node| self.may_lead(shard, *node))
    }

    fn checked_plan(&self, present: &[Vec<NodeId>]) -> Voters {
        let plan = self.planner().plan(present);
        for (shard, voters) in plan.iter().enumerate() {
            assert!(self.may_hold(shard, voters) && self.may_lead(shard, voters[0]), "{self:?}: {plan:?}");
        }
        assert_eq!(self.planner().plan(&plan), plan, "{self:?}");
        plan
    }

    fn all_placements(&self) -> Vec<Voters> {
        let subset = |bits: u32| {
            Vec::from_iter((0..self.nodes.len()).filter(|at| bits >> at & 1 == 1).map(|at| self.nodes[at]))
        };
        product((0..self.by_ring.len()).map(|shard| {
            (0..1 << self.nodes.len()).map(subset).filter(|voters| self.may_hold(shard, voters)).collect()
        }))
    }

    fn lowest_leader_unevenness(&self, placement: &Voters) -> usize {
        let all = product(placement.iter().enumerate().map(|(shard, voters)| {
            voters.iter().copied().filter(|node| self.may_lead(shard, *node)).collect()
        }));
        all.iter().map(|leaders| self.planner().unevenness(leaders)).min().unwrap()
    }

    fn is_even(&self, plan: &Voters) -> bool {
        [plan.concat(), leaders(plan)].iter().all(|places| {
            counts(&self.nodes, places).max().unwrap() <= counts(&self.nodes, places).min().unwrap() + 1
        })
    }
}

fn product<T: Clone>(choices: impl Iterator<Item = Vec<T>>) -> Vec<Vec<T>> {
    choices.fold(vec![vec![]], |starts, items| {
        let extended = |start: &Vec<T>, item| start.iter().chain([item]).cloned().collect();
        starts.iter().flat_map(|start| items.iter().map(move |item| extended(start, item))).collect()
    })
}

fn copies(present: &Voters, plan: &Voters) -> usize {
    present.iter().zip(plan).map(|(old, new)| new.iter().filter(|node| !old.contains(node)).count()).sum()
}

#[test]
fn no_placement_is_more_even_than_the_plan() {
    for seed in 0..200 {
        let mut random = Random::new(seed);
        let (nodes, shards) = [(6, 3), (6, 4), (5, 5), (4, 6)][usize::try_from(seed % 4).unwrap()];
        let present = Case::random(&mut random, nodes, shards).by_ring;
        let case = Case::random(&mut random, nodes, shards);
        let plan = case.checked_plan(&present);
        let unevenness = |placement: &Voters| case.planner().unevenness(&placement.concat());
        let mut best = case.all_placements();
        let lowest = best.iter().map(unevenness).min().unwrap();
        assert_eq!(unevenness(&plan), lowest, "seed {seed}");
        best.retain(|placement| unevenness(placement) == lowest);
        let of_leaders = Vec::from_iter(best.iter().map(|other| case.lowest_leader_unevenness(other)));
        let lowest = *of_leaders.iter().min().unwrap();
        assert_eq!(case.planner().unevenness(&leaders(&plan)), lowest, "seed {seed}: {case:?} {plan:?}");
        // Only even leaders justify further copies.
        let fewest = best.iter().map(|other| copies(&present, other)).min().unwrap();
        let mut nearest = best.iter().zip(of_leaders).filter(|(other, _)| copies(&present, other) == fewest);
        let extra = if nearest.all(|(_, unevenness)| unevenness == lowest) { 0 } else { 2 };
        assert!(copies(&present, &plan) <= fewest + extra, "seed {seed}");
    }
}

#[test]
fn a_cluster_stays_even_while_it_grows_and_shrinks() {
    for shards in (1..=16).chain([33, 64]) {
        let mut present = Case::plain(1, shards).by_ring;
        for nodes in (1..=12).chain((1..12).rev()) {
            let case = Case::plain(nodes, shards);
            present = case.checked_plan(&present);
            assert!(case.is_even(&present), "{case:?}: {present:?}");
            assert!(case.is_even(&case.checked_plan(&case.by_ring)), "{case:?}");
        }
    }
}

#[test]
fn a_join_copies_only_to_the_new_node() {
    let mut present = Case::plain(3, 12).by_ring;
    for nodes in 4..=9 {
        let plan = Case::plain(nodes, 12).checked_plan(&present);
        assert_eq!(
            copies(&present, &plan),
            plan.iter().filter(|voters| voters.contains(&NodeId(nodes))).count()
        );
        present = plan;
    }
}

#[test]
fn the_largest_clusters_get_valid_plans() {
    let case = Case::plain(64, 64);
    let mut present = case.checked_plan(&case.by_ring);
    assert!(case.is_even(&present));
    for seed in 0..9 {
        present = Case::random(&mut Random::new(seed), 64, 64).checked_plan(&present);
    }
}

#[test]
fn a_node_loses_before_it_gains_unless_the_moves_form_a_cycle() {
    let waiting = |moves: &[(u64, u64)]| {
        let new =
            |(id, &(from, to))| Move { shard: ShardId(id), from: vec![NodeId(from)], to: vec![NodeId(to)] };
        let all = Vec::from_iter((0..).zip(moves).map(new));
        Vec::from_iter(all.iter().map(|own| must_wait(own, &all)))
    };
    assert_eq!(waiting(&[(1, 3), (2, 3)]), [false, false]);
    assert_eq!(waiting(&[(1, 2), (2, 3), (3, 4)]), [true, true, false]);
    assert_eq!(waiting(&[(4, 1), (1, 2), (2, 3), (3, 1)]), [true, false, true, true]);
}
