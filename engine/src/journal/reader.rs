//! Reads the records of journal segments, and rebuilds the log of each shard.
//!
//! Invariants:
//! - The reader follows records from the beginning of a segment. A log entry follows the previous
//!   record directly. A marker (any record that is not a log entry) lies at the beginning of the
//!   next sector or block, and names the end of the previous record. So no record can be missing
//!   between two records that were read.
//! - After the last readable record, the reader searches all sectors for markers. If a marker says
//!   that the journal was synced beyond this record, synced bytes are unreadable: damage. Otherwise
//!   the remaining bytes were never synced. They are the rest of an interrupted write, which the
//!   reader drops.
//! - There is also damage if an open segment is shorter than the minimum, or if its readable
//!   records end before the offset up to which it was synced according to the manifest.
//! - An error in the log of one shard is damage of this shard only. The reader continues.
//! - The time is linear in the number of bytes: markers have a fixed size, so a search computes at
//!   most one short checksum for each sector.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::id::{Identity, Index, ShardId, Term};
use quorate_protocol::wire::Wire;

use super::files::{Damage, File};
use super::manifest::{HardFile, Pins};
use super::record::{Kind, Place, Record, is_newer};
use super::segment::{BLOCK, MARKER, Marker, SECTOR};
use crate::persistent_types::{Entry, RESET, ReplicaRecord};

fn damage<T>(file: File, offset: u64, what: impl ToString) -> Result<T, Damage> {
    Err(Damage { file, offset, what: what.to_string() })
}

/// The last readable segment. `end` is the offset at which its readable records end.
pub(super) struct LastSegment {
    pub(super) number: u64,
    pub(super) size: u64,
    pub(super) end: u64,
    pub(super) sealed: bool,
}

impl LastSegment {
    /// Returns the value for a journal of which no segment is read yet.
    pub(super) fn none() -> Self {
        Self { number: 0, size: 0, end: 0, sealed: true }
    }
}

/// The log of a shard, from the journal records that were read so far.
#[derive(Default)]
pub(super) struct Log {
    /// The index before the first entry, if a `RESET` record says that the log starts there.
    base: Option<Index>,
    /// The index at which the log ends so far. 0 if no record of the shard was read yet.
    last: Index,
    /// If the log contains the last entry that the snapshot covers: the term of this entry. If the
    /// replica record names another term for it, the snapshot has replaced this log.
    snapshot_term: Option<Term>,
    /// The entries up to the snapshot: each of their terms, with the index of its first entry.
    kept_terms: Vec<(Index, Term)>,
    /// The entries after the snapshot.
    pub(super) entries: Vec<Entry>,
}

impl Log {
    /// Adds the next entry, or returns a description of the error.
    fn push(&mut self, entry: Entry, snapshot: Index) -> Result<(), alloc::string::String> {
        let Entry { shard, index, term, kind, .. } = entry;
        if kind == RESET {
            *self = Self { base: Some(index), last: index, ..Self::default() };
            self.snapshot_term = (index == snapshot).then_some(term);
            return Ok(());
        }
        let previous = if self.last > 0 { Some(self.last) } else { self.base };
        if index == 0 || previous.is_some_and(|previous| index - 1 > previous) {
            return Err(format!(
                "the log of shard {} has a gap: entry {index} follows entry {}",
                shard.0,
                previous.unwrap_or(0)
            ));
        }
        if self.last == 0 && self.base.is_none() || index <= snapshot {
            self.entries.clear();
        } else if let Some(first) = self.entries.first().map(|entry| entry.index) {
            // As in Raft after a conflict, the new entry replaces all entries of the shard from its
            // index on.
            self.entries.truncate(usize::try_from(index.saturating_sub(first)).unwrap_or(usize::MAX));
        }
        let last_term = self.entries.last().map(|entry| entry.term).or(self.snapshot_term);
        if index > snapshot && last_term.is_some_and(|last_term| last_term > term) {
            return Err(format!(
                "entry {index} of shard {} has a lower term than the entry before it",
                shard.0
            ));
        }
        self.last = index;
        if index <= snapshot {
            self.snapshot_term = (index == snapshot).then_some(term);
            self.kept_terms.truncate(self.kept_terms.partition_point(|(first, _)| *first < index));
            if self.kept_terms.last().is_none_or(|(_, last)| *last != term) {
                self.kept_terms.push((index, term));
            }
        } else {
            self.entries.push(entry);
        }
        Ok(())
    }
}

/// Reads the records of one data directory. `identity` is the identity of this directory: records
/// are valid only in the directory where they were written.
#[derive(Clone, Copy)]
pub(super) struct Source {
    pub(super) identity: Identity,
    /// True if a record is valid only in the segment and at the offset where it was written. It is
    /// false only if a simulator test injects the bug "a recycled record is accepted".
    pub(super) check_place: bool,
}

impl Source {
    fn record(self, number: u64, bytes: &Bytes, offset: u64) -> Option<Record> {
        Record::read(bytes, Place { identity: self.identity, segment: number, offset }, self.check_place)
    }

    pub(super) fn marker(self, number: u64, bytes: &Bytes, offset: u64) -> Option<(Kind, Marker)> {
        // All markers (the records that are not log entries) have the same length. This cheap
        // comparison avoids a checksum over an arbitrary length at each sector, so the time of a
        // search is linear.
        let at = usize::try_from(offset).ok()?;
        if bytes.get(at..at + 4)? != 32u32.to_le_bytes() {
            return None;
        }
        let record = self.record(number, bytes, offset)?;
        let marker = Marker::from_wire(record.body).ok().filter(|_| record.kind != Kind::Entry)?;
        Some((record.kind, marker))
    }

    /// If a newer release has written a record after the readable ones, returns the offset of this
    /// record. `end` is the end of the readable records.
    fn newer(self, number: u64, bytes: &Bytes, end: u64) -> Option<u64> {
        let at = [end, end.next_multiple_of(SECTOR), end.next_multiple_of(BLOCK)];
        let place = |offset| Place { identity: self.identity, segment: number, offset };
        at.into_iter().find(|&offset| is_newer(bytes, place(offset)))
    }

    /// Returns true if the first record of the segment is readable. If not, the segment was never
    /// used or is damaged.
    pub(super) fn is_begun(self, number: u64, bytes: &Bytes) -> bool {
        self.marker(number, bytes, 0).is_some_and(|(kind, _)| kind == Kind::Segment)
    }

    /// Searches for a marker, a record that says how far the journal was synced, after the offset
    /// `from`. Returns the offset of the first marker which says that the journal was synced beyond
    /// `position` (segment and offset). If there is one, synced records before it are lost.
    fn find_later_marker(self, number: u64, bytes: &Bytes, from: u64, position: (u64, u64)) -> Option<u64> {
        let mut offset = (from + 1).next_multiple_of(SECTOR);
        while offset + MARKER <= bytes.len() as u64 {
            let found = self.marker(number, bytes, offset);
            if found.is_some_and(|(_, marker)| (marker.synced_segment, marker.synced_offset) > position) {
                return Some(offset);
            }
            offset += SECTOR;
        }
        None
    }

    /// Reads the records of a segment in order, and calls `visit` with each log entry and its
    /// offset.
    pub(super) fn scan(self, number: u64, bytes: &Bytes, visit: &mut dyn FnMut(u64, Record)) -> SegmentEnd {
        self.scan_from(number, bytes, MARKER, visit)
    }

    /// Like `scan`, but begins after the marker that ends at the offset `end`.
    pub(super) fn scan_from(
        self,
        number: u64,
        bytes: &Bytes,
        mut end: u64,
        visit: &mut dyn FnMut(u64, Record),
    ) -> SegmentEnd {
        loop {
            if let Some(record) = self.record(number, bytes, end).filter(|record| record.kind == Kind::Entry)
            {
                let at = end;
                end += record.size() as u64;
                visit(at, record);
                continue;
            }
            let next =
                [end.next_multiple_of(SECTOR), end.next_multiple_of(BLOCK)].into_iter().find_map(|offset| {
                    let (kind, marker) = self.marker(number, bytes, offset)?;
                    let follows = (marker.previous_segment, marker.previous_end) == (number, end);
                    (follows && kind != Kind::Segment).then_some((offset, kind))
                });
            match next {
                Some((offset, Kind::Seal)) => return SegmentEnd { end: offset + MARKER, sealed: true },
                Some((offset, _)) => end = offset + MARKER,
                None => return SegmentEnd { end, sealed: false },
            }
        }
    }
}

/// The place of a log entry in the journal.
#[derive(Debug, Clone, Copy)]
pub struct EntryPlace {
    pub(super) identity: Identity,
    pub(super) segment: u64,
    /// If the segment is still open: the end of its last record. Later writes come after it.
    pub open_end: Option<u64>,
    pub(super) shard: ShardId,
    pub(super) index: Index,
}

impl EntryPlace {
    /// Returns the segment file that contains the entry.
    #[must_use]
    pub fn file(&self) -> File {
        File::Segment(self.segment)
    }

    /// Reads the entry and those that follow it in the same segment. The result is empty if the
    /// segment is damaged.
    #[must_use]
    pub fn read(&self, segment: &Bytes) -> Vec<Entry> {
        let mut entries: Vec<Entry> = Vec::new();
        let source = Source { identity: self.identity, check_place: true };
        source.scan(self.segment, segment, &mut |_, record| {
            let Record { shard, subkind: kind, term, index, body: data, .. } = record;
            if shard != self.shard || index < self.index {
                return;
            }
            // As in Raft after a conflict, the new entry replaces all entries of the shard from its
            // index on.
            entries.truncate(usize::try_from(index - self.index).unwrap_or(usize::MAX));
            if kind != RESET && index == self.index + entries.len() as u64 {
                entries.push(Entry { shard, term, index, kind, data });
            }
        });
        entries
    }
}

/// Reads the segments of the journal in order, and collects the log of each shard.
pub(super) struct Reader<'a> {
    source: Source,
    /// According to the manifest: the first segment that must exist, and the last one that has
    /// existed.
    known_segments: (u64, u64),
    /// The segment and offset up to which the journal was synced, according to the manifest.
    synced: (u64, u64),
    /// The size of the smallest possible segment in bytes.
    segment_size_min: u64,
    records: BTreeMap<ShardId, &'a ReplicaRecord>,
    since: BTreeMap<ShardId, (u64, u64)>,
    pub(super) logs: BTreeMap<ShardId, Log>,
    /// The first error in the log of each damaged shard.
    pub(super) damaged_logs: BTreeMap<ShardId, Damage>,
    pub(super) pins: Pins,
    /// The segment and offset of a record that a newer release has written. If there is one, the
    /// node refuses to start.
    pub(super) newer: Option<(u64, u64)>,
}

/// Where the readable records of a segment end.
pub(super) struct SegmentEnd {
    pub(super) end: u64,
    pub(super) sealed: bool,
}

impl<'a> Reader<'a> {
    pub(super) fn new(hard: &'a HardFile, segment_size_min: u64, check_place: bool) -> Self {
        Self {
            source: Source { identity: hard.meta.identity, check_place },
            known_segments: hard.segments,
            synced: hard.synced,
            segment_size_min,
            records: hard.records.iter().map(|(shard, record)| (*shard, record)).collect(),
            since: hard.since.iter().copied().collect(),
            logs: BTreeMap::new(),
            damaged_logs: BTreeMap::new(),
            pins: Pins::default(),
            newer: None,
        }
    }

    /// Reads all segments from the first one that must exist.
    pub(super) fn segments(&mut self, segments: &BTreeMap<u64, Bytes>) -> Result<LastSegment, Damage> {
        let (source, (first, newest)) = (self.source, self.known_segments);
        let mut last = LastSegment::none();
        for (&number, bytes) in segments.range(first..) {
            let file = File::Segment(number);
            let header = source.marker(number, bytes, 0).filter(|(kind, _)| *kind == Kind::Segment);
            let Some((_, header)) = header else {
                self.note_newer(number, bytes, 0);
                if let Some(offset) = source.find_later_marker(number, bytes, 0, (number, 0)) {
                    let what = "the first record is unreadable, and offset";
                    return damage(file, 0, format!("{what} {offset} proves that it was synced"));
                }
                // No marker (a record that says how far the journal was synced) shows that this
                // segment was ever used, so the reader skips the file. If it was used after all,
                // the header of the next segment does not match, which is reported as damage. Used
                // segments may follow, because a crash can undo the removal of an unused file.
                continue;
            };
            if number == first {
                last = LastSegment { number: header.previous_segment, end: header.previous_end, ..last };
            }
            if (header.previous_segment, header.previous_end) != (last.number, last.end) || !last.sealed {
                let (previous, end) = (header.previous_segment, header.previous_end);
                if previous > last.number && !segments.contains_key(&previous) {
                    let what = format!("the file is missing, and segment {number} proves that it existed");
                    return damage(File::Segment(previous), 0, what);
                }
                let (read, number) = (last.end, last.number);
                let what = format!(
                    "the segment follows offset {end} of segment {previous}, but segment {number} is readable up to offset {read} and is {}sealed there",
                    if last.sealed { "" } else { "not " }
                );
                return damage(file, 0, what);
            }
            self.pins.open(number);
            let SegmentEnd { end, sealed } =
                source.scan(number, bytes, &mut |at, record| self.replay(number, at, record));
            if !sealed {
                self.note_newer(number, bytes, end);
            }
            if !sealed && let Some(offset) = source.find_later_marker(number, bytes, end, (number, end)) {
                let what = "synced records are unreadable; the record at offset";
                return damage(file, end, format!("{what} {offset} proves that they existed"));
            }
            last = LastSegment { number, size: bytes.len() as u64, end, sealed };
            if number == first || first == 0 {
                // This is the first segment in use. None of the segments after it may be missing.
                self.known_segments.0 = number;
            }
        }
        self.check_named_segments(segments, first, newest, &last)?;
        self.check_not_truncated(&last)?;
        Ok(last)
    }

    fn note_newer(&mut self, number: u64, bytes: &Bytes, end: u64) {
        self.newer = self.newer.or(self.source.newer(number, bytes, end).map(|offset| (number, offset)));
    }

    /// Checks that the segments in the manifest were read.
    fn check_named_segments(
        &self,
        segments: &BTreeMap<u64, Bytes>,
        first: u64,
        newest: u64,
        last: &LastSegment,
    ) -> Result<(), Damage> {
        for number in [first, newest] {
            if number > 0 && !segments.contains_key(&number) {
                return damage(File::Segment(number), 0, "the file is missing");
            }
        }
        if last.number < newest {
            return damage(File::Segment(newest), 0, "the first record is unreadable");
        }
        Ok(())
    }

    /// Checks that the last segment is not truncated. An interrupted write at its end is not an
    /// error: such a write does not make the file shorter, and its data was never synced.
    fn check_not_truncated(&self, last: &LastSegment) -> Result<(), Damage> {
        let LastSegment { number, size, end, sealed } = *last;
        if !sealed && size < self.segment_size_min {
            let what = format!(
                "the file is truncated: it has {size} bytes, but a segment has at least {}",
                self.segment_size_min
            );
            return damage(File::Segment(number), size, what);
        }
        if (number, end) < self.synced {
            let (segment, offset) = self.synced;
            let what = format!(
                "synced records are unreadable; hardstate proves that they existed, up to offset {offset} of segment {segment}"
            );
            return damage(File::Segment(number), end, what);
        }
        Ok(())
    }

    fn replay(&mut self, number: u64, offset: u64, entry: Record) {
        let Record { shard, subkind: kind, term, index, body: data, .. } = entry;
        if self.since.get(&shard).is_some_and(|&since| (number, offset) < since) {
            return;
        }
        let record = self.records.get(&shard);
        let result = if record.is_none_or(|record| record.hard.term < term) && self.source.check_place {
            Err((File::Manifest, 0, format!("the file is older than the log of shard {}", shard.0)))
        } else if record.is_some_and(|record| !record.is_held()) {
            Err((
                File::Manifest,
                0,
                format!("the file names no replica of shard {}, but the journal has its log", shard.0),
            ))
        } else {
            let snapshot = record.map_or(0, |record| record.snapshot.0);
            let log = self.logs.entry(shard).or_default();
            log.push(Entry { shard, term, index, kind, data }, snapshot)
                .map(|()| self.pins.note(number, shard, index, kind))
                .map_err(|what| (File::Segment(number), offset, what))
        };
        if let Err((file, offset, what)) = result {
            self.damaged_logs.entry(shard).or_insert(Damage { file, offset, what });
        }
    }

    /// Returns `Recovered::kept_terms`. Entries count only if they lead to the last one of the
    /// snapshot, because otherwise they may never have been committed.
    pub(super) fn kept_terms(&self) -> BTreeMap<ShardId, Vec<(Index, Term)>> {
        let leads_to_snapshot = |(shard, log): &(&ShardId, &Log)| {
            let snapshot_term = self.records.get(shard).map(|record| record.snapshot.1);
            !log.kept_terms.is_empty() && log.snapshot_term == snapshot_term
        };
        self.logs
            .iter()
            .filter(leads_to_snapshot)
            .map(|(shard, log)| (*shard, log.kept_terms.clone()))
            .collect()
    }

    /// Returns the log entries that follow the snapshots. Also returns the shards whose logs
    /// contradict their snapshots. The snapshot of such a shard came from the leader and has
    /// replaced the log, so the entries in the journal must be ignored.
    pub(super) fn finish(&mut self) -> (BTreeMap<ShardId, Vec<Entry>>, Vec<ShardId>) {
        let (mut logs, mut void) = (BTreeMap::new(), Vec::new());
        for (shard, log) in core::mem::take(&mut self.logs) {
            let (snapshot, term) = self.records.get(&shard).map_or((0, 0), |record| record.snapshot);
            if snapshot > 0 && log.snapshot_term.is_some_and(|log_term| log_term != term) {
                void.push(shard);
                continue;
            }
            let first = log.entries.first().map(|first| first.index).or(log.base.map(|base| base + 1));
            if let Some(first) = first.filter(|&first| first > snapshot + 1) {
                let what = format!(
                    "the log of shard {} begins with entry {first}, but its snapshot ends with entry {snapshot}",
                    shard.0
                );
                let file = File::Segment(self.known_segments.0);
                self.damaged_logs.entry(shard).or_insert(Damage { file, offset: 0, what });
            }
            if !log.entries.is_empty() {
                logs.insert(shard, log.entries);
            }
        }
        (logs, void)
    }
}
