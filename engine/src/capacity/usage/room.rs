//! How much of a resource is left, with and without its reserve.

use quorate_protocol::resources::{NodeMemory, ReserveShare};
use quorate_protocol::wire::Added;

use crate::capacity::thresholds::{RESERVE_PARTS, memory_reserve_bytes, usable_parts};
use crate::usage::Space;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resource {
    Memory,
    Disk,
}

impl Resource {
    pub(crate) const ALL: [Self; 2] = [Self::Memory, Self::Disk];

    pub(crate) fn of(self, space: Space) -> u64 {
        if self == Self::Memory { space.memory_bytes } else { space.disk_bytes }
    }

    pub(crate) fn name(self) -> &'static str {
        if self == Self::Memory { "memory" } else { "disk space" }
    }
}

/// How full a resource is for one command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fill {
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
        let reserve_bytes = signed(memory_reserve_bytes(memory));
        // Without a measured `excess_bytes`, assume the worst. Otherwise results could
        // use the part that FETCH needs, and keys could be evicted in vain.
        let excess_bytes = match memory {
            NodeMemory { excess_bytes: Added(Some(bytes)), .. } => signed(bytes),
            NodeMemory { is_exhausted: true, .. } => reserve_bytes,
            NodeMemory { free_bytes: 0, .. } => reserve_bytes / 2,
            NodeMemory { .. } => 0,
        };
        let spare_bytes = signed(memory.free_bytes) - excess_bytes;
        Self { resource: Resource::Memory, spare_bytes, reserve_bytes, is_exhausted: memory.is_exhausted }
    }

    pub(crate) fn of_disk(spare_bytes: i64, reserve_bytes: u64, is_exhausted: bool) -> Self {
        Self { resource: Resource::Disk, spare_bytes, reserve_bytes: signed(reserve_bytes), is_exhausted }
    }

    /// The room when further data has been added.
    pub(crate) fn after(self, bytes: i64) -> Self {
        Self { spare_bytes: self.spare_bytes.saturating_sub(bytes), ..self }
    }

    /// What must go to free the reserve.
    pub(crate) fn missing_bytes(self) -> u64 {
        self.spare_bytes.min(0).unsigned_abs()
    }

    /// The bytes that commands with this share may still add.
    pub(crate) fn bytes_for(self, share: ReserveShare) -> i64 {
        let parts = match self.resource {
            Resource::Memory => usable_parts(share).memory,
            Resource::Disk => usable_parts(share).disk,
        };
        let share_bytes = self.reserve_bytes / RESERVE_PARTS * parts;
        if self.is_exhausted { 0 } else { self.spare_bytes.saturating_add(share_bytes).max(0) }
    }

    /// The state for a command that needs `bytes`, if `margin_bytes` should stay free.
    pub(crate) fn fill(self, share: ReserveShare, bytes: i64, margin_bytes: i64) -> Fill {
        match self.bytes_for(share) {
            _ if self.is_exhausted => Fill::Exhausted,
            0 => Fill::Full,
            room_bytes if bytes > room_bytes => Fill::Short,
            _ if bytes + margin_bytes > self.spare_bytes => Fill::Low,
            _ => Fill::Free,
        }
    }
}

pub(crate) fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
