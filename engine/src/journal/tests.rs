//! Tests the journal on a simulated disk. The disk loses unsynced data in a crash, and some tests
//! damage its bytes.

mod damage;
mod replica_records;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::id::{Boot, ClusterId, Identity, Index, NodeId, Replica, ShardId};
use quorate_protocol::members::MemberList;
use quorate_protocol::wire::Wire;

use super::record::{ALIGN, Kind, Place, Record};
use super::segment::{BLOCK_BYTES, MARKER};
use super::writer::record_of;
use super::*;
use crate::snapshot;

/// Segments are small, so that the journal often opens a new one.
const SEGMENT_BYTES: u64 = 32 << 10;

/// A simulated disk. `live` contains the bytes that the node reads, and `durable` the synced ones.
/// A crash keeps a random part of the unsynced sectors, and destroys some blocks around them.
#[derive(Clone, Default)]
struct Disk {
    live: BTreeMap<File, Vec<u8>>,
    durable: BTreeMap<File, Vec<u8>>,
    /// The blocks that were written since the last sync of their file.
    written: BTreeSet<(File, usize)>,
    seed: u64,
}

impl Disk {
    fn random(&mut self, n: u64) -> u64 {
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.seed >> 33) % n
    }

    /// Performs file operations on the disk. To simulate a crash, a test passes only the first
    /// operations of a plan and then calls `crash`.
    fn perform(&mut self, ios: &[Io]) {
        for io in ios {
            match io {
                Io::Create { file, size } => {
                    // The new file begins as a copy of an old segment, as if the server had
                    // recycled the file. The journal must ignore the old records in it.
                    let mut bytes = self.live.values().next_back().cloned().unwrap_or_default();
                    bytes.resize(usize::try_from(*size).unwrap(), 0);
                    self.live.insert(*file, bytes);
                }
                Io::Write { file, offset, bytes } => {
                    let live = self.live.entry(*file).or_default();
                    let at = usize::try_from(*offset).unwrap();
                    live.resize(live.len().max(at + bytes.len()), 0);
                    live[at..at + bytes.len()].copy_from_slice(bytes);
                    let blocks = at / BLOCK_BYTES..(at + bytes.len()).div_ceil(BLOCK_BYTES);
                    self.written.extend(blocks.map(|block| (*file, block)));
                }
                Io::Sync { file } => {
                    self.written.retain(|(other, _)| other != file);
                    self.durable.insert(*file, self.live[file].clone());
                }
                Io::Remove { file } => {
                    self.live.remove(file);
                    self.durable.remove(file);
                }
            }
        }
    }

    fn crash(&mut self) {
        for (file, live) in self.live.clone() {
            let mut kept = self.durable.get(&file).cloned().unwrap_or_default();
            if kept.is_empty() && self.random(2) == 0 {
                self.durable.remove(&file);
                continue;
            }
            kept.resize(live.len(), 0);
            for at in (0..live.len()).step_by(512) {
                let end = (at + 512).min(live.len());
                if kept[at..end] != live[at..end] && self.random(2) == 0 {
                    let torn = at + usize::try_from(self.random(512)).unwrap();
                    let end = if self.random(4) == 0 { torn.min(end) } else { end };
                    kept[at..end].copy_from_slice(&live[at..end]);
                }
            }
            self.durable.insert(file, kept);
        }
        for (file, block) in core::mem::take(&mut self.written) {
            if self.random(3) == 0
                && let Some(bytes) = self.durable.get_mut(&file)
            {
                for byte in bytes.iter_mut().skip(block * BLOCK_BYTES).take(BLOCK_BYTES) {
                    *byte = 0xa5;
                }
            }
        }
        self.live = self.durable.clone();
    }

    fn contents(&self) -> Contents {
        let file = |file| self.live.get(&file).map(|bytes| Bytes::copy_from_slice(bytes));
        let segments = self.live.iter().filter_map(|(file, bytes)| match file {
            File::Segment(number) => Some((*number, Bytes::copy_from_slice(bytes))),
            _ => None,
        });
        let snapshots = self.live.iter().filter_map(|(file, bytes)| match file {
            File::Snapshot(shard, index) => Some(((*shard, *index), Bytes::copy_from_slice(bytes))),
            _ => None,
        });
        Contents {
            meta: file(File::Meta),
            hard: file(File::Manifest),
            members: file(File::Members),
            segments: segments.collect(),
            snapshots: snapshots.collect(),
            messages: BTreeMap::new(),
        }
    }

    /// Writes a snapshot as the engine does, before a replica record names it.
    fn snapshot(&mut self, shard: ShardId, index: Index) {
        let file = File::Snapshot(shard, index);
        let bytes = snapshot_bytes(shard, index).into();
        self.perform(&[
            Io::Create { file, size: 0 },
            Io::Write { file, offset: 0, bytes },
            Io::Sync { file },
        ]);
    }

    fn has(&self, file: File) -> bool {
        self.live.contains_key(&file)
    }

    fn start(&mut self) -> Result<(Recovered, Journal), Refusal> {
        let (recovered, mut journal, ios) = recover(&self.contents(), &Options::new(SEGMENT_BYTES))?;
        self.perform(&ios);
        journal.done();
        Ok((recovered, journal))
    }

    fn founded(seed: u64) -> Self {
        let mut disk = Self { seed, ..Self::default() };
        let mut ios = Vec::new();
        found(&meta(), 0, &mut ios);
        disk.perform(&ios);
        disk
    }
}

/// Returns a snapshot file with valid checksums. Its table rows are meaningless, because the
/// journal does not decode them.
fn snapshot_bytes(shard: ShardId, index: Index) -> Vec<u8> {
    snapshot_of(snapshot::Header::new(shard, (index, 1), 0, Configuration::default()))
}

/// Returns a snapshot file with this header, valid checksums and meaningless table rows.
fn snapshot_of(header: snapshot::Header) -> Vec<u8> {
    let (shard, index) = (header.shard, header.index);
    let mut out = Vec::new();
    for (kind, payload) in [(1, header.to_wire()), (2, vec![7; 700].into()), (3, vec![0; 16].into())] {
        let place = [&shard.0.to_le_bytes()[..], &index.to_le_bytes(), &(out.len() as u64).to_le_bytes()];
        let crc = crc32fast::hash(&[&[kind][..], &payload, &place.concat()].concat());
        out.extend_from_slice(&u32::try_from(payload.len()).unwrap().to_le_bytes());
        out.extend_from_slice(&crc.to_le_bytes());
        out.push(kind);
        out.extend_from_slice(&payload);
    }
    out
}

fn meta() -> Meta {
    Meta {
        cluster: ClusterId(5),
        node: NodeId(2),
        identity: Identity(77),
        boot: Boot(0),
        shards: 16,
        founders: vec![(NodeId(1), "a:1".into()), (NodeId(2), "b:2".into())],
    }
}

/// Creates batches of changes like those of a node: entries of a few shards with occasional
/// conflicts, replica records before entries, and snapshots of committed entries.
#[derive(Clone, Default)]
struct Writer {
    seq: u64,
    /// The complete log of each shard from index 1, including the entries that a snapshot has
    /// replaced.
    logs: BTreeMap<ShardId, Vec<Entry>>,
    rows: BTreeMap<ShardId, ReplicaRecord>,
}

impl Writer {
    fn batch(&mut self, disk: &mut Disk) -> Persist {
        self.seq += 1;
        let mut persist = Persist { seq: self.seq, ..Persist::default() };
        for shard in 0..3 {
            self.compact(ShardId(shard), disk, &mut persist);
        }
        for _ in 0..disk.random(4) {
            let shard = ShardId(u16::try_from(disk.random(3)).unwrap());
            let row = self.rows.entry(shard).or_default();
            row.standing = Standing::Whole;
            let hard = &mut row.hard;
            let log = self.logs.entry(shard).or_default();
            if disk.random(5) == 0 || hard.term == 0 {
                hard.term += 1;
                hard.vote.node = NodeId(1 + disk.random(3));
                let cut = log.len().saturating_sub(usize::try_from(disk.random(3)).unwrap());
                log.truncate(cut.max(usize::try_from(row.snapshot.0).unwrap()));
                persist.records.push((shard, row.clone()));
            }
            let size = [10, 600, 3000, 20_000][usize::try_from(disk.random(40) / 13).unwrap()];
            let data = vec![u8::try_from(self.seq % 251).unwrap(); size];
            let entry =
                Entry { shard, term: row.hard.term, index: log.len() as u64 + 1, kind: 0, data: data.into() };
            log.push(entry.clone());
            persist.entries.push(entry);
        }
        persist
    }

    fn compact(&mut self, shard: ShardId, disk: &mut Disk, persist: &mut Persist) {
        let Some(log) = self.logs.get(&shard).filter(|log| log.len() > 4) else { return };
        let (index, row) = (log.len() as u64 - 3, self.rows.get_mut(&shard).unwrap());
        if disk.random(6) > 0 || row.snapshot.0 >= index {
            return;
        }
        row.snapshot = (index, log[usize::try_from(index - 1).unwrap()].term);
        disk.snapshot(shard, index);
        persist.records.push((shard, row.clone()));
    }

    /// Called after a restart. Replaces the logs by those that the node has recovered, so that the
    /// next batches continue them.
    fn adopt(&mut self, recovered: Recovered) {
        for (shard, log) in &mut self.logs {
            let snapshot = recovered.records.get(shard).map_or(0, |row| row.snapshot.0);
            log.truncate(usize::try_from(snapshot).unwrap());
            log.extend(recovered.entries.get(shard).into_iter().flatten().cloned());
        }
        self.logs.retain(|_, log| !log.is_empty());
        self.rows = recovered.records;
    }
}

/// Checks that a start has recovered all synced data. If the last batch was interrupted, the node
/// may also have recovered a part of this batch.
fn check(recovered: &Recovered, durable: &Writer, after: &Writer, last: Option<&Persist>, context: &str) {
    let whole = last.is_none();
    assert_eq!(recovered.damage, [], "{context}");
    for shard in [0, 1, 2].map(ShardId) {
        let row = recovered.records.get(&shard);
        let written = |writer: &Writer| writer.rows.get(&shard) == row;
        assert!(written(after) || !whole && written(durable), "{context}: {shard:?} has {row:?}");
        let snapshot = usize::try_from(row.map_or(0, |row| row.snapshot.0)).unwrap();
        let found = recovered.entries.get(&shard).map_or(&[][..], |log| &log[..]);
        let full = |writer: &Writer| writer.logs.get(&shard).cloned().unwrap_or_default();
        let (old, new) = (full(durable), full(after));
        let kept = old.iter().zip(&new).take_while(|(old, new)| old == new).count();
        assert!(snapshot + found.len() >= kept, "{context}: a synced entry of {shard:?} is gone");
        if whole {
            assert_eq!(snapshot + found.len(), new.len(), "{context}: {shard:?}");
        }
        for (at, entry) in (snapshot..).zip(found) {
            assert_eq!(entry.index, at as u64 + 1);
            let late = last.is_some_and(|last| last.entries.contains(entry));
            let known = old[..kept].get(at) == Some(entry) || late || !whole && old.get(at) == Some(entry);
            assert!(
                known || whole && new.get(at) == Some(entry),
                "{context}: {shard:?} has another entry {}",
                entry.index
            );
        }
    }
}

#[test]
fn synced_data_is_recovered_after_any_crash() {
    let mut removed = 0;
    for seed in 0..150 {
        let mut disk = Disk::founded(seed);
        let mut writer = Writer::default();
        let (mut durable, mut last) = (writer.clone(), None);
        for boot in 1..=6 {
            let remains = Remains::read(&disk.contents()).unwrap();
            let (recovered, mut journal) =
                disk.start().unwrap_or_else(|d| panic!("seed {seed} boot {boot}: {d}"));
            for (shard, row) in &recovered.records {
                let log = recovered.entries.get(shard).cloned().unwrap_or_default();
                assert!(
                    remains.log_after(*shard, row.snapshot).entries == log,
                    "salvage differs: seed {seed}"
                );
            }
            assert_eq!(recovered.meta.boot, Boot(boot));
            check(&recovered, &durable, &writer, last.as_ref(), &format!("seed {seed} boot {boot}"));
            writer.adopt(recovered);
            for _ in 0..disk.random(20) {
                let batches = [writer.batch(&mut disk), writer.batch(&mut disk)];
                let mut ios = Vec::new();
                journal.plan(&batches, &mut ios);
                removed +=
                    ios.iter().filter(|io| matches!(io, Io::Remove { file: File::Segment(_) })).count();
                disk.perform(&ios);
                journal.done();
                if disk.random(3) == 0 {
                    let mut ios = Vec::new();
                    journal.idle(&mut ios);
                    disk.perform(&ios);
                    journal.done();
                }
            }
            durable = writer.clone();
            // Interrupts the last commit after a random number of its file operations.
            let mut ios = Vec::new();
            let batch = writer.batch(&mut disk);
            journal.plan(core::slice::from_ref(&batch), &mut ios);
            let part = usize::try_from(disk.random(ios.len() as u64 + 1)).unwrap();
            last = (part < ios.len()).then_some(batch);
            disk.perform(&ios[..part]);
            disk.crash();
        }
    }
    assert!(removed > 100, "too few segments are removed: {removed}");
}

#[test]
fn a_record_is_valid_only_where_it_was_written() {
    let entry = Entry { shard: ShardId(1), term: 1, index: 1, kind: 0, data: "body".into() };
    let here = Place { identity: Identity(1), segment: 2, offset: 0 };
    let mut bytes = Vec::new();
    record_of(&entry).put(here, &mut bytes);
    let mut twice = bytes.clone();
    twice.extend_from_slice(&bytes);
    let bytes = Bytes::from(twice);
    assert!(Record::read(&bytes, here, true).is_some());
    for other in [
        Place { identity: Identity(2), ..here },
        Place { segment: 3, ..here },
        Place { offset: bytes.len() as u64 / 2, ..here },
    ] {
        assert!(Record::read(&bytes, other, true).is_none(), "{other:?}");
    }
    for cut in 0..bytes.len() / 2 - ALIGN {
        assert!(Record::read(&bytes.slice(..cut), here, true).is_none(), "cut at {cut}");
    }
}

fn row(term: u64, vote: u64) -> ReplicaRecord {
    let vote = Replica { node: NodeId(vote), incarnation: 0 };
    ReplicaRecord { hard: HardState { term, vote }, standing: Standing::Whole, ..ReplicaRecord::default() }
}

fn vote(term: u64, vote: u64) -> Persist {
    let rows = vec![(ShardId(0), row(term, vote))];
    Persist { seq: 1, records: rows, ..Persist::default() }
}

fn plan(journal: &mut Journal, batch: Persist) -> Vec<Io> {
    let mut ios = Vec::new();
    journal.plan(&[batch], &mut ios);
    ios
}

/// Returns a disk on which a commit was interrupted: the commits `before` are complete, but only
/// the first `steps` file operations of `cut` were performed.
fn cut_vote(before: &[Persist], cut: Persist, steps: usize) -> Disk {
    let mut disk = Disk::founded(1);
    let (_, mut journal) = disk.start().unwrap();
    for batch in before {
        disk.perform(&plan(&mut journal, batch.clone()));
        journal.done();
    }
    disk.perform(&plan(&mut journal, cut)[..steps]);
    disk
}

#[test]
fn a_vote_that_a_start_relied_on_survives_the_next_torn_write() {
    // The vote changes, and a crash follows when the first copy of the manifest is synced and the
    // second is not. The test runs with and without an earlier vote.
    for before in [vec![vote(4, 2)], vec![]] {
        let mut disk = cut_vote(&before, vote(5, 3), 2);
        let (recovered, mut journal) = disk.start().unwrap();
        let relied_on = recovered.records[&ShardId(0)].clone();
        assert_eq!(relied_on, row(5, 3));
        // The node has recovered the vote, so it can send the same vote again without a write. Then
        // its next write is interrupted. After that, the node must still know the vote.
        let ios = plan(&mut journal, vote(6, 1));
        let Io::Write { file, offset, bytes } = &ios[0] else { panic!("a vote is written first") };
        disk.perform(&[Io::Write { file: *file, offset: *offset, bytes: bytes.slice(..24) }]);
        let (recovered, _) = disk.start().unwrap();
        assert_eq!(recovered.records.get(&ShardId(0)), Some(&relied_on), "after {before:?}");
    }
}

#[test]
fn a_crash_during_a_repair_leaves_one_valid_copy() {
    for seed in 0..400 {
        // The process was killed when the first copy of the manifest was written, but not synced.
        // The next process can read this copy, because it is still in the memory of the operating
        // system.
        let mut disk = cut_vote(&[vote(4, 2)], vote(5, 3), 1);
        disk.seed = seed;
        let (_, _, ios) = recover(&disk.contents(), &Options::new(SEGMENT_BYTES)).unwrap();
        let steps = usize::try_from(disk.random(ios.len() as u64 + 1)).unwrap();
        disk.perform(&ios[..steps]);
        disk.crash();
        let (recovered, _) =
            disk.start().unwrap_or_else(|damage| panic!("seed {seed}, {steps} steps: {damage}"));
        assert!(recovered.records[&ShardId(0)].hard.term >= 4);
    }
}

#[test]
fn a_start_never_overwrites_the_only_valid_copy() {
    for (file, offset) in [
        (File::Meta, 0),
        (File::Meta, double_buffered_file::COPY),
        (File::Manifest, 0),
        (File::Manifest, double_buffered_file::COPY),
    ] {
        let mut disk = cut_vote(&[vote(4, 2)], vote(5, 3), 0);
        disk.live.get_mut(&file).unwrap()[usize::try_from(offset).unwrap() + 30] ^= 1;
        let (expected, _, ios) = recover(&disk.contents(), &Options::new(SEGMENT_BYTES)).unwrap();
        for (steps, io) in ios.iter().enumerate() {
            let mut torn = disk.clone();
            torn.perform(&ios[..steps]);
            if let Io::Write { file, offset, bytes } = io {
                torn.perform(&[Io::Write { file: *file, offset: *offset, bytes: bytes.slice(..24) }]);
            }
            let (recovered, _) =
                torn.start().unwrap_or_else(|damage| panic!("{file:?} at {offset}, {steps} steps: {damage}"));
            assert_eq!(recovered.records, expected.records);
            assert!(recovered.meta.boot >= expected.meta.boot);
        }
    }
}

fn entry(index: u64) -> Persist {
    let data = vec![1; 1000].into();
    let entry = Entry { shard: ShardId(0), term: 1, index, kind: 0, data };
    Persist { seq: index, entries: vec![entry], ..Persist::default() }
}

/// Writes one commit for each pair of index and term.
fn disk_with_log(log: &[(Index, u64)]) -> (Disk, Journal) {
    let mut disk = Disk::founded(1);
    let (_, mut journal) = disk.start().unwrap();
    disk.perform(&plan(&mut journal, vote(9, 1)));
    for &(index, term) in log {
        let mut batch = entry(index);
        batch.entries[0].term = term;
        disk.perform(&plan(&mut journal, batch));
        journal.done();
    }
    (disk, journal)
}

#[test]
fn a_start_writes_no_block_with_commits_that_an_earlier_release_has_packed() {
    let (mut disk, journal) = disk_with_log(&[(1, 1)]);
    let (offset, mut bytes) = (journal.end.next_multiple_of(SECTOR), Vec::new());
    journal.put_marker(Kind::Batch, offset, &mut bytes);
    record_of(&entry(2).entries[0]).put(journal.place(offset + MARKER), &mut bytes);
    disk.perform(&[Io::Write { file: File::Segment(1), offset, bytes: bytes.into() }]);
    let (.., ios) = recover(&disk.contents(), &Options::new(SEGMENT_BYTES)).unwrap();
    let seals = ios.iter().filter_map(|io| match io {
        Io::Write { file: File::Segment(1), offset, bytes } => Some((*offset, bytes.len())),
        _ => None,
    });
    assert_eq!(seals.collect::<Vec<_>>(), [(2 * BLOCK, BLOCK_BYTES)]);
    for _ in 0..2 {
        assert_eq!(disk.start().unwrap().0.entries[&ShardId(0)].len(), 2);
    }
}

#[test]
fn salvage_continues_after_damage_only_within_one_term() {
    // The second commit is damaged. In the last case it had replaced the first one.
    for (log, snapshot, expected) in [
        ([(1, 1), (2, 1), (3, 1)], (0, 0), (1, 3)),
        ([(1, 1), (2, 1), (3, 1)], (2, 1), (3, 0)),
        ([(1, 1), (1, 2), (2, 2)], (0, 0), (1, 2)),
    ] {
        let (mut disk, _) = disk_with_log(&log);
        disk.live.get_mut(&File::Segment(1)).unwrap()[2 * BLOCK_BYTES + 200] ^= 1;
        let found = Remains::read(&disk.contents()).unwrap().log_after(ShardId(0), snapshot);
        assert_eq!((found.entries.last().unwrap().index, found.unreachable), expected, "{log:?}");
    }
}

#[test]
fn a_start_marks_only_synced_data_as_synced() {
    for seed in 0..400 {
        let mut disk = Disk::founded(seed);
        let (_, mut journal) = disk.start().unwrap();
        for batch in [vote(1, 1), entry(1)] {
            disk.perform(&plan(&mut journal, batch));
            journal.done();
        }
        // The process was killed when the entry was written, but not synced. The next process can
        // read the entry, because it is still in the memory of the operating system. Then a power
        // failure interrupts the start of this process.
        disk.perform(&plan(&mut journal, entry(2))[..1]);
        let (recovered, _, ios) = recover(&disk.contents(), &Options::new(SEGMENT_BYTES)).unwrap();
        assert_eq!(recovered.entries[&ShardId(0)].len(), 2);
        let steps = usize::try_from(disk.random(ios.len() as u64 + 1)).unwrap();
        disk.perform(&ios[..steps]);
        disk.crash();
        let (recovered, _) =
            disk.start().unwrap_or_else(|damage| panic!("seed {seed}, {steps} steps: {damage}"));
        assert!(!recovered.entries[&ShardId(0)].is_empty());
    }
}

#[test]
fn an_unused_segment_may_reappear_after_its_removal() {
    let mut disk = Disk::founded(5);
    let (_, mut journal) = disk.start().unwrap();
    disk.perform(&plan(&mut journal, vote(1, 1)));
    disk.perform(&plan(&mut journal, entry(1)));
    // Segment 2 was created, but the node crashed before it wrote the first record. The next start
    // removes the file and continues in the third segment, but the removal does not reach the disk.
    let unused = vec![0; 4096];
    disk.live.insert(File::Segment(2), unused.clone());
    let (expected, mut journal) = disk.start().unwrap();
    assert!(!disk.live.contains_key(&File::Segment(2)) && disk.live.contains_key(&File::Segment(3)));
    disk.live.insert(File::Segment(2), unused);
    let mut back = disk.clone();
    let (recovered, _) = back.start().unwrap();
    assert_eq!(recovered.entries, expected.entries);
    assert!(!back.live.contains_key(&File::Segment(2)), "the unused segment is removed again");

    // If the first record of a used segment is lost, a later record in the same segment or in the
    // next one reveals this.
    disk.perform(&plan(&mut journal, entry(2)));
    disk.perform(&plan(&mut journal, entry(3)));
    let mut within = disk.clone();
    within.live.get_mut(&File::Segment(3)).unwrap()[20] ^= 1;
    let mut behind = disk.clone();
    behind.start().unwrap();
    behind.live.get_mut(&File::Segment(3)).unwrap().fill(0);
    for (mut disk, expected) in
        [(within, "3.seg is damaged at offset 0"), (behind, "4.seg is damaged at offset 0")]
    {
        let (recovered, _) = disk.start().unwrap();
        let text = recovered.damage[0].to_string();
        assert!(text.contains(expected), "{expected}: {text}");
        assert_eq!(lost(&recovered), [ShardId(0)]);
    }
}

fn list(version: u64) -> Persist {
    let members = MemberList { version, ..MemberList::default() };
    Persist { seq: version, members: Some(members), ..Persist::default() }
}

#[test]
fn a_start_finds_the_newest_durable_member_list_and_does_without_a_damaged_one() {
    let version = |recovered: &Recovered| recovered.members.as_ref().map(|list| list.version);
    for seed in 0..100 {
        let mut disk = Disk::founded(seed);
        let (recovered, mut journal) = disk.start().unwrap();
        assert_eq!(version(&recovered), None);
        disk.perform(&plan(&mut journal, list(1)));
        journal.done();
        let ios = plan(&mut journal, list(2));
        let steps = usize::try_from(disk.random(ios.len() as u64 + 1)).unwrap();
        disk.perform(&ios[..steps]);
        disk.crash();
        let (recovered, mut journal) = disk.start().unwrap();
        let found = version(&recovered);
        assert!(found == Some(2) || (found == Some(1) && steps < ios.len()), "{found:?} after {steps} steps");
        disk.perform(&plan(&mut journal, list(3)));
        disk.live.get_mut(&File::Members).unwrap().fill(7);
        let (recovered, mut journal) = disk.start().unwrap();
        assert_eq!((version(&recovered), recovered.damage.as_slice()), (None, &[][..]));
        disk.perform(&plan(&mut journal, list(4)));
        assert_eq!(version(&disk.start().unwrap().0), Some(4));
    }
}

fn lost(recovered: &Recovered) -> Vec<ShardId> {
    let lost = recovered.records.iter().filter(|(_, row)| row.standing == Standing::Lost);
    lost.map(|(&shard, _)| shard).collect()
}
