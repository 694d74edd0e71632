//! The settings of a replica.

use quorate_protocol::id::ShardId;

use crate::capacity::usage::MemoryLimit;
use crate::deliberate_bugs::ActiveBug;
use crate::snapshot::LoadCounter;

/// The settings with which a replica is created or loaded.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReplicaConfig {
    /// Seed of the pseudo-random election timeouts. The same seed gives the same timeouts.
    pub seed: u64,
    pub shard: ShardId,
    /// The place of this replica in the order in which replicas campaign. The first one has rank 0.
    pub rank: usize,
    /// The queue messages of the shard may use this much memory, in bytes. Above that, they move to
    /// a file.
    pub message_memory: usize,
    /// The limit by the settings of this node alone. Leaders use `ShardResources::key_limit`.
    pub memory_limit: MemoryLimit,
    /// The shard keeps about this many bytes of applied log entries in memory. Older entries are
    /// read from the journal if a follower needs them.
    pub log_memory: usize,
    /// The maximum number of commands in progress in the shard. Further commands get `-BUSY`.
    pub in_flight_max: usize,
    pub window_bytes: usize,
    /// If true, a majority confirms each read, even during the leader lease.
    pub quorum_reads: bool,
    pub load_counter: LoadCounter,
    pub bug: ActiveBug,
}
