//! Plans the writes to the journal of a running node.

use alloc::vec::Vec;
use quorate_protocol::id::{Index, ShardId};
use quorate_protocol::wire::Wire;

use super::double_buffered_file;
use super::files::{File, Io};
use super::manifest::Manifest;
use super::persist::Persist;
use super::reader::{EntryPlace, LastSegment};
use super::record::{ALIGN, Kind, Place, Record, size_of_body};
use super::segment::{BLOCK, BLOCK_BYTES, MARKER, MARKER_BYTES, Marker, SEAL_BYTES, SECTOR};
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::persistent_types::Entry;

/// The disk space of the segments before the open one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct JournalSize {
    pub bytes: u64,
    /// The part of it that stays only for the replicas on other nodes (`Persist::kept_after`).
    pub kept_bytes: u64,
}

/// The state of the journal: where the next record is written, and which part is synced.
#[derive(Debug)]
pub struct Journal {
    manifest: Manifest,
    /// The file `members` has two numbered copies of the member list. This is the number of the
    /// newer one.
    members_number: u64,
    segment_size: u64,
    /// The segment that is being written: its number, its size, and the end of its last record.
    pub(super) segment: u64,
    size: u64,
    pub(super) end: u64,
    /// The segment and offset up to which the journal is synced: now (`synced`), and after the
    /// caller has performed the current plan (`planned`).
    pub(super) synced: (u64, u64),
    planned: (u64, u64),
    /// True if nothing on the disk says yet that the last commit was synced. Then `idle` writes
    /// this to the disk.
    needs_frontier: bool,
    /// The number of the manifest for which `take_size` has returned a size.
    measured: Option<u64>,
    bug: ActiveBug,
}

impl Journal {
    /// Creates the journal that ends with `last`. The caller must then call `continue_after`.
    pub(super) fn new(
        manifest: Manifest,
        members_number: u64,
        last: &LastSegment,
        segment_size: u64,
        bug: ActiveBug,
    ) -> Self {
        Self {
            manifest,
            members_number,
            segment_size,
            segment: last.number,
            size: last.size,
            end: last.end,
            synced: (last.number, last.end),
            planned: (last.number, last.end),
            needs_frontier: false,
            measured: None,
            bug,
        }
    }

    /// Continues in a new segment after the recovered end. Nothing is appended to the old segment.
    /// Later starts ignore the entries that the journal has so far for the shards in `void_logs`.
    pub(super) fn continue_after(
        &mut self,
        last: &LastSegment,
        number: u64,
        void_logs: &[ShardId],
        out: &mut Vec<Io>,
    ) {
        if last.size > 0 {
            // The seal below, or the header of the next segment, will say that the bytes of this
            // segment are synced. So they must be synced first. Earlier segments are synced
            // already, because a segment's header is written after the synced seal of the previous
            // segment.
            out.push(Io::Sync { file: File::Segment(last.number) });
        }
        if !last.sealed {
            // After the last valid record, the segment may contain the rest of an interrupted
            // write. The seal marks the end, so that later starts do not read these bytes.
            self.size = self.size.max(self.next_offset() + SEAL_BYTES);
            self.seal(out);
        }
        self.open(number, 0, out);
        for shard in void_logs {
            self.manifest.reset_log(*shard, (number, 0));
        }
        self.manifest.first = self.manifest.first_needed(number);
        self.manifest.pins.release(self.manifest.first);
        self.write_manifest(out);
    }

    pub(super) fn needs_segment(&self, number: u64) -> bool {
        self.manifest.pins.has(number)
    }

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
                self.manifest.pins.note(self.segment, entry.shard, entry.index, entry.kind);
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
        let segment =
            self.manifest.pins.find(shard, index).filter(|_| index > self.manifest.unneeded(shard))?;
        let open_end = (segment == self.segment).then_some(self.end);
        Some(EntryPlace { identity: self.manifest.meta.identity, segment, open_end, shard, index })
    }

    /// Returns the size for `Input::JournalSize`, if it may have changed since the last call.
    pub fn take_size(&mut self) -> Option<JournalSize> {
        let has_changed = self.measured.replace(self.manifest.number) != Some(self.manifest.number);
        has_changed.then(|| JournalSize {
            bytes: self.manifest.pins.count_before(self.segment) * self.segment_size,
            kept_bytes: self.manifest.kept_segments(self.segment) * self.segment_size,
        })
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

    pub(super) fn place(&self, offset: u64) -> Place {
        Place { identity: self.manifest.meta.identity, segment: self.segment, offset }
    }

    pub(super) fn put_marker(&self, kind: Kind, offset: u64, bytes: &mut Vec<u8>) {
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

pub(super) fn record_of(entry: &Entry) -> Record {
    Record {
        kind: Kind::Entry,
        shard: entry.shard,
        subkind: entry.kind,
        term: entry.term,
        index: entry.index,
        body: entry.data.clone(),
    }
}
