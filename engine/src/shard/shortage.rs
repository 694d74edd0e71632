//! What a replica does when nodes of its shard are short of disk space or memory.
//!
//! | demand of a command | a disk is full | memory is full | memory is exhausted |
//! |---|---|---|---|
//! | `Frees` | accepted | accepted | accepted |
//! | `Little` | accepted, until the leader's reserve is used up | accepted | -OOM |
//! | `Keys` | -BUSY | -OOM if the keys grow, unless others are evicted | -OOM |
//! | `Adds` | -BUSY | -OOM | -OOM |
//!
//! LOCK and transactions with an ACK may use a part of both reserves, because jobs need them to
//! end.

use alloc::format;
use core::fmt;

use quorate_protocol::id::NodeId;
use quorate_protocol::op::Op;
use quorate_protocol::peer::Work;
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::resources::{Demand, NodeMemory};

use super::config::{MemoryLimit, ReplicaConfig};
use crate::deliberate_bugs::Bug;

/// Nodes may cache further keys while one part in this many of the memory is free. So caches never
/// take the last memory from writes.
const CACHING_FREE_PARTS: u64 = 32;
/// The memory of a failed job with a long reason.
const RETURNED_JOB_BYTES: u64 = 1300;
const RETURNS_MIN: u32 = 8;

/// The memory that eviction keeps free on a node, for locks and messages.
pub(crate) fn margin_bytes(memory: NodeMemory) -> u64 {
    memory.capacity_bytes / 16
}

/// A quarter of a node's reserve, which is a third of its capacity unless that is large. FETCH
/// works until half of the reserve is used.
pub(super) fn results_reserve_bytes(memory: NodeMemory) -> u64 {
    (memory.capacity_bytes / 12).min((64 << 20) + memory.capacity_bytes / 60)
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

/// The resources of the nodes that hold a shard (`engine/resources.rs`).
#[derive(Debug, Clone, Copy)]
pub(crate) struct ShardResources {
    /// A node with a full disk, if it leads the shard or no majority has space.
    pub full_disk: Option<NodeId>,
    /// True if the disk of any replica is full.
    pub has_full_replica: bool,
    /// True if replicas with a full disk must store entries, because the shard commits none without
    /// them.
    pub needs_full_replicas: bool,
    /// True if the local disk and a majority have space for locks and for the results of jobs.
    pub has_space_for_jobs: bool,
    /// True if the local disk has space only for commands that free more.
    pub is_disk_exhausted: bool,
    /// The node with the least free memory.
    pub fullest_node: NodeId,
    /// The memory of this node.
    pub memory: NodeMemory,
    /// True if the eviction of all evictable keys would give each replica's node its margin.
    pub eviction_helps: bool,
    /// True if a leader of any shard has lately refused a write because a node is full.
    pub wants_background_eviction: bool,
    /// The limit for the keys by the settings of all members.
    pub key_limit: MemoryLimit,
    /// True while too few of these settings are known to evict anything.
    pub awaits_settings: bool,
}

impl ShardResources {
    /// The resources of a new replica, until the next tick.
    pub(crate) fn unknown(node: NodeId, key_limit: MemoryLimit) -> Self {
        Self {
            full_disk: None,
            has_full_replica: false,
            needs_full_replicas: false,
            has_space_for_jobs: true,
            is_disk_exhausted: false,
            fullest_node: node,
            memory: NodeMemory::UNLIMITED,
            eviction_helps: false,
            wants_background_eviction: false,
            key_limit,
            awaits_settings: true,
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

    /// Returns `Nack::returns_max`. These jobs take a small part of the reserve, so that locks and
    /// results still fit after several groups have failed.
    pub(super) fn returns_max(&self) -> Option<u32> {
        let jobs = results_reserve_bytes(self.memory) / 16 / RETURNED_JOB_BYTES;
        self.lacks_room().then(|| u32::try_from(jobs).unwrap_or(u32::MAX).max(RETURNS_MIN))
    }

    /// Returns an error if the disks have no space for a request.
    pub(super) fn check_disk_space(&self, config: &ReplicaConfig, work: &Work) -> Result<(), Reply> {
        let Some(node) = self.full_disk.filter(|_| !work.is_read()) else { return Ok(()) };
        let allowed = if self.is_disk_exhausted { Demand::Frees } else { Demand::Little };
        let is_refused_wrongly = config.bug.is(Bug::FullDiskRefusesDeletes) && matches!(work, Work::Op(_));
        let serves_job = matches!(work, Work::Op(op) if matches!(op, Op::Lock(_)) || op.advances_job());
        if (work.demand() <= allowed || (serves_job && self.has_space_for_jobs)) && !is_refused_wrongly {
            return Ok(());
        }
        let text = format!(
            "shard {} rejects writes: {}; delete data (DEL, FLUSHALL, ACK, PURGE, QDEL), or free some space there",
            config.shard.0,
            Shortage::Disk(node)
        );
        Err(Reply::error(Code::Busy, text))
    }

    /// Returns true if nodes may cache further keys.
    pub(super) fn has_memory_for_caching(&self) -> bool {
        self.memory.free_bytes > self.memory.capacity_bytes / CACHING_FREE_PARTS
    }
}
