//! Tests what the programs say if they cannot lock a data directory.

use std::fs::File;
use std::process::Command;

use quorate_harness::external_programs::compile_library;
use quorate_harness::{Cluster, Scratch, binary, run};
use rustix::fs::{FlockOperation, flock};

#[test]
fn a_file_system_without_locks_is_named() {
    let scratch = Scratch::new();
    let Some(library) = compile_library("directory_lock.c", &scratch) else { return };
    let mut cluster = Cluster::start(1);
    assert_eq!(cluster.stop(1), Some(0));
    let (mut check, mut salvage) = (Command::new(binary()), Command::new(binary()));
    check.arg("check").arg(cluster.data_dir(1));
    salvage.arg("salvage").arg(cluster.data_dir(1)).arg(scratch.path().join("backup"));
    for (mut command, code, advice) in [
        (cluster.command(1), 1, "choose a --data-dir on a local disk"),
        (salvage, 1, "copy the directory of the stopped node to a local disk"),
        (check, 0, "unfinished writes may look like damage"),
    ] {
        let output = run(command.env("LD_PRELOAD", &library), "");
        let text = output.out + &output.err;
        assert_eq!(output.code, Some(code), "{text}");
        assert!(text.contains("a file system that cannot lock files: No locks available"), "{text}");
        assert!(text.contains(advice) && !text.contains("in use"), "{text}");
    }
}

#[test]
fn a_node_that_has_ended_is_not_blamed_for_the_lock_of_a_reader() {
    let mut cluster = Cluster::start(1);
    assert_eq!(cluster.stop(1), Some(0));
    let file = File::options().read(true).write(true).open(cluster.data_dir(1).join("LOCK")).unwrap();
    flock(&file, FlockOperation::LockShared).unwrap();
    let output = run(&mut cluster.command(1), "");
    assert!(output.code == Some(1) && output.err.contains("is being read by another process"), "{output:?}");

    // A node has the lock, and has not written its process id yet.
    flock(&file, FlockOperation::LockExclusive).unwrap();
    file.set_len(0).unwrap();
    let output = run(&mut cluster.command(1), "");
    assert!(output.code == Some(1) && output.err.contains("is in use by another process;"), "{output:?}");
}
