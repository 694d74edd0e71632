//! The counters of a node, for metrics. They do not influence the behaviour of the engine.
//!
//! The server calls `counts` at intervals. Only this call computes sums over all shards, so the
//! counters cost little in between.

use quorate_protocol::feature_level::FeatureLevel;

use super::{Engine, Shortage, StopRisk};
use crate::cache::mesi_states::State;

/// The counters and other measured values of one node. Counters start at 0 when the node starts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// True if the node session in shard 0 is open.
    pub session: bool,
    /// Why service would be interrupted if the node stopped now. `None` if it can stop.
    pub stop_risk: Option<StopRisk>,
    /// Why a shard with a replica on the node refuses writes. `None` if all accept them.
    pub shortage: Option<Shortage>,
    /// True if the node's disk has no space for new data.
    pub is_disk_full: bool,
    /// The memory that the node may still fill, in bytes.
    pub free_memory: u64,
    /// The cluster's feature level, as far as the node knows.
    pub feature_level: FeatureLevel,
    /// The number of replicas on other nodes that differ from a local one now.
    pub diverged_replicas: usize,
    /// How often a replica on another node began to differ from a local one.
    pub divergences: u64,
    /// The number of shards of which the node holds a replica.
    pub replicas: usize,
    /// The number of shards that the node leads.
    pub leads: usize,
    /// How often the node became the leader of a shard.
    pub led: u64,
    /// The sum of the applied indexes of all local replicas. Its growth shows how many log entries
    /// the node applies.
    pub applied: u64,
    /// The size of the log entries that the local replicas hold in memory, in bytes.
    pub log_bytes: usize,
    /// The size of the queue messages that the local replicas hold in memory, in bytes. Messages
    /// in files do not count.
    pub message_bytes: usize,
    /// The number of client requests that reached the engine.
    pub asked: u64,
    /// The number of requests that this node, as leader, refused with -BUSY: too many others were
    /// in progress, or the disk was full.
    pub refused_busy: u64,
    /// The number of writes that this node, as leader, refused with -OOM because of the memory
    /// limit.
    pub refused_for_room: u64,
    /// The number of requests that had to wait and then continued, in the shards that this node
    /// leads. They waited until other nodes had dropped a cached key, or until there was free
    /// memory.
    pub continued: u64,
    /// The number of keys that were examined to find the least recently used ones, which are
    /// evicted.
    pub examined: u64,
    /// Memory of the keys in all local replicas, in bytes.
    pub store_bytes: u64,
    /// The memory limit for keys, in bytes.
    pub store_max: u64,
    /// The number of keys in all local replicas.
    pub store_keys: u64,
    /// The number of keys that were evicted from the local replicas.
    pub evicted: u64,
    /// The number of invalidations that this node sent as the leader of a shard, because a key
    /// changed that other nodes had cached.
    pub invalidations_sent: u64,
    /// The number of invalidations that this node received for keys in its own cache.
    pub invalidations_heard: u64,
    /// The numbers of cached keys on this node in the states Modified, Exclusive and Shared.
    pub lines: [usize; 3],
    /// For GETV FILL: the number of missing keys whose value a client is computing now, and the
    /// number of requests that wait for these values.
    pub fills: [usize; 2],
    /// The number of keys that nodes may have in their caches, in the shards that this node leads.
    pub directory: usize,
}

impl Engine {
    /// Collects the current values of all counters.
    #[must_use]
    pub fn counts(&self) -> Counts {
        let cache = &self.router.cache;
        let mut counts = Counts {
            session: self.has_sessions(),
            stop_risk: self.stop_risk,
            shortage: self.shortage(),
            is_disk_full: self.resources.disk.is_full(),
            free_memory: self.resources.memory.free_bytes,
            feature_level: self.feature_level(),
            diverged_replicas: self.divergence.replicas().count(),
            divergences: self.divergences(),
            replicas: self.shards.len(),
            asked: self.asked,
            store_max: self.replica_config.memory_limit.max * u64::from(self.meta.shards),
            invalidations_heard: cache.invalidations(),
            lines: [State::Modified, State::Exclusive, State::Shared].map(|state| cache.lines_in(state)),
            ..Counts::default()
        };
        for shard in self.shards.values() {
            let counted = shard.counters();
            counts.leads += usize::from(shard.leading().is_some());
            counts.led += counted.led;
            counts.applied += shard.applied();
            counts.log_bytes += shard.consensus().log_bytes();
            counts.message_bytes += shard.message_bytes();
            counts.refused_busy += counted.refused_busy;
            counts.refused_for_room += counted.refused_for_room;
            counts.continued += counted.continued;
            counts.examined += counted.examined;
            counts.invalidations_sent += counted.invalidations;
            let [keys, waiters] = shard.fills();
            counts.fills = [counts.fills[0] + keys, counts.fills[1] + waiters];
            counts.directory += shard.directory().len();
            let store = shard.store();
            counts.store_bytes += store.bytes();
            counts.store_keys += store.len() as u64;
            counts.evicted += store.evicted();
        }
        counts
    }
}
