//! What a node knows about the health of its cluster, for metrics.

use alloc::vec::Vec;

use quorate_protocol::id::{NodeId, ShardId};
use quorate_protocol::placement::Zone;

use super::zone_risk::ZoneRisk;

/// The state of one shard, as one node sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShardHealth {
    pub shard: ShardId,
    /// True if the node has recently heard from a leader of the shard, or leads it.
    pub has_leader: bool,
    /// How often the node has seen a new leader since its start.
    pub leader_changes: u64,
    /// The number of committed entries that the slowest replica lacks. Only the leader has it.
    pub lag_entries: Option<u64>,
}

/// The state of the cluster, as one node sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    /// All shards of the cluster.
    pub shards: Vec<ShardHealth>,
    /// The other members, each with true if the node has recently heard from it.
    pub peers: Vec<(NodeId, bool)>,
    /// The nodes that answer pings, with their round trips.
    pub round_trips_us: Vec<(NodeId, u64)>,
    pub election_timeout_us: u64,
    /// The number of local replicas that have lost acknowledged data.
    pub lost_shards: usize,
    /// The node's wall clock minus the median of all nodes' clocks.
    pub clock_skew_ms: i64,
    /// `None` until the server has measured it.
    pub disk_free_bytes: Option<u64>,
    /// The number of settings in which the members differ.
    pub differing_settings: usize,
    pub zone: Option<Zone>,
    /// `None` in a cluster without zones.
    pub survives_zone_loss: Option<Result<(), ZoneRisk>>,
}
