//! Decides whether a node fetches the snapshot that a leader offers, or waits for room.
//!
//! Each snapshot must fit on the disk. A replica that its shard can do without must also cost the
//! shard nothing: the node keeps its margins with it, or has as much room as the fullest voter.
//! A learner that its shard needs waits only if no eviction and no dropped event can make it fit.

use quorate_protocol::resources::SnapshotNeeds;

use crate::capacity::thresholds::{
    ADVISED_GROWTH_PARTS, EQUAL_DISK_PARTS, EQUAL_MEMORY_PARTS, TOO_SMALL_PARTS, buffer_bytes,
    disk_margin_bytes, event_margin_bytes,
};
use crate::capacity::usage::peer_memory::{MemoryWithData, allocated_bytes};
use crate::capacity::usage::{Disk, Room, signed};
use crate::deliberate_bugs::{ActiveBug, Bug};

/// The node that gets an offer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Receiver {
    /// Its memory without the snapshots that it is loading.
    pub own: MemoryWithData,
    /// The sum of `Shard::least_memory_bytes` over its replicas, and those that it is fetching.
    pub least_bytes: u64,
    pub disk: Disk,
    /// What it will write before its next snapshots, if it takes the offer.
    pub growth_bytes: u64,
    /// The space that `disk` sets aside for the next snapshot of the largest replica.
    pub next_snapshot_bytes: u64,
    pub fetching: Fetching,
    pub bug: ActiveBug,
}

/// The sums over the other snapshots that a node is fetching.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Fetching {
    pub unfetched_bytes: u64,
    pub estimated_bytes: u64,
    pub memory_bytes: u64,
}

/// The bytes for which a replica waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lack {
    Memory(u64),
    Disk(u64),
}

impl Lack {
    fn memory_bytes(self) -> Option<u64> {
        if let Self::Memory(bytes) = self { Some(bytes) } else { None }
    }

    fn disk_bytes(self) -> Option<u64> {
        if let Self::Disk(bytes) = self { Some(bytes) } else { None }
    }
}

/// Returns `None` if the node fetches the snapshot.
pub(crate) fn lack_for(needs: SnapshotNeeds, node: &Receiver) -> Option<Lack> {
    let Receiver { own, least_bytes, disk, growth_bytes, next_snapshot_bytes, fetching, bug } = *node;
    let fetched_bytes = needs.disk_bytes.saturating_add(fetching.unfetched_bytes);
    let mut disk_bytes = fetched_bytes.saturating_add(disk.floor_bytes()).saturating_sub(disk.free_bytes);
    if let Some(voters) = needs.voters {
        let taken_bytes = needs.memory_bytes.saturating_add(fetching.memory_bytes);
        let buffer_bytes = if bug.is(Bug::LearnerForgetsBuffers) { 0 } else { buffer_bytes(own.memory) };
        let with_margin = Room::of_memory(own.memory)
            .after(signed(taken_bytes))
            .after(signed(buffer_bytes + event_margin_bytes(own.memory)));
        let estimated_bytes = needs
            .estimated_bytes
            .saturating_add(own.estimated_bytes)
            .saturating_add(fetching.estimated_bytes);
        let tolerance_bytes = signed(own.memory.capacity_bytes / EQUAL_MEMORY_PARTS);
        let below_voters_bytes = shortfall(
            signed(own.memory.capacity_bytes) - signed(estimated_bytes),
            voters.memory_bytes.saturating_sub(tolerance_bytes),
        );
        if let bytes @ 1.. = with_margin.missing_bytes().min(below_voters_bytes) {
            return Some(Lack::Memory(bytes));
        }
        let set_aside_bytes = needs.file_bytes.saturating_sub(next_snapshot_bytes);
        let spare_bytes =
            disk.room.spare_bytes.saturating_sub(signed(fetched_bytes.saturating_add(set_aside_bytes)));
        let margin_bytes = signed(disk_margin_bytes(disk.reserve_bytes).saturating_add(growth_bytes));
        let as_voters_bytes = voters.disk_bytes.saturating_sub(signed(disk.reserve_bytes / EQUAL_DISK_PARTS));
        disk_bytes = disk_bytes.max(shortfall(spare_bytes, margin_bytes.min(as_voters_bytes)));
    } else if let Some(bytes) = *needs.least_bytes {
        let (bytes, capacity_bytes) = (bytes.saturating_add(least_bytes), own.memory.capacity_bytes);
        if bytes > capacity_bytes.saturating_add(capacity_bytes / TOO_SMALL_PARTS) {
            return Some(Lack::Memory(allocated_bytes(bytes) - capacity_bytes));
        }
    }
    (disk_bytes > 0).then_some(Lack::Disk(disk_bytes))
}

/// What the operator should add for the `waiting` replicas, once for each resource that one lacks.
/// Each lack is that of one replica alone. With just that much, the node would take this replica,
/// and then be so full that it costs events. So the advice has room for all, and for their growth.
pub(crate) fn advice(waiting: &[(SnapshotNeeds, Lack)]) -> impl Iterator<Item = Lack> {
    let total = |size: fn(&SnapshotNeeds) -> u64, missing: fn(Lack) -> Option<u64>| {
        let all_bytes = waiting.iter().fold(0, |sum, (needs, _)| size(needs).saturating_add(sum));
        let with_others = |(needs, lack): &(SnapshotNeeds, Lack)| {
            Some(missing(*lack)?.saturating_add(all_bytes - size(needs)))
        };
        Some(waiting.iter().filter_map(with_others).max()?.saturating_add(all_bytes / ADVISED_GROWTH_PARTS))
    };
    let memory = total(|needs| needs.memory_bytes, Lack::memory_bytes);
    let disk = total(|needs| needs.disk_bytes, Lack::disk_bytes);
    memory.map(Lack::Memory).into_iter().chain(disk.map(Lack::Disk))
}

fn shortfall(present_bytes: i64, wanted_bytes: i64) -> u64 {
    wanted_bytes.saturating_sub(present_bytes).max(0).unsigned_abs()
}
