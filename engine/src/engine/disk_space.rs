//! The free space on the disk of this node.
//!
//! Invariant: the disk counts as full while it has space only for the next snapshot and for the
//! reserve. So a node that fills its own disk can still delete data, compact its log, and make a
//! backup.

use alloc::format;

use super::local_shards::LocalShards;
use crate::effect::{Effect, Effects, Level};
use crate::shard::{Shard, signed};

#[derive(Debug)]
pub(super) struct DiskSpace {
    free_bytes: u64,
    reserve_bytes: u64,
    is_full: bool,
    /// The space beyond the next snapshot and the reserve.
    spare_bytes: i64,
    /// The bytes that the node may still take from its leaders: pieces of snapshots, and entries
    /// while the disk is full. They arrive faster than the server measures the disk.
    credit_bytes: u64,
}

impl DiskSpace {
    pub(super) fn new(reserve_bytes: u64) -> Self {
        Self {
            free_bytes: u64::MAX,
            reserve_bytes,
            is_full: false,
            spare_bytes: i64::MAX,
            credit_bytes: u64::MAX,
        }
    }

    pub(super) fn set_free_bytes(&mut self, free_bytes: u64) {
        self.free_bytes = free_bytes;
    }

    /// Returns `None` until the server has measured the disk.
    pub(super) fn free_bytes(&self) -> Option<u64> {
        (self.free_bytes != u64::MAX).then_some(self.free_bytes)
    }

    pub(super) fn is_full(&self) -> bool {
        self.is_full
    }

    pub(super) fn spare_bytes(&self) -> i64 {
        self.spare_bytes
    }

    pub(super) fn reserve_bytes(&self) -> u64 {
        self.reserve_bytes
    }

    /// The last part of the reserve is for votes, for commands that free space, and for the
    /// snapshot that follows them.
    fn floor_bytes(&self) -> u64 {
        self.reserve_bytes / 16
    }

    /// Returns true if data of this size leaves the last part of the reserve free.
    pub(super) fn has_space_for(&self, bytes: u64) -> bool {
        self.free_bytes >= bytes.saturating_add(self.floor_bytes())
    }

    /// Takes space for data of another node. Returns false if there is too little.
    pub(super) fn take_credit(&mut self, bytes: u64) -> bool {
        self.credit_bytes.checked_sub(bytes).map(|rest| self.credit_bytes = rest).is_some()
    }

    /// Returns true if a new snapshot of the shard probably fits.
    pub(super) fn has_space_for_snapshot(&self, shard: &Shard) -> bool {
        self.free_bytes >= shard.footprint().snapshot_bytes + self.floor_bytes() / 2
    }

    /// Returns true if the shard can begin a snapshot now, and the disk has space for it.
    pub(super) fn admits_snapshot(&self, now: u64, shard: &Shard) -> bool {
        shard.may_begin_snapshot() && !shard.is_writing_postponed(now) && self.has_space_for_snapshot(shard)
    }

    /// Returns true if even a snapshot that is being written must be given up.
    pub(super) fn is_critical(&self) -> bool {
        self.free_bytes < self.floor_bytes() / 4
    }

    /// Sets the credit to the free space. It rises only when the data that has used it is written.
    pub(super) fn renew_credit(&mut self, shards: &LocalShards, has_pending_writes: bool) {
        let is_writing = shards.values().any(Shard::fetches) || (self.is_full && has_pending_writes);
        let free_bytes = self.free_bytes.saturating_sub(self.floor_bytes());
        self.credit_bytes = if is_writing { self.credit_bytes.min(free_bytes) } else { free_bytes };
    }

    /// Decides whether the disk is full, and logs a change.
    pub(super) fn update(&mut self, shards: &LocalShards, fx: &mut Effects) {
        let snapshot = shards.values().map(Shard::unwritten_snapshot_bytes).max().unwrap_or(0);
        let accepted: u64 = shards.values().map(Shard::accepted_bytes).sum();
        // The margin keeps a full disk from changing its state with every write. A small disk may
        // never have more than the node can free by deleting data.
        let stored: u64 = shards.values().map(|shard| shard.footprint().stored_bytes).sum();
        let margin =
            if self.is_full { stored.clamp(self.floor_bytes(), self.reserve_bytes / 5 * 2) } else { 0 };
        let needed = self.reserve_bytes + margin + snapshot + accepted;
        self.spare_bytes = signed(self.free_bytes) - signed(self.reserve_bytes + snapshot + accepted);
        let is_full = self.free_bytes < needed;
        match (core::mem::replace(&mut self.is_full, is_full), is_full) {
            (false, true) => {
                let line = format!(
                    "the disk is full: {} MiB are free, and this node needs {} MiB for its next snapshot and its \
                     reserve. It stores no new data and tries to transfer its leadership; delete data, or free \
                     some space",
                    self.free_bytes >> 20,
                    needed >> 20
                );
                fx.push(Effect::Log(Level::Warn, line));
            }
            (true, false) => fx.push(Effect::Log(Level::Info, "the disk has free space again".into())),
            _ => {}
        }
    }
}
