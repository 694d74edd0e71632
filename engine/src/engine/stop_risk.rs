//! Determines if this node can stop without an interruption of service.
//!
//! Only the leader of a shard knows which replicas are up to date. So it regularly reports to the
//! other nodes which nodes must not stop now: without one of these, fewer than a majority of the
//! shard's replicas would be up to date. Each node remembers the newest report about each shard.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::fmt;

use quorate_protocol::id::{NodeId, ShardId};

use super::{Engine, LEADING_TICKS};
use crate::shard_time::TICK;

/// Each leader regularly reports which nodes must not stop now. Such a report is valid for this
/// time, in microseconds.
const REPORT_VALID_US: u64 = 8 * LEADING_TICKS * TICK;

/// Why service would be interrupted if a node stopped now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopRisk {
    /// The shard has no leader, or this node has got no recent report from its leader.
    NoLeader(ShardId),
    /// Without this node, fewer than a majority of the shard's replicas would be up to date.
    NoMajority(ShardId),
    /// The local replica differs from that on another node, so a new leader could give other
    /// replies.
    Diverged(ShardId, NodeId),
}

impl fmt::Display for StopRisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoLeader(shard) => write!(f, "shard {} has no known leader", shard.0),
            Self::Diverged(shard, node) => {
                write!(f, "the replicas of shard {} on this node and on node {} differ", shard.0, node.0)
            }
            Self::NoMajority(shard) => {
                write!(f, "shard {} would have no majority of up-to-date replicas", shard.0)
            }
        }
    }
}

/// For each shard, the newest report of its leader: the time when it arrived, and the nodes that
/// must not stop now.
#[derive(Debug, Default)]
pub(super) struct RequiredNodes(BTreeMap<ShardId, (u64, Vec<NodeId>)>);

impl RequiredNodes {
    /// Stores the report of a leader: the nodes that must not stop now.
    pub(super) fn store(&mut self, mono: u64, shard: ShardId, nodes: Vec<NodeId>) {
        self.0.insert(shard, (mono, nodes));
    }

    /// Returns the nodes that must not stop now, according to the newest report of the shard's
    /// leader.
    pub(super) fn of(&self, shard: ShardId) -> &[NodeId] {
        self.0.get(&shard).map_or(&[], |(_, nodes)| nodes)
    }

    fn risk(&self, mono: u64, shard: ShardId, node: NodeId) -> Option<StopRisk> {
        match self.0.get(&shard) {
            Some((at, required)) if mono < at + REPORT_VALID_US => {
                required.contains(&node).then_some(StopRisk::NoMajority(shard))
            }
            _ => Some(StopRisk::NoLeader(shard)),
        }
    }
}

impl Engine {
    /// Updates `stop_risk`, the reason why this node should not stop now. Called at regular
    /// intervals.
    pub(super) fn update_stop_risk(&mut self, mono: u64) {
        for &shard in self.leading.keys() {
            if let Some(replica) = self.shards.get(&shard) {
                self.required_nodes.store(mono, shard, replica.required_nodes(mono));
            }
        }
        let diverged = self.divergence.replicas().next().map(|(shard, node)| StopRisk::Diverged(shard, node));
        let mut shards = (0..self.meta.shards).map(ShardId);
        self.stop_risk =
            diverged.or_else(|| shards.find_map(|shard| self.required_nodes.risk(mono, shard, self.me)));
    }
}
