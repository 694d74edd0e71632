//! Decides when a replica copies the live messages of its emptiest file, so that the file can go.
//!
//! Topics and histories share the files. So a single dead letter keeps a whole file, and without
//! compaction, expired events would free nothing.

use crate::capacity::thresholds::{
    COMPACTION_PARTS, DELETED_MESSAGE_PARTS, disk_margin_bytes, file_margin_bytes,
};
use crate::capacity::usage::{CompactionRoom, Disk, MessageFileUsage, signed};

/// Why the emptiest file is compacted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Compaction {
    /// It is nearly empty, and is not just the one file that consumers are about to finish.
    NearlyEmpty,
    /// Deleted messages take more than the live ones.
    MostlyDeleted,
    /// Deleted messages take more than is still free.
    DiskShort,
}

/// The node will write `growth_bytes` before its next snapshots.
pub(crate) fn compaction_room(disk: Disk, growth_bytes: u64) -> CompactionRoom {
    let left_after = |bytes: i64| disk.room.spare_bytes.saturating_sub(bytes).max(0).unsigned_abs();
    let share_bytes = signed(disk.reserve_bytes / COMPACTION_PARTS);
    CompactionRoom {
        free_bytes: left_after(signed(file_margin_bytes(disk.reserve_bytes) + growth_bytes)),
        copy_bytes: left_after(if disk.room.is_full { -share_bytes } else { share_bytes }),
        missing_bytes: signed(disk_margin_bytes(disk.reserve_bytes))
            .saturating_sub(disk.room.spare_bytes)
            .max(0)
            .unsigned_abs(),
    }
}

pub(crate) fn compaction(files: MessageFileUsage, room: CompactionRoom) -> Option<Compaction> {
    let emptiest = files.emptiest?;
    let allowed_bytes = room.free_bytes.max(files.live_bytes / DELETED_MESSAGE_PARTS);
    if emptiest.is_nearly_empty() && files.deleted_bytes > files.file_max_bytes.min(room.free_bytes) {
        Some(Compaction::NearlyEmpty)
    } else if files.deleted_bytes > files.live_bytes + files.file_max_bytes {
        Some(Compaction::MostlyDeleted)
    } else if files.deleted_bytes > allowed_bytes && emptiest.live_bytes <= room.copy_bytes {
        Some(Compaction::DiskShort)
    } else {
        None
    }
}

/// What compaction frees before the disk is full. Histories count this space as free.
///
/// Files that are not nearly empty may free their space more slowly than new data takes it. So they
/// count only while the copy fits, and the margin of the histories is free after the next snapshot.
pub(crate) fn compactable_bytes(files: MessageFileUsage, room: CompactionRoom) -> u64 {
    let copied_bytes = files.emptiest.map_or(0, |file| file.live_bytes);
    if copied_bytes > room.copy_bytes.saturating_add(files.unused_bytes)
        || room.missing_bytes > files.unused_bytes
    {
        return files.nearly_empty_bytes;
    }
    let kept_bytes = files.live_bytes / DELETED_MESSAGE_PARTS + copied_bytes;
    files.deleted_bytes.saturating_sub(kept_bytes).max(files.nearly_empty_bytes)
}
