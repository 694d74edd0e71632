//! What a replica knows of the disk space and the memory of the nodes of its shard.

use core::fmt;

use quorate_protocol::database::DatabaseSet;
use quorate_protocol::id::NodeId;
use quorate_protocol::limits::STORE_MAX;
use quorate_protocol::members::SharedSettings;
use quorate_protocol::resources::{NodeMemory, VoterRoom};

use super::message_files::CompactionRoom;
use super::room::{Room, signed};
use crate::capacity::thresholds::{JOB_MARGIN_PARTS, SHORTAGE_PARTS, ample_key_bytes, key_margin_bytes};
use crate::usage::Space;

/// The memory limit of the keys of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MemoryLimit {
    /// The limit in bytes.
    pub max: u64,
    /// The databases whose least recently used keys are evicted when the limit is reached.
    pub evictable: DatabaseSet,
}

impl MemoryLimit {
    pub(crate) fn of_shard(settings: SharedSettings, shard_count: u16) -> Self {
        let max = (settings.store_max_bytes / u64::from(shard_count.max(1))).min(STORE_MAX);
        Self { max, evictable: settings.evictable }
    }

    pub(crate) fn evicts(self) -> bool {
        !self.evictable.is_empty()
    }
}

impl Default for MemoryLimit {
    fn default() -> Self {
        Self { max: STORE_MAX, evictable: DatabaseSet::default() }
    }
}

/// Why a shard refuses writes that add data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shortage {
    /// The disk of this node is full, and the shard cannot commit without it.
    Disk(NodeId),
    /// The memory of this node is full.
    Memory(NodeId),
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disk(node) => write!(f, "the disk of node {} is full", node.0),
            Self::Memory(node) => write!(f, "the memory of node {} is full", node.0),
        }
    }
}

/// What the histories of all replicas on this node take, and the disks that limit them.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Histories {
    pub events: Space,
    /// By how much the data grows when the queued jobs have become events.
    pub owed: Space,
    /// All data of the replicas.
    pub stored: Space,
    /// What a majority has before its reserve, with the space that it is about to free.
    pub disk_spare_bytes: i64,
    /// What it will write before its next snapshots free space.
    pub disk_growth_bytes: u64,
}

/// The resources of the nodes that hold a shard (`capacity/replicas.rs`).
#[derive(Debug, Clone, Copy)]
pub(crate) struct ShardResources {
    /// A node with a full disk, if it leads the shard or no majority has space.
    pub full_disk: Option<NodeId>,
    /// True if a replica stores no entries because its disk is full. Only a snapshot can free it.
    pub needs_snapshot_for_room: bool,
    /// True if this node may keep entries that its snapshots have replaced.
    pub has_room_for_log: bool,
    pub compaction: CompactionRoom,
    /// True if replicas with a full disk must store entries, because the shard commits none without
    /// them.
    pub needs_full_replicas: bool,
    /// The space that the local disk and a majority have.
    pub disk: Room,
    /// `None` until a voter has reported.
    pub voter_room: Option<VoterRoom>,
    /// True if too few voters work.
    pub needs_learners: bool,
    /// The node with the least free memory, its memory, and its evictable keys.
    pub fullest_node: NodeId,
    pub memory: NodeMemory,
    pub evictable_bytes: u64,
    /// True if the eviction of all evictable keys would give each replica's node its margin.
    pub eviction_helps: bool,
    /// True if a leader of any shard has lately refused a write because a node is full.
    pub wants_background_eviction: bool,
    /// The limit for the keys by the settings of all members.
    pub key_limit: MemoryLimit,
    /// True while too few of these settings are known to evict anything.
    pub awaits_settings: bool,
    pub histories: Histories,
    /// `Queues::step_bytes` of this shard at the last two updates. `memory` includes the first.
    pub step_bytes: [u64; 2],
    /// The same for all shards on this node, at the last update.
    pub node_step_bytes: u64,
    /// The memory of this shard's keys at the last two updates.
    pub key_bytes: [u64; 2],
    /// The least memory that this shard's locks have had since a node became full.
    pub steady_lock_bytes: u64,
    /// The number of replicas on this node.
    pub node_replicas: u64,
}

impl ShardResources {
    /// The resources of a new replica, until the next tick.
    pub(crate) fn unknown(node: NodeId, key_limit: MemoryLimit) -> Self {
        Self {
            full_disk: None,
            needs_snapshot_for_room: false,
            has_room_for_log: true,
            compaction: CompactionRoom::AMPLE,
            needs_full_replicas: false,
            disk: Room::of_disk(i64::MAX, 0, false),
            voter_room: None,
            needs_learners: true,
            fullest_node: node,
            memory: NodeMemory::UNLIMITED,
            evictable_bytes: 0,
            eviction_helps: false,
            wants_background_eviction: false,
            key_limit,
            awaits_settings: true,
            histories: Histories { disk_spare_bytes: i64::MAX, ..Histories::default() },
            step_bytes: [u64::MAX; 2],
            node_step_bytes: 0,
            key_bytes: [u64::MAX; 2],
            steady_lock_bytes: 0,
            node_replicas: 1,
        }
    }

    pub(crate) fn shortage(&self) -> Option<Shortage> {
        let full_memory = (self.memory.free_bytes == 0).then_some(Shortage::Memory(self.fullest_node));
        self.full_disk.map(Shortage::Disk).or(full_memory)
    }

    /// Returns true if the fullest node is full, or has not recovered from that.
    pub(crate) fn lacks_room(&self) -> bool {
        self.memory.free_bytes <= key_margin_bytes(self.memory) / SHORTAGE_PARTS
    }

    /// Returns true if keys may be evicted for a node.
    pub(crate) fn can_evict(&self) -> bool {
        self.key_limit.evicts() && self.eviction_helps
    }

    /// Returns true if no refusal and no eviction is near for a shard with `key_bytes`.
    pub(crate) fn is_ample(&self, key_bytes: i64) -> bool {
        key_bytes <= ample_key_bytes(signed(self.key_limit.max)) && !self.lacks_room()
    }

    /// The memory that eviction keeps free on the fullest node.
    pub(crate) fn kept_free_bytes(&self) -> i64 {
        if self.key_limit.evicts() { signed(key_margin_bytes(self.memory)) } else { 0 }
    }

    /// Jobs are held back when less than this is free.
    pub(crate) fn job_margin_bytes(&self) -> i64 {
        signed(self.node_step_bytes.min(self.memory.capacity_bytes / JOB_MARGIN_PARTS))
    }
}
