//! Tests of the data directory on real files: starts, failing disks, full disks, reused segments.

mod message_files;
mod old_files;
mod quarantine;

use std::ffi::CString;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use quorate_engine::journal::{
    Configuration, Entry, File as Name, HardState, Io, Journal, Persist, ReplicaRecord, SEGMENT_SIZE,
    Standing,
};
use quorate_engine::snapshot::Header;
use quorate_protocol::id::{Boot, ClusterId, NodeId, ShardId};
use quorate_protocol::wire::Wire;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use super::data_directory::directories_to_sync;
use super::direct_io::DirectSegment;
use super::file_operations::{Disk, SYNC_INTERVAL_BYTES, prepare, prepared_path, reserve_path};
use super::spare_segments::spare_paths;
use super::*;

/// The events that the storage threads have reported.
#[derive(Debug, Default)]
struct Events {
    durable: u64,
    background: u64,
    free_bytes: Option<u64>,
    failed: Option<String>,
}

#[derive(Debug, Clone, Default)]
struct TestListener(Arc<(Mutex<Events>, Condvar)>);

impl TestListener {
    fn record(&self, change: impl FnOnce(&mut Events)) {
        change(&mut self.0.0.lock());
        self.0.1.notify_all();
    }

    /// Waits until the reported events fulfil a condition. `what` describes it in the error
    /// message.
    fn wait(&self, what: &str, condition: impl Fn(&Events) -> bool) {
        let mut events = self.0.0.lock();
        while !condition(&events) {
            let timed_out = self.0.1.wait_for(&mut events, Duration::from_secs(60)).timed_out();
            assert!(!timed_out, "timeout: {what}: {events:?}");
        }
    }
}

impl Listener for TestListener {
    fn durable(&self, seq: u64) {
        self.record(|events| events.durable = seq);
    }
    fn background_done(&self, number: u64) {
        self.record(|events| events.background = number);
    }
    fn mapped(&self, _: Name, _: Option<bytes::Bytes>) {}
    fn log_read(&self, _: ShardId, _: u64, _: Option<Vec<Entry>>) {}
    fn free_space_changed(&self, free_bytes: u64) {
        self.record(|events| events.free_bytes = Some(free_bytes));
    }
    fn failed(&self, why: String) {
        self.record(|events| events.failed = Some(why));
    }
}

struct Scratch(PathBuf);

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn scratch(name: &str) -> Scratch {
    Scratch(std::env::temp_dir().join(format!("quorate-dir-{}-{name}", std::process::id())))
}

fn founding(node: u64) -> Founding {
    let founders = vec![(NodeId(1), "a:1".to_owned()), (NodeId(2), "b:2".to_owned())];
    Founding { cluster: ClusterId(9), node: NodeId(node), shards: 16, founders, life: 0 }
}

fn commit(dir: &mut DataDir, journal: &mut Journal, seq: u64) {
    let entry = Entry { shard: ShardId(3), term: 1, index: seq, kind: 0, data: vec![7; 5000].into() };
    let hard = HardState { term: 1, ..HardState::default() };
    let rows =
        vec![(ShardId(3), ReplicaRecord { hard, standing: Standing::Whole, ..ReplicaRecord::default() })];
    let mut ios = Vec::new();
    journal.plan(&[Persist { seq, records: rows, entries: vec![entry], ..Persist::default() }], &mut ios);
    dir.perform(&ios, &mut |_| false).unwrap();
    journal.done();
}

#[test]
fn a_restart_recovers_all_commits() {
    let scratch = scratch("again");
    for boot in 1..=3 {
        let (mut dir, recovered, mut journal) = DataDir::open(&scratch.0, &founding(2)).unwrap();
        assert_eq!(recovered.meta.boot, Boot(boot));
        assert_eq!(recovered.entries.get(&ShardId(3)).map_or(0, Vec::len) as u64, boot - 1);
        commit(&mut dir, &mut journal, boot);
    }
    let size = |number| fs::metadata(scratch.0.join(Name::Segment(number).path())).unwrap().len();
    assert!(
        size(1) <= 16 << 10 && size(2) == size(1) && size(1) % 4096 == 0,
        "sealed segments are truncated"
    );
    assert_eq!(size(3), SEGMENT_SIZE);
}

#[test]
fn a_start_leaves_the_entries_in_their_segments() {
    let scratch = scratch("mapped");
    let (mut dir, _, mut journal) = DataDir::open(&scratch.0, &founding(2)).unwrap();
    commit(&mut dir, &mut journal, 1);
    drop((dir, journal));
    let (dir, recovered, _) = DataDir::open(&scratch.0, &founding(2)).unwrap();
    assert!(dir.disk.mappings.is_held(Name::Segment(1)), "a copy would take memory beside the state");
    assert_eq!(recovered.entries[&ShardId(3)][0].data, vec![7; 5000], "the seal has left the entry");
    drop(recovered);
    assert!(!dir.disk.mappings.is_held(Name::Segment(1)));
}

#[test]
fn the_open_segment_is_read_without_a_copy_between_its_commits() {
    let scratch = scratch("open-segment");
    let (mut dir, _, mut journal) = DataDir::open(&scratch.0, &founding(2)).unwrap();
    let mut reads = Vec::new();
    for seq in 1..=40 {
        commit(&mut dir, &mut journal, seq);
        let place = journal.locate(ShardId(3), 1).unwrap();
        reads.push((place, dir.map_segment(&place).unwrap()));
        // Each mapping shows the commits before it, and no later one.
        for (last, (place, segment)) in (1..).zip(&reads) {
            let entries = place.read(segment);
            assert!(entries.iter().map(|entry| entry.index).eq(1..=last));
            assert!(entries.iter().all(|entry| entry.data == vec![7; 5000]));
        }
    }
    assert!(dir.disk.mappings.is_held(Name::Segment(1)));
    drop(reads);
    assert!(!dir.disk.mappings.is_held(Name::Segment(1)));
}

#[test]
fn commits_are_durable_without_direct_writes() {
    let scratch = scratch("buffered");
    let (mut dir, _, mut journal) = DataDir::open(&scratch.0, &founding(2)).unwrap();
    dir.disk.direct = Some(DirectSegment::unsupported(Name::Segment(1)));
    for seq in 1..=3 {
        commit(&mut dir, &mut journal, seq);
    }
    assert!(dir.disk.direct.as_ref().is_some_and(|direct| direct.is_synced), "every commit is synced");
    drop((dir, journal));
    let (_, recovered, _) = DataDir::open(&scratch.0, &founding(2)).unwrap();
    assert_eq!(recovered.entries[&ShardId(3)].len(), 3);
}

/// Writes a commit and then a frontier record, which proves that the commit was synced. Without
/// this record, recovery would take a damaged commit for an unfinished write.
fn commit_with_frontier(dir: &mut DataDir, journal: &mut Journal) {
    commit(dir, journal, 1);
    let mut ios = Vec::new();
    journal.idle(&mut ios);
    dir.perform(&ios, &mut |_| false).unwrap();
}

/// Damages the first segment (journal file): changes one byte after its header. A second call
/// restores the byte.
fn flip_byte(scratch: &Scratch) {
    let path = scratch.0.join(Name::Segment(1).path());
    let mut bytes = fs::read(&path).unwrap();
    bytes[4200] ^= 1;
    fs::write(path, bytes).unwrap();
}

/// Returns the paths and the content of all files except the lock file.
fn files_of(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(files_of(&path));
        } else if !path.ends_with("LOCK") {
            files.push((path.clone(), fs::read(path).unwrap()));
        }
    }
    files.sort();
    files
}

#[test]
fn damage_without_another_replica_is_refused_and_changes_nothing() {
    let scratch = scratch("alone");
    let alone = Founding { founders: vec![(NodeId(2), "b:2".to_owned())], ..founding(2) };
    let (mut dir, _, mut journal) = DataDir::open(&scratch.0, &alone).unwrap();
    commit_with_frontier(&mut dir, &mut journal);
    drop((dir, journal));
    flip_byte(&scratch);
    let before = files_of(&scratch.0);
    let error = DataDir::open(&scratch.0, &alone).expect_err("the damaged directory is refused").to_string();
    assert!(error.contains("is damaged at offset") && error.contains("restore the damaged file"), "{error}");
    assert!(files_of(&scratch.0) == before, "no file has changed");
    flip_byte(&scratch);
    let (_, recovered, _) = DataDir::open(&scratch.0, &alone).unwrap();
    assert_eq!(
        (recovered.damage.len(), recovered.entries[&ShardId(3)].len()),
        (0, 1),
        "the start succeeds after the repair"
    );
}

#[test]
fn damaged_files_are_kept_until_every_shard_is_whole() {
    let scratch = scratch("quarantine");
    let (mut dir, _, mut journal) = DataDir::open(&scratch.0, &founding(2)).unwrap();
    commit_with_frontier(&mut dir, &mut journal);
    drop((dir, journal));
    flip_byte(&scratch);
    let damaged = fs::read(scratch.0.join(Name::Segment(1).path())).unwrap();
    let kept = scratch.0.join("damaged/2");
    for start in 0..2 {
        let (_, recovered, _) = DataDir::open(&scratch.0, &founding(2)).unwrap();
        assert_eq!(recovered.damage.is_empty(), start == 1, "the damage is reported once");
        assert_eq!(recovered.records[&ShardId(3)].standing, Standing::Lost);
        assert!(fs::read(kept.join(Name::Segment(1).path())).unwrap() == damaged);
        assert!(kept.join("hardstate").exists() && kept.join("meta").exists());
        assert!(!scratch.0.join(Name::Segment(1).path()).exists());
    }
    let (mut dir, _, mut journal) = DataDir::open(&scratch.0, &founding(2)).unwrap();
    commit(&mut dir, &mut journal, 1);
    drop((dir, journal));
    DataDir::open(&scratch.0, &founding(2)).unwrap();
    assert!(!scratch.0.join("damaged").exists(), "the shard is whole again");
}

#[test]
fn a_new_segment_is_zeroed_before_small_commits_reach_it() {
    const MIB: usize = 1 << 20;
    let scratch = scratch("zeroed");
    fs::create_dir_all(scratch.0.join("journal")).unwrap();
    let (mut disk, file) = (Disk::new(&scratch.0), Name::Segment(1));
    disk.perform(&[Io::Create { file, size: SEGMENT_SIZE }], &mut |_| false).unwrap();
    // The position and the size of each commit, and the size of the file on the disk afterwards.
    let commits =
        [(0, 512, MIB), (512, MIB, MIB + 4096), (MIB + 512, 512, MIB + 4096), (MIB + 4096, 512, 2 * MIB)];
    for (offset, length, allocated) in commits {
        let write = Io::Write { file, offset: offset as u64, bytes: vec![7; length].into() };
        disk.perform(&[write], &mut |_| false).unwrap();
        let blocks = fs::metadata(scratch.0.join(file.path())).unwrap().blocks();
        assert_eq!(blocks * 512, allocated as u64, "after {length} bytes at {offset}");
    }
}

#[test]
fn all_directories_above_a_file_are_synced() {
    let scratch = scratch("names");
    let path = scratch.0.join("of").join("node");
    let (dir, ..) = DataDir::open(&path, &founding(2)).unwrap();
    let synced = directories_to_sync(&path).unwrap();
    for dir in [&path, &scratch.0.join("of"), &scratch.0, &std::env::temp_dir()] {
        let dir = dir.canonicalize().unwrap();
        assert!(synced.contains(&dir), "{} is not among {synced:?}", dir.display());
    }
    assert_eq!(dir.disk.synced_names, [Name::Meta, Name::Manifest, Name::Segment(1)]);
    drop(dir);
    // Simulates a process that was killed after it created a file and before it synced the
    // directory. So the first sync of this file by the next process must also sync the directory.
    fs::write(path.join("hardstate"), [0; 10]).unwrap();
    let mut disk = Disk::new(&path);
    disk.perform(&[Io::Sync { file: Name::Manifest }], &mut |_| false).unwrap();
    assert_eq!(disk.synced_names, [Name::Manifest]);
}

#[test]
fn a_directory_is_identified_by_its_founders_and_not_by_the_cluster_id() {
    // A restored cluster has another id than a new cluster of the same founders. So another id must
    // not prevent the start of a node.
    let scratch = scratch("restored");
    drop(DataDir::open(&scratch.0, &founding(2)).unwrap());
    let (_, recovered, _) =
        DataDir::open(&scratch.0, &Founding { cluster: ClusterId(1), ..founding(2) }).unwrap();
    assert_eq!(recovered.meta.cluster, ClusterId(9));
}

#[test]
fn a_refused_start_returns_the_reason() {
    let scratch = scratch("refuse");
    let (mut dir, _, mut journal) = DataDir::open(&scratch.0, &founding(2)).unwrap();
    commit(&mut dir, &mut journal, 1);
    let text = |founding: Founding| DataDir::open(&scratch.0, &founding).map(|_| ()).unwrap_err().to_string();
    assert!(text(founding(2)).contains(&format!("in use by process {}", std::process::id())));
    drop(dir);
    assert!(text(founding(1)).contains("belongs to node 2, not to node 1"));
    let others = vec![(NodeId(2), "elsewhere:7412".to_owned())];
    assert!(
        text(Founding { founders: others, ..founding(2) }).contains("was founded with --initial-cluster")
    );
    let segment = scratch.0.join(Name::Segment(1).path());
    let mut bytes = fs::read(&segment).unwrap();
    bytes[4600] ^= 1;
    fs::write(&segment, bytes).unwrap();
    // The journal does not contain a record yet that proves that the last commit was synced. So the
    // start takes the damaged commit for an unfinished write and drops it.
    let (_, recovered, _) = DataDir::open(&scratch.0, &founding(2)).unwrap();
    assert!(recovered.damage.is_empty() && recovered.entries.is_empty());
    for file in ["meta", "hardstate"] {
        fs::write(scratch.0.join(file), [7; 200]).unwrap();
    }
    let text = text(founding(2));
    assert!(
        text.contains("meta is damaged at offset 0") && text.contains("add it again with an empty"),
        "{text}"
    );
}

#[test]
fn a_damaged_directory_starts_without_its_lost_shards() {
    let scratch = scratch("lost");
    for seq in 1..=2 {
        let (mut dir, _, mut journal) = DataDir::open(&scratch.0, &founding(2)).unwrap();
        commit(&mut dir, &mut journal, seq);
    }
    let segment = scratch.0.join(Name::Segment(1).path());
    let mut bytes = fs::read(&segment).unwrap();
    bytes[4600] ^= 1;
    fs::write(&segment, bytes).unwrap();
    for start in 1..=2 {
        let (_, recovered, _) = DataDir::open(&scratch.0, &founding(2)).unwrap();
        assert_eq!(recovered.records[&ShardId(3)].standing, Standing::Lost);
        assert_eq!(recovered.damage.len(), 2 - start, "the damage is reported once: {:?}", recovered.damage);
    }
    assert!(!segment.exists());
}

fn batch(seq: u64, snapshot: (u64, u64), size: usize) -> Persist {
    let hard = HardState { term: 1, ..HardState::default() };
    let rows = vec![(
        ShardId(3),
        ReplicaRecord { hard, snapshot, standing: Standing::Whole, ..ReplicaRecord::default() },
    )];
    let entry = Entry { shard: ShardId(3), term: 1, index: seq, kind: 0, data: vec![7; size].into() };
    Persist { seq, records: rows, entries: vec![entry], ..Persist::default() }
}

#[test]
fn a_failed_sync_stops_the_journal_with_an_error() {
    for file in [Name::Segment(1), Name::Manifest] {
        let scratch = scratch(&format!("failing-{}", file.path().len()));
        let (mut dir, _, journal) = DataDir::open(&scratch.0, &founding(2)).unwrap();
        dir.disk.failing_sync = Some(file);
        let listener = TestListener::default();
        let thread = StorageThreads::start(dir, journal, listener.clone());
        thread.submit(batch(1, (0, 0), 100));
        listener.wait("the failure is reported", |events| events.failed.is_some());
        thread.submit(batch(2, (0, 0), 100));
        thread.close();
        let events = listener.0.0.lock();
        let why = events.failed.as_deref().unwrap();
        assert!(
            why.starts_with("the disk failed, so this node stops: ") && why.contains("os error 5"),
            "{why}"
        );
        assert_eq!(events.durable, 0, "no batch is durable after the failure");
    }
}

/// The number of entries of one MiB that fit into a segment (journal file).
const FIT: u64 = (SEGMENT_SIZE >> 20) - 1;

/// Writes a commit with an entry of one MiB for each number in `seqs`. `snapshot` is the index and
/// term of the shard's snapshot. The journal files that contain only older entries are removed.
fn fill(dir: &mut DataDir, journal: &mut Journal, seqs: std::ops::RangeInclusive<u64>, snapshot: (u64, u64)) {
    for seq in seqs {
        let mut ios = Vec::new();
        journal.plan(&[batch(seq, snapshot, 1 << 20)], &mut ios);
        dir.perform(&ios, &mut |_| false).unwrap();
        journal.done();
    }
}

#[test]
fn a_freed_segment_is_reused_even_if_a_start_has_read_it() {
    let scratch = scratch("again-and-again");
    let inode = |path: &Path| fs::metadata(path).unwrap().ino();
    let segment = |number| scratch.0.join(Name::Segment(number).path());
    let spare = || spare_paths(&scratch.0).next().unwrap();
    let (mut dir, _, mut journal) = DataDir::open(&scratch.0, &founding(2)).unwrap();
    fill(&mut dir, &mut journal, 1..=FIT + 1, (0, 0));
    let first = inode(&segment(1));
    assert!(segment(2).exists());
    fill(&mut dir, &mut journal, FIT + 2..=FIT + 2, (FIT, 1));
    assert!(!segment(1).exists() && inode(&spare()) == first, "the segment file becomes a spare one");
    fill(&mut dir, &mut journal, FIT + 3..=2 * FIT + 1, (FIT, 1));
    assert_eq!(inode(&segment(3)), first);
    drop((dir, journal));

    // The engine copies the log entries that it keeps out of the segments (journal files). So these
    // files can be reused.
    fs::write(scratch.0.join(Name::Snapshot(ShardId(3), FIT).path()), snapshot_file(FIT)).unwrap();
    let (mut dir, recovered, mut journal) = DataDir::open(&scratch.0, &founding(2)).unwrap();
    assert_eq!(recovered.damage, []);
    let copy = |entry: &Entry| Entry { data: entry.data.to_vec().into(), ..entry.clone() };
    let held: Vec<_> = recovered.entries[&ShardId(3)].iter().map(copy).collect();
    drop(recovered);
    assert_eq!(
        held.iter().map(|entry| entry.index).collect::<Vec<_>>(),
        (FIT + 1..=2 * FIT + 1).collect::<Vec<_>>()
    );
    let second = inode(&segment(2));
    fill(&mut dir, &mut journal, 2 * FIT + 2..=2 * FIT + 2, (2 * FIT + 1, 1));
    assert!(!segment(2).exists());
    assert!(spare_paths(&scratch.0).any(|spare| spare.exists() && inode(&spare) == second));
    fill(&mut dir, &mut journal, 2 * FIT + 3..=3 * FIT + 11, (2 * FIT + 1, 1));
    assert!(held.iter().all(|entry| entry.data.iter().all(|&byte| byte == 7)));
}

#[test]
fn a_prepared_file_is_whole_for_commits_of_any_size() {
    let scratch = scratch("parts");
    let _dir = DataDir::open(&scratch.0, &founding(2)).unwrap();
    for (number, commit_bytes) in (2..).zip([0, 12_345, usize::MAX]) {
        let (name, zeroes) = (Name::Segment(number), vec![0; (1 << 20) + 4096]);
        prepare(&scratch.0, name, zeroes.len() as u64, commit_bytes).unwrap();
        assert_eq!(fs::read(prepared_path(&scratch.0, name)).unwrap(), zeroes);
    }
}

#[test]
fn a_prepared_file_is_removed_if_its_segment_already_exists() {
    let scratch = scratch("late");
    let (mut dir, ..) = DataDir::open(&scratch.0, &founding(2)).unwrap();
    let (late, large) = (Name::Segment(2), Name::Segment(3));
    let mut create = |file, size| dir.perform(&[Io::Create { file, size }], &mut |_| false).unwrap();
    create(late, SEGMENT_SIZE);
    prepare(&scratch.0, late, SEGMENT_SIZE, SYNC_INTERVAL_BYTES).unwrap();
    prepare(&scratch.0, large, SEGMENT_SIZE, SYNC_INTERVAL_BYTES).unwrap();
    assert!(prepared_path(&scratch.0, large).exists());
    create(large, 2 * SEGMENT_SIZE);
    for name in [late, large] {
        assert!(
            scratch.0.join(name.path()).exists() && !prepared_path(&scratch.0, name).exists(),
            "{name:?}"
        );
    }
}

#[test]
fn a_prepared_file_is_removed_if_its_segment_is_created_meanwhile() {
    let scratch = scratch("meanwhile");
    let (mut dir, ..) = DataDir::open(&scratch.0, &founding(2)).unwrap();
    let name = Name::Segment(2);
    let unfinished = scratch.0.join(format!("{}.making", name.path()));
    std::thread::scope(|scope| {
        let preparation = scope.spawn(|| prepare(&scratch.0, name, SEGMENT_SIZE, SYNC_INTERVAL_BYTES));
        while !unfinished.exists() && !preparation.is_finished() {
            std::thread::yield_now();
        }
        dir.perform(&[Io::Create { file: name, size: SEGMENT_SIZE }], &mut |_| false).unwrap();
        preparation.join().unwrap().unwrap();
    });
    assert!(scratch.0.join(name.path()).exists() && !prepared_path(&scratch.0, name).exists());
}

/// Returns the content of a valid snapshot file of an empty shard.
fn snapshot_file(index: u64) -> Vec<u8> {
    let header = Header::new(ShardId(3), (index, 1), 0, Configuration::default()).to_wire();
    chunks(index, &[(1, header), (3, vec![0; 16].into())])
}

/// Returns the content of a snapshot file of shard 3 with these chunks, each with its kind and
/// payload.
fn chunks(index: u64, chunks: &[(u8, bytes::Bytes)]) -> Vec<u8> {
    let mut out = Vec::new();
    for (kind, payload) in chunks {
        quorate_protocol::snapshot_chunks::put(
            *kind,
            payload,
            (ShardId(3), index, out.len() as u64),
            &mut out,
        );
    }
    out
}

#[test]
fn background_plans_are_performed_in_order_and_then_reported() {
    let scratch = scratch("background");
    let (dir, _, journal) = DataDir::open(&scratch.0, &founding(2)).unwrap();
    let listener = TestListener::default();
    let thread = StorageThreads::start(dir, journal, listener.clone());
    let file = Name::Snapshot(ShardId(3), 7);
    let path = scratch.0.join(file.path());
    let write = |offset| Io::Write { file, offset, bytes: vec![5; 3 << 20].into() };
    thread.submit_background(1, vec![Io::Create { file, size: 0 }, write(0)]);
    thread.submit_background(2, vec![write(3 << 20), Io::Sync { file }]);
    listener.wait("two plans are done", |events| events.background == 2);
    assert!(fs::read(&path).unwrap() == vec![5; 6 << 20]);
    thread.submit_background(3, vec![Io::Remove { file }, Io::Remove { file }]);
    listener.wait("the third plan is done", |events| events.background == 3);
    assert!(!path.exists());
    thread.close();
}

/// A small file system of its own, for tests of a full disk.
struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a file system of this size. Returns `None` if this process may not do that. Then the
    /// test is skipped, or fails if `CI` is set.
    fn mount(name: &str, mebibytes: u64) -> Option<Self> {
        let path = scratch(name).0.clone();
        fs::create_dir_all(&path).unwrap();
        let size = CString::new(format!("size={mebibytes}m")).unwrap();
        // No program is started for this: while it starts, it would hold the locks of the data
        // directories that other tests have open.
        if mount("tmpfs", &path, "tmpfs", MountFlags::empty(), Some(size.as_c_str())).is_ok() {
            return Some(Self(path));
        }
        assert!(
            std::env::var_os("CI").is_none(),
            "no file system can be mounted, and CI must not skip this test"
        );
        let _ =
            std::io::Write::write_all(&mut std::io::stdout(), b"skipped: no file system can be mounted\n");
        None
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = unmount(&self.0, UnmountFlags::DETACH);
        let _ = fs::remove_dir(&self.0);
    }
}

#[test]
fn commits_wait_while_the_disk_is_full_and_none_is_lost() {
    let Some(disk) = SmallDisk::mount("full", 256) else { return };
    let data = disk.0.join("data");
    let (dir, _, journal) = DataDir::open(&data, &founding(2)).unwrap();
    let listener = TestListener::default();
    let thread = StorageThreads::start(dir, journal, listener.clone());
    let reserve = reserve_path(&data);
    listener.wait("the disk is checked", |events| events.free_bytes.is_some());
    assert!(reserve.exists());
    thread.submit(batch(1, (0, 0), 1 << 20));
    listener.wait("the first commit is durable", |events| events.durable == 1);
    // Fills the disk, as another process might do.
    let mut ballast = fs::File::create(disk.0.join("ballast")).unwrap();
    let filled = std::io::copy(&mut std::io::repeat(1), &mut ballast).unwrap_err();
    assert_eq!(filled.kind(), std::io::ErrorKind::StorageFull);
    listener.wait("the full disk is reported", |events| events.free_bytes == Some(16 << 20));
    // The reserve file keeps some space for the time when the disk is full. The first commits use
    // this space, and the others wait.
    for seq in 2..=80 {
        thread.submit(batch(seq, (0, 0), 1 << 20));
    }
    listener.wait("the reserve is used", |events| events.free_bytes == Some(0));
    assert!(!reserve.exists());
    assert!(listener.0.0.lock().failed.is_none());
    drop(ballast);
    fs::remove_file(disk.0.join("ballast")).unwrap();
    listener.wait("all commits are durable", |events| events.durable == 80);
    // Free space is reported only after the reserve file was created again.
    listener.wait("free space is reported", |events| {
        events.free_bytes > Some(128 << 20) || events.failed.is_some()
    });
    thread.close();
    assert_eq!(listener.0.0.lock().failed, None);
    let (_, recovered, _) = DataDir::open(&data, &founding(2)).unwrap();
    assert_eq!(recovered.damage, []);
    assert_eq!(recovered.entries[&ShardId(3)].len(), 80);
}

#[test]
fn a_node_can_stop_while_its_disk_is_full() {
    let Some(disk) = SmallDisk::mount("full-end", 160) else { return };
    let data = disk.0.join("data");
    let (dir, _, journal) = DataDir::open(&data, &founding(2)).unwrap();
    let listener = TestListener::default();
    let mut ballast = fs::File::create(disk.0.join("ballast")).unwrap();
    let filled = std::io::copy(&mut std::io::repeat(1), &mut ballast).unwrap_err();
    assert_eq!(filled.kind(), std::io::ErrorKind::StorageFull);
    let thread = StorageThreads::start(dir, journal, listener.clone());
    thread.submit(batch(1, (0, 0), 40 << 20));
    listener.wait("the full disk is reported", |events| events.free_bytes == Some(0));
    thread.close();
    let events = listener.0.0.lock();
    assert_eq!((events.durable, events.failed.as_ref()), (0, None));
}
