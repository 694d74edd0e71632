//! Tests of changes that affect replica records and logs together: an installed snapshot, a new
//! replica of the same shard, and a removed replica.

use super::*;

/// Commits `batches` many times, each time on a copy of `disk`, and simulates a crash after another
/// number of file operations. Calls `check` with the state that the node recovers after each crash.
fn cut_short(
    disk: &Disk,
    journal: impl Fn(&mut Disk) -> Journal,
    batches: &[Persist],
    check: &dyn Fn(Recovered),
) {
    for seed in 0..60 {
        let mut disk = Disk { seed, ..disk.clone() };
        let mut journal = journal(&mut disk);
        let mut ios = Vec::new();
        journal.plan(batches, &mut ios);
        let steps = usize::try_from(seed).unwrap() % (ios.len() + 1);
        disk.perform(&ios[..steps]);
        disk.crash();
        check(disk.start().unwrap_or_else(|damage| panic!("seed {seed}: {damage}")).0);
    }
}

fn at(row: ReplicaRecord, rows: Vec<Entry>) -> Persist {
    Persist { seq: 1, records: vec![(ShardId(0), row)], entries: rows, ..Persist::default() }
}

fn numbered(term: u64, index: u64, kind: u8) -> Entry {
    let data = if kind == RESET { Bytes::new() } else { vec![u8::try_from(term).unwrap(); 300].into() };
    Entry { shard: ShardId(0), term, index, kind, data }
}

#[test]
fn a_log_after_an_installed_snapshot_never_contains_old_entries() {
    let mut disk = Disk::founded(1);
    let (_, mut journal) = disk.start().unwrap();
    let old: Vec<Entry> = (1..=20).map(|index| numbered(1, index, COMMANDS)).collect();
    disk.perform(&plan(&mut journal, at(row(1, 1), old.clone())));
    let installed = ReplicaRecord { snapshot: (12, 3), ..row(3, 1) };
    // This old entry is in the same commit as the reset of the log, but before the reset. So it
    // must not be recovered. The new entries follow the reset.
    let late = at(row(1, 1), vec![numbered(1, 21, COMMANDS)]);
    let new = [numbered(3, 12, RESET), numbered(3, 13, COMMANDS), numbered(3, 14, COMMANDS)];
    let batches = [late, at(installed.clone(), new.to_vec())];
    let both = core::cell::Cell::new((0, 0));
    let begin = |disk: &mut Disk| {
        let (_, journal) = disk.start().unwrap();
        disk.snapshot(ShardId(0), 12);
        journal
    };
    cut_short(&disk, begin, &batches, &|recovered| {
        assert_eq!(recovered.damage, []);
        let log = recovered.entries.get(&ShardId(0)).cloned().unwrap_or_default();
        let (olds, news) = both.get();
        if recovered.records[&ShardId(0)] == installed {
            assert!(new[1..].starts_with(&log), "the log has only new entries: {log:?}");
            assert!(recovered.snapshots.contains_key(&ShardId(0)));
            both.set((olds, news + 1));
        } else {
            assert!(log.starts_with(&old));
            both.set((olds + 1, news));
        }
    });
    assert!(both.get().0 > 5 && both.get().1 > 5, "both cases must occur: {both:?}");
}

#[test]
fn a_log_that_contradicts_its_snapshot_is_void_but_later_entries_are_valid() {
    let mut disk = Disk::founded(1);
    let (_, mut journal) = disk.start().unwrap();
    let old: Vec<Entry> = (1..=20).map(|index| numbered(1, index, COMMANDS)).collect();
    disk.perform(&plan(&mut journal, at(row(1, 1), old)));
    disk.snapshot(ShardId(0), 12);
    // The new replica record names the installed snapshot, and is durable. The node stops before
    // the next commit, which would write the `RESET` record for the replaced log.
    disk.perform(&plan(&mut journal, at(ReplicaRecord { snapshot: (12, 3), ..row(3, 1) }, Vec::new())));
    let (recovered, mut journal) = disk.start().unwrap();
    assert_eq!((recovered.damage.len(), recovered.entries.len()), (0, 0));
    let next = Persist { seq: 1, entries: vec![numbered(3, 13, COMMANDS)], ..Persist::default() };
    disk.perform(&plan(&mut journal, next.clone()));
    for _ in 0..2 {
        let (recovered, _) = disk.start().unwrap();
        assert_eq!(recovered.entries[&ShardId(0)], next.entries);
    }
}

#[test]
fn a_new_incarnation_has_no_entries_of_the_old_one() {
    let mut disk = Disk::founded(1);
    let (_, mut journal) = disk.start().unwrap();
    let old: Vec<Entry> = (1..=20).map(|index| numbered(7, index, COMMANDS)).collect();
    disk.snapshot(ShardId(0), 5);
    disk.perform(&plan(&mut journal, at(ReplicaRecord { snapshot: (5, 7), ..row(7, 1) }, old.clone())));
    // The new replica (incarnation 1) begins with term 1 again, although the old one had reached
    // term 7.
    let second = ReplicaRecord { incarnation: 1, ..row(1, 1) };
    let batches = [
        at(ReplicaRecord { snapshot: (5, 7), ..row(7, 1) }, vec![numbered(7, 21, COMMANDS)]),
        at(ReplicaRecord { standing: Standing::Absent, ..row(7, 1) }, Vec::new()),
        at(second.clone(), vec![numbered(1, 0, RESET), numbered(1, 1, COMMANDS)]),
    ];
    let both = core::cell::Cell::new((0, 0));
    cut_short(&disk, |disk| disk.start().unwrap().1, &batches, &|recovered| {
        assert_eq!(recovered.damage, []);
        let log = recovered.entries.get(&ShardId(0)).cloned().unwrap_or_default();
        let (olds, news) = both.get();
        if recovered.records[&ShardId(0)] == second {
            assert!(log.is_empty() || log == [numbered(1, 1, COMMANDS)], "{log:?}");
            both.set((olds, news + 1));
        } else {
            assert!(log.starts_with(&old[5..]) && recovered.snapshots.contains_key(&ShardId(0)));
            both.set((olds + 1, news));
        }
    });
    assert!(both.get().0 > 5 && both.get().1 > 5, "both cases must occur: {both:?}");
    let (_, mut journal) = disk.start().unwrap();
    let mut ios = Vec::new();
    journal.plan(&batches, &mut ios);
    disk.perform(&ios);
    assert!(
        !disk.has(File::Snapshot(ShardId(0), 5)) && !disk.has(File::Segment(1)),
        "no replica needs the old files"
    );
}

#[test]
fn a_lost_replica_has_no_log_and_needs_no_segments() {
    let mut disk = Disk::founded(1);
    let (_, mut journal) = disk.start().unwrap();
    disk.perform(&plan(&mut journal, at(row(1, 1), vec![numbered(1, 1, COMMANDS)])));
    let gone = ReplicaRecord { standing: Standing::Lost, ..row(1, 1) };
    let ios = plan(&mut journal, at(gone, vec![numbered(1, 2, COMMANDS)]));
    assert!(ios.iter().all(|io| !matches!(io, Io::Write { file: File::Segment(_), .. })), "{ios:?}");
    disk.perform(&ios);
    disk.start().unwrap();
    let (recovered, _) = disk.start().unwrap();
    assert!(recovered.damage.is_empty() && recovered.entries.is_empty() && !disk.has(File::Segment(1)));
}

#[test]
fn removed_files_that_reappear_are_removed_again() {
    let mut disk = Disk::founded(1);
    let (_, mut journal) = disk.start().unwrap();
    disk.perform(&plan(&mut journal, vote(1, 1)));
    for index in 1..=60 {
        disk.perform(&plan(&mut journal, entry(index)));
        journal.done();
    }
    disk.snapshot(ShardId(0), 30);
    disk.snapshot(ShardId(0), 55);
    disk.perform(&plan(&mut journal, at(ReplicaRecord { snapshot: (30, 1), ..row(1, 1) }, Vec::new())));
    assert!(!disk.has(File::Segment(1)) && disk.has(File::Snapshot(ShardId(0), 30)));
    let before = disk.clone();
    disk.perform(&plan(&mut journal, at(ReplicaRecord { snapshot: (55, 1), ..row(1, 1) }, Vec::new())));
    assert!(!disk.has(File::Snapshot(ShardId(0), 30)), "the replica record names the next snapshot");
    let mut back = before;
    back.live.insert(File::Manifest, disk.live[&File::Manifest].clone());
    let (recovered, _) = back.start().unwrap();
    assert_eq!(recovered.entries[&ShardId(0)].len(), 5);
    assert_eq!(recovered.damage, []);
    let segments = |disk: &Disk| -> Vec<File> {
        disk.live
            .keys()
            .copied()
            .filter(|file| matches!(file, File::Segment(_) | File::Snapshot(..)))
            .collect()
    };
    disk.start().unwrap();
    assert_eq!(segments(&back), segments(&disk));
}

#[test]
fn entries_that_are_kept_for_another_replica_outlast_a_snapshot_and_a_start() {
    let mut disk = Disk::founded(1);
    let (_, mut journal) = disk.start().unwrap();
    // A second leader replaces the entries from 201 on.
    for (term, indexes) in [(1, 1..=250), (2, 201..=500)] {
        let entries = indexes.map(|index| numbered(term, index, COMMANDS)).collect();
        disk.perform(&plan(&mut journal, at(row(term, 1), entries)));
    }
    let read = |journal: &Journal, disk: &Disk, index| {
        let place = journal.locate(ShardId(0), index)?;
        let File::Segment(number) = place.file() else { panic!("entries are in segments") };
        place.read(&disk.contents().segments[&number]).first().map(|entry| (entry.index, entry.term))
    };
    disk.snapshot(ShardId(0), 490);
    let replaced = at(ReplicaRecord { snapshot: (490, 2), ..row(2, 1) }, Vec::new());
    disk.perform(&plan(&mut journal, Persist { kept_after: vec![(ShardId(0), 150)], ..replaced.clone() }));
    assert_eq!([150, 151].map(|index| read(&journal, &disk, index)), [None, Some((151, 1))]);
    assert!(journal.take_size().is_some_and(|size| size.kept_bytes >= 3 * SEGMENT_BYTES));

    let (recovered, mut journal) = disk.start().unwrap();
    assert!(matches!(recovered.kept_terms[&ShardId(0)][..], [(2..=150, 1), (201, 2)]));
    assert_eq!(recovered.entries[&ShardId(0)].len(), 10);
    assert_eq!([200, 201].map(|index| read(&journal, &disk, index)), [Some((200, 1)), Some((201, 2))]);

    disk.perform(&plan(&mut journal, replaced));
    assert_eq!([490, 491].map(|index| read(&journal, &disk, index)), [None, Some((491, 2))]);
    assert_eq!(journal.take_size().map(|size| size.kept_bytes), Some(0));
    assert!(disk.contents().segments.len() <= 3);
}
