//! What a replica does when nodes of its shard are short of disk space or memory.
//!
//! | demand of a command | a disk is full | memory is full | memory is exhausted |
//! |---|---|---|---|
//! | `Frees` | accepted | accepted | accepted |
//! | `Little` | accepted, until the leader's reserve is used up | accepted | -OOM |
//! | `Keys` | -BUSY | -OOM if the keys grow, unless others are evicted | -OOM |
//! | `Adds` | -BUSY | -OOM | -OOM |
//!
//! Invariant: a replica that has dropped its state applies no entry until it has installed a
//! snapshot. Its files stay, so it forgets nothing that it has acknowledged.

use alloc::format;
use alloc::string::String;
use core::fmt;
use core::mem::swap;

use quorate_protocol::id::NodeId;
use quorate_protocol::peer::Work;
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::resources::{Demand, NodeMemory};

use super::Shard;
use crate::deliberate_bugs::Bug;
use crate::journal::Meta;
use crate::state::State;

/// Nodes may cache further keys while one part in this many of the memory is free. So caches never
/// take the last memory from writes.
const CACHING_FREE_PARTS: u64 = 32;
/// The proposed entries of a shard may have one part in this many of the free memory, because each
/// exists in several copies on its way to the disks.
const WINDOW_FREE_PARTS: u64 = 16;
/// A replica drops no state that is smaller than this.
const DROPPED_STATE_MIN_BYTES: u64 = 1 << 20;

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
    /// True if the local disk has space only for commands that free more.
    pub is_disk_exhausted: bool,
    /// The node with the least free memory, and its memory.
    pub tightest: (NodeId, NodeMemory),
}

impl ShardResources {
    pub(crate) fn unlimited(node: NodeId) -> Self {
        Self {
            full_disk: None,
            has_full_replica: false,
            needs_full_replicas: false,
            is_disk_exhausted: false,
            tightest: (node, NodeMemory::UNLIMITED),
        }
    }

    pub(crate) fn shortage(&self) -> Option<Shortage> {
        let (node, memory) = self.tightest;
        self.full_disk.map(Shortage::Disk).or((memory.free_bytes == 0).then_some(Shortage::Memory(node)))
    }
}

impl Shard {
    #[must_use]
    pub(crate) fn resources(&self) -> &ShardResources {
        &self.resources
    }

    pub(crate) fn set_resources(&mut self, resources: ShardResources) {
        self.resources = resources;
        let window = resources.tightest.1.free_bytes / WINDOW_FREE_PARTS;
        self.proposals.limit_window(usize::try_from(window).unwrap_or(usize::MAX));
        self.restore_key_limit();
    }

    /// Returns an error if the disks have no space for a request.
    pub(super) fn check_disk_space(&self, work: &Work) -> Result<(), Reply> {
        let Some(node) = self.resources.full_disk.filter(|_| !work.is_read()) else { return Ok(()) };
        let allowed = if self.resources.is_disk_exhausted { Demand::Frees } else { Demand::Little };
        let is_refused_wrongly =
            self.config.bug.is(Bug::FullDiskRefusesDeletes) && matches!(work, Work::Op(_));
        if work.demand() <= allowed && !is_refused_wrongly {
            return Ok(());
        }
        let text = format!(
            "shard {} rejects writes: {}; delete data (DEL, FLUSHALL, ACK, PURGE, QDEL), or free some space there",
            self.id.0,
            Shortage::Disk(node)
        );
        Err(Reply::error(Code::Busy, text))
    }

    /// The size of the commands that the leader has accepted and not applied.
    #[must_use]
    pub(crate) fn accepted_bytes(&self) -> u64 {
        self.proposals.bytes() as u64
    }

    /// The memory that every replica has left when all accepted commands are applied.
    pub(super) fn free_memory_bytes(&self) -> u64 {
        let growth = u64::try_from(self.proposals.growth()).unwrap_or(0);
        self.resources.tightest.1.free_bytes.saturating_sub(growth)
    }

    /// Returns true if nodes may cache further keys.
    pub(super) fn has_memory_for_caching(&self) -> bool {
        let memory = self.resources.tightest.1;
        memory.free_bytes > memory.capacity_bytes / CACHING_FREE_PARTS
    }

    /// Drops keys, locks, queues and stored replies, to make room for the snapshot that replaces
    /// them. Returns false if the replica has no such data, or still works on it.
    pub(crate) fn drop_state(&mut self, meta: &Meta) -> bool {
        let is_idle = self.applied >= self.consensus.commit() && !self.writes_message_file();
        if self.is_state_dropped || !is_idle || self.footprint.memory_bytes < DROPPED_STATE_MIN_BYTES {
            return false;
        }
        self.cancel_writing();
        let mut old = State::new(self.id, meta);
        swap(&mut old.keys, &mut self.state.keys);
        swap(&mut old.queues, &mut self.state.queues);
        swap(&mut old.locks, &mut self.state.locks);
        swap(&mut old.dedup, &mut self.state.dedup);
        old.discard(&mut self.deferred);
        self.is_state_dropped = true;
        self.footprint = super::Footprint::default();
        true
    }

    /// If the replica has dropped its state and got log entries in place of a snapshot, returns a
    /// text for the operator. The engine then stops.
    pub(super) fn dropped_state_report(&self) -> Option<String> {
        self.misses_state.then(|| {
            format!(
                "this node has dropped its state of shard {} to make memory for a snapshot, which no leader sends \
                 any more. This node stops. Start it again: it then loads the state from its disk",
                self.id.0
            )
        })
    }
}
