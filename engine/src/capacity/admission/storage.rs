//! Decides whether a node stores the entries of its leaders, and writes or fetches snapshots.
//!
//! Invariant: a disk counts as full while it has space only for the next snapshot and for the
//! reserve. So a node that fills its own disk can still delete data, compact its log, and make a
//! backup.

use quorate_protocol::resources::NodeMemory;

use crate::capacity::thresholds::{
    BACKLOG_MIN_BYTES, BACKLOG_PARTS, FETCH_WINDOW_PARTS, disk_recovery_bytes, key_margin_bytes,
};
use crate::capacity::usage::Disk;

/// A snapshot is transferred in pieces of this size, in bytes.
pub(crate) const PIECE: u64 = 1 << 20;
/// The largest window of a replica.
pub(crate) const WINDOW_BYTES: u64 = 8 * PIECE;

/// The free space below which a disk is full. `promised_bytes` are for the next snapshot and the
/// accepted commands, and `stored_bytes` is all data of the node.
pub(crate) fn needed_free_bytes(disk: Disk, promised_bytes: u64, stored_bytes: u64) -> u64 {
    let recovery_bytes =
        if disk.room.is_full { disk_recovery_bytes(disk.reserve_bytes, stored_bytes) } else { 0 };
    disk.reserve_bytes + recovery_bytes + promised_bytes
}

/// A follower ignores further entries while more than this waits to be stored or applied.
pub(crate) fn backlog_max_bytes(memory: NodeMemory) -> u64 {
    if memory.is_exhausted { 0 } else { (memory.free_bytes / BACKLOG_PARTS).max(BACKLOG_MIN_BYTES) }
}

pub(crate) fn may_begin_snapshot(disk: Disk, snapshot_bytes: u64) -> bool {
    disk.free_bytes >= snapshot_bytes + disk.floor_bytes() / 2
}

/// What happens to a snapshot that is being written or fetched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SnapshotWork {
    Continue,
    /// The fetch continues, but the memory does not suffice for two states.
    DropOldState,
    StopForDisk,
    StopForMemory,
}

/// A snapshot keeps replaced values, and no leader can refuse the committed writes that the replica
/// `is_applying`.
pub(crate) fn while_writing(disk: Disk, memory: NodeMemory, is_applying: bool) -> SnapshotWork {
    if disk.free_bytes < disk.floor_bytes() / 4 {
        SnapshotWork::StopForDisk
    } else if memory.is_exhausted && is_applying {
        SnapshotWork::StopForMemory
    } else {
        SnapshotWork::Continue
    }
}

/// The old state goes before the node is full, because the node measures late.
pub(crate) fn while_fetching(disk: Disk, memory: NodeMemory, stays_exhausted: bool) -> SnapshotWork {
    if !disk.has_space_for(0) {
        SnapshotWork::StopForDisk
    } else if memory.free_bytes > key_margin_bytes(memory) {
        SnapshotWork::Continue
    } else if stays_exhausted {
        SnapshotWork::StopForMemory
    } else {
        SnapshotWork::DropOldState
    }
}

/// Returns the window of the replica at `position` among the `count` that fetch a snapshot. A
/// window has at least one piece, so on a small node the later replicas wait with none.
pub(crate) fn fetch_window_bytes(memory: NodeMemory, position: u64, count: u64) -> u64 {
    let pieces =
        if memory.is_exhausted { 0 } else { (memory.capacity_bytes / FETCH_WINDOW_PARTS / PIECE).max(1) };
    let share = (WINDOW_BYTES / PIECE / count.max(1)).max(1);
    share.min(pieces.saturating_sub(position * share)) * PIECE
}
