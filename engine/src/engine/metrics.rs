//! The counters of a node, for metrics. They do not influence the behaviour of the engine.
//!
//! The server calls `counts` at intervals. Only this call computes sums over all shards, so the
//! counters cost little in between.

use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::limits::DATABASES;

use super::capacity_warnings::CapacityCause;
use super::catch_up::CatchUp;
use super::health::StopRisk;
use crate::capacity::usage::Shortage;
use crate::shard::{Shard, WriteWait};
use crate::state::activity::Activity;
use crate::usage::Usage;

/// The counters and other measured values of one node. Counters start at 0 when the node starts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// True if the node session in shard 0 is open.
    pub session: bool,
    /// True if the node has recently heard from a leader of shard 0, and can send requests to it.
    pub reaches_leader: bool,
    /// True if the node serves clients and holds the replicas that it should, and their leaders
    /// count each as up to date. It may be false for a moment when a leader changes.
    pub is_caught_up: bool,
    /// Why service would be interrupted if the node stopped now. `None` if it can stop.
    pub stop_risk: Option<StopRisk>,
    /// Why a shard with a replica on the node refuses writes. `None` if all accept them.
    pub shortage: Option<Shortage>,
    /// True if the node's disk has no space for new data.
    pub is_disk_full: bool,
    /// True for each of `CapacityCause::LABELS` of which the node warns.
    pub capacity_warnings: [bool; CapacityCause::LABELS.len()],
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
    pub requests: u64,
    /// The number of requests that this node, as leader, refused with -BUSY: too many others were
    /// in progress, or the disk was full.
    pub refused_busy: u64,
    /// The number of writes that this node, as leader, refused with -OOM because of the memory
    /// limit.
    pub refused_for_room: u64,
    /// The number of writes that have waited for each of `WriteWait::LABELS`, with this node as
    /// leader.
    pub write_waits: [u64; WriteWait::LABELS.len()],
    /// The number of requests that had to wait and then continued, in the shards that this node
    /// leads. They waited until other nodes had dropped a cached key, or until there was free
    /// memory.
    pub continued: u64,
    /// The number of keys that were examined to find the least recently used ones, which are
    /// evicted.
    pub examined: u64,
    /// The number of messages that were read from their files without being loaded first.
    pub cold_reads: u64,
    /// Memory of the keys in all local replicas, in bytes.
    pub store_bytes: u64,
    /// The memory limit for keys, in bytes.
    pub store_max: u64,
    /// The number of keys in all local replicas.
    pub store_keys: u64,
    /// For each database: the number of these keys, and of those that have a deadline.
    pub database_keys: [(usize, usize); DATABASES],
    /// The number of keys that were evicted from the local replicas.
    pub evicted: u64,
    /// The number of invalidations that this node sent as the leader of a shard, because a key
    /// changed that other nodes had cached.
    pub invalidations_sent: u64,
    /// The number of invalidations that this node received for keys in its own cache.
    pub invalidations_received: u64,
    /// The numbers of cached keys on this node in the states Modified, Exclusive and Shared.
    pub cached_keys: [usize; 3],
    /// For GETV FILL: the number of missing keys whose value a client is computing now, and the
    /// number of requests that wait for these values.
    pub fills: [usize; 2],
    /// The GETV and LOCKINFO requests with AFTER that wait in the shards that this node leads.
    pub waiting_reads: usize,
    /// The number of keys that nodes may have in their caches, in the shards that this node leads.
    pub directory: usize,
    /// The locks and queues of the shards that this node leads.
    pub activity: Activity,
    /// What takes the memory and the disk space of the node, at the last `Input::Measured`.
    pub usage: Usage,
    /// The sum over the replicas that are behind.
    pub catch_up: CatchUp,
}

impl Counts {
    pub(super) fn add_replica(&mut self, shard: &Shard) {
        self.replicas += 1;
        let counters = shard.counters();
        self.leads += usize::from(shard.leading().is_some());
        self.led += counters.led;
        self.activity.add(&counters.activity);
        self.applied += shard.applied();
        self.log_bytes += shard.consensus().log_bytes();
        self.message_bytes += shard.message_bytes();
        self.refused_busy += counters.refused_busy;
        self.refused_for_room += counters.refused_for_room;
        for (sum, count) in self.write_waits.iter_mut().zip(counters.write_waits) {
            *sum += count;
        }
        self.continued += counters.continued;
        self.examined += counters.examined;
        self.cold_reads += counters.cold_reads;
        self.invalidations_sent += counters.invalidations;
        let [keys, waiters] = shard.fills();
        self.fills = [self.fills[0] + keys, self.fills[1] + waiters];
        self.waiting_reads += shard.waiting_reads();
        self.directory += shard.cached_keys();
        let store = shard.store();
        self.store_bytes += store.bytes();
        for (database, keys, expiring) in store.sizes() {
            let sums = &mut self.database_keys[database.slot()];
            *sums = (sums.0 + keys, sums.1 + expiring);
        }
        self.store_keys += store.len() as u64;
        self.evicted += store.evicted();
    }
}
