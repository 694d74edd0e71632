//! Assigns shards to nodes by consistent hashing.
//!
//! Every node has `VIRTUAL_NODES` points on a ring of 64-bit hashes. The replicas of a shard are on
//! the first distinct nodes clockwise from the shard's own point, and the first of them is the
//! preferred leader. So a node that joins or leaves moves only the shards next to its points. Shard
//! 0 is an exception: its voters are the nodes with the lowest ids.
//!
//! Source: Karger et al., "Consistent hashing and random trees", STOC 1997.

use alloc::vec::Vec;
use quorate_protocol::id::{NodeId, ShardId};
use quorate_protocol::limits::{FIRST_SHARD_VOTERS, REPLICAS};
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

    /// Returns the nodes that hold a replica of the shard. The first one is the preferred leader.
    #[must_use]
    pub fn voters(&self, shard: ShardId) -> Vec<NodeId> {
        if shard == ShardId::FIRST {
            return self.nodes.iter().copied().take(FIRST_SHARD_VOTERS).collect();
        }
        let at = xxh3_64_with_seed(&shard.0.to_le_bytes(), SHARD_SEED);
        let start = self.points.partition_point(|&(point, _)| point < at);
        let mut voters = Vec::with_capacity(REPLICAS);
        for &(_, node) in self.points[start..].iter().chain(&self.points[..start]) {
            if !voters.contains(&node) {
                voters.push(node);
            }
            if voters.len() == REPLICAS {
                break;
            }
        }
        voters
    }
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

    fn ring(n: u64) -> Ring {
        Ring::new((1..=n).map(NodeId))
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
