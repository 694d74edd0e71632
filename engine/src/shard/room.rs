//! The rules of a full node: the states of its memory or its disk, and what they mean for a
//! command. docs/internals/full-node.md has the whole design.
//!
//! Invariant: a command that frees room is always accepted, so a full node has a way out.

use quorate_protocol::resources::{Demand, NodeMemory, ReserveShare};
use quorate_protocol::wire::Added;

/// The reserve is divided into this many parts.
pub(super) const RESERVE_PARTS: i64 = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Resource {
    Memory,
    Disk,
}

/// A command may use the reserve until this many of its `RESERVE_PARTS` are used.
fn reserve_parts(share: ReserveShare, resource: Resource) -> i64 {
    let (memory, disk) = match share {
        ReserveShare::None => (0, 0),
        ReserveShare::NewJob => (4, 8),
        ReserveShare::Lock => (4, 16),
        ReserveShare::BegunJob => (6, 12),
        ReserveShare::DeliveredJob => (7, 14),
        ReserveShare::Result => (8, 16),
        ReserveShare::FavoredJob => (10, 20),
        ReserveShare::OldestJob => (14, 24),
    };
    if resource == Resource::Memory { memory } else { disk }
}

/// How full a resource is for one command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fill {
    Free,
    /// The command fits, but leaves less than the margin free.
    Low,
    /// There is room, but too little for the command.
    Short,
    /// There is no room, also not in the command's share of the reserve.
    Full,
    /// The rest of the reserve is needed to free room.
    Exhausted,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Accept,
    /// Accept the command when keys have been evicted for it.
    Evict,
    Refuse,
}

/// `can_evict` is true if the command adds to the keys, and others can make room for that.
pub(super) fn verdict(fill: Fill, demand: Demand, can_evict: bool) -> Verdict {
    match (fill, demand) {
        (Fill::Free, _) | (_, Demand::Frees) => Verdict::Accept,
        (Fill::Exhausted, _) | (Fill::Full, Demand::Adds) => Verdict::Refuse,
        (_, Demand::Little) => Verdict::Accept,
        (_, Demand::Keys | Demand::Adds) if can_evict => Verdict::Evict,
        (Fill::Low, _) => Verdict::Accept,
        (Fill::Short | Fill::Full, _) => Verdict::Refuse,
    }
}

/// The room that the nodes of a shard have in one resource.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Room {
    resource: Resource,
    /// What is left before the reserve. It is negative while the reserve is in use.
    pub spare_bytes: i64,
    pub reserve_bytes: i64,
    is_exhausted: bool,
}

impl Room {
    pub(crate) fn of_memory(memory: NodeMemory) -> Self {
        let reserve_bytes = reserve_bytes(memory);
        // Older nodes do not report `excess_bytes`, so assume the worst. Otherwise results could
        // use the part that FETCH needs, and keys could be evicted in vain.
        let excess_bytes = match memory {
            NodeMemory { excess_bytes: Added(Some(bytes)), .. } => signed(bytes),
            NodeMemory { is_exhausted: true, .. } => reserve_bytes,
            NodeMemory { free_bytes, .. } => {
                if free_bytes == 0 {
                    reserve_bytes / 2
                } else {
                    0
                }
            }
        };
        let spare_bytes = signed(memory.free_bytes) - excess_bytes;
        Self { resource: Resource::Memory, spare_bytes, reserve_bytes, is_exhausted: memory.is_exhausted }
    }

    pub(crate) fn of_disk(spare_bytes: i64, reserve_bytes: u64, is_exhausted: bool) -> Self {
        Self { resource: Resource::Disk, spare_bytes, reserve_bytes: signed(reserve_bytes), is_exhausted }
    }

    /// The room when further data has been added.
    pub(super) fn after(self, bytes: i64) -> Self {
        Self { spare_bytes: self.spare_bytes.saturating_sub(bytes), ..self }
    }

    /// The bytes that commands with this share may still add.
    pub(super) fn bytes_for(self, share: ReserveShare) -> i64 {
        let share_bytes = self.reserve_bytes / RESERVE_PARTS * reserve_parts(share, self.resource);
        if self.is_exhausted { 0 } else { self.spare_bytes.saturating_add(share_bytes).max(0) }
    }

    /// The state for a command that needs `bytes`, if `margin_bytes` should stay free.
    pub(super) fn fill(self, share: ReserveShare, bytes: i64, margin_bytes: i64) -> Fill {
        match self.bytes_for(share) {
            _ if self.is_exhausted => Fill::Exhausted,
            0 => Fill::Full,
            room_bytes if bytes > room_bytes => Fill::Short,
            _ if bytes + margin_bytes > self.spare_bytes => Fill::Low,
            _ => Fill::Free,
        }
    }
}

/// A third of the capacity, unless that is large (`server/src/memory/gauge.rs`).
pub(super) fn reserve_bytes(memory: NodeMemory) -> i64 {
    signed((memory.capacity_bytes / 3).min((256 << 20) + memory.capacity_bytes / 15))
}

/// The memory that eviction keeps free on a node, for locks and messages.
pub(crate) fn margin_bytes(memory: NodeMemory) -> u64 {
    memory.capacity_bytes / 16
}

pub(crate) fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
