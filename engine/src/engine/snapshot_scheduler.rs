//! Decides when each shard writes a snapshot.
//!
//! All shards of a node share one journal. Its oldest files can be deleted only when snapshots have
//! replaced all entries in them. So a shard writes a snapshot when its oldest log entry is too old:
//! since this entry was written, the journal has grown by `log_floor` plus half the size of all
//! snapshots. If this holds for several shards, the shard with the oldest entry goes first. This
//! keeps the disk use below about twice the live data. A shard also writes a snapshot after a
//! fifth of its data was deleted. Snapshots that clients request have priority
//! (`snapshot_commands.rs`).
//!
//! Invariant: a node writes one snapshot at a time, and only if it probably fits on the disk.

use quorate_protocol::id::ShardId;

use super::config::{Config, LOG_FLOOR_BYTES};
use super::disk_space::DiskSpace;
use super::local_shards::LocalShards;
use super::snapshot_commands::SnapshotCommands;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::journal::{BLOCK, Entry, Recovered};
use crate::shard::{Shard, signed};
use crate::shard_set::ShardSet;

/// A follower that is far behind needs the present snapshot and the log entries after it, so it
/// delays the next snapshot. The delay ends when these entries have more than this many bytes, and
/// more than twice the size of the snapshot with its messages. The follower is then too slow to
/// catch up.
const DELAYED_LOG_MIN_BYTES: u64 = 1 << 30;

/// A shard writes a snapshot this long after much of its data was deleted.
const SHRINK_DELAY_US: u64 = 4_000_000;

/// The size of the log at which a snapshot is due, while the disk has space.
pub(super) fn log_max_bytes(floor_bytes: u64, snapshot_bytes: u64) -> u64 {
    floor_bytes + snapshot_bytes / 2
}

pub(super) struct SnapshotScheduler {
    floor_bytes: u64,
    shard_count: u16,
    /// The size of all log entries that this node has written, including those that it found at its
    /// start. The age of an entry is the growth of this counter since the entry was written.
    written_bytes: u64,
    must_check: bool,
    bug: ActiveBug,
}

impl SnapshotScheduler {
    pub(super) fn new(config: &Config, stored: &Recovered) -> Self {
        Self {
            floor_bytes: config.log_floor,
            shard_count: stored.meta.shards,
            written_bytes: stored.entries.values().flatten().map(|entry| entry.data.len() as u64).sum(),
            must_check: true,
            bug: config.bug,
        }
    }

    /// Counts the unused rest of the last disk block of a commit, which is most of a small commit.
    /// Tests lower the floor, and then this amount falls with it.
    pub(super) fn note_commit(&mut self) {
        self.written_bytes += BLOCK * self.floor_bytes.min(LOG_FLOOR_BYTES) / LOG_FLOOR_BYTES;
    }

    pub(super) fn note_entries(&mut self, shard: &mut Shard, entries: &[Entry]) {
        if !entries.is_empty() {
            shard.note_written(self.written_bytes);
            self.written_bytes += entries.iter().map(|entry| 64 + entry.data.len() as u64).sum::<u64>();
        }
    }

    /// Makes the next `run` check whether a snapshot is due. Other turns skip the check, because it
    /// visits all shards.
    pub(super) fn request_check(&mut self) {
        self.must_check = true;
    }

    /// Begins a snapshot if one is due.
    pub(super) fn run(
        &mut self,
        now: u64,
        shards: &mut LocalShards,
        disk: &DiskSpace,
        commands: &SnapshotCommands,
    ) {
        if !core::mem::take(&mut self.must_check) && !commands.is_waiting() {
            return;
        }
        let with_messages = shards.iter().filter(|(_, shard)| shard.has_files_to_write());
        shards.run_in_background(with_messages.map(|(id, _)| id).collect());
        if shards.values().any(Shard::is_writing) {
            return;
        }
        let shrunk = self.shrunk_shard(now, shards, disk);
        let wanted =
            shards.iter().find(|(_, shard)| shard.wants_snapshot() && disk.admits_snapshot(now, shard));
        let urgent = wanted.map(|(id, _)| id).or_else(|| commands.requested_shard(now, shards, disk));
        let Some(id) = urgent.or(shrunk).or_else(|| self.due_shard(now, shards, disk)) else { return };
        shards.run_in_background(id.into());
        let Some(shard) = shards.get_mut(id) else { return };
        if urgent.is_some() || !shard.moves_messages_before_snapshot(!disk.is_full()) {
            shard.begin_snapshot(self.written_bytes);
        }
    }

    /// Returns a shard whose files contain much deleted data. Followers do not delay its snapshot,
    /// because they catch up sooner with the new one.
    fn shrunk_shard(&self, now: u64, shards: &mut LocalShards, disk: &DiskSpace) -> Option<ShardId> {
        // Events of histories are dropped before the disk is full, to prevent that.
        let is_full = disk.is_full() || disk.spare_bytes() < signed(disk.reserve_bytes() / 2);
        let least_bytes = self.floor_bytes / 4 / u64::from(self.shard_count);
        let mut shrunk = ShardSet::default();
        for (id, shard) in shards.iter_mut() {
            let footprint = shard.footprint();
            let (bytes, delay_us) = if is_full {
                (least_bytes / 4 + footprint.snapshot_bytes / 16, SHRINK_DELAY_US / 8)
            } else {
                (least_bytes + footprint.stored_bytes / 4, SHRINK_DELAY_US)
            };
            shrunk.set(id, shard.has_shrunk(now, bytes, delay_us));
        }
        let can_begin = |shard: &Shard| disk.admits_snapshot(now, shard) && !shard.is_snapshot_copied(now);
        let is_ignored = self.bug.is(Bug::DeletedDataKept);
        shrunk.iter().find(|id| !is_ignored && shards.get(*id).is_some_and(can_begin))
    }

    /// Returns the shard with the oldest log entry, if that is too old.
    fn due_shard(&self, now: u64, shards: &LocalShards, disk: &DiskSpace) -> Option<ShardId> {
        let (written, floor) = (self.written_bytes, self.floor_bytes);
        let live: u64 = shards.values().map(Shard::snapshot_size).sum();
        let reports = shards.values().filter_map(Shard::snapshot_report);
        let fetched: u64 = reports.map(|report| report.bytes).sum();
        // On a full disk, a snapshot is due early, because the journal files that it replaces can
        // then be deleted.
        let has_space = !disk.is_full();
        let bound = if has_space {
            log_max_bytes(floor, live)
        } else if disk.spare_bytes() > -signed(disk.reserve_bytes() / 4) {
            (live / 2).clamp(floor / 16, floor)
        } else {
            // The log of jobs that have long ended would take the space of those that must end.
            floor / 16
        };
        // Bytes that this node has written since the oldest entry of this shard. Each shard is
        // judged by its own oldest entry: if another shard has older entries but cannot take a
        // snapshot (for example, because they are not committed), then a new snapshot of this shard
        // would free no file.
        let kept = |shard: &Shard| shard.oldest_entry().map_or(0, |oldest| written - oldest);
        let due = |(_, shard): &(ShardId, &Shard)| {
            let kept = kept(shard);
            let all_have_space = has_space && !shard.resources().needs_snapshot_for_room;
            let may_delay = all_have_space && kept <= DELAYED_LOG_MIN_BYTES.max(2 * fetched);
            // A snapshot during the replay of the log would keep all values that the log replaces.
            let replays = !shard.reports_outcomes() && shard.applied() < shard.consensus().commit();
            let is_due = !replays && (kept > bound || shard.wants_to_remove_files());
            is_due && disk.admits_snapshot(now, shard) && !(may_delay && shard.is_snapshot_needed(now))
        };
        shards.iter().filter(due).max_by_key(|(_, shard)| kept(shard)).map(|(id, _)| id)
    }
}
