//! Tests with damaged data directories: a start either recovers exactly what was written, or marks
//! the affected replica as lost.

use super::*;
use quorate_protocol::id::Identity;

/// Creates a small data directory with a snapshot. The node is restarted in the middle and at the
/// end, so that a later record proves that each commit was synced.
fn undamaged_directory() -> (Disk, Recovered) {
    let mut disk = Disk::founded(3);
    let mut writer = Writer::default();
    for _ in 0..2 {
        let (_, mut journal) = disk.start().unwrap();
        for _ in 0..6 {
            let mut ios = Vec::new();
            journal.plan(&[writer.batch(&mut disk)], &mut ios);
            journal.done();
            journal.idle(&mut ios);
            disk.perform(&ios);
            journal.done();
        }
    }
    disk.start().unwrap();
    let before = disk.clone();
    let (recovered, _) = disk.start().unwrap();
    assert!(
        recovered.snapshots.len() == 1 && recovered.entries.len() > 1,
        "the directory has all kinds of files"
    );
    (before, recovered)
}

/// Starts on a damaged directory. Checks that all replicas that are not lost are unchanged, and
/// that lost replicas stay lost. Returns the lost shards.
fn start_on_damage(mut disk: Disk, expected: &Recovered, context: &str) -> Vec<ShardId> {
    let (recovered, _) = disk.start().unwrap_or_else(|damage| panic!("{context}: {damage}"));
    assert_eq!(recovered.meta, expected.meta, "{context}");
    let lost = lost(&recovered);
    assert_eq!(lost.is_empty(), recovered.damage.is_empty(), "{context}: {:?}", recovered.damage);
    for shard in expected.records.keys().filter(|shard| !lost.contains(shard)) {
        assert_eq!(recovered.records[shard], expected.records[shard], "{context}");
        assert!(recovered.entries.get(shard) == expected.entries.get(shard), "{context}: {shard:?}");
        assert_eq!(recovered.snapshots.get(shard), expected.snapshots.get(shard), "{context}");
    }
    for shard in &lost {
        assert!(!recovered.entries.contains_key(shard) && !recovered.snapshots.contains_key(shard));
    }
    let (again, _) = disk.start().unwrap_or_else(|damage| panic!("{context}, again: {damage}"));
    assert_eq!((again.records, again.entries), (recovered.records, recovered.entries), "{context}");
    assert_eq!(again.damage, [], "{context}: the damage is reported only once");
    lost
}

#[test]
fn a_flipped_bit_is_harmless_or_loses_a_replica_and_never_changes_recovered_data() {
    let (disk, expected) = undamaged_directory();
    let (mut harmful, mut harmless) = (0, 0);
    for (file, bytes) in &disk.live {
        for at in 0..bytes.len() {
            // Test every byte of the records, but only some bytes of the unused space after them.
            if bytes[at..].iter().take(64).all(|&byte| byte == 0) && at % 37 != 0 {
                continue;
            }
            let mut flipped = disk.clone();
            flipped.live.get_mut(file).unwrap()[at] ^= 1 << (at % 8);
            let lost = start_on_damage(flipped, &expected, &format!("{file:?} byte {at}"));
            match file {
                File::Meta | File::Manifest | File::Members => {
                    assert_eq!(lost, [], "{file:?} has two copies: byte {at}")
                }
                File::Snapshot(shard, _) | File::Messages(shard, _) => {
                    assert!(lost.iter().all(|other| other == shard))
                }
                File::Segment(_) => assert!(lost.is_empty() || lost.len() == expected.records.len()),
            }
            if lost.is_empty() { harmless += 1 } else { harmful += 1 }
        }
    }
    assert!(harmful > 1000 && harmless > 1000, "both cases must occur: {harmful} and {harmless}");
}

#[test]
fn zeroed_and_torn_sectors_are_harmless_or_lose_a_replica() {
    let (disk, expected) = undamaged_directory();
    for (file, bytes) in &disk.live {
        for at in (0..bytes.len()).step_by(512) {
            for (what, byte) in [("zeroed", 0), ("torn", 0xa5)] {
                let mut spoiled = disk.clone();
                let live = spoiled.live.get_mut(file).unwrap();
                let from = if byte == 0 { at } else { at + 100 };
                let end = (at + 512).min(live.len());
                live.get_mut(from..end).unwrap_or_default().fill(byte);
                start_on_damage(spoiled, &expected, &format!("{file:?} {what} at {at}"));
            }
        }
        for keep in [0, 1, 511, 600, 4096, bytes.len() / 2, bytes.len().saturating_sub(1)] {
            let mut cut = disk.clone();
            cut.live.get_mut(file).unwrap().truncate(keep);
            start_on_damage(cut, &expected, &format!("{file:?} cut at {keep}"));
        }
    }
}

/// If the end of the open segment is cut off, the rest looks like a journal with an interrupted
/// write. But the size of a segment is known, and the manifest contains the number of the open
/// segment and the offset up to which it was synced. So a start detects the loss.
#[test]
fn a_truncated_zeroed_or_missing_open_segment_is_damage() {
    let mut disk = Disk::founded(3);
    let (_, mut journal) = disk.start().unwrap();
    let mut writer = Writer::default();
    let (mut proven, mut rolled) = (0, 0);
    for _ in 0..40 {
        let before = journal.segment;
        let mut ios = Vec::new();
        let batch = writer.batch(&mut disk);
        journal.plan(&[batch], &mut ios);
        disk.perform(&ios);
        journal.done();
        rolled += journal.segment - before;
        let copies = double_buffered_file::copies(&Bytes::copy_from_slice(&disk.live[&File::Manifest]));
        let (segment, end) = HardFile::from_wire(copies[0].contents.clone()).unwrap().synced;
        assert_eq!(segment, journal.segment, "the manifest knows the open segment");
        let file = File::Segment(segment);
        let (recovered, _) = disk.clone().start().unwrap();
        assert!(recovered.damage.is_empty());
        let spoil = |what: &str, change: &dyn Fn(&mut Disk)| {
            let mut spoiled = disk.clone();
            change(&mut spoiled);
            assert_ne!(spoiled.start().unwrap().0.damage, [], "segment {segment} {what}");
        };
        for at in (0..usize::try_from(end).unwrap()).step_by(512) {
            let change = |disk: &mut Disk| disk.live.get_mut(&file).unwrap()[at..].fill(0);
            spoil(&format!("zeroed from {at} on, synced up to {end}"), &change);
            proven += usize::from(at > 0);
        }
        // The file of a segment with a large record is longer than usual. The test does not know
        // its length, so it cuts only up to the end of the synced data.
        for keep in (0..usize::try_from(SEGMENT_BYTES.max(end)).unwrap()).step_by(500) {
            spoil(&format!("cut at {keep}"), &|disk| disk.live.get_mut(&file).unwrap().truncate(keep));
        }
        spoil("missing", &|disk| drop(disk.live.remove(&file)));
    }
    assert!(proven > 20, "only {proven} positions after the first are known to be synced");
    assert!(rolled > 5, "only {rolled} segments were opened");
}

#[test]
fn a_missing_or_foreign_file_loses_only_the_replicas_that_need_it() {
    let (disk, expected) = undamaged_directory();
    let all: Vec<ShardId> = (0..expected.meta.shards).map(ShardId).collect();
    let held: Vec<ShardId> = expected.records.keys().copied().collect();
    let snapshot = *expected.snapshots.keys().next().unwrap();
    let foreign = |disk: &mut Disk| {
        let meta = Meta { identity: Identity(78), ..meta() };
        let other = HardFile::new(meta, Vec::new());
        let mut ios = Vec::new();
        double_buffered_file::replace(File::Manifest, 1 << 40, &other.to_wire(), &mut ios);
        disk.perform(&ios);
    };
    type Change<'a> = &'a dyn Fn(&mut Disk);
    let last = *disk.live.keys().rfind(|file| matches!(file, File::Segment(_))).unwrap();
    let first = *disk.live.keys().find(|file| matches!(file, File::Segment(_))).unwrap();
    assert_ne!(first, last);
    let index = expected.records[&snapshot].snapshot.0;
    let cases: [(&[ShardId], Change<'_>); 9] = [
        (&[], &|disk| drop(disk.live.remove(&File::Meta))),
        (&[], &|disk| disk.live.get_mut(&File::Meta).unwrap().fill(9)),
        (&all, &|disk| drop(disk.live.remove(&File::Manifest))),
        (&all, &|disk| disk.live.get_mut(&File::Manifest).unwrap().fill(7)),
        (&all, &|disk| disk.live.get_mut(&File::Manifest).unwrap().clear()),
        (&all, &foreign),
        (&held, &|disk| drop(disk.live.remove(&first))),
        (&held, &|disk| drop(disk.live.remove(&last))),
        (&[snapshot], &|disk| drop(disk.live.remove(&File::Snapshot(snapshot, index)))),
    ];
    for (number, (expected_loss, change)) in cases.into_iter().enumerate() {
        let mut disk = disk.clone();
        change(&mut disk);
        assert_eq!(start_on_damage(disk, &expected, &format!("case {number}")), expected_loss, "{number}");
    }
    // Without the manifest, the incarnation (the number) of each lost replica is unknown. So the
    // records contain the highest possible number.
    let mut without_manifest = disk.clone();
    without_manifest.live.remove(&File::Manifest);
    let (recovered, journal) = without_manifest.start().unwrap();
    assert!(recovered.records.values().all(|row| row.incarnation == u32::MAX));
    let File::Segment(number) = journal.next_segment().0 else { panic!("the next file is a segment") };
    assert!(number > 1 << 24, "segment numbers are not reused: {number}");
    // Without the manifest and the file `meta`, the identity of the directory is lost. The node
    // then does not start.
    let mut without_identity = disk;
    without_identity.live.remove(&File::Manifest);
    without_identity.live.remove(&File::Meta);
    let text = without_identity.start().map(|_| ()).unwrap_err().to_string();
    assert!(text.contains("meta is damaged at offset 0: neither the file nor its copy"), "{text}");
}

#[test]
fn the_manifest_covers_the_last_commit_of_a_full_segment() {
    let mut disk = Disk::founded(3);
    let (_, mut journal) = disk.start().unwrap();
    disk.perform(&plan(&mut journal, vote(1, 1)));
    journal.done();
    let mut without_room = 0;
    for index in 1..=60 {
        // Every third commit takes two blocks, and leaves room only for the seal.
        let mut batch = entry(index);
        batch.entries[0].data = vec![1; if index % 3 == 0 { 5000 } else { 1000 }].into();
        disk.perform(&plan(&mut journal, batch));
        journal.done();
        let (segment, end) = journal.synced;
        let mut ios = Vec::new();
        journal.idle(&mut ios);
        disk.perform(&ios);
        journal.done();
        without_room +=
            usize::from(!ios.iter().any(|io| matches!(io, Io::Write { file: File::Segment(_), .. })));
        let mut spoiled = disk.clone();
        spoiled.live.get_mut(&File::Segment(segment)).unwrap()[usize::try_from(end).unwrap() - 100] ^= 1;
        assert_ne!(spoiled.start().unwrap().0.damage, [], "entry {index}");
        assert!(disk.clone().start().unwrap().0.damage.is_empty());
        let mut again = Vec::new();
        journal.idle(&mut again);
        assert!(again.is_empty() && !journal.has_news(), "the position is written only once");
    }
    assert!(without_room > 5, "only {without_room} commits were at the end of a segment");
}

#[test]
fn a_restored_directory_without_its_manifest_is_not_treated_as_new() {
    let mut disk = Disk::default();
    disk.snapshot(ShardId(1), 5);
    let mut ios = Vec::new();
    found_with(&meta(), vec![(ShardId(1), ReplicaRecord { snapshot: (5, 1), ..row(1, 0) })], &mut ios);
    disk.perform(&ios);
    assert_eq!(disk.clone().start().unwrap().0.damage, []);
    disk.live.remove(&File::Manifest);
    let (recovered, _) = disk.start().unwrap();
    assert_eq!((recovered.damage.len(), lost(&recovered).len()), (1, 16));
}

/// The changed files in this test have valid checksums, but a format that this release does not
/// know.
#[test]
fn files_of_another_release_are_refused_and_are_not_damage() {
    let (disk, expected) = undamaged_directory();
    let (&shard, _) = expected.snapshots.first_key_value().unwrap();
    let snapshot = File::Snapshot(shard, expected.records[&shard].snapshot.0);
    let last = *disk.live.keys().rfind(|file| matches!(file, File::Segment(_))).unwrap();
    let File::Segment(number) = last else { panic!("the last file is a segment") };
    let newer_copy = |disk: &mut Disk, file| {
        let number = double_buffered_file::copies(&Bytes::copy_from_slice(&disk.live[&file]))[0].number;
        let mut ios = Vec::new();
        double_buffered_file::replace(file, number + 1, b"a newer format", &mut ios);
        // Only the first copy is replaced, as if the start after an upgrade was interrupted. The
        // second copy still has the old format and is out of date.
        disk.perform(&ios[..2]);
    };
    let newer_record = |disk: &mut Disk, number: u64, offset: u64| {
        let live = disk.live.get_mut(&File::Segment(number)).unwrap();
        let at = usize::try_from(offset).unwrap();
        let place = Place { identity: Identity(77), segment: number, offset };
        let mut record = live[at..at + usize::try_from(MARKER).unwrap()].to_vec();
        record[9] = record::VERSION + 1;
        let crc = record::tests::checksum_at(&record, place);
        record[4..8].copy_from_slice(&crc.to_le_bytes());
        live[at..at + record.len()].copy_from_slice(&record);
    };
    let File::Snapshot(_, index) = snapshot else { panic!("the file is a snapshot") };
    let write_snapshot = |disk: &mut Disk, version| {
        let current = snapshot::Header::new(shard, (index, 1), 0, Configuration::default());
        disk.live.insert(snapshot, snapshot_of(snapshot::Header { version, ..current }));
    };
    // Finds a `Frontier` record, which says how far the journal is synced. Such a record exists
    // only at the beginning of a block of 4096 bytes.
    let is_frontier = |number, at| {
        let kind = usize::try_from(at + 8).unwrap();
        disk.live[&File::Segment(number)][kind] == Kind::Frontier as u8
    };
    let mut blocks =
        (1..=number).flat_map(|number| (0..SEGMENT_BYTES).step_by(4096).map(move |at| (number, at)));
    let (paused, frontier) =
        blocks.find(|&(number, at)| is_frontier(number, at)).expect("the journal has a frontier");
    type Change<'a> = &'a dyn Fn(&mut Disk);
    let cases: [(File, Change<'_>); 6] = [
        (File::Meta, &|disk| newer_copy(disk, File::Meta)),
        (File::Manifest, &|disk| newer_copy(disk, File::Manifest)),
        (last, &|disk| newer_record(disk, number, 0)),
        (File::Segment(paused), &|disk| newer_record(disk, paused, frontier)),
        (File::Segment(number - 1), &|disk| newer_record(disk, number - 1, BLOCK)),
        (snapshot, &|disk| write_snapshot(disk, 200)),
    ];
    for (file, change) in cases {
        let mut disk = disk.clone();
        change(&mut disk);
        let refused = disk.start().map(|_| ());
        assert!(matches!(refused, Err(Refusal::Newer(found, _)) if found == file), "{file:?}: {refused:?}");
    }
    let mut disk = disk.clone();
    write_snapshot(&mut disk, 1);
    assert_eq!(disk.start().err(), Some(Refusal::Earlier), "an older snapshot is refused too");
}

#[test]
fn a_manifest_that_is_older_than_the_log_loses_the_replica() {
    let mut disk = Disk::founded(1);
    let (_, mut journal) = disk.start().unwrap();
    disk.perform(&plan(&mut journal, vote(1, 1)));
    disk.perform(&plan(&mut journal, entry(1)));
    let old = disk.live[&File::Manifest].clone();
    disk.perform(&plan(&mut journal, vote(2, 1)));
    let mut newer = entry(2);
    newer.entries[0].term = 2;
    disk.perform(&plan(&mut journal, newer));
    disk.live.insert(File::Manifest, old);
    let (recovered, _) = disk.start().unwrap();
    assert_eq!(lost(&recovered), [ShardId(0)]);
    assert!(recovered.damage[0].what.contains("the file is older than the log of shard 0"));
}

#[test]
fn a_directory_of_an_earlier_build_is_refused() {
    let mut disk = Disk::founded(3);
    disk.start().unwrap();
    disk.live.get_mut(&File::Meta).unwrap()[..4].copy_from_slice(double_buffered_file::EARLIER_MAGIC);
    assert_eq!(disk.start().err(), Some(Refusal::FirstRelease));
}
