//! Recovers a node's state from a data directory, and detects damage.
//!
//! `recover` takes the bytes of all files. It returns the recovered state, a journal that continues
//! after it, and I/O operations that must be performed first.
//!
//! If a replica may have lost anything that it acknowledged, it becomes `Lost`. This is synced
//! before the node sends any message, and the node continues without the replica. `recover` refuses
//! a directory only if its identity is lost, or if another release has written a part of it in a
//! format that this one cannot read. Such a format is not damage.
//!
//! Invariants:
//! - Unreadable bytes in the journal can belong to any shard. So all replicas that rely on the
//!   journal become lost, and the whole journal is dropped. A damaged snapshot, or a log that does
//!   not fit the replica record, affects only one shard.
//! - If only the process died and not the machine, the bytes that were read may exist only in the
//!   memory of the operating system. They are synced before the node relies on them. If only one
//!   copy of a double-buffered file is valid, it is written to the other copy too.
//! - The manifest is written after the new segment, and before any file is removed. So if this
//!   start is interrupted, the next start finds the same state.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use core::cmp::Ordering;
use quorate_protocol::id::{Boot, Index, ShardId, Term};
use quorate_protocol::limits::SHARDS_MAX;
use quorate_protocol::members::MemberList;
use quorate_protocol::wire::Wire;

use super::double_buffered_file;
use super::files::{Damage, File, Io};
use super::manifest::{HardFile, Manifest, Pins};
use super::reader::{LastSegment, Reader};
use super::writer::Journal;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::persistent_types::{Entry, HardState, Meta, ReplicaRecord, Standing};
use crate::snapshot;

/// The bytes of all files in a data directory.
#[derive(Debug, Clone, Default)]
pub struct Contents {
    /// The file `meta` (the identity of the directory). `None` if it does not exist.
    pub meta: Option<Bytes>,
    /// The file `hardstate` (the manifest). `None` if it does not exist.
    pub hard: Option<Bytes>,
    /// The file `members` (the member list). `None` if it does not exist.
    pub members: Option<Bytes>,
    /// The segment files of the journal, by number.
    pub segments: BTreeMap<u64, Bytes>,
    /// The snapshot files, by shard and log index.
    pub snapshots: BTreeMap<(ShardId, Index), Bytes>,
    /// The files with queue messages, by shard and number.
    pub messages: BTreeMap<(ShardId, u64), Bytes>,
}

/// The durable state that a node finds when it starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// The identity of the data directory. `boot` is already the number of this start.
    pub meta: Meta,
    /// The replica record of each shard. If a shard has no record, this node never had a replica of
    /// it.
    pub records: BTreeMap<ShardId, ReplicaRecord>,
    /// The verified bytes of each shard's snapshot file, if its replica record contains the index
    /// of one.
    pub snapshots: BTreeMap<ShardId, Bytes>,
    /// The files with queue messages, by number, of each shard that has a snapshot.
    pub messages: BTreeMap<ShardId, BTreeMap<u64, Bytes>>,
    /// The log entries of each shard that follow its snapshot, or all entries if it has no
    /// snapshot. No index is missing between them.
    pub entries: BTreeMap<ShardId, Vec<Entry>>,
    /// The entries up to each snapshot that the journal still has, for replicas that lack them:
    /// each of their terms, with the index of its first entry.
    pub kept_terms: BTreeMap<ShardId, Vec<(Index, Term)>>,
    /// Descriptions of unreadable data, which the node writes to its log output. The replicas that
    /// may have lost acknowledged data have the standing `Lost` in `rows`.
    pub damage: Vec<Damage>,
    /// The newest member list that the node has written. `None` if there is none or it is damaged;
    /// the node then gets it from other nodes.
    pub members: Option<MemberList>,
    /// The replicas must grant no vote for this time. 0 stands for the usual time.
    pub lockout_us: u64,
}

impl Recovered {
    /// Returns the shards whose replica on this node may have lost acknowledged data, before this
    /// start or before an earlier one.
    pub fn lost(&self) -> impl Iterator<Item = ShardId> {
        self.records.iter().filter(|(_, record)| record.standing == Standing::Lost).map(|(&shard, _)| shard)
    }
}

/// The reason why a node does not start on a data directory. The directory is not changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    /// The identity of the data directory is lost: the file `meta` and its copy in the manifest are
    /// both unreadable.
    Nameless(Damage),
    /// A newer release has written this file, and this release cannot read it. Contains the offset
    /// of the part that is too new.
    Newer(File, u64),
    /// Data has correct checksums, but this release cannot decode it. The text says which data.
    Undecodable(String),
    /// An earlier build has written the directory, in a format that is not read any more.
    Earlier,
    /// The first release has written the directory. Its data moves by a backup.
    FirstRelease,
}

impl Refusal {
    fn nameless<T>(what: &str) -> Result<T, Self> {
        Err(Self::Nameless(Damage { file: File::Meta, offset: 0, what: what.into() }))
    }
}

impl core::fmt::Display for Refusal {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Nameless(damage) => damage.fmt(f),
            Self::Earlier => {
                f.write_str("it was written by an earlier build, in a format that is not read any more")
            }
            Self::Undecodable(what) => write!(f, "this release cannot decode {what}"),
            Self::FirstRelease => {
                f.write_str("it was written by release 04eefe0, whose data moves by a backup")
            }
            Self::Newer(file, offset) => {
                write!(f, "{} was written by a newer release (at offset {offset})", file.path())
            }
        }
    }
}

/// Options of `recover`.
#[derive(Debug, Clone)]
pub struct Options {
    /// The size of new segments (files of the journal) in bytes.
    pub segment_size: u64,
    /// Shards whose snapshots name message files that are damaged or missing. Their replicas are
    /// marked as lost.
    pub unreadable: BTreeMap<ShardId, Damage>,
    /// A deliberate bug, which tests enable.
    pub bug: ActiveBug,
}

impl Options {
    /// Returns the options of a server, with this size of segments.
    #[must_use]
    pub fn new(segment_size: u64) -> Self {
        Self { segment_size, unreadable: BTreeMap::new(), bug: ActiveBug::default() }
    }
}

/// Reads the identity of a directory. Returns `None` if the directory was never initialized.
///
/// # Errors
/// If the directory has files but no readable identity, or a newer release has written the
/// identity.
pub fn read_meta(contents: &Contents) -> Result<Option<(u64, Meta)>, Refusal> {
    if contents.meta.as_ref().is_some_and(|meta| meta.starts_with(double_buffered_file::EARLIER_MAGIC)) {
        return Err(Refusal::FirstRelease);
    }
    let copies = copies_of(contents.meta.as_ref());
    refuse_newer::<Meta>(File::Meta, &copies)?;
    let own = newest::<Meta>(&copies).map(|(copy, meta)| (copy.number, meta));
    let copies = copies_of(contents.hard.as_ref());
    refuse_newer::<HardFile>(File::Manifest, &copies)?;
    let copied = newest::<HardFile>(&copies).map(|(_, hard)| hard.meta);
    match (own, copied) {
        // A starting node writes its boot number to the manifest first, and then to `meta`. If the
        // node was interrupted in between, only the manifest has the newer number.
        (Some((number, own)), Some(copied)) if own.identity == copied.identity => {
            Ok(Some((number, if own.boot > copied.boot { own } else { copied })))
        }
        (Some(own), _) => Ok(Some(own)),
        (None, Some(copied)) => Ok(Some((0, copied))),
        (None, None) => {
            if contents.hard.is_some() || !contents.segments.is_empty() || !contents.snapshots.is_empty() {
                let what =
                    "neither the file nor its copy in hardstate can be read, but the directory has been used";
                return Refusal::nameless(what);
            }
            Ok(None)
        }
    }
}

fn copies_of(file: Option<&Bytes>) -> Vec<double_buffered_file::ValidCopy> {
    file.map(double_buffered_file::copies).unwrap_or_default()
}

/// Returns an error if a newer release has written the file. In this case a copy has a valid
/// checksum, but cannot be decoded. The other copy must not be used, because it may be out of date.
fn refuse_newer<T: Wire>(file: File, copies: &[double_buffered_file::ValidCopy]) -> Result<(), Refusal> {
    let newer = copies.iter().find(|copy| T::from_wire(copy.contents.clone()).is_err());
    newer.map_or(Ok(()), |copy| Err(Refusal::Newer(file, copy.offset)))
}

/// Returns the manifest as it is stored, if it is readable and belongs to this directory.
pub(super) fn stored_manifest(contents: &Contents, meta: &Meta) -> Option<HardFile> {
    let (_, hard) = newest::<HardFile>(&copies_of(contents.hard.as_ref()))?;
    (hard.meta.identity == meta.identity).then_some(hard)
}

/// Returns the newest copy that can be decoded.
fn newest<T: Wire>(
    copies: &[double_buffered_file::ValidCopy],
) -> Option<(&double_buffered_file::ValidCopy, T)> {
    copies.iter().find_map(|copy| Some((copy, T::from_wire(copy.contents.clone()).ok()?)))
}

/// Recovers the state of a node from its data directory, which must be initialized.
///
/// The caller must perform the returned operations in order, before the node sends any message.
///
/// # Errors
/// If the identity of the directory is lost, or a newer release has written a part of it.
pub fn recover(contents: &Contents, options: &Options) -> Result<(Recovered, Journal, Vec<Io>), Refusal> {
    let Some((meta_number, mut meta)) = read_meta(contents)? else {
        return Refusal::nameless("the directory was never founded");
    };
    if meta.shards > SHARDS_MAX || meta.boot >= Boot(1 << 63) {
        return Err(Refusal::Undecodable("the number of shards or starts in the file meta".into()));
    }
    refuse_newer::<MemberList>(File::Members, &copies_of(contents.members.as_ref()))?;
    let mut recovery = Recovery::default();
    let mut out = Vec::new();
    let (number, hard) = recovery.read_hard(contents, &meta, options, &mut out);
    repair_meta(contents, &mut out);
    let (last, pins) = recovery.read_journal(contents, &hard, options)?;
    recovery.read_snapshots(contents, options)?;
    meta.boot = Boot(meta.boot.0 + 1);
    let highest = contents.segments.last_key_value().map_or(0, |(&number, _)| number).max(hard.segments.1);
    // If the manifest is lost, the node does not know which segment numbers it has used. It must
    // not use them again, so it skips many numbers.
    let highest = if recovery.manifest_is_lost { highest.max(meta.boot.0 << 24) } else { highest };
    let since = hard.since.iter().copied().collect();
    let (records, level, lockout_us) = (recovery.records.clone(), hard.level.0, hard.lockout.0);
    let kept_after = recovery.kept_terms.iter().map(|(shard, terms)| (*shard, terms[0].0)).collect();
    let manifest = Manifest {
        meta: meta.clone(),
        first: 0,
        records,
        since,
        pins,
        kept_after,
        level,
        lockout_us,
        number,
    };
    let (members_number, members) = read_members(contents, &mut out);
    if [highest, number, meta_number, members_number].iter().any(|number| *number >= 1 << 63) {
        return Err(Refusal::Undecodable("the number of a segment, or of a copy of a file".into()));
    }
    let mut journal = Journal::new(manifest, members_number, &last, options.segment_size, options.bug);
    journal.continue_after(&last, highest + 1, &recovery.void_logs, &mut out);
    double_buffered_file::replace(File::Meta, meta_number + 1, &meta.to_wire(), &mut out);
    recovery.remove_unneeded(contents, &journal, &mut out);
    journal.done();
    let Recovery { records, snapshots, entries, kept_terms, damage, .. } = recovery;
    let mut messages: BTreeMap<ShardId, BTreeMap<u64, Bytes>> = BTreeMap::new();
    for (&(shard, number), bytes) in &contents.messages {
        if snapshots.contains_key(&shard) {
            messages.entry(shard).or_default().insert(number, bytes.clone());
        }
    }
    Ok((
        Recovered { meta, records, snapshots, messages, entries, kept_terms, damage, members, lockout_us },
        journal,
        out,
    ))
}

/// Reads the member list. Also returns the number of the newest copy in the file, because the next
/// copy needs a higher one. An unreadable list is no damage, because other nodes have the list too.
fn read_members(contents: &Contents, out: &mut Vec<Io>) -> (u64, Option<MemberList>) {
    let copies = copies_of(contents.members.as_ref());
    let number = copies.first().map_or(0, |copy| copy.number);
    let Some((copy, members)) = newest::<MemberList>(&copies) else { return (number, None) };
    double_buffered_file::repair(File::Members, &copies, copy, out);
    (number, Some(members))
}

/// Makes both copies of `meta` equal. This is necessary before `replace`, which overwrites the
/// first copy: it may be the only valid one.
fn repair_meta(contents: &Contents, out: &mut Vec<Io>) {
    let copies = copies_of(contents.meta.as_ref());
    if let Some((copy, _)) = newest::<Meta>(&copies) {
        double_buffered_file::repair(File::Meta, &copies, copy, out);
    }
}

/// Returns true if the bytes of a snapshot file are undamaged. Checks the checksums, but does not
/// decode the data of the shard.
#[must_use]
pub fn is_sound(file: &Bytes, shard: ShardId, index: Index) -> bool {
    unsound_at(file, shard, index).is_none()
}

/// Returns the offset of the first damaged chunk in a snapshot file. `None` if the file is
/// undamaged.
#[must_use]
pub fn unsound_at(file: &Bytes, shard: ShardId, index: Index) -> Option<u64> {
    let mut offset = 0;
    match snapshot::check_until_damage(file, shard, index, &mut offset) {
        Ok(header) if (header.shard, header.index) == (shard, index) => None,
        // The file is undamaged, but belongs to another shard or index. So all of it counts as
        // damaged.
        Ok(_) => Some(0),
        Err(_) => Some(offset as u64),
    }
}

/// What `recover` has found in the data directory so far.
#[derive(Default)]
struct Recovery {
    records: BTreeMap<ShardId, ReplicaRecord>,
    snapshots: BTreeMap<ShardId, Bytes>,
    entries: BTreeMap<ShardId, Vec<Entry>>,
    kept_terms: BTreeMap<ShardId, Vec<(Index, Term)>>,
    damage: Vec<Damage>,
    /// Shards whose replica is lost, or whose log was replaced by a snapshot. Later starts must
    /// ignore the entries that the journal contains for them now.
    void_logs: Vec<ShardId>,
    /// True if the manifest is lost. Then all replicas of the node are lost too.
    manifest_is_lost: bool,
}

impl Recovery {
    /// Reads the manifest. If it is lost, marks all replicas as lost.
    fn read_hard(
        &mut self,
        contents: &Contents,
        meta: &Meta,
        options: &Options,
        out: &mut Vec<Io>,
    ) -> (u64, HardFile) {
        let copies = copies_of(contents.hard.as_ref());
        let mut what = "neither copy can be read";
        if let Some((copy, mut hard)) = newest::<HardFile>(&copies) {
            if hard.meta.identity == meta.identity {
                // Perhaps only one copy contains the newest vote. If the next write of this copy
                // were interrupted, the node would forget the vote and could vote twice. So both
                // copies are made equal first.
                double_buffered_file::repair(File::Manifest, &copies, copy, out);
                if options.bug.is(Bug::VoteForgotten) {
                    for (_, record) in &mut hard.records {
                        record.hard = HardState::default();
                    }
                }
                self.records = hard.records.iter().cloned().collect();
                return (copy.number, hard);
            }
            what = "the file belongs to another data directory";
        }
        let mut hard = HardFile::new(meta.clone(), Vec::new());
        // If `boot` is 0, the first start was never completed. Then the node has not acknowledged
        // anything, and a missing manifest is no loss.
        if meta.boot > Boot(0) {
            self.damage.push(Damage { file: File::Manifest, offset: 0, what: what.into() });
            self.manifest_is_lost = true;
            self.records = (0..meta.shards).map(|shard| (ShardId(shard), ReplicaRecord::lost())).collect();
            hard.records = self.records.iter().map(|(&shard, record)| (shard, record.clone())).collect();
        }
        (copies.first().map_or(0, |copy| copy.number), hard)
    }

    /// Reads the journal: the logs, the end of the journal, and the segments that are still needed.
    /// If the journal is damaged, all of it is dropped.
    fn read_journal(
        &mut self,
        contents: &Contents,
        hard: &HardFile,
        options: &Options,
    ) -> Result<(LastSegment, Pins), Refusal> {
        if self.manifest_is_lost {
            return Ok((LastSegment::none(), Pins::default()));
        }
        let mut reader = Reader::new(hard, options.segment_size, !options.bug.is(Bug::RecycledRecord));
        let read = reader.segments(&contents.segments);
        if let Some((number, offset)) = reader.newer {
            return Err(Refusal::Newer(File::Segment(number), offset));
        }
        let last = match read {
            Ok(last) => last,
            Err(damage) => {
                self.damage.push(damage);
                for record in self.records.values_mut().filter(|record| record.is_held()) {
                    record.lose();
                }
                return Ok((LastSegment::none(), Pins::default()));
            }
        };
        self.kept_terms = reader.kept_terms();
        (self.entries, self.void_logs) = reader.finish();
        for (shard, damage) in reader.damaged_logs {
            self.lose(shard, damage);
        }
        Ok((last, reader.pins))
    }

    /// Checks the snapshot file of each shard, if its replica record contains the index of one.
    fn read_snapshots(&mut self, contents: &Contents, options: &Options) -> Result<(), Refusal> {
        let named = self.records.iter().filter(|(_, record)| record.is_held() && record.snapshot.0 > 0);
        let named: Vec<_> = named.map(|(&shard, record)| (shard, record.snapshot.0)).collect();
        for (shard, index) in named {
            let file = File::Snapshot(shard, index);
            let bytes = contents.snapshots.get(&(shard, index));
            match bytes.and_then(|bytes| snapshot::compare_version(bytes, shard, index)) {
                Some(Ordering::Greater) => return Err(Refusal::Newer(file, 0)),
                Some(Ordering::Less) => return Err(Refusal::Earlier),
                Some(Ordering::Equal) | None => {}
            }
            if let Some(damage) = options.unreadable.get(&shard) {
                self.lose(shard, damage.clone());
                continue;
            }
            let what = match bytes {
                Some(bytes) if is_sound(bytes, shard, index) => {
                    self.snapshots.insert(shard, bytes.clone());
                    continue;
                }
                Some(_) => "a chunk is damaged",
                None => "the file is missing",
            };
            let offset = bytes.and_then(|bytes| unsound_at(bytes, shard, index)).unwrap_or(0);
            self.lose(shard, Damage { file, offset, what: what.into() });
        }
        Ok(())
    }

    /// Marks a replica as lost, and drops its log.
    fn lose(&mut self, shard: ShardId, damage: Damage) {
        self.damage.push(damage);
        self.records.entry(shard).or_insert_with(ReplicaRecord::lost).lose();
        self.entries.remove(&shard);
        self.kept_terms.remove(&shard);
        self.void_logs.push(shard);
    }

    /// Removes unneeded files: old segments, unused segments, and snapshots that no replica record
    /// names.
    fn remove_unneeded(&self, contents: &Contents, journal: &Journal, out: &mut Vec<Io>) {
        let segments = contents.segments.keys().filter(|&&number| !journal.needs_segment(number));
        out.extend(segments.map(|&number| Io::Remove { file: File::Segment(number) }));
        let named = |&(shard, index): &(ShardId, Index)| {
            self.snapshots.contains_key(&shard)
                && self.records.get(&shard).is_some_and(|record| record.snapshot.0 == index)
        };
        let snapshots = contents.snapshots.keys().filter(|key| !named(key));
        out.extend(snapshots.map(|&(shard, index)| Io::Remove { file: File::Snapshot(shard, index) }));
        // If a replica has a snapshot, it removes unneeded message files itself, after it has
        // loaded the others.
        let messages = contents.messages.keys().filter(|(shard, _)| !self.snapshots.contains_key(shard));
        out.extend(messages.map(|&(shard, number)| Io::Remove { file: File::Messages(shard, number) }));
    }
}
