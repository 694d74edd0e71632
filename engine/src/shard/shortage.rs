//! What a replica knows of the disk space and the memory of the nodes of its shard.

use alloc::format;
use alloc::string::String;
use core::fmt;

use quorate_protocol::id::NodeId;
use quorate_protocol::resources::NodeMemory;

use super::config::MemoryLimit;
use super::history_room::HistoryRoom;
use super::room::{Room, margin_bytes, reserve_bytes};

/// Nodes may cache further keys while one part in this many of the memory is free. So caches never
/// take the last memory from writes.
const CACHING_FREE_PARTS: u64 = 32;
/// The memory of a failed job with a long reason.
const RETURNED_JOB_BYTES: i64 = 1300;
const RETURNS_MIN: u32 = 8;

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

/// For the log and for STATUS.
pub(super) fn describe_stuck_topic(shortage: Shortage, topic: &[u8]) -> String {
    let resource = if matches!(shortage, Shortage::Disk(_)) { "disk space" } else { "memory" };
    format!(
        "{shortage}, and no job of the topic '{}' can end; remove some jobs that have begun (quorate job remove) \
         or other data, or give the node more {resource}",
        topic.escape_ascii()
    )
}

/// The resources of the nodes that hold a shard (`engine/resources.rs`).
#[derive(Debug, Clone, Copy)]
pub(crate) struct ShardResources {
    /// A node with a full disk, if it leads the shard or no majority has space.
    pub full_disk: Option<NodeId>,
    /// True if a replica stores no entries because its disk is full. Only a snapshot can free it.
    pub needs_snapshot_for_room: bool,
    /// True if this node may keep entries that its snapshots have replaced.
    pub has_room_for_log: bool,
    /// True if replicas with a full disk must store entries, because the shard commits none without
    /// them.
    pub needs_full_replicas: bool,
    /// The space that the local disk and a majority have.
    pub disk: Room,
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
    /// The memory of all histories on the fullest node.
    pub history_memory_bytes: u64,
    /// The disk for which the histories give way.
    pub history_disk: HistoryRoom,
    /// `Queues::step_bytes` of this shard at the last two updates. `memory` includes the first.
    pub step_bytes: [u64; 2],
    /// The same for all shards on this node, at the last update.
    pub node_step_bytes: u64,
    /// The memory of this shard's keys at the last two updates.
    pub key_bytes: [u64; 2],
}

impl ShardResources {
    /// The resources of a new replica, until the next tick.
    pub(crate) fn unknown(node: NodeId, key_limit: MemoryLimit) -> Self {
        Self {
            full_disk: None,
            needs_snapshot_for_room: false,
            has_room_for_log: true,
            needs_full_replicas: false,
            disk: Room::of_disk(i64::MAX, 0, false),
            fullest_node: node,
            memory: NodeMemory::UNLIMITED,
            evictable_bytes: 0,
            eviction_helps: false,
            wants_background_eviction: false,
            key_limit,
            awaits_settings: true,
            history_memory_bytes: 0,
            history_disk: HistoryRoom::AMPLE,
            step_bytes: [u64::MAX; 2],
            node_step_bytes: 0,
            key_bytes: [u64::MAX; 2],
        }
    }

    pub(crate) fn shortage(&self) -> Option<Shortage> {
        let full_memory = (self.memory.free_bytes == 0).then_some(Shortage::Memory(self.fullest_node));
        self.full_disk.map(Shortage::Disk).or(full_memory)
    }

    /// Returns true if the fullest node has at most a quarter of `margin_bytes` free. A shortage
    /// lasts until it has more.
    pub(crate) fn lacks_room(&self) -> bool {
        self.memory.free_bytes <= margin_bytes(self.memory) / 4
    }

    /// Returns true if keys may be evicted for a node.
    pub(super) fn can_evict(&self) -> bool {
        self.key_limit.evicts() && self.eviction_helps
    }

    /// Returns `Nack::returns_max`. These jobs take a small part of the reserve, so that locks and
    /// results still fit after several groups have failed.
    pub(super) fn returns_max(&self) -> Option<u32> {
        let jobs = reserve_bytes(self.memory) / 64 / RETURNED_JOB_BYTES;
        self.lacks_room().then(|| u32::try_from(jobs).unwrap_or(u32::MAX).max(RETURNS_MIN))
    }

    /// Returns true if nodes may cache further keys.
    pub(super) fn has_memory_for_caching(&self) -> bool {
        self.memory.free_bytes > self.memory.capacity_bytes / CACHING_FREE_PARTS
    }
}
