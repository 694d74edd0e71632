//! Tests of starts on a damaged data directory: which files a start preserves, and when it is
//! refused.

use quorate_engine::engine::Config as EngineConfig;
use quorate_engine::journal::Recovered;

use super::super::quarantine::{preserve, unused_dir};
use super::*;

/// Creates a directory with a snapshot and with a full segment (journal file) whose first commit is
/// damaged. Returns the paths and the content of the files that a start removes or replaces.
fn create_damaged_dir(scratch: &Scratch) -> Vec<(PathBuf, Vec<u8>)> {
    let (mut dir, _, mut journal) = DataDir::open(&scratch.0, &founding(2)).unwrap();
    fill(&mut dir, &mut journal, 1..=FIT + 1, (0, 0));
    fs::write(scratch.0.join(Name::Snapshot(ShardId(3), 1).path()), snapshot_file(1)).unwrap();
    fill(&mut dir, &mut journal, FIT + 2..=FIT + 2, (1, 1));
    drop((dir, journal));
    flip_byte(scratch);
    let names =
        [Name::Segment(1), Name::Segment(2), Name::Snapshot(ShardId(3), 1), Name::Manifest, Name::Meta];
    names.map(|name| (name.path().into(), fs::read(scratch.0.join(name.path())).unwrap())).into()
}

#[test]
fn a_start_after_damage_can_be_killed_at_any_time_without_loss() {
    let scratch = scratch("killed");
    let original = create_damaged_dir(&scratch);
    let has_all_files = |dir: &Path| {
        original.iter().all(|(path, bytes)| fs::read(dir.join(path)).is_ok_and(|copy| copy == *bytes))
    };
    let quarantine_dirs =
        || fs::read_dir(scratch.0.join("damaged")).map(|dirs| dirs.map(|dir| dir.unwrap().path()));
    let (mut done, mut starts_with_damage) = (false, 0);
    // The server was killed during an earlier start, after it had copied the first file to
    // `damaged/2`. The following starts must not overwrite this file.
    let first = scratch.0.join("damaged/2");
    fs::create_dir_all(&first).unwrap();
    fs::write(first.join("meta"), "of an earlier start").unwrap();
    for steps in 0.. {
        let (mut dir, _, start) = DataDir::load(&scratch.0, &founding(2), &Unreadable::new()).unwrap();
        if start.recovered.damage.is_empty() {
            break;
        }
        assert_eq!(start.recovered.records[&ShardId(3)].standing, Standing::Lost);
        starts_with_damage += 1;
        dir.disk.crash_after = steps;
        done |= dir.apply_recovery(&start.recovered, &start.ios).is_ok();
        assert!(quarantine_dirs().unwrap().any(|dir| has_all_files(&dir)), "killed after {steps} steps");
    }
    assert!(
        starts_with_damage > 5 && !done,
        "the last start wrote the manifest and was killed before it removed the files"
    );
    for _ in 0..2 {
        let (mut dir, recovered, mut journal) = DataDir::open(&scratch.0, &founding(2)).unwrap();
        assert_eq!(recovered.records[&ShardId(3)].standing, Standing::Lost);
        assert!(!scratch.0.join(Name::Segment(2).path()).exists());
        // Writes many log entries. They must not overwrite the preserved files, which are checked
        // below.
        let mut ios = Vec::new();
        let rows = vec![(
            ShardId(4),
            ReplicaRecord {
                standing: Standing::Whole,
                hard: HardState { term: 1, ..HardState::default() },
                ..ReplicaRecord::default()
            },
        )];
        let entry =
            |index| Entry { shard: ShardId(4), term: 1, index, kind: 0, data: vec![7; 1 << 20].into() };
        let first = recovered.entries.get(&ShardId(4)).map_or(0, Vec::len) as u64;
        journal.plan(
            &[Persist {
                seq: 1,
                records: rows,
                entries: (first + 1..first + 40).map(entry).collect(),
                ..Persist::default()
            }],
            &mut ios,
        );
        dir.perform(&ios, &mut |_| false).unwrap();
        assert!(quarantine_dirs().unwrap().any(|dir| has_all_files(&dir)));
    }
    assert_eq!(
        fs::read(first.join("meta")).unwrap(),
        b"of an earlier start",
        "the old file is not overwritten"
    );
}

#[test]
fn a_start_that_is_killed_while_it_preserves_files_has_changed_nothing() {
    let scratch = scratch("killed-early");
    let original = create_damaged_dir(&scratch);
    let (dir, _, start) = DataDir::load(&scratch.0, &founding(2), &Unreadable::new()).unwrap();
    for steps in 0..=start.ios.len() {
        let quarantine_dir = unused_dir(dir.path(), &start.recovered);
        preserve(dir.path(), &quarantine_dir, &start.ios[..steps]).unwrap();
        for (path, bytes) in &original {
            let is_unchanged = fs::read(scratch.0.join(path)).is_ok_and(|content| content == *bytes);
            assert!(is_unchanged, "{} after {steps} steps", path.display());
        }
    }
    let inode = |dir: &Path| fs::metadata(dir.join(Name::Segment(1).path())).unwrap().ino();
    let last = scratch.0.join(format!("damaged/2-{}", start.ios.len() + 1));
    assert_eq!(inode(&last), inode(&scratch.0), "a preserved file is a second name of the same file");
}

#[test]
fn a_segment_with_a_second_name_is_not_reused() {
    let scratch = scratch("two-names");
    let (mut dir, ..) = DataDir::open(&scratch.0, &founding(2)).unwrap();
    let kept = scratch.0.join("kept");
    for (number, is_kept) in [(2, false), (3, true)] {
        let file = Name::Segment(number);
        prepare(&scratch.0, file, SEGMENT_SIZE, SYNC_INTERVAL_BYTES).unwrap();
        dir.perform(&[Io::Create { file, size: SEGMENT_SIZE }], &mut |_| false).unwrap();
        if is_kept {
            fs::hard_link(scratch.0.join(file.path()), &kept).unwrap();
        }
        dir.perform(&[Io::Remove { file }], &mut |_| false).unwrap();
        assert!(!scratch.0.join(file.path()).exists());
        assert_eq!(spare_paths(&scratch.0).any(|spare| spare.exists()), !is_kept);
    }
    assert_eq!(fs::metadata(kept).unwrap().nlink(), 1);
}

/// Returns the content of a snapshot file that has correct checksums, but cannot be loaded: its
/// last chunk says that the file has rows (keys, locks and so on), but it has none.
fn miscounted_snapshot() -> Vec<u8> {
    let header = Header::new(ShardId(3), (1, 1), 0, Configuration::default()).to_wire();
    chunks(1, &[(1, header), (3, vec![1; 16].into())])
}

/// Creates a directory in which the snapshot of shard 3 has correct checksums, but cannot be
/// loaded.
fn create_unloadable_dir(scratch: &Scratch, founding: &Founding) -> Name {
    let name = Name::Snapshot(ShardId(3), 1);
    let (mut dir, _, mut journal) = DataDir::open(&scratch.0, founding).unwrap();
    fs::write(scratch.0.join(name.path()), miscounted_snapshot()).unwrap();
    fill(&mut dir, &mut journal, 1..=1, (1, 1));
    name
}

fn settings(recovered: &Recovered) -> Result<EngineConfig, String> {
    Ok(EngineConfig::new(recovered.meta.cluster.0, String::new()))
}

#[test]
fn a_snapshot_that_cannot_be_loaded_is_refused_and_not_changed() {
    let scratch = scratch("unloadable");
    let name = create_unloadable_dir(&scratch, &founding(2));
    let before = files_of(&scratch.0);
    let flags = crate::subcommands::flags::CheckFlags {
        dir: Some(scratch.0.clone()),
        config: None,
        explain: None,
        shard: None,
    };
    let checked = crate::subcommands::check::report(&flags, &mut Vec::new()).unwrap_err();
    let started = crate::node::open(&scratch.0, &founding(2), settings).map(|_| ()).unwrap_err();
    for refused in [checked, started] {
        assert!(refused.contains(&name.path()) && refused.contains("do not match its footer"), "{refused}");
    }
    assert!(files_of(&scratch.0) == before, "no file has changed");
}

#[test]
fn a_file_of_a_newer_release_is_refused_and_not_changed() {
    let scratch = scratch("newer");
    let name = create_unloadable_dir(&scratch, &founding(2));
    let newer = Header { version: 200, ..Header::new(ShardId(3), (1, 1), 0, Configuration::default()) };
    fs::write(scratch.0.join(name.path()), chunks(1, &[(1, newer.to_wire()), (3, vec![0; 16].into())]))
        .unwrap();
    let before = files_of(&scratch.0);
    let refused = DataDir::open(&scratch.0, &founding(2)).map(|_| ()).unwrap_err().to_string();
    assert!(refused.contains("was written by a newer release"), "{refused}");
    assert!(refused.contains("nothing was changed: start the release that wrote it"), "{refused}");
    assert!(files_of(&scratch.0) == before);
}

#[test]
fn after_the_loss_of_the_manifest_only_an_operator_removes_the_quarantine() {
    let scratch = scratch("renounced");
    let original = create_damaged_dir(&scratch);
    fs::remove_file(scratch.0.join("hardstate")).unwrap();
    let (mut dir, recovered, mut journal) = DataDir::open(&scratch.0, &founding(2)).unwrap();
    // Does what the engine does after a start without the manifest (`hardstate`). The engine gives
    // up all replicas that the directory may have contained, because they may have forgotten votes,
    // and records them as absent.
    let rows = recovered.records.iter().map(|(&shard, row)| {
        (shard, ReplicaRecord { standing: Standing::Absent, incarnation: 9, ..row.clone() })
    });
    let mut ios = Vec::new();
    journal.plan(&[Persist { seq: 1, records: rows.collect(), ..Persist::default() }], &mut ios);
    dir.perform(&ios, &mut |_| false).unwrap();
    drop((dir, journal));
    for _ in 0..2 {
        let (_, recovered, _) = DataDir::open(&scratch.0, &founding(2)).unwrap();
        assert!(recovered.damage.is_empty() && recovered.lost().next().is_none());
    }
    let kept = scratch.0.join("damaged/2.keep");
    for (path, bytes) in original.iter().filter(|(path, _)| !path.ends_with("hardstate")) {
        assert!(fs::read(kept.join(path)).unwrap() == *bytes, "{}", path.display());
    }
    fs::remove_dir_all(kept).unwrap();
    drop(DataDir::open(&scratch.0, &founding(2)).unwrap());
    assert!(!scratch.0.join("damaged").exists(), "the next start removes the empty quarantine");
}
