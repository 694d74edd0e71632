//! Determines if a node can stop without an interruption of service.
//!
//! Only the leader of a shard knows which replicas are up to date. So it regularly reports to the
//! other nodes which nodes must not stop now: without one of these, fewer than a majority of the
//! shard's replicas would be up to date. Each node remembers the newest report about each shard.
//!
//! Subtlety: a script stops one node, and asks about the next one at once. The reports do not show
//! the first stop yet, but the link to that node has closed.

use alloc::vec::Vec;
use core::fmt;

use quorate_protocol::health::{Impairment, ReplicaHealth};
use quorate_protocol::id::{NodeId, ShardId};

use crate::consensus::ELECTION_TIMEOUT;
use crate::engine::peer_reports::REPORT_TICKS;
use crate::shard_time::TICK;
use crate::timing::Timing;

const REPORT_US: u64 = REPORT_TICKS * TICK;
const REPORT_VALID_US: u64 = 8 * REPORT_US;
/// Within this time, a leader notices that a follower has ended, and reports it.
const NOTICE_US: u64 = ELECTION_TIMEOUT + 2 * REPORT_US;

/// Why service would be interrupted if a node stopped now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopRisk {
    /// The shard has no leader, or this node has got no recent report from its leader.
    NoLeader(ShardId),
    /// Without the node, fewer than a majority of the shard's replicas would be up to date. If it
    /// is known, another replica follows that is not.
    NoMajority(ShardId, Option<(NodeId, Impairment)>),
    /// The local replica differs from that on another node, so a new leader could give other
    /// replies.
    Diverged(ShardId, NodeId),
    /// The link to another node has closed since the leaders made their reports.
    Disconnected(NodeId),
}

impl fmt::Display for StopRisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoLeader(shard) => write!(f, "shard {} has no known leader", shard.0),
            Self::Diverged(shard, node) => {
                write!(f, "the replicas of shard {} on this node and on node {} differ", shard.0, node.0)
            }
            Self::NoMajority(shard, cause) => {
                write!(f, "shard {} would have no majority of up-to-date replicas", shard.0)?;
                cause.map_or(Ok(()), |(node, cause)| write!(f, ": node {} {}", node.0, cause.predicate()))
            }
            Self::Disconnected(node) => write!(f, "the connection to node {} has just closed", node.0),
        }
    }
}

/// The newest report of a shard's leader.
#[derive(Debug, Clone, Default)]
struct Required {
    valid_until_us: u64,
    leader: Option<NodeId>,
    nodes: Vec<NodeId>,
}

#[derive(Debug)]
pub(super) struct StopCheck {
    pub(super) timing: Timing,
    required: Vec<Required>,
    /// The node whose link has closed last, and when.
    disconnected: Option<(NodeId, u64)>,
}

impl StopCheck {
    pub(super) fn new(shard_count: u16) -> Self {
        Self {
            timing: Timing::default(),
            required: alloc::vec![Required::default(); shard_count.into()],
            disconnected: None,
        }
    }

    pub(super) fn set_required(&mut self, now: u64, shard: ShardId, leader: NodeId, nodes: Vec<NodeId>) {
        self.required[shard.slot()] =
            Required { valid_until_us: now + REPORT_VALID_US, leader: Some(leader), nodes };
    }

    /// Returns `None` without a recent report.
    pub(super) fn required(&self, now: u64, shard: ShardId) -> Option<&[NodeId]> {
        let required = &self.required[shard.slot()];
        (now < required.valid_until_us).then_some(&required.nodes)
    }

    /// Notes that the link to a node has closed. Its shards may have no leader now.
    pub(super) fn note_disconnect(&mut self, now: u64, peer: NodeId) {
        self.disconnected = Some((peer, now));
        let led = self.required.iter_mut().filter(|required| required.leader == Some(peer));
        for required in led {
            required.valid_until_us = 0;
        }
    }

    /// Returns `None` if `node` can stop. `replicas` returns those of a shard, if they are known.
    pub(super) fn risk<'a>(
        &self,
        now: u64,
        node: NodeId,
        replicas: impl Fn(ShardId) -> &'a [ReplicaHealth],
    ) -> Option<StopRisk> {
        let risk_of = |(required, id): (&Required, u16)| {
            let shard = ShardId(id);
            if now >= required.valid_until_us {
                return Some(StopRisk::NoLeader(shard));
            }
            required.nodes.contains(&node).then(|| {
                let mut others = replicas(shard).iter().filter(|replica| replica.node != node);
                StopRisk::NoMajority(shard, others.find_map(|other| Some((other.node, other.impairment?))))
            })
        };
        let notice_us = NOTICE_US + self.timing.extra_us();
        let disconnected = self.disconnected.filter(|(peer, at_us)| *peer != node && now < at_us + notice_us);
        self.required
            .iter()
            .zip(0..)
            .find_map(risk_of)
            .or(disconnected.map(|(peer, _)| StopRisk::Disconnected(peer)))
    }
}
