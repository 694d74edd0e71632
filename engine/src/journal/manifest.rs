//! The manifest of a data directory (file `hardstate`): the files that must exist, and their valid
//! parts.
//!
//! Invariants:
//! - Before bytes are removed, the manifest says that they are not needed, and is synced. Before
//!   entries are written, the manifest says that they are valid, and is synced.
//! - The entries of a shard are valid from a certain segment (a journal file) and offset on.
//!   Earlier entries belong to an earlier replica of the shard on this node, or to a log that an
//!   installed snapshot has replaced. The manifest contains this position and the replica records.
//!   So a single write changes a replica record and its log together.
//! - Only the oldest segments are removed. So no segment is missing between the remaining ones.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::id::{Index, ShardId};
use quorate_protocol::wire::{Malformed, Wire};
use quorate_protocol::wire_struct;

use super::double_buffered_file;
use super::files::{File, Io};
use super::persist::Persist;
use crate::persistent_types::{Entry, Meta, RESET, ReplicaRecord, Standing, UNKNOWN_INCARNATION};

wire_struct! {
    /// The contents of the manifest (the file `hardstate`).
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct HardFile {
        /// The identity of the directory, as in the file `meta`.
        pub meta: Meta,
        /// The first segment that must exist, and the last one that is known to exist. Both are 0
        /// if the journal has no segment yet.
        pub segments: (u64, u64),
        /// The segment and offset up to which the journal was synced when the manifest was written.
        pub synced: (u64, u64),
        /// The replica record of every shard of which this node has or had a replica.
        pub records: Vec<(ShardId, ReplicaRecord)>,
        /// The segment and offset from which on the entries of a shard are valid. A starting node
        /// ignores earlier entries of the shard. If a shard is not in this list, all its entries
        /// are valid.
        pub since: Vec<(ShardId, (u64, u64))>,
        pub level: DirectoryLevel,
        pub lockout: RestartLockout,
    }
}

/// The highest feature level of anything in a data directory. It has no bytes before
/// `LevelChange::LevelInManifest`. So every release without this level fails to decode the
/// manifest, and refuses the directory before it changes a file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DirectoryLevel(pub FeatureLevel);

impl Wire for DirectoryLevel {
    fn put(&self, out: &mut Vec<u8>) {
        if self.0.has(LevelChange::LevelInManifest) {
            self.0.put(out);
        }
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let level = if input.is_empty() { FeatureLevel::FIRST } else { FeatureLevel::take(input)? };
        if level.is_supported() { Ok(Self(level)) } else { Err(Malformed("unknown feature level")) }
    }
}

/// The vote lockout after a restart, in microseconds (`LevelChange::TimesFollowNetwork`). It is 0
/// and has no bytes until the node needs a longer one than usual.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RestartLockout(pub u64);

impl Wire for RestartLockout {
    fn put(&self, out: &mut Vec<u8>) {
        if self.0 > 0 {
            self.0.put(out);
        }
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        Ok(Self(if input.is_empty() { 0 } else { u64::take(input)? }))
    }
}

impl HardFile {
    /// The manifest of a directory without a journal.
    pub(super) fn new(meta: Meta, records: Vec<(ShardId, ReplicaRecord)>) -> Self {
        let (level, lockout) = Default::default();
        Self { meta, segments: (0, 0), synced: (0, 0), records, since: Vec::new(), level, lockout }
    }
}

impl ReplicaRecord {
    /// Returns true if the node has a usable replica of the shard. Its log and its snapshot must
    /// then be kept.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.standing == Standing::Whole
    }

    /// Marks the replica as lost, because it may have lost data that it acknowledged.
    pub(super) fn lose(&mut self) {
        self.standing = Standing::Lost;
        self.snapshot = (0, 0);
    }

    /// Returns the record of a replica after the manifest was lost.
    pub(super) fn lost() -> Self {
        Self { incarnation: UNKNOWN_INCARNATION, standing: Standing::Lost, ..Self::default() }
    }
}

/// Decides which segments are still needed. For each segment, this table contains the highest log
/// index of each shard in it. If snapshots cover all these indexes, the segment can be removed.
#[derive(Debug, Clone, Default)]
pub(super) struct Pins {
    segments: BTreeMap<u64, BTreeMap<ShardId, Index>>,
    last: BTreeMap<ShardId, Index>,
}

impl Pins {
    /// Adds a new segment, which has no log entries yet.
    pub(super) fn open(&mut self, segment: u64) {
        self.segments.entry(segment).or_default();
    }

    /// Returns true if a segment is still needed, because snapshots do not cover all its log
    /// entries.
    pub(super) fn has(&self, segment: u64) -> bool {
        self.segments.contains_key(&segment)
    }

    /// Notes that a segment contains a log entry.
    pub(super) fn note(&mut self, segment: u64, shard: ShardId, index: Index, kind: u8) {
        let last = self.last.insert(shard, index);
        if kind == RESET {
            self.void_shard(shard);
            self.last.insert(shard, index);
        } else {
            if last.is_some_and(|last| last >= index) {
                // As in Raft after a conflict, the new entry replaces all entries of the shard from
                // its index on.
                for high in self.segments.values_mut().filter_map(|shards| shards.get_mut(&shard)) {
                    *high = (*high).min(index - 1);
                }
            }
            self.segments.entry(segment).or_default().insert(shard, index);
        }
    }

    /// Notes that none of a shard's entries so far is needed any more. So the shard no longer
    /// prevents the removal of segments.
    fn void_shard(&mut self, shard: ShardId) {
        self.last.remove(&shard);
        for shards in self.segments.values_mut() {
            shards.remove(&shard);
        }
    }

    /// Returns the first segment with an entry after the index that `unneeded` gives for its shard.
    /// If there is none, returns `open`, the segment to which the journal is being written.
    fn first_needed(&self, unneeded: impl Fn(ShardId) -> Index, open: u64) -> u64 {
        let needs = |(&shard, &high): (&ShardId, &Index)| high > unneeded(shard);
        let mut needed = self.segments.range(..open).filter(|(_, shards)| shards.iter().any(needs));
        needed.next().map_or(open, |(&number, _)| number)
    }

    /// The number of segments before this one.
    pub(super) fn count_before(&self, segment: u64) -> u64 {
        self.segments.range(..segment).count() as u64
    }

    /// Returns the segment that contains a log entry. The entry must be needed.
    pub(super) fn find(&self, shard: ShardId, index: Index) -> Option<u64> {
        let contains =
            |shards: &BTreeMap<ShardId, Index>| shards.get(&shard).is_some_and(|&last| last >= index);
        self.segments.iter().find(|(_, shards)| contains(shards)).map(|(&number, _)| number)
    }

    /// Removes the segments before `first` from this table, because they are not needed any more.
    /// Returns their numbers.
    pub(super) fn release(&mut self, first: u64) -> Vec<u64> {
        let kept = self.segments.split_off(&first);
        core::mem::replace(&mut self.segments, kept).into_keys().collect()
    }
}

/// The contents of the manifest, as the running node has them in memory.
#[derive(Debug)]
pub(super) struct Manifest {
    pub(super) meta: Meta,
    pub(super) first: u64,
    pub(super) records: BTreeMap<ShardId, ReplicaRecord>,
    pub(super) since: BTreeMap<ShardId, (u64, u64)>,
    pub(super) pins: Pins,
    /// See `Persist::kept_after`. It is not stored: a start keeps all entries that it finds.
    pub(super) kept_after: BTreeMap<ShardId, Index>,
    pub(super) level: FeatureLevel,
    pub(super) lockout_us: u64,
    /// The file `hardstate` has two numbered copies of the manifest. This is the number of the
    /// newer one.
    pub(super) number: u64,
}

/// Log entries that need not be written, because a later change in the same commit replaces them.
/// For each shard with such entries: the position of its first entry that must be written, counted
/// among all entries of the commit.
#[derive(Debug, Default)]
pub(super) struct SkippedEntries(BTreeMap<ShardId, usize>);

impl SkippedEntries {
    /// Returns true if an entry must be written. `at` is its position among all entries of the
    /// commit.
    pub(super) fn must_write(&self, at: usize, entry: &Entry) -> bool {
        self.0.get(&entry.shard).is_none_or(|&from| at >= from)
    }
}

impl Manifest {
    /// The index up to which the replica of a shard needs no entry for its own start.
    fn replaced(&self, shard: ShardId) -> Index {
        self.records
            .get(&shard)
            .map_or(0, |record| if record.is_held() { record.snapshot.0 } else { Index::MAX })
    }

    /// The index up to which the entries of a shard may be deleted.
    pub(super) fn unneeded(&self, shard: ShardId) -> Index {
        self.replaced(shard).min(self.kept_after.get(&shard).copied().unwrap_or(Index::MAX))
    }

    /// The first segment that must stay. `open` is the one to which the journal is being written.
    pub(super) fn first_needed(&self, open: u64) -> u64 {
        self.pins.first_needed(|shard| self.unneeded(shard), open)
    }

    /// The number of segments that stay only for the replicas on other nodes.
    pub(super) fn kept_segments(&self, open: u64) -> u64 {
        self.pins.count_before(self.pins.first_needed(|shard| self.replaced(shard), open))
    }

    /// Applies the changes of a commit, except its log entries. `here` is the segment and offset at
    /// which the journal ends now; the entries of the commit are written after it. The journal is
    /// synced up to `synced`. Adds the files that are not needed any more to `removed`. They are
    /// removed at the end of the commit.
    pub(super) fn apply(
        &mut self,
        batches: &[Persist],
        here: (u64, u64),
        synced: (u64, u64),
        out: &mut Vec<Io>,
        removed: &mut Vec<File>,
    ) -> SkippedEntries {
        let mut skipped = SkippedEntries::default();
        let mut changed = false;
        let mut at = 0;
        for batch in batches {
            changed |= batch.level > self.level || batch.lockout_us.is_some();
            self.lockout_us = batch.lockout_us.unwrap_or(self.lockout_us);
            self.level = self.level.max(batch.level);
            for (shard, record) in &batch.records {
                self.kept_after.remove(shard);
                let before = self.records.insert(*shard, record.clone());
                if before.as_ref() == Some(record) {
                    continue;
                }
                changed = true;
                let is_same_replica = |before: &ReplicaRecord| {
                    (before.incarnation, before.standing) == (record.incarnation, record.standing)
                };
                if !before.as_ref().is_some_and(is_same_replica) {
                    self.reset_log(*shard, here);
                    skipped.0.insert(*shard, at);
                }
                let old_snapshot = before.map_or(0, |before| before.snapshot.0);
                if old_snapshot > 0 && (old_snapshot != record.snapshot.0 || !record.is_held()) {
                    removed.push(File::Snapshot(*shard, old_snapshot));
                }
            }
            self.kept_after.extend(batch.kept_after.iter().copied());
            for entry in &batch.entries {
                if entry.kind == RESET {
                    changed = true;
                    self.reset_log(entry.shard, here);
                    skipped.0.insert(entry.shard, at);
                }
                at += 1;
            }
        }
        for (shard, record) in &self.records {
            // A removed or lost replica has no log, so its entries are not written. A starting node
            // would treat them as damage.
            if !record.is_held() && *record != ReplicaRecord::default() {
                skipped.0.insert(*shard, usize::MAX);
            }
        }
        let has_records = batches.iter().any(|batch| !batch.records.is_empty());
        if changed || (has_records && self.first_needed(here.0) > self.first) {
            self.first = self.first_needed(here.0);
            removed.extend(self.pins.release(self.first).into_iter().map(File::Segment));
            self.write(here.0, synced, out);
        }
        skipped
    }

    /// Starts a new log of a shard. From now on, a starting node ignores all entries of the shard
    /// before `here`, which is a segment and an offset.
    pub(super) fn reset_log(&mut self, shard: ShardId, here: (u64, u64)) {
        self.since.insert(shard, here);
        self.pins.void_shard(shard);
    }

    /// Replaces the file `hardstate`. All segments up to `last` must exist, and their first records
    /// must be synced. Otherwise a starting node would report damage. The journal is synced up to
    /// `synced`.
    pub(super) fn write(&mut self, last: u64, synced: (u64, u64), out: &mut Vec<Io>) {
        self.number += 1;
        // `since` says where the valid entries of a shard begin. It is not needed if the journal
        // contains no earlier entries any more, because their segments are removed.
        self.since.retain(|_, since| *since > (self.first, 0));
        let contents = HardFile {
            meta: self.meta.clone(),
            segments: (self.first, last),
            synced,
            records: self.records.iter().map(|(&shard, record)| (shard, record.clone())).collect(),
            since: self.since.iter().map(|(&shard, &since)| (shard, since)).collect(),
            level: DirectoryLevel(self.level),
            lockout: RestartLockout(self.lockout_us),
        };
        double_buffered_file::replace(File::Manifest, self.number, &contents.to_wire(), out);
    }
}
