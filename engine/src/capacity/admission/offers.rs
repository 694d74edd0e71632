//! Decides whether a node fetches the snapshot that a leader offers, or waits for room.
//!
//! Each snapshot must fit on the disk. A learner must also have as much room as the fullest voter,
//! or else cost its shard little:
//! - If the shard can do without it, the node must keep its margins with all the data.
//! - If the shard needs it, the data that does not give way must fit before the reserves. Otherwise
//!   the shard would refuse writes for it, which frees nothing.

use quorate_protocol::peer::HistorySize;
use quorate_protocol::resources::{SnapshotNeeds, VoterRoom};

use crate::capacity::thresholds::{
    ADVISED_GROWTH_PARTS, EQUAL_DISK_PARTS, EQUAL_MEMORY_PARTS, HISTORY_PARTS, YIELDED_CACHE_PARTS,
    buffer_bytes, disk_margin_bytes, key_margin_bytes,
};
use crate::capacity::usage::peer_memory::MemoryWithData;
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

/// What a shard gives up for a learner that it needs.
pub(crate) fn yielded_bytes(job_key_bytes: u64, evictable_bytes: u64) -> u64 {
    job_key_bytes + evictable_bytes / YIELDED_CACHE_PARTS
}

/// What the largest history needs free to take new jobs (`histories.rs`).
fn kept_free(needs: SnapshotNeeds) -> HistorySize {
    let HistorySize { memory_bytes, disk_bytes } = needs.histories.unwrap_or_default();
    HistorySize { memory_bytes: memory_bytes / HISTORY_PARTS, disk_bytes: disk_bytes / HISTORY_PARTS * 2 }
}

/// The memory that a learner lacks.
fn missing_memory_bytes(needs: SnapshotNeeds, voters: VoterRoom, node: &Receiver) -> u64 {
    let Receiver { own, least_bytes, fetching, bug, .. } = *node;
    let missing_bytes = if let Some(offered_bytes) = *needs.least_bytes {
        // The data is expected to exceed its estimate by as much as on the leader.
        let estimated_bytes = u128::from(offered_bytes.saturating_add(least_bytes));
        let bytes =
            estimated_bytes * u128::from(needs.memory_bytes) / u128::from(needs.estimated_bytes.max(1));
        u64::try_from(bytes).unwrap_or(u64::MAX).saturating_sub(own.memory.capacity_bytes)
    } else {
        let taken_bytes = needs.memory_bytes.saturating_add(fetching.memory_bytes);
        let buffer_bytes = if bug.is(Bug::LearnerForgetsBuffers) { 0 } else { buffer_bytes(own.memory) };
        let margin_bytes = buffer_bytes + key_margin_bytes(own.memory) + kept_free(needs).memory_bytes;
        Room::of_memory(own.memory).after(signed(taken_bytes)).after(signed(margin_bytes)).missing_bytes()
    };
    let estimated_bytes =
        needs.estimated_bytes.saturating_add(own.estimated_bytes).saturating_add(fetching.estimated_bytes);
    let tolerance_bytes = signed(own.memory.capacity_bytes / EQUAL_MEMORY_PARTS);
    let below_voters_bytes = shortfall(
        signed(own.memory.capacity_bytes) - signed(estimated_bytes),
        voters.memory_bytes.saturating_sub(tolerance_bytes),
    );
    missing_bytes.min(below_voters_bytes)
}

/// Returns `None` if the node fetches the snapshot.
pub(crate) fn lack_for(needs: SnapshotNeeds, node: &Receiver) -> Option<Lack> {
    if let Some(bytes @ 1..) = needs.voters.map(|voters| missing_memory_bytes(needs, voters, node)) {
        return Some(Lack::Memory(bytes));
    }
    let Receiver { disk, growth_bytes, next_snapshot_bytes, fetching, .. } = *node;
    let fetched_bytes = needs.disk_bytes.saturating_add(fetching.unfetched_bytes);
    let mut disk_bytes = fetched_bytes.saturating_add(disk.floor_bytes()).saturating_sub(disk.free_bytes);
    if let Some(voters) = needs.voters {
        let set_aside_bytes = needs.file_bytes.saturating_sub(next_snapshot_bytes);
        let spare_bytes =
            disk.room.spare_bytes.saturating_sub(signed(fetched_bytes.saturating_add(set_aside_bytes)));
        let margin_bytes = disk_margin_bytes(disk.reserve_bytes) + growth_bytes + kept_free(needs).disk_bytes;
        let margin_bytes = if needs.is_needed() { 0 } else { signed(margin_bytes) };
        let as_voters_bytes = voters.disk_bytes.saturating_sub(signed(disk.reserve_bytes / EQUAL_DISK_PARTS));
        disk_bytes = disk_bytes.max(shortfall(spare_bytes, margin_bytes.min(as_voters_bytes)));
    }
    (disk_bytes > 0).then_some(Lack::Disk(disk_bytes))
}

/// What the operator should add for the `waiting` replicas, once for each resource that one lacks.
/// Each lack is that of one replica alone. With just that much, the node would take this replica,
/// and then be so full that it stops new jobs. So the advice has room for all, and for their
/// growth.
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
