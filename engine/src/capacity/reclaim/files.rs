//! Decides when a node frees the files that hold no data: old log entries, and deleted data.

use quorate_protocol::resources::NodeMemory;

use crate::capacity::thresholds::{
    SHRINK_DELAY_US, UNPACED_MEMORY_PARTS, disk_margin_bytes, file_margin_bytes,
};
use crate::capacity::usage::{Disk, signed};
use crate::journal::JournalSize;
use crate::upkeep_pace::BYTES_PER_LOG_BYTE;

/// Returns true if a node may keep entries for replicas that lack them, although its snapshots have
/// replaced them. Beyond half of its `data_bytes`, a snapshot is about as quick to fetch.
pub(crate) fn may_keep_log(disk: Disk, journal: JournalSize, data_bytes: u64) -> bool {
    let is_short = journal.kept_bytes == 0 || journal.bytes <= data_bytes / 2;
    is_short && disk.room.spare_bytes >= signed(file_margin_bytes(disk.reserve_bytes))
}

/// Returns true if a snapshot that is due may wait for a follower that needs the present one. The
/// files of old events stay until then, so the wait must end before it uses the margin.
pub(crate) fn may_await_followers(disk: Disk) -> bool {
    !is_within_margin(disk)
}

fn is_within_margin(disk: Disk) -> bool {
    disk.room.is_full || disk.room.spare_bytes < signed(disk_margin_bytes(disk.reserve_bytes))
}

/// The space that a longer log may take, so that snapshots of `snapshot_bytes` are less frequent.
pub(crate) fn room_for_log_bytes(disk: Disk, memory: NodeMemory, snapshot_bytes: u64) -> u64 {
    let spare_bytes = disk.room.spare_bytes.max(0).unsigned_abs();
    let room_bytes = spare_bytes.saturating_sub(file_margin_bytes(disk.reserve_bytes));
    // A start needs memory for each entry that it replays.
    if is_memory_short(memory, 0) { room_bytes.min(snapshot_bytes / 8) } else { room_bytes }
}

/// The size of the log at which a full disk gets a snapshot, in place of `usual_bytes`.
pub(crate) fn log_max_bytes_when_full(disk: Disk, usual_bytes: u64, snapshot_bytes: u64) -> u64 {
    if disk.room.spare_bytes > -signed(disk.reserve_bytes / 4) {
        (snapshot_bytes / 2).clamp(usual_bytes / 16, usual_bytes)
    } else {
        // The log of jobs that have long ended would take the space of those that must end.
        usual_bytes / 16
    }
}

/// The space that a node needs until its next snapshots free some: the rest of the log up to
/// `log_max_bytes`, and the events of the same jobs. Files of old events stay until then too.
/// A node also writes while its snapshot is overdue, so the rest is at least `floor_bytes`.
pub(crate) fn growth_until_snapshot(
    log_bytes: u64,
    log_max_bytes: u64,
    floor_bytes: u64,
    reserve_bytes: u64,
) -> u64 {
    let log_growth = log_max_bytes.saturating_sub(log_bytes).max(floor_bytes);
    log_growth + log_growth.min(reserve_bytes)
}

/// A shard writes a snapshot when that would have freed more than `bytes` for `delay_us`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Shrinkage {
    pub bytes: u64,
    pub delay_us: u64,
}

/// With room, a fifth of the `stored_bytes` must be deleted. On a disk that is nearly full,
/// the gain must only be worth the `snapshot_bytes`.
pub(crate) fn shrinkage(disk: Disk, least_bytes: u64, snapshot_bytes: u64, stored_bytes: u64) -> Shrinkage {
    if is_within_margin(disk) {
        Shrinkage { bytes: least_bytes / 4 + snapshot_bytes / 16, delay_us: SHRINK_DELAY_US / 8 }
    } else {
        Shrinkage { bytes: least_bytes + stored_bytes / 4, delay_us: SHRINK_DELAY_US }
    }
}

/// A snapshot keeps each value that is replaced meanwhile, and a short command can replace a long
/// value. So the memory is also short if it fills fast: `free_before_bytes` were free when the
/// snapshot began.
pub(crate) fn is_memory_short(memory: NodeMemory, free_before_bytes: u64) -> bool {
    let free_before_bytes = free_before_bytes.min(memory.capacity_bytes);
    memory.free_bytes <= memory.capacity_bytes / UNPACED_MEMORY_PARTS
        || memory.free_bytes < free_before_bytes / 4 * 3
}

/// The disk must hold the log that is written during paced snapshots of `unwritten_bytes`.
pub(crate) fn is_disk_short(disk: Disk, unwritten_bytes: u64) -> bool {
    disk.room.spare_bytes
        < signed(file_margin_bytes(disk.reserve_bytes) + unwritten_bytes / BYTES_PER_LOG_BYTE)
}
