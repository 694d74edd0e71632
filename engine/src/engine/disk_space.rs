//! The free space on the disk of this node.
//!
//! Invariant: the disk counts as full while it has space only for the next snapshot and for the
//! reserve. So a node that fills its own disk can still delete data, compact its log, and make a
//! backup.

use alloc::format;

use super::local_shards::LocalShards;
use crate::effect::{Effect, Effects, Level};
use crate::journal::JournalSize;
use crate::shard::{HistoryRoom, Shard, signed};

/// Returns true if a node may keep entries for replicas that lack them, although its snapshots have
/// replaced them. Beyond half of the data, a snapshot is about as quick to fetch. The entries go
/// while `spare_bytes` is still twice the margin for which events go.
fn has_room_for_log(journal: JournalSize, data_bytes: u64, spare_bytes: i64, reserve_bytes: u64) -> bool {
    let is_short = journal.kept_bytes == 0 || journal.bytes <= data_bytes / 2;
    is_short && spare_bytes >= signed(reserve_bytes)
}

/// Returns true if a follower stores no entries while its shard commits without it. A full one
/// takes half of its reserve if its histories can make room, because entries drop the events.
pub(super) fn ignores_entries(
    is_full: bool,
    spare_bytes: i64,
    reserve_bytes: u64,
    history_bytes: u64,
) -> bool {
    let awaits_drops = HistoryRoom::of_disk(spare_bytes, reserve_bytes, history_bytes).can_make_room();
    is_full && !(awaits_drops && spare_bytes > -signed(reserve_bytes / 2))
}

/// By how much the free space grows when a replica has fetched the rest of a snapshot, which
/// replaces `replaced_bytes`. Until then it has both, and may use the reserve for that.
pub(super) fn gain_of_fetch(unfetched_bytes: u64, replaced_bytes: u64, reserve_bytes: u64) -> i64 {
    signed(replaced_bytes.min(reserve_bytes)) - signed(unfetched_bytes)
}

/// The space that a node needs until its next snapshots free some: the rest of the log up to
/// `log_max_bytes`, and the events of the same jobs. Files of dropped events stay until then too.
fn growth_until_snapshot(log_bytes: u64, log_max_bytes: u64, reserve_bytes: u64) -> u64 {
    let log_growth = log_max_bytes.saturating_sub(log_bytes);
    log_growth + log_growth.min(reserve_bytes)
}

/// The server removes a replaced snapshot, and measures the disk again, within this time.
const REMOVAL_US: u64 = 1_000_000;

/// A replaced snapshot counts as free space until its removal is measured. Otherwise the disk would
/// need room for three snapshots in that moment.
#[derive(Debug, Default)]
struct Removals {
    /// The last sum of `Shard::replaced_snapshot_bytes`.
    replaced_bytes: u64,
    pending_bytes: u64,
    free_before_bytes: u64,
    until_us: u64,
}

impl Removals {
    /// Returns the bytes that are about to become free.
    fn update(&mut self, now: u64, replaced_bytes: u64, free_bytes: u64) -> u64 {
        if replaced_bytes > self.replaced_bytes {
            self.pending_bytes = replaced_bytes - self.replaced_bytes;
            self.free_before_bytes = free_bytes;
            self.until_us = now + REMOVAL_US;
        }
        self.replaced_bytes = replaced_bytes;
        if now >= self.until_us || free_bytes.saturating_sub(self.free_before_bytes) > self.pending_bytes / 2
        {
            self.pending_bytes = 0;
        }
        self.pending_bytes
    }
}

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
    journal: JournalSize,
    removals: Removals,
}

impl DiskSpace {
    pub(super) fn new(reserve_bytes: u64) -> Self {
        Self {
            free_bytes: u64::MAX,
            reserve_bytes,
            is_full: false,
            spare_bytes: i64::MAX,
            credit_bytes: u64::MAX,
            journal: JournalSize::default(),
            removals: Removals::default(),
        }
    }

    pub(super) fn set_free_bytes(&mut self, free_bytes: u64) {
        self.free_bytes = free_bytes;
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

    /// `log_max_bytes` is the size of the log at which a snapshot is due.
    pub(super) fn growth_until_snapshot(&self, log_max_bytes: u64) -> u64 {
        growth_until_snapshot(self.own_log_bytes(), log_max_bytes, self.reserve_bytes)
    }

    /// `data_bytes` is the disk space of the state of all replicas.
    pub(super) fn has_room_for_log(&self, data_bytes: u64) -> bool {
        has_room_for_log(self.journal, data_bytes, self.spare_bytes, self.reserve_bytes)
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
    pub(super) fn update(&mut self, now: u64, shards: &LocalShards, fx: &mut Effects) {
        let replaced_bytes = shards.values().map(Shard::replaced_snapshot_bytes).sum();
        let free_bytes =
            self.free_bytes.saturating_add(self.removals.update(now, replaced_bytes, self.free_bytes));
        let snapshot = shards.values().map(Shard::unwritten_snapshot_bytes).max().unwrap_or(0);
        let accepted: u64 = shards.values().map(Shard::accepted_bytes).sum();
        // The margin keeps a full disk from changing its state with every write. A small disk may
        // never have more than the node can free by deleting data.
        let stored: u64 = shards.values().map(|shard| shard.footprint().stored_bytes).sum();
        let margin =
            if self.is_full { stored.clamp(self.floor_bytes(), self.reserve_bytes / 5 * 2) } else { 0 };
        let needed = self.reserve_bytes + margin + snapshot + accepted;
        self.spare_bytes = signed(free_bytes) - signed(self.reserve_bytes + snapshot + accepted);
        let is_full = free_bytes < needed;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_for_other_nodes_ends_at_half_of_the_data_and_before_the_disk_is_short() {
        let journal = |bytes, kept_bytes| JournalSize { bytes, kept_bytes };
        assert!(has_room_for_log(journal(350, 300), 700, 80, 80));
        assert!(!has_room_for_log(journal(351, 300), 700, 80, 80));
        assert!(!has_room_for_log(journal(350, 300), 700, 79, 80));
        assert!(has_room_for_log(journal(900, 0), 700, 80, 80), "the next snapshot removes most of it");
        assert!(!has_room_for_log(journal(0, 0), 700, 79, 80));
    }

    #[test]
    fn a_full_follower_stores_entries_while_events_can_make_room() {
        assert!(!ignores_entries(false, 1, 80, 0));
        assert!(ignores_entries(true, 1, 80, 0));
        assert!(!ignores_entries(true, -20, 80, 31));
        assert!(ignores_entries(true, -20, 80, 30));
        assert!(ignores_entries(true, -40, 80, 500));
    }

    #[test]
    fn a_replaced_snapshot_counts_as_free_until_its_removal_is_measured() {
        let mut removals = Removals::default();
        assert_eq!(removals.update(0, 500, 100), 500);
        assert_eq!(removals.update(20_000, 500, 90), 500);
        assert_eq!(removals.update(40_000, 500, 580), 0);
        assert_eq!(removals.update(60_000, 1000, 100), 500);
        assert_eq!(removals.update(60_000 + REMOVAL_US, 1000, 100), 0, "another file may have kept it");
    }

    #[test]
    fn the_log_and_the_events_grow_until_the_next_snapshot() {
        assert_eq!(growth_until_snapshot(0, 16, 80), 32);
        assert_eq!(growth_until_snapshot(100, 1000, 80), 980);
        assert_eq!(growth_until_snapshot(32, 16, 80), 0);
    }

    #[test]
    fn a_fetch_may_use_the_reserve_if_it_replaces_as_much() {
        assert_eq!(gain_of_fetch(300, 0, 80), -300);
        assert_eq!(gain_of_fetch(300, 50, 80), -250);
        assert_eq!(gain_of_fetch(300, 300, 80), -220);
    }
}
