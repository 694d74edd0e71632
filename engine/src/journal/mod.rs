//! The journal of a node: one write-ahead log for all shards. This module does no I/O.
//!
//! The journal consists of numbered segment files. One commit (a write, then a sync) makes all
//! waiting changes durable. `Journal::plan` returns a list of I/O operations, and the caller
//! performs them in order. `recover` reads the files of a directory. docs/storage.md shows the
//! format.
//!
//! Invariants:
//! - A disk block with synced records is never written again, because a power failure can destroy
//!   all of a block that is being written. So every write consists of whole, unused blocks.
//! - Every commit begins with a marker record. The marker says up to which segment and offset the
//!   journal was already synced, and where the previous record ends. If no commit follows for a
//!   while, a `Frontier` record in a separate block says the same. If the segment has no room for
//!   this record, the manifest says it. So when the node starts, it can distinguish two cases.
//!   Unreadable bytes before the last known synced offset are damage. Unreadable bytes after it are
//!   the rest of an interrupted write (a torn tail), and were never acknowledged.
//! - Segment numbers rise and are never used again. A restart seals the open segment at its
//!   recovered end and continues in the next one.
//! - The manifest names a segment, and is synced, before anything is committed to the segment.
//! - Replica records, which contain terms and votes, are synced in both copies before the entries
//!   of the same commit are written.
//! - A segment is removed when no replica needs its entries or those of earlier segments, because
//!   snapshots cover them. The manifest is updated first.

pub mod double_buffered_file;
mod inspect;
mod manifest;
mod reader;
pub mod record;
mod recover;
mod remains;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{Boot, Index, Replica, ShardId};
use quorate_protocol::members::MemberList;
use quorate_protocol::wire::Wire;
use quorate_protocol::wire_struct;

pub use inspect::{Inspection, SegmentReport, entries_at, inspect};
pub use manifest::HardFile;
pub use reader::EntryPlace;
pub use recover::{Contents, Damage, Options, Refusal, read_meta, recover};
pub(crate) use remains::{Continuation, Remains};

use crate::deliberate_bugs::{ActiveBug, Bug};
pub use crate::persistent_types::{
    COMMANDS, CONFIGURATION, Configuration, Entry, HardState, Meta, RESET, ReplicaRecord, Standing,
};
use crate::snapshot;
use manifest::Manifest;
use record::{ALIGN, HEADER, Kind, Place, Record, size_of_body};

/// The changes of one engine turn that the node must write to its disk. The engine holds back the
/// effects that depend on them until `Input::Persisted` confirms that they are durable.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Persist {
    /// The number of this batch. It increases by one with each batch.
    pub seq: u64,
    /// The changed replica records. If a record names a snapshot, the snapshot file is already on
    /// stable storage. So the journal may delete the log entries that the snapshot replaces.
    pub rows: Vec<(ShardId, ReplicaRecord)>,
    /// The new log entries. The entries of each shard are in the order of its log.
    pub entries: Vec<Entry>,
    /// The highest feature level that the node knows. The manifest gets it before any entry is
    /// written.
    pub level: FeatureLevel,
    /// The member list, if it has changed.
    pub members: Option<MemberList>,
    /// Files that are not needed any more when `rows` are on stable storage.
    pub unneeded: Vec<File>,
}

/// The durable state that a node finds when it starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// The identity of the data directory. `boot` is already the number of this start.
    pub meta: Meta,
    /// The replica record of each shard. If a shard has no record, this node never had a replica of
    /// it.
    pub rows: BTreeMap<ShardId, ReplicaRecord>,
    /// The verified bytes of each shard's snapshot file, if its replica record contains the index
    /// of one.
    pub snapshots: BTreeMap<ShardId, Bytes>,
    /// The files with queue messages, by number, of each shard that has a snapshot.
    pub messages: BTreeMap<ShardId, BTreeMap<u64, Bytes>>,
    /// The log entries of each shard that follow its snapshot, or all entries if it has no
    /// snapshot. No index is missing between them.
    pub entries: BTreeMap<ShardId, Vec<Entry>>,
    /// Descriptions of unreadable data, which the node writes to its log output. The replicas that
    /// may have lost acknowledged data have the standing `Lost` in `rows`.
    pub damage: Vec<Damage>,
    /// The newest member list that the node has written. `None` if there is none or it is damaged;
    /// the node then gets it from other nodes.
    pub members: Option<MemberList>,
}

impl Recovered {
    /// Returns the shards whose replica on this node may have lost acknowledged data, before this
    /// start or before an earlier one.
    pub fn lost(&self) -> impl Iterator<Item = ShardId> {
        self.rows.iter().filter(|(_, row)| row.standing == Standing::Lost).map(|(&shard, _)| shard)
    }
}

/// A file of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum File {
    /// The identity of the directory.
    Meta,
    /// The manifest: all replica records, and the segments that must exist.
    Manifest,
    /// The member list.
    Members,
    Segment(u64),
    /// A snapshot of a shard at an index of its log.
    Snapshot(ShardId, Index),
    /// A file with queue messages of a shard, and its number.
    Messages(ShardId, u64),
}

impl File {
    /// Returns the path of the file within the data directory.
    #[must_use]
    pub fn path(self) -> String {
        match self {
            Self::Meta => "meta".into(),
            Self::Manifest => "hardstate".into(),
            Self::Members => "members".into(),
            Self::Segment(number) => format!("journal/{number:020}.seg"),
            Self::Snapshot(shard, index) => format!("snapshots/{:05}-{index:020}.snap", shard.0),
            Self::Messages(shard, number) => format!("messages/{:05}-{number:020}.msg", shard.0),
        }
    }
}

/// A part of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FilePart {
    pub file: File,
    pub offset: u64,
    /// The length in bytes. If the file ends earlier, the part is shorter.
    pub length: u64,
}

/// An I/O operation. The caller performs operations in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Io {
    /// Create a file with this size. The caller may reuse an old segment file without erasing it,
    /// because old records are not valid in a new segment.
    Create { file: File, size: u64 },
    /// Write these bytes to the file at this offset.
    Write {
        /// The file. It is created if it does not exist.
        file: File,
        offset: u64,
        bytes: Bytes,
    },
    /// Wait until everything that was written to the file is on stable storage. This includes the
    /// name of the file, so that a new file cannot vanish in a crash.
    Sync { file: File },
    /// Remove the file, if it exists. The removal is not synced. If a crash undoes it, the next
    /// start ignores the file and removes it again.
    Remove { file: File },
}

/// The size of a logical disk sector in bytes. A reader accepts a marker at the next multiple of it
/// too, because release `5ed6bab` has written commits there.
pub const SECTOR: u64 = 512;
/// The size of a physical disk sector in bytes. Every marker begins at a multiple of it.
pub const BLOCK: u64 = BLOCK_BYTES as u64;
const BLOCK_BYTES: usize = 4096;
/// The last block of a segment is kept free for its seal.
const SEAL_BYTES: u64 = BLOCK;
/// The size of a segment on a server, in bytes. A segment is large enough for the largest entry,
/// and small enough that the disk space of old entries is soon free again. See docs/decisions/0008.
pub const SEGMENT_SIZE: u64 = 16 << 20;

wire_struct! {
    /// The body of every record that is not a log entry: `Segment`, `Batch`, `Frontier` and `Seal`.
    /// It proves which part of the journal was synced, so that a starting node can detect lost
    /// data.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Marker {
        /// The segment up to which the journal was synced when the marker was written.
        pub synced_segment: u64,
        /// The offset in `synced_segment` up to which the journal was synced when the marker was
        /// written.
        pub synced_offset: u64,
        /// The segment of the record before the marker. For the first record of a segment, this is
        /// the previous segment.
        pub previous_segment: u64,
        /// The offset in `previous_segment` at which the record before the marker ends.
        pub previous_end: u64,
    }
}

/// The size of a marker in bytes. This record says up to where the journal was synced.
const MARKER: u64 = MARKER_BYTES as u64;
const MARKER_BYTES: usize = HEADER + 32;

/// The state of the journal: where the next record is written, and which part is synced.
#[derive(Debug)]
pub struct Journal {
    manifest: Manifest,
    /// The file `members` has two numbered copies of the member list. This is the number of the
    /// newer one.
    members_number: u64,
    segment_size: u64,
    /// The segment that is being written: its number, its size, and the end of its last record.
    segment: u64,
    size: u64,
    end: u64,
    /// The segment and offset up to which the journal is synced: now (`synced`), and after the
    /// caller has performed the current plan (`planned`).
    synced: (u64, u64),
    planned: (u64, u64),
    /// True if nothing on the disk says yet that the last commit was synced. Then `idle` writes
    /// this to the disk.
    needs_frontier: bool,
    bug: ActiveBug,
}

impl Journal {
    /// Plans one commit for all changes in `batches`: adds the necessary operations to `out`. The
    /// caller performs them in order, and then calls `done`.
    pub fn plan(&mut self, batches: &[Persist], out: &mut Vec<Io>) {
        let mut removed = Vec::new();
        let skipped = self.manifest.apply(batches, (self.segment, self.end), self.synced, out, &mut removed);
        let entries = batches.iter().flat_map(|batch| &batch.entries).enumerate();
        let mut entries =
            entries.filter(|(at, entry)| skipped.must_write(*at, entry)).map(|(_, entry)| entry).peekable();
        let all_entries = batches.iter().flat_map(|batch| &batch.entries);
        let total: usize = all_entries.map(|entry| size_of_body(entry.data.len())).sum();
        while entries.peek().is_some() {
            let first =
                size_of_body(entries.peek().expect("the iterator has a next entry").data.len()) as u64;
            if self.next_offset() + MARKER + first + SEAL_BYTES > self.size {
                self.roll(first, out);
            }
            let offset = self.next_offset();
            let mut bytes = Vec::with_capacity((MARKER_BYTES + total).next_multiple_of(BLOCK_BYTES));
            self.put_marker(Kind::Batch, offset, &mut bytes);
            while let Some(entry) = entries.peek() {
                let at = offset + bytes.len() as u64;
                if at + size_of_body(entry.data.len()) as u64 + SEAL_BYTES > self.size {
                    break;
                }
                record_of(entry).put(self.place(at), &mut bytes);
                self.manifest.pins.record(self.segment, entry.shard, entry.index, entry.kind);
                entries.next();
            }
            self.write(offset, bytes, out);
        }
        if self.planned != self.synced {
            out.push(Io::Sync { file: File::Segment(self.segment) });
            self.needs_frontier = true;
        }
        if let Some(members) = batches.iter().rev().find_map(|batch| batch.members.as_ref()) {
            self.members_number += 1;
            double_buffered_file::replace(File::Members, self.members_number, &members.to_wire(), out);
        }
        removed.extend(batches.iter().flat_map(|batch| &batch.unneeded));
        out.extend(removed.into_iter().map(|file| Io::Remove { file }));
    }

    /// Must be called when all planned operations are performed. From then on, the planned records
    /// count as synced.
    pub fn done(&mut self) {
        self.synced = self.planned;
    }

    /// Plans a `Frontier` record, which says that the last commit was synced, if no other record
    /// says so yet. The server calls this when no commit follows for a while. As after `plan`, the
    /// caller performs the operations and then calls `done`.
    pub fn idle(&mut self, out: &mut Vec<Io>) {
        let offset = self.next_offset();
        if !core::mem::take(&mut self.needs_frontier) {
            return;
        }
        if offset + MARKER + SEAL_BYTES > self.size {
            // The segment has no room for a `Frontier` record, so the manifest records the synced
            // offset. A new segment would need disk space, which a full disk may not have.
            return self.manifest.write(self.segment, self.synced, out);
        }
        let mut bytes = Vec::new();
        self.put_marker(Kind::Frontier, offset, &mut bytes);
        self.write(offset, bytes, out);
        out.push(Io::Sync { file: File::Segment(self.segment) });
    }

    /// Finds an entry that was written earlier, so that the caller can read it from the segment.
    /// Returns `None` if the journal does not need the entry any more, because a snapshot replaces
    /// it.
    #[must_use]
    pub fn locate(&self, shard: ShardId, index: Index) -> Option<EntryPlace> {
        let is_needed = self.manifest.rows.get(&shard).is_some_and(|row| index > row.snapshot.0);
        let segment = self.manifest.pins.find(shard, index).filter(|_| is_needed)?;
        let (identity, is_sealed) = (self.manifest.meta.identity, segment < self.segment);
        Some(EntryPlace { identity, segment, is_sealed, shard, index })
    }

    /// Returns true if `idle` would plan an operation.
    #[must_use]
    pub fn has_news(&self) -> bool {
        self.needs_frontier
    }

    /// Returns the segment after the open one, and its size. The caller may create the file in
    /// advance.
    #[must_use]
    pub fn next_segment(&self) -> (File, u64) {
        (File::Segment(self.segment + 1), self.segment_size)
    }

    /// Returns true if the open segment is so full that the server should create the next one in
    /// advance. A node with few writes thus never creates an unused segment.
    #[must_use]
    pub fn wants_next(&self) -> bool {
        self.end >= self.size / 4
    }

    /// The offset of the next write: the first block after the last record.
    fn next_offset(&self) -> u64 {
        self.end.next_multiple_of(if self.bug.is(Bug::CommitSharesBlock) { SECTOR } else { BLOCK })
    }

    fn place(&self, offset: u64) -> Place {
        Place { identity: self.manifest.meta.identity, segment: self.segment, offset }
    }

    fn put_marker(&self, kind: Kind, offset: u64, bytes: &mut Vec<u8>) {
        let marker = Marker {
            synced_segment: self.synced.0,
            synced_offset: self.synced.1,
            previous_segment: self.segment,
            previous_end: self.end,
        };
        marker_record(kind, marker).put(self.place(offset), bytes);
    }

    fn write(&mut self, offset: u64, mut bytes: Vec<u8>, out: &mut Vec<Io>) {
        assert!(offset >= self.end && offset.is_multiple_of(ALIGN as u64), "records are only appended");
        self.end = offset + bytes.len() as u64;
        assert!(self.end <= self.size, "a record fits its segment");
        self.planned = (self.segment, self.end);
        bytes.resize(usize::try_from(self.next_offset() - offset).expect("a commit fits in memory"), 0);
        out.push(Io::Write { file: File::Segment(self.segment), offset, bytes: bytes.into() });
    }

    /// Ends the open segment and opens the next one, with room for a record of `first` bytes. The
    /// manifest names the new segment before anything is committed to it. Otherwise the segment
    /// could vanish with acknowledged entries, and a restart would not notice.
    fn roll(&mut self, first: u64, out: &mut Vec<Io>) {
        self.seal(out);
        self.open(self.segment + 1, first, out);
        self.write_manifest(out);
    }

    /// Syncs the open segment. Then records in the manifest that the segment exists, and up to
    /// which offset it is synced.
    fn write_manifest(&mut self, out: &mut Vec<Io>) {
        out.push(Io::Sync { file: File::Segment(self.segment) });
        self.manifest.write(self.segment, self.planned, out);
    }

    fn seal(&mut self, out: &mut Vec<Io>) {
        let offset = self.next_offset();
        let mut bytes = Vec::new();
        self.put_marker(Kind::Seal, offset, &mut bytes);
        self.write(offset, bytes, out);
        out.push(Io::Sync { file: File::Segment(self.segment) });
    }

    /// Opens a new segment after the sealed one. The segment has room for a record of `first`
    /// bytes.
    fn open(&mut self, number: u64, first: u64, out: &mut Vec<Io>) {
        let (previous_segment, previous_end) = (self.segment, self.end);
        self.manifest.pins.open(number);
        self.segment = number;
        self.end = 0;
        self.size = self.segment_size.max((BLOCK + MARKER + first + SEAL_BYTES).next_multiple_of(BLOCK));
        out.push(Io::Create { file: File::Segment(number), size: self.size });
        let marker = Marker {
            synced_segment: previous_segment,
            synced_offset: previous_end,
            previous_segment,
            previous_end,
        };
        let mut bytes = Vec::new();
        marker_record(Kind::Segment, marker).put(self.place(0), &mut bytes);
        self.write(0, bytes, out);
    }
}

fn marker_record(kind: Kind, marker: Marker) -> Record {
    Record { kind, shard: ShardId(0), subkind: 0, term: 0, index: 0, body: marker.to_wire() }
}

fn record_of(entry: &Entry) -> Record {
    Record {
        kind: Kind::Entry,
        shard: entry.shard,
        subkind: entry.kind,
        term: entry.term,
        index: entry.index,
        body: entry.data.clone(),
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

/// Plans the operations that initialize an empty data directory. `life` says how often this node's
/// id was used with an earlier data directory; it is 0 for a new node. Afterwards, the first start
/// reads the directory with `recover`.
pub fn found(meta: &Meta, life: u32, out: &mut Vec<Io>) {
    let meta_before_start = Meta { boot: Boot::before(life), ..meta.clone() };
    // If the node's id was used before, other nodes may still know its old replicas. The new
    // replicas get other incarnation numbers, so that no node mistakes them for the old ones.
    let base_incarnation = Replica::new(meta.node, life, 0).incarnation;
    let empty_record =
        |shard| (ShardId(shard), ReplicaRecord { incarnation: base_incarnation, ..ReplicaRecord::default() });
    let rows = if life > 0 { (0..meta.shards).map(empty_record).collect() } else { Vec::new() };
    double_buffered_file::replace(File::Meta, 1, &meta_before_start.to_wire(), out);
    let contents = HardFile::new(meta_before_start, rows);
    double_buffered_file::replace(File::Manifest, 1, &contents.to_wire(), out);
}

/// Plans the operations that initialize a data directory from restored snapshots. The snapshot
/// files are already on stable storage, and `rows` are the replica records that name them. The
/// manifest is written before the file `meta`. Otherwise an interrupted restore could leave a
/// directory that has an identity but no replica records.
pub fn found_with(meta: &Meta, rows: Vec<(ShardId, ReplicaRecord)>, out: &mut Vec<Io>) {
    // The boot number is that of a directory after its first start. So if the manifest is lost, a
    // start reports damage and does not treat the directory as new.
    let meta = &Meta { boot: Boot(meta.boot.0 + 1), ..meta.clone() };
    let contents = HardFile::new(meta.clone(), rows);
    double_buffered_file::replace(File::Manifest, 1, &contents.to_wire(), out);
    double_buffered_file::replace(File::Meta, 1, &meta.to_wire(), out);
}

#[cfg(test)]
mod tests;
