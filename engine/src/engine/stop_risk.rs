//! Determines if this node can stop without an interruption of service.
//!
//! Only the leader of a shard knows which replicas are up to date. So it regularly reports to the
//! other nodes which nodes must not stop now: without one of these, fewer than a majority of the
//! shard's replicas would be up to date. Each node remembers the newest report about each shard.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::fmt;

use quorate_protocol::id::{NodeId, ShardId};

use super::peer_reports::REPORT_TICKS;
use crate::journal::Meta;
use crate::shard_time::TICK;

const REPORT_VALID_US: u64 = 8 * REPORT_TICKS * TICK;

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

pub(super) struct StopCheck {
    /// For each shard: when its leader last reported, and the nodes that must not stop.
    required: BTreeMap<ShardId, (u64, Vec<NodeId>)>,
    risk: Option<StopRisk>,
}

impl StopCheck {
    pub(super) fn new() -> Self {
        Self { required: BTreeMap::new(), risk: Some(StopRisk::NoLeader(ShardId::FIRST)) }
    }

    pub(super) fn set_required(&mut self, now: u64, shard: ShardId, nodes: Vec<NodeId>) {
        self.required.insert(shard, (now, nodes));
    }

    pub(super) fn required(&self, shard: ShardId) -> &[NodeId] {
        self.required.get(&shard).map_or(&[], |(_, nodes)| nodes)
    }

    /// Returns the result of the last `update`. `None` if this node can stop.
    pub(super) fn risk(&self) -> Option<StopRisk> {
        self.risk
    }

    /// `diverged` is a replica on another node that differs from the local one.
    pub(super) fn update(&mut self, now: u64, meta: &Meta, diverged: Option<(ShardId, NodeId)>) {
        let risk_of = |shard| match self.required.get(&shard) {
            Some((at_us, required)) if now < at_us + REPORT_VALID_US => {
                required.contains(&meta.node).then_some(StopRisk::NoMajority(shard))
            }
            _ => Some(StopRisk::NoLeader(shard)),
        };
        let diverged = diverged.map(|(shard, node)| StopRisk::Diverged(shard, node));
        self.risk = diverged.or_else(|| (0..meta.shards).map(ShardId).find_map(risk_of));
    }
}
