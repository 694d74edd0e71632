//! Assigns shards to nodes by consistent hashing.
//!
//! Every node has `VIRTUAL_NODES` points on a ring of 64-bit hashes. The replicas of a shard are on
//! the first distinct nodes clockwise from the shard's own point, and the first of them is the
//! preferred leader. So a node that joins or leaves moves only the shards next to its points. Shard
//! 0 is an exception: its voters are the nodes with the lowest ids.
//!
//! With zones, a node is passed over if its zone has its share of the replicas already. A chosen
//! leader that would have no replica goes before all other nodes.
//!
//! Invariant: the ring never changes. A founder starts each shard that the ring of the founders
//! gives it, so another ring could create a second, empty Raft group. MEMBER SPREAD (`spread/`)
//! changes only the targets to which leaders move their shards.
//!
//! Source: Karger et al., "Consistent hashing and random trees", STOC 1997.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use quorate_protocol::id::{NodeId, ShardId};
use quorate_protocol::limits::{FIRST_SHARD_VOTERS, REPLICAS};
use quorate_protocol::placement::PlacementRules;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Each node has this many points on the hash ring. With so many points, the nodes' shares of the
/// ring differ by only a few per cent.
const VIRTUAL_NODES: u64 = 256;
const NODE_SEED: u64 = 1;
const SHARD_SEED: u64 = 2;

/// The hash ring with the points of all nodes of a cluster. It determines which nodes hold which
/// shard.
#[derive(Debug, Clone)]
pub struct Ring {
    points: Vec<(u64, NodeId)>,
    nodes: Vec<NodeId>,
}

impl Ring {
    #[must_use]
    pub fn new(nodes: impl IntoIterator<Item = NodeId>) -> Self {
        let mut nodes: Vec<_> = nodes.into_iter().collect();
        nodes.sort_unstable();
        nodes.dedup();
        let point = |node: NodeId, n: u64| {
            let mut key = [0; 16];
            key[..8].copy_from_slice(&node.0.to_le_bytes());
            key[8..].copy_from_slice(&n.to_le_bytes());
            (xxh3_64_with_seed(&key, NODE_SEED), node)
        };
        let mut points: Vec<_> =
            nodes.iter().flat_map(|&node| (0..VIRTUAL_NODES).map(move |n| point(node, n))).collect();
        points.sort_unstable();
        Self { points, nodes }
    }

    /// Returns the nodes that hold the shard without any `PlacementRules`. The first one is the
    /// preferred leader.
    #[must_use]
    pub fn voters(&self, shard: ShardId) -> Vec<NodeId> {
        self.order(shard, replica_count(shard))
    }

    /// Returns at most `count` nodes, in the order in which they get a replica of the shard.
    fn order(&self, shard: ShardId, count: usize) -> Vec<NodeId> {
        let count = count.min(self.nodes.len());
        if shard == ShardId::FIRST {
            return self.nodes[..count].to_vec();
        }
        let at = xxh3_64_with_seed(&shard.0.to_le_bytes(), SHARD_SEED);
        let start = self.points.partition_point(|&(point, _)| point < at);
        let clockwise = self.points[start..].iter().chain(&self.points[..start]).map(|(_, node)| *node);
        let mut seen = BTreeSet::new();
        clockwise.filter(|node| seen.insert(*node)).take(count).collect()
    }
}

fn replica_count(shard: ShardId) -> usize {
    if shard == ShardId::FIRST { FIRST_SHARD_VOTERS } else { REPLICAS }
}

/// The nodes that should hold each shard.
#[derive(Debug)]
pub(crate) struct Placement(pub(crate) Vec<Vec<NodeId>>);

impl Placement {
    pub(crate) fn new(ring: &Ring, rules: &PlacementRules, shard_count: u16) -> Self {
        Self((0..shard_count).map(|id| place(ring, rules, ShardId(id))).collect())
    }

    /// The first node is the preferred leader. The nodes of the leaders' zone follow.
    pub(crate) fn voters(&self, shard: ShardId) -> &[NodeId] {
        &self.0[shard.slot()]
    }
}

pub(crate) fn is_in_leader_zone(rules: &PlacementRules, node: NodeId) -> bool {
    rules.uses_zones && rules.leader_zone.is_some() && rules.zones.get(&node) == rules.leader_zone.as_ref()
}

fn place(ring: &Ring, rules: &PlacementRules, shard: ShardId) -> Vec<NodeId> {
    let mut order = ring.order(shard, usize::MAX);
    let chosen = rules.chosen_leaders.get(&shard).copied();
    let of_zone = order.iter().copied().find(|node| is_in_leader_zone(rules, *node));
    let count = replica_count(shard).min(order.len());
    let mut voters = spread(&order, rules, count);
    let leader = chosen.filter(|node| order.contains(node)).or(of_zone);
    if leader.is_some_and(|leader| !voters.contains(&leader)) {
        order.sort_by_key(|node| Some(*node) != leader);
        voters = spread(&order, rules, count);
    }
    voters.sort_by_key(|node| (Some(*node) != leader, !is_in_leader_zone(rules, *node)));
    voters
}

/// Chooses `count` nodes so that each zone has a minority of them. If only fewer nodes allow that,
/// it chooses `REPLICAS`. If nothing does, the largest share of a zone is as small as possible.
fn spread(order: &[NodeId], rules: &PlacementRules, count: usize) -> Vec<NodeId> {
    let minorities = [count, count.min(REPLICAS)].map(|count| (count, count.saturating_sub(1) / 2));
    let attempts = minorities.into_iter().chain((1..count).map(|per_zone| (count, per_zone)));
    attempts
        .filter(|_| rules.uses_zones)
        .find_map(|(count, per_zone)| choose(order, rules, count, per_zone))
        .unwrap_or_else(|| order[..count].to_vec())
}

/// Returns the first `count` nodes of which at most `per_zone` share a zone.
fn choose(order: &[NodeId], rules: &PlacementRules, count: usize, per_zone: usize) -> Option<Vec<NodeId>> {
    let mut voters: Vec<NodeId> = Vec::with_capacity(count);
    for (at, node) in order.iter().enumerate() {
        let has_room =
            |zone| voters.iter().filter(|voter| rules.zones.get(voter) == Some(zone)).count() < per_zone;
        // A node without a zone replaces no other. Beside two zones, it would get every shard.
        if voters.len() < count && rules.zones.get(node).map_or(at < count, has_room) {
            voters.push(*node);
        }
    }
    (voters.len() == count).then_some(voters)
}

/// Returns the rank of a node in the elections of a shard: its index in the list of voters that the
/// hash ring assigns to the shard. The preferred leader has rank 0.
#[must_use]
pub(crate) fn rank(voters: &[NodeId], node: NodeId) -> usize {
    voters.iter().position(|voter| *voter == node).unwrap_or(voters.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::placement::Zone;

    fn ring(n: u64) -> Ring {
        Ring::new((1..=n).map(NodeId))
    }

    /// Node N is in the zone of letter N. A `-` stands for none.
    fn rules(letters: &[u8]) -> PlacementRules {
        let zone = |(id, letter): (u64, &u8)| Some((NodeId(id), Zone::parse(&[*letter]).ok()?));
        PlacementRules {
            zones: (1..).zip(letters).filter_map(zone).collect(),
            uses_zones: true,
            ..PlacementRules::default()
        }
    }

    fn largest_share(rules: &PlacementRules, voters: &[NodeId]) -> usize {
        let share = |zone| voters.iter().filter(|node| rules.zones.get(node) == Some(zone)).count();
        rules.zones.values().map(share).max().unwrap()
    }

    #[test]
    fn each_layout_of_zones_is_as_safe_as_it_can_be_with_the_fewest_moves() {
        for nodes in 1..=6 {
            let ring = ring(nodes);
            for layout in 0..1usize << (2 * nodes - 2) {
                let letters: Vec<u8> = (0..nodes).map(|at| b"abcd"[layout >> (2 * at) & 3]).collect();
                let (rules, zones) = (rules(&letters), BTreeSet::from_iter(&letters).len());
                for shard in (0..4).map(ShardId) {
                    let (old, new) = (ring.voters(shard), place(&ring, &rules, shard));
                    let share = largest_share(&rules, &new);
                    match zones {
                        1 => assert_eq!(new, old),
                        2 => assert!(share < new.len() && new.len() == old.len()),
                        _ => assert!(2 * share < new.len(), "{letters:?}: {new:?}"),
                    }
                    assert_eq!(new[0], old[0], "the leader stays");
                    if shard != ShardId::FIRST {
                        let moves = new.iter().filter(|node| !old.contains(node)).count();
                        assert_eq!(moves, largest_share(&rules, &old) - share);
                    }
                }
            }
        }
    }

    #[test]
    fn a_node_without_a_zone_keeps_its_share() {
        let ring = ring(7);
        for letters in [b"aaaaaa-", b"aaabbb-", b"aabbcc-"] {
            for shard in (0..64).map(ShardId) {
                let voters = place(&ring, &rules(letters), shard);
                assert_eq!(voters.contains(&NodeId(7)), ring.voters(shard).contains(&NodeId(7)));
            }
        }
    }

    #[test]
    fn a_chosen_leader_moves_at_most_its_own_replica_and_keeps_the_spread() {
        let ring = ring(7);
        for (letters, shard) in [b"aabbccd", b"aaaaabc"]
            .into_iter()
            .flat_map(|letters| (0..16).map(move |id| (letters, ShardId(id))))
        {
            let old = place(&ring, &rules(letters), shard);
            for (node, zone) in rules(letters).zones {
                let by_node = PlacementRules { chosen_leaders: [(shard, node)].into(), ..rules(letters) };
                assert_eq!(place(&ring, &by_node, shard)[0], node);
                for rules in [by_node, PlacementRules { leader_zone: Some(zone.clone()), ..rules(letters) }] {
                    let new = place(&ring, &rules, shard);
                    assert_eq!(rules.zones[&new[0]], zone);
                    assert!(new[1..].iter().all(|node| old.contains(node)));
                    assert!(2 * largest_share(&rules, &new) < new.len());
                }
            }
        }
    }

    #[test]
    fn every_shard_has_its_replicas() {
        for shard in 0..=16 {
            assert_eq!(ring(1).voters(ShardId(shard)), [NodeId(1)]);
            let mut voters = ring(3).voters(ShardId(shard));
            voters.sort_unstable();
            assert_eq!(voters, [NodeId(1), NodeId(2), NodeId(3)]);
            assert_eq!(ring(7).voters(ShardId(shard)).len(), if shard == 0 { 5 } else { 3 });
        }
    }

    #[test]
    fn a_new_node_takes_only_its_share() {
        let (before, after) = (ring(5), ring(6));
        let shards = 1..=1000;
        let moved = shards.filter(|&shard| {
            let old = before.voters(ShardId(shard));
            let new = after.voters(ShardId(shard));
            let others = new.iter().filter(|node| node.0 != 6 && !old.contains(node)).count();
            assert_eq!(others, 0, "only the new node gains shards");
            new.contains(&NodeId(6))
        });
        let moved = moved.count();
        assert!(
            (350..650).contains(&moved),
            "about half of the shards move a replica to the sixth node: {moved}"
        );
    }
}
