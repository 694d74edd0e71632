//! Tests `quorate snapshot save DIRECTORY --keep N`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use quorate_harness::metrics::metric;
use quorate_harness::releases::status_field;
use quorate_harness::{Cluster, RunOutput, Scratch, poll, quorate, quorate_command};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::{restore_cluster, save};

fn save_and_keep(cluster: &Cluster, directory: &Path, keep: &str) -> RunOutput {
    quorate(cluster, 1, &["-ojson", "snapshot", "save", &directory.display().to_string(), "--keep", keep])
}

/// Returns the new file and the deleted ones.
fn rotate(cluster: &Cluster, directory: &Path, keep: &str) -> (PathBuf, BTreeSet<PathBuf>) {
    let output = save_and_keep(cluster, directory, keep);
    assert_eq!(output.code, Some(0), "{output:?}");
    let report: Value = serde_json::from_str(&output.out).expect("the output is JSON");
    let path = |value: &Value| PathBuf::from(value.as_str().expect("a path"));
    (path(&report["file"]), report["deleted"].as_array().expect("a list").iter().map(path).collect())
}

fn files(directory: &Path) -> BTreeSet<PathBuf> {
    let paths = fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry").path());
    paths.filter(|path| path.extension().is_none_or(|extension| extension != "ids")).collect()
}

#[test]
fn the_newest_backups_stay_and_one_of_them_restores_the_cluster() {
    let (cluster, scratch) = (Cluster::start_sharded(1), Scratch::new());
    let (directory, id) = (scratch.path().join("backups"), status_field(&cluster, 1, "cluster"));
    let last_backup =
        || metric(&cluster, 1, &format!("quorate_last_backup_timestamp_seconds{{cluster_id=\"{id}\"}}"));
    assert_eq!(last_backup(), 0);
    let saved: Vec<_> = (1..=3)
        .map(|n| {
            assert_eq!(cluster.client(1).ask(&format!("SET round {n}")), "+OK");
            rotate(&cluster, &directory, "2")
        })
        .collect();
    assert_eq!(files(&directory), [saved[1].0.clone(), saved[2].0.clone()].into());
    assert_eq!(saved[2].1, [saved[0].0.clone()].into());
    let name = saved[2].0.file_name().unwrap().to_str().unwrap();
    let time = name.strip_prefix(&id).unwrap().replace(|c: char| c.is_ascii_digit(), "0");
    assert_eq!(time, "-00000000T000000Z.quorate");
    assert!(last_backup() > 1_700_000_000);
    assert_eq!(restore_cluster(&saved[2].0, 1).client(1).ask("GET round"), "3");

    assert_eq!(save(&cluster, 1, &directory).code, Some(0));
    assert_eq!(files(&directory).len(), 3, "without --keep, nothing is deleted");
}

#[test]
fn only_earlier_files_of_the_same_cluster_are_deleted() {
    let (cluster, other, scratch) = (Cluster::start(1), Cluster::start(1), Scratch::new());
    let (directory, id) = (scratch.path(), status_field(&cluster, 1, "cluster"));
    let (first, _) = rotate(&cluster, directory, "1");
    let named = |name: &str| directory.join(name.replace('$', &id));
    let leftover = named("$-20200101T000000Z.quorate.partial");
    for name in
        ["monday.quorate", "$-20200101T000000Z.quorate.bak", "$-2020.quorate", "$-99990101T000000Z.quorate"]
    {
        fs::copy(&first, named(name)).unwrap();
    }
    let running = fs::File::create(named("$-20200102T000000Z.quorate.partial")).unwrap();
    running.lock().unwrap();
    fs::create_dir(named("$-20200103T000000Z.quorate")).unwrap();
    std::os::unix::fs::symlink("monday.quorate", named("$-20200104T000000Z.quorate")).unwrap();
    fs::write(&leftover, "QB").unwrap();
    assert_eq!(rotate(&other, directory, "1").1, [].into());

    let before = files(directory);
    let (_, deleted) = rotate(&cluster, directory, "1");
    assert_eq!(deleted, [first.clone()].into());
    assert_eq!(&before - &files(directory), [first, leftover].into());
}

#[test]
fn another_cluster_with_the_same_id_does_not_delete_the_backups() {
    let (mut cluster, scratch) = (Cluster::start(1), Scratch::new());
    let id = status_field(&cluster, 1, "cluster");
    let (first, _) = rotate(&cluster, scratch.path(), "1");
    let mut restart = |is_wiped: bool| {
        cluster.kill(1);
        if is_wiped {
            fs::remove_dir_all(cluster.data_dir(1)).unwrap();
        }
        cluster.spawn(1);
        cluster.wait_ready(1);
        assert_eq!(status_field(&cluster, 1, "cluster"), id);
        save_and_keep(&cluster, scratch.path(), "1")
    };
    assert!(restart(false).code == Some(0) && !first.exists());
    let (before, output) = (files(scratch.path()), restart(true));
    assert!(
        output.code == Some(1) && (output.err + &output.out).contains("another cluster with the same id")
    );
    assert_eq!(files(scratch.path()), before);
}

#[test]
fn backups_that_were_copied_without_the_hidden_file_stay() {
    let (cluster, scratch) = (Cluster::start(1), Scratch::new());
    let (original, _) = rotate(&cluster, &scratch.path().join("original"), "1");
    let copies = scratch.path().join("copies");
    let copy = copies.join(original.file_name().unwrap());
    fs::create_dir(&copies).unwrap();
    fs::copy(&original, &copy).unwrap();
    let (first, deleted) = rotate(&cluster, &copies, "1");
    assert_eq!(deleted, [].into());
    let output = save_and_keep(&cluster, &copies, "1");
    assert!(output.err.contains(&format!("{} and earlier backups", copy.display())), "{output:?}");
    assert!(output.code == Some(0) && copy.exists() && !first.exists());
}

#[test]
fn a_file_that_is_no_whole_backup_displaces_none_and_stays() {
    let (cluster, scratch) = (Cluster::start(1), Scratch::new());
    let saved: Vec<_> = (0..6).map(|_| rotate(&cluster, scratch.path(), "9").0).collect();
    let whole = fs::read(&saved[0]).unwrap();
    let contents: [&[u8]; 4] = [b"", b"junk", &[0; 16], &whole[..whole.len() - 1]];
    saved[2..].iter().zip(contents).for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    let before = files(scratch.path());
    let output = save_and_keep(&cluster, scratch.path(), "2");
    assert_eq!(output.code, Some(0), "{output:?}");
    assert_eq!(&before - &files(scratch.path()), [saved[0].clone()].into());
    let is_named = |path: &PathBuf| output.err.contains(&format!("{} is incomplete", path.display()));
    assert_eq!(saved.iter().map(is_named).collect::<Vec<_>>(), [false, false, true, true, true, true]);
}

#[test]
fn a_save_that_fails_or_is_stopped_deletes_nothing_and_leaves_nothing() {
    let (mut cluster, scratch) = (Cluster::start(3), Scratch::new());
    let directory = scratch.path();
    let (only, _) = rotate(&cluster, directory, "1");
    for (output, code, text) in [
        (save_and_keep(&cluster, directory, "0"), 2, "--keep"),
        (save_and_keep(&cluster, &only, "1"), 2, "needs a directory"),
        (save_and_keep(&cluster, &directory.join("unmounted/backups"), "1"), 1, "check the path"),
        (save_and_keep(&Cluster::plan(1), directory, "1"), 69, "no node serves"),
        (save(&cluster, 1, Path::new("-")), 2, "standard output"),
    ] {
        assert!(output.code == Some(code) && (output.err.clone() + &output.out).contains(text), "{output:?}");
    }

    // Without a majority, the node cannot write a snapshot that has all acknowledged writes.
    (2..=3).for_each(|node| cluster.signal(node, Signal::STOP));
    let mut command = quorate_command(&cluster, 1, &["snapshot", "save", "--keep=1"]);
    let mut child = command.arg(directory).stderr(Stdio::null()).spawn().unwrap();
    poll("the incomplete file", || (files(directory).len() == 2).then_some(()));
    kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(143));
    assert_eq!(files(directory), [only].into());
}
