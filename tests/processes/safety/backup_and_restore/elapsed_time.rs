//! Tests what the time between a backup and its restore does to deadlines.

use std::path::Path;
use std::process::Command;

use quorate_harness::{Cluster, Scratch, binary, millis, poll, run};
use quorate_protocol::backup::Writer;

use super::{fetch_all, number, restore, save};

const SHORT_MS: u64 = 8000;

fn wait_until(time_ms: u64) {
    poll("the time", || (millis() > time_ms).then_some(()));
}

fn start_from(file: &Path, nodes: usize, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::plan(nodes);
    (1..=nodes).for_each(|id| assert_eq!(restore(file, &cluster, id, flags).code, Some(0)));
    cluster.spawn_all();
    cluster
}

fn deadline(cluster: &Cluster, key: &str) -> u64 {
    number(&cluster.client(1).ask(&format!("PEXPIRETIME {key}")))
}

#[test]
fn keys_expire_and_delays_end_while_a_backup_is_stored() {
    let (mut old, scratch) = (Cluster::start(1), Scratch::new());
    let [saved, salvaged] = ["saved", "salvaged"].map(|name| scratch.path().join(name));
    let mut client = old.client(1);
    let [failed, first] = ["PUB jobs failed", "PUB unique first UNIQUE u"].map(|line| client.ask(line));
    let replies = client.ask_all(&format!(
        "SET long v EX 3600\nSET fixed v PXAT 9000000000000\nSET code 1 PX {SHORT_MS}\n\
         QSET jobs BACKOFF {SHORT_MS}\nFETCH jobs\nNACK jobs {failed}\n\
         PUB jobs delayed DELAY {SHORT_MS}\nPUB jobs later DELAY 3600000\n\
         FETCH unique\nPUB unique second UNIQUE u DELAY {SHORT_MS}"
    ));
    assert!(!replies.contains('-'), "{replies}");
    let (end_ms, long, version) = (millis() + SHORT_MS, deadline(&old, "long"), client.ask_all("GETV long"));
    assert_eq!(save(&old, 1, &saved).code, Some(0));
    old.kill(1);
    wait_until(end_ms);
    assert_eq!(
        run(Command::new(binary()).arg("salvage").arg(old.data_dir(1)).arg(&salvaged), "").code,
        Some(0)
    );

    for (file, nodes) in [(saved, 3), (salvaged, 1)] {
        let new = start_from(&file, nodes, &[]);
        let mut client = new.client(1);
        assert_eq!(client.ask("GET code"), "(nil)");
        assert_eq!([deadline(&new, "long"), deadline(&new, "fixed")], [long, 9_000_000_000_000]);
        assert_eq!(client.ask_all("GETV long"), version);
        assert_eq!(Vec::from_iter(fetch_all(&mut client, "jobs").into_keys()), ["delayed", "failed"]);
        assert_eq!(Vec::from_iter(fetch_all(&mut client, "unique").into_keys()), ["first"]);
        assert_eq!(client.ask(&format!("ACK unique {first}")), "1");
        assert_eq!(Vec::from_iter(fetch_all(&mut client, "unique").into_keys()), ["second"]);
    }
}

#[test]
fn a_restore_warns_if_its_clock_is_before_the_backup() {
    let (mut old, scratch) = (Cluster::plan(1), Scratch::new());
    let file = scratch.path().join("backup");
    // An unused shard logs no clock, so it has the time in the head of the file.
    old.shards = 2;
    old.spawn_all();
    assert_eq!(save(&old, 1, &file).code, Some(0));
    assert!(!restore(&file, &Cluster::plan(1), 1, &[]).out.contains("warning"));
    let (mut bytes, mut checksum) = (std::fs::read(&file).unwrap(), Writer::default());
    bytes.truncate(bytes.len() - 16);
    bytes[15..23].copy_from_slice(&4_107_542_400_000_u64.to_le_bytes());
    checksum.update(&bytes);
    std::fs::write(&file, [&bytes[..], &checksum.tail()].concat()).unwrap();
    let output = restore(&file, &Cluster::plan(1), 1, &[]);
    assert!(output.code == Some(0) && output.out.contains("but the data is of 2100-03-01"), "{output:?}");
}

#[test]
fn the_level_of_the_backup_decides_unless_the_flag_does() {
    for (level, other) in [("2", "count"), ("3", "ignore")] {
        let (mut old, scratch) = (Cluster::plan(1), Scratch::new());
        let file = scratch.path().join("backup");
        old.flags = vec!["--max-feature-level", level];
        old.spawn_all();
        old.client(1).ask("SET k v EX 3600");
        assert_eq!(save(&old, 1, &file).code, Some(0));
        wait_until(millis() + 500);
        let choices = [&[][..], &["--elapsed-time", other]];
        let counts =
            choices.map(|flags| deadline(&start_from(&file, 1, flags), "k") < deadline(&old, "k") + 250);
        assert_eq!(counts, [level == "3", other == "count"]);

        let mixed = Cluster::plan(2);
        let outputs = [1, 2].map(|id| restore(&file, &mixed, id, choices[id - 1]).out);
        let [a, b] = outputs.each_ref().map(|out| &out.split_once("new cluster ").unwrap().1[..16]);
        assert_ne!(a, b, "nodes with different states must refuse each other");
    }
}

#[test]
fn a_stop_before_the_backup_does_not_count() {
    let (mut old, scratch) = (Cluster::plan(1), Scratch::new());
    let (file, keys) = (scratch.path().join("backup"), ["a", "b", "c", "d"]);
    old.shards = 4;
    old.spawn_all();
    let before = keys.map(|key| {
        old.client(1).ask(&format!("SET {key} v EX 3600"));
        deadline(&old, key)
    });
    old.stop(1);
    wait_until(millis() + 500);
    old.spawn_all();
    let are_later =
        |cluster: &Cluster| keys.iter().zip(before).all(|(key, ms)| deadline(cluster, key) > ms + 250);
    poll("the wall clock in each shard", || are_later(&old).then_some(()));
    assert_eq!(save(&old, 1, &file).code, Some(0));
    assert!(are_later(&start_from(&file, 1, &[])));
}
