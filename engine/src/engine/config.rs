//! The settings of an engine, and their defaults.

use alloc::string::String;

use quorate_protocol::database::DatabaseSet;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::ShardId;
use quorate_protocol::limits::IN_FLIGHT_MAX;
use quorate_protocol::members::SharedSettings;
use quorate_protocol::placement::Zone;

use super::founding_check::InitialQuorum;
use crate::capacity::usage::MemoryLimit;
use crate::deliberate_bugs::ActiveBug;
use crate::flow_control::WINDOW_BYTES_MIN;
use crate::journal::SEGMENT_SIZE;
use crate::sentinel::SentinelConfig;
use crate::shard::ReplicaConfig;
use crate::snapshot::LoadCounter;
use crate::timing::ELECTION_TIMEOUT;
use crate::turn_budget::TURN_WORK;

pub(super) const LOG_FLOOR_BYTES: u64 = 16 << 20;
/// Much more than a segment of the journal. So a leader hardly ever reads from the segment that is
/// being written, which would delay its commits.
const LOG_MEMORY_BYTES: usize = 64 << 20;
const _: () = assert!(LOG_MEMORY_BYTES as u64 >= 4 * SEGMENT_SIZE, "followers rarely need the open segment");
const MESSAGE_MEMORY_BYTES: usize = 32 << 20;
const DISK_RESERVE_BYTES: u64 = 80 << 20;

/// The configuration of a node, which is fixed when it starts.
#[derive(Debug, Clone, Default)]
pub struct Config {
    /// Seed of the pseudo-random election timeouts. The same seed gives the same timeouts.
    pub seed: u64,
    /// The address to which clients connect. This node reports it to the others.
    pub client_address: String,
    /// A shard writes a new snapshot when the journal has grown by this many bytes, plus a part of
    /// the size of all snapshots, since the shard's oldest log entry was written.
    pub log_floor: u64,
    /// Each shard keeps about this many bytes of applied log entries in memory for followers that
    /// lack them. Older entries are read from the journal.
    pub log_memory: usize,
    /// If the queue messages of a shard need more than this many bytes of memory, the node moves
    /// them to a file.
    pub message_memory: usize,
    /// The node keeps this many bytes of its disk free for commands that delete data or end work.
    pub disk_reserve: u64,
    /// The memory limit for the keys of all shards, in bytes. Each shard gets an equal share.
    pub store_memory: u64,
    /// If `true`, the least recently used keys are evicted when the memory limit is reached. If
    /// `false`, writes that need more memory are refused then.
    pub store_evicts: bool,
    /// The databases from which keys are evicted.
    pub store_evictable: DatabaseSet,
    /// The maximum number of commands in progress in a shard. Further commands get `-BUSY`.
    pub in_flight_max: usize,
    /// The work that one kind of fan-out may do in a turn, in the units of `TurnBudget`.
    pub turn_work: usize,
    /// The smallest window for the writes to a leader, and for the entries to a follower.
    pub window_bytes: usize,
    /// If true, a majority confirms each read, so that no read depends on a clock.
    pub quorum_reads: bool,
    /// The election timeout is at least this long, even on a fast network.
    pub election_timeout_min_us: u64,
    /// The founders that a new data directory asks before it votes.
    pub initial_quorum: InitialQuorum,
    /// If this node is the only member and has moved: its new address for other nodes.
    pub new_peer_address: Option<String>,
    /// The zone of this node.
    pub zone: Option<Zone>,
    /// If set, the node answers as a Redis Sentinel.
    pub sentinel: Option<SentinelConfig>,
    /// The highest feature level to which this node lets the cluster rise, at least the floor.
    pub max_level: FeatureLevel,
    /// Counts the bytes of snapshots and messages that `Engine::new` has loaded.
    pub load_counter: LoadCounter,
    /// A deliberate bug, which tests enable.
    pub bug: ActiveBug,
}

impl Config {
    /// The default configuration, without deliberate bugs.
    #[must_use]
    pub fn new(seed: u64, client_address: String) -> Self {
        Self {
            seed,
            client_address,
            log_floor: LOG_FLOOR_BYTES,
            log_memory: LOG_MEMORY_BYTES,
            message_memory: MESSAGE_MEMORY_BYTES,
            disk_reserve: DISK_RESERVE_BYTES,
            store_memory: u64::MAX,
            store_evicts: false,
            store_evictable: DatabaseSet::ALL,
            in_flight_max: IN_FLIGHT_MAX,
            turn_work: TURN_WORK,
            window_bytes: WINDOW_BYTES_MIN,
            quorum_reads: false,
            election_timeout_min_us: ELECTION_TIMEOUT,
            initial_quorum: InitialQuorum::default(),
            new_peer_address: None,
            zone: None,
            sentinel: None,
            max_level: FeatureLevel::NEWEST,
            load_counter: LoadCounter::default(),
            bug: ActiveBug::default(),
        }
    }

    pub(super) fn shared_settings(&self) -> SharedSettings {
        SharedSettings {
            store_max_bytes: self.store_memory,
            evictable: if self.store_evicts { self.store_evictable } else { DatabaseSet::default() },
            lease_reads: !self.quorum_reads,
            election_timeout_min_us: self.election_timeout_min_us,
        }
    }

    /// The settings that all replicas of this node share, in a cluster with this number of shards.
    pub(super) fn for_replicas(&self, shards: u16) -> ReplicaConfig {
        ReplicaConfig {
            seed: self.seed,
            shard: ShardId::FIRST,
            rank: usize::MAX,
            message_memory: self.message_memory,
            memory_limit: MemoryLimit::of_shard(self.shared_settings(), shards),
            log_memory: self.log_memory,
            in_flight_max: self.in_flight_max,
            window_bytes: self.window_bytes,
            quorum_reads: self.quorum_reads,
            load_counter: self.load_counter,
            bug: self.bug,
        }
    }
}
