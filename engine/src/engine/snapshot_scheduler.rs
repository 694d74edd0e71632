//! Decides when each shard writes a snapshot, and whether the node must hurry with it.
//!
//! All shards of a node share one journal. Its oldest files can be deleted only when snapshots have
//! replaced all entries in them. So a shard writes a snapshot when its oldest log entry is too old:
//! since this entry was written, the journal has exceeded its limits (`upkeep_rules.rs`). If this
//! holds for several shards, the shard with the oldest entry goes first. Such a snapshot is paced,
//! unless it is awaited or the node is short of room.
//!
//! A shard also writes a snapshot after a fifth of its data was deleted, and when a follower or a
//! client needs one (`snapshot_commands.rs`). These have priority, and are written at full speed.
//!
//! Invariant: a node writes one snapshot at a time, and only if it probably fits on the disk.

use quorate_protocol::id::ShardId;
use quorate_protocol::resources::NodeMemory;

use super::config::{Config, LOG_FLOOR_BYTES};
use super::disk_space::DiskSpace;
use super::local_shards::LocalShards;
use super::snapshot_commands::SnapshotCommands;
use super::upkeep_rules::{LogLimits, paced_bytes};
use crate::capacity::reclaim::files::{
    Shrinkage, is_disk_short, is_memory_short, log_max_bytes_when_full, may_await_followers,
    room_for_log_bytes, shrinkage,
};
use crate::collections::shard_set::ShardSet;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::journal::{BLOCK, Entry, Recovered};
use crate::shard::{LogSize, Shard};
use crate::upkeep_pace::UpkeepPace;

/// A follower that is far behind needs the present snapshot and the log entries after it, so it
/// delays the next snapshot. The delay ends when these entries have more than this many bytes, and
/// more than twice the size of the snapshot with its messages. The follower is then too slow to
/// catch up. The delay also ends when disk space is short (`may_await_followers`).
const DELAYED_LOG_MIN_BYTES: u64 = 1 << 30;

pub(super) struct SnapshotScheduler {
    floor_bytes: u64,
    shard_count: u16,
    /// The size of all log entries that this node has written, including those that it found at its
    /// start. The age of an entry is the growth of this counter since the entry was written.
    written: LogSize,
    pace: UpkeepPace,
    /// The free memory at the beginning of the present snapshot. `None` if that is not paced.
    paced_from_bytes: Option<u64>,
    must_check: bool,
    bug: ActiveBug,
}

impl SnapshotScheduler {
    pub(super) fn new(config: &Config, stored: &Recovered) -> Self {
        let mut written = LogSize::default();
        written.add_entries(stored.entries.values().flatten().map(|entry| entry.data.len() as u64).sum());
        // Each stored entry may have had a commit of its own. Without their padding, a long log
        // would outgrow its disk after a restart.
        let padding_bytes = BLOCK * stored.entries.values().flatten().count() as u64;
        let snapshot_bytes = stored.snapshots.values().map(|file| file.len() as u64).sum();
        written.disk_bytes += padding_bytes.min(paced_bytes(snapshot_bytes));
        Self {
            floor_bytes: config.log_floor,
            shard_count: stored.meta.shards,
            written,
            pace: UpkeepPace::default(),
            paced_from_bytes: None,
            must_check: true,
            bug: config.bug,
        }
    }

    /// Counts the unused rest of the last disk block of a commit, which is most of a small commit.
    /// Tests lower the floor, and then this amount falls with it.
    pub(super) fn note_commit(&mut self) {
        self.written.disk_bytes += BLOCK * self.floor_bytes.min(LOG_FLOOR_BYTES) / LOG_FLOOR_BYTES;
    }

    pub(super) fn note_entries(&mut self, shard: &mut Shard, entries: &[Entry]) {
        if !entries.is_empty() {
            shard.note_written(self.written);
            self.written.add_entries(entries.iter().map(|entry| 64 + entry.data.len() as u64).sum());
        }
    }

    /// Makes the next `run` check whether a snapshot is due. Other turns skip the check, because it
    /// visits all shards.
    pub(super) fn request_check(&mut self) {
        self.must_check = true;
    }

    pub(super) fn begin_turn(&mut self, now: u64, shards: &LocalShards) {
        let log_bytes = if self.bug.is(Bug::PaceIgnoresLog) { 0 } else { self.written.disk_bytes };
        self.pace.begin_turn(now, log_bytes, shards.has_background_work());
    }

    pub(super) fn pace(&mut self) -> &mut UpkeepPace {
        &mut self.pace
    }

    /// Begins a snapshot if one is due, and sets the pace.
    pub(super) fn run(
        &mut self,
        now: u64,
        shards: &mut LocalShards,
        disk: &DiskSpace,
        memory: NodeMemory,
        commands: &SnapshotCommands,
    ) {
        if !core::mem::take(&mut self.must_check) && !commands.is_waiting() {
            return;
        }
        let with_messages = shards.iter().filter(|(_, shard)| shard.has_files_to_write());
        shards.run_in_background(with_messages.map(|(id, _)| id).collect());
        let shrunk = self.shrunk_shards(now, shards, disk);
        if !shards.values().any(Shard::is_writing) {
            self.begin_if_due(now, shards, disk, memory, commands, shrunk);
        }
        let is_awaited = commands.is_waiting() || shards.values().any(|shard| shard.is_upkeep_awaited(now));
        let needs_room = !shrunk.is_empty() || self.needs_room(shards, disk, memory);
        self.pace.set_urgent(
            (is_awaited && !self.bug.is(Bug::PaceIgnoresWaiters))
                || (needs_room && !self.bug.is(Bug::PaceIgnoresRoom))
                || (self.paced_from_bytes.is_none() && shards.values().any(Shard::is_writing))
                || self.bug.is(Bug::UpkeepUnpaced),
        );
    }

    /// Returns true if slow upkeep could make the node refuse or delay writes.
    fn needs_room(&self, shards: &LocalShards, disk: &DiskSpace, memory: NodeMemory) -> bool {
        let unwritten_bytes = shards.values().map(Shard::unwritten_snapshot_bytes).sum();
        is_memory_short(memory, self.paced_from_bytes.unwrap_or(0))
            || is_disk_short(disk.get(), unwritten_bytes)
            || shards.values().any(Shard::has_overdue_messages)
    }

    fn begin_if_due(
        &mut self,
        now: u64,
        shards: &mut LocalShards,
        disk: &DiskSpace,
        memory: NodeMemory,
        commands: &SnapshotCommands,
        shrunk: ShardSet,
    ) {
        self.paced_from_bytes = None;
        // Followers do not delay the snapshot of a shrunk shard: they catch up sooner with the new
        // one.
        let can_begin = |shard: &Shard| disk.admits_snapshot(now, shard) && !shard.is_snapshot_copied(now);
        let shrunk = shrunk.iter().find(|id| shards.get(*id).is_some_and(can_begin));
        let wanted =
            shards.iter().find(|(_, shard)| shard.wants_snapshot() && disk.admits_snapshot(now, shard));
        let urgent = wanted.map(|(id, _)| id).or_else(|| commands.requested_shard(now, shards, disk));
        let Some(id) = urgent.or(shrunk).or_else(|| self.due_shard(now, shards, disk, memory)) else {
            return;
        };
        shards.run_in_background(id.into());
        let Some(shard) = shards.get_mut(id) else { return };
        if urgent.is_some() || !shard.moves_messages_before_snapshot(!disk.is_full()) {
            shard.begin_snapshot(self.written);
            self.paced_from_bytes = urgent.or(shrunk).is_none().then_some(memory.free_bytes);
        }
    }

    /// Returns the shards whose files contain much deleted data.
    fn shrunk_shards(&self, now: u64, shards: &mut LocalShards, disk: &DiskSpace) -> ShardSet {
        let least_bytes = self.floor_bytes / 4 / u64::from(self.shard_count);
        let mut shrunk = ShardSet::default();
        for (id, shard) in shards.iter_mut() {
            let footprint = shard.footprint();
            let Shrinkage { bytes, delay_us } =
                shrinkage(disk.get(), least_bytes, footprint.snapshot_bytes, footprint.stored_bytes);
            shrunk.set(id, shard.has_shrunk(now, bytes, delay_us) && !self.bug.is(Bug::DeletedDataKept));
        }
        shrunk
    }

    /// Returns the shard with the oldest log entry, if that is too old.
    fn due_shard(
        &self,
        now: u64,
        shards: &LocalShards,
        disk: &DiskSpace,
        memory: NodeMemory,
    ) -> Option<ShardId> {
        let floor = self.floor_bytes;
        let live: u64 = shards.values().map(Shard::snapshot_size).sum();
        let reports = shards.values().filter_map(Shard::snapshot_report);
        let fetched: u64 = reports.map(|report| report.bytes).sum();
        let limits = LogLimits {
            floor_bytes: floor,
            snapshot_bytes: live,
            journal_bytes: disk.own_log_bytes(),
            room_bytes: room_for_log_bytes(disk.get(), memory, live),
        };
        // On a full disk, a snapshot is due early, because the journal files that it replaces can
        // then be deleted.
        let has_space = !disk.is_full();
        let full_disk_max_bytes = log_max_bytes_when_full(disk.get(), floor, live);
        let awaits_followers = may_await_followers(disk.get()) || self.bug.is(Bug::FollowerFillsLeader);
        // Bytes that this node has written since the oldest entry of this shard. Each shard is
        // judged by its own oldest entry: if another shard has older entries but cannot take a
        // snapshot (for example, because they are not committed), then a new snapshot of this shard
        // would free no file.
        let kept =
            |shard: &Shard| shard.oldest_entry().map(|oldest| self.written.since(oldest)).unwrap_or_default();
        let due = |(_, shard): &(ShardId, &Shard)| {
            let kept = kept(shard);
            let all_have_space = has_space && !shard.resources().needs_snapshot_for_room;
            let may_delay = all_have_space && kept.disk_bytes <= DELAYED_LOG_MIN_BYTES.max(2 * fetched);
            // A snapshot during the replay of the log would keep all values that the log replaces.
            let replays = !shard.reports_outcomes() && shard.applied() < shard.consensus().commit();
            let position = if self.bug.is(Bug::SnapshotsBeginTogether) { 0 } else { shard.position() };
            let is_long = if has_space {
                limits.are_exceeded(kept, position)
            } else {
                kept.disk_bytes > full_disk_max_bytes
            };
            let is_due = !replays && (is_long || shard.wants_to_remove_files());
            let is_needed =
                if awaits_followers { shard.is_snapshot_needed(now) } else { shard.is_snapshot_copied(now) };
            is_due && disk.admits_snapshot(now, shard) && !(may_delay && is_needed)
        };
        shards.iter().filter(due).max_by_key(|(_, shard)| kept(shard).disk_bytes).map(|(id, _)| id)
    }
}
