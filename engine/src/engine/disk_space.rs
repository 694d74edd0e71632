//! The free space on the disk of this node.

use alloc::format;

use quorate_protocol::id::ShardId;

use super::local_shards::LocalShards;
use crate::capacity::admission::storage::{may_begin_snapshot, needed_free_bytes};
use crate::capacity::reclaim::files::may_keep_log;
use crate::capacity::usage::{Disk, signed};
use crate::effect::{Effect, Effects, Level};
use crate::journal::JournalSize;
use crate::shard::Shard;

/// The server removes a replaced snapshot, and measures the disk again, within this time.
const REMOVAL_US: u64 = 1_000_000;

/// A replaced file counts as free space until its removal is measured. Otherwise the disk would
/// need room for three snapshots in that moment, and events would go for it.
#[derive(Debug, Default)]
struct Removals {
    /// The last sum of `Shard::removed_file_bytes`.
    replaced_bytes: u64,
    pending_bytes: u64,
    /// The free space at the last update.
    last_free_bytes: u64,
    free_before_bytes: u64,
    until_us: u64,
}

impl Removals {
    /// Returns the bytes that are about to become free.
    fn update(&mut self, now: u64, replaced_bytes: u64, free_bytes: u64) -> u64 {
        if replaced_bytes > self.replaced_bytes {
            self.pending_bytes = replaced_bytes - self.replaced_bytes;
            // The present measurement may already show the removal.
            self.free_before_bytes = free_bytes.min(self.last_free_bytes);
            self.until_us = now + REMOVAL_US;
        }
        self.replaced_bytes = replaced_bytes;
        self.last_free_bytes = free_bytes;
        if now >= self.until_us || free_bytes.saturating_sub(self.free_before_bytes) > self.pending_bytes / 2
        {
            self.pending_bytes = 0;
        }
        self.pending_bytes
    }
}

#[derive(Debug)]
pub(super) struct DiskSpace {
    disk: Disk,
    /// The bytes that the node may still take from its leaders: pieces of snapshots, and entries
    /// while the disk is full. They arrive faster than the server measures the disk.
    credit_bytes: u64,
    journal: JournalSize,
    removals: Removals,
}

impl DiskSpace {
    pub(super) fn new(reserve_bytes: u64) -> Self {
        Self {
            disk: Disk::unmeasured(reserve_bytes),
            credit_bytes: u64::MAX,
            journal: JournalSize::default(),
            removals: Removals::default(),
        }
    }

    pub(super) fn set_free_bytes(&mut self, free_bytes: u64) {
        self.disk.free_bytes = free_bytes;
    }

    pub(super) fn set_journal_size(&mut self, size: JournalSize) {
        self.journal = size;
    }

    /// The log that this node keeps only for other nodes.
    pub(super) fn kept_log_bytes(&self) -> u64 {
        self.journal.kept_bytes
    }

    /// The log that this node needs for a start, without the open segment.
    pub(super) fn own_log_bytes(&self) -> u64 {
        self.journal.bytes - self.journal.kept_bytes
    }

    /// `data_bytes` is the disk space of the state of all replicas.
    pub(super) fn has_room_for_log(&self, data_bytes: u64) -> bool {
        may_keep_log(self.disk, self.journal, data_bytes)
    }

    /// Returns `None` until the server has measured the disk.
    pub(super) fn free_bytes(&self) -> Option<u64> {
        (self.disk.free_bytes != u64::MAX).then_some(self.disk.free_bytes)
    }

    /// The free space above the reserve. `None` until the server has measured the disk.
    pub(super) fn spare_bytes(&self) -> Option<u64> {
        self.free_bytes().map(|_| self.disk.room.spare_bytes.max(0).unsigned_abs())
    }

    pub(super) fn is_full(&self) -> bool {
        self.disk.room.is_full
    }

    pub(super) fn get(&self) -> Disk {
        self.disk
    }

    /// Takes space for data of another node. Returns false if there is too little.
    pub(super) fn take_credit(&mut self, bytes: u64) -> bool {
        self.credit_bytes.checked_sub(bytes).map(|rest| self.credit_bytes = rest).is_some()
    }

    /// Returns true if a new snapshot of the shard probably fits.
    pub(super) fn has_space_for_snapshot(&self, shard: &Shard) -> bool {
        may_begin_snapshot(self.disk, shard.footprint().snapshot_bytes)
    }

    /// Returns true if the shard can begin a snapshot now, and the disk has space for it.
    pub(super) fn admits_snapshot(&self, now: u64, shard: &Shard) -> bool {
        shard.may_begin_snapshot() && !shard.is_writing_postponed(now) && self.has_space_for_snapshot(shard)
    }

    /// Sets the credit to the free space. It rises only when the data that has used it is written.
    pub(super) fn renew_credit(&mut self, shards: &LocalShards, has_pending_writes: bool) {
        let is_writing =
            shards.values().any(Shard::fetches) || (self.disk.room.is_full && has_pending_writes);
        let free_bytes = self.disk.free_bytes.saturating_sub(self.disk.floor_bytes());
        self.credit_bytes = if is_writing { self.credit_bytes.min(free_bytes) } else { free_bytes };
    }

    /// Decides whether the disk is full, and logs a change.
    pub(super) fn update(&mut self, now: u64, shards: &LocalShards, fx: &mut Effects) {
        let replaced_bytes = shards.values().map(Shard::removed_file_bytes).sum();
        let free_bytes = self.disk.free_bytes.saturating_add(self.removals.update(
            now,
            replaced_bytes,
            self.disk.free_bytes,
        ));
        let snapshot = shards.values().map(Shard::unwritten_snapshot_bytes).max().unwrap_or(0);
        let accepted: u64 = shards.values().map(Shard::accepted_bytes).sum();
        let stored: u64 = shards.values().map(|shard| shard.footprint().stored_bytes).sum();
        let needed = needed_free_bytes(self.disk, snapshot + accepted, stored);
        self.disk.room.spare_bytes =
            signed(free_bytes) - signed(self.disk.reserve_bytes + snapshot + accepted);
        let is_full = free_bytes < needed;
        match (core::mem::replace(&mut self.disk.room.is_full, is_full), is_full) {
            (false, true) => {
                let line = format!(
                    "the disk is full: {} MiB are free, and this node needs {} MiB for its next snapshot and its \
                     reserve. It stores no new data and tries to transfer its leadership; delete data, or free \
                     some space",
                    self.disk.free_bytes >> 20,
                    needed >> 20
                );
                fx.push(Effect::Log(Level::Warn, line));
            }
            (true, false) => fx.push(Effect::Log(Level::Info, "the disk has free space again".into())),
            _ => {}
        }
    }
}

/// Returns the warning that a snapshot was given up. `what` names the resource and the work.
pub(super) fn postponement_warning(what: &str, shard: ShardId) -> Effect {
    let line =
        format!("this node has too little {what} a snapshot of shard {}; it tries again later", shard.0);
    Effect::Log(Level::Warn, line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_snapshot_counts_as_free_until_its_removal_is_measured() {
        let mut removals = Removals::default();
        assert_eq!(removals.update(0, 0, 100), 0);
        assert_eq!(removals.update(0, 500, 100), 500);
        assert_eq!(removals.update(20_000, 500, 90), 500);
        assert_eq!(removals.update(40_000, 500, 580), 0);
        assert_eq!(removals.update(60_000, 1000, 100), 500);
        assert_eq!(removals.update(60_000 + REMOVAL_US, 1000, 100), 0, "another file may have kept it");
    }

    #[test]
    fn a_removal_that_the_first_measurement_shows_does_not_count_twice() {
        let mut removals = Removals::default();
        assert_eq!(removals.update(0, 0, 100), 0);
        assert_eq!(removals.update(20_000, 500, 600), 0);
    }
}
