//! Tests what a downtime, and the time between a backup and its restore, do to deadlines.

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
         PUB mortal m TTL {SHORT_MS}\nFETCH unique\nPUB unique second UNIQUE u DELAY {SHORT_MS}"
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
        assert!((long..long + 250).contains(&deadline(&new, "long")));
        assert_eq!(deadline(&new, "fixed"), 9_000_000_000_000);
        assert_eq!(client.ask("FETCH mortal"), "(nil)");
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
fn the_time_counts_for_backups_of_each_level_unless_the_flag_says_otherwise() {
    for level in ["8", "9"] {
        let (mut old, scratch) = (Cluster::plan(1), Scratch::new());
        let file = scratch.path().join("backup");
        old.flags = vec!["--max-feature-level", level];
        old.spawn_all();
        old.client(1).ask("SET k v EX 3600");
        assert_eq!(save(&old, 1, &file).code, Some(0));
        wait_until(millis() + 500);
        let choices = [&[][..], &["--elapsed-time", "ignore"]];
        let counts =
            choices.map(|flags| deadline(&start_from(&file, 1, flags), "k") < deadline(&old, "k") + 250);
        assert_eq!(counts, [true, false]);

        let mixed = Cluster::plan(2);
        let outputs = [1, 2].map(|id| restore(&file, &mixed, id, choices[id - 1]).out);
        let [a, b] = outputs.each_ref().map(|out| &out.split_once("new cluster ").unwrap().1[..16]);
        assert_ne!(a, b, "nodes with different states must refuse each other");
    }
}

#[test]
fn a_stop_ends_keys_messages_and_delays_but_no_lease() {
    let mut clusters = [1, 3].map(|nodes| {
        let mut cluster = Cluster::plan(nodes);
        cluster.shards = 4;
        cluster.spawn_all();
        cluster
    });
    let ids = clusters.each_mut().map(|cluster| {
        let mut client = cluster.client(1);
        let replies = client.ask_all(&format!(
            "SET long v EX 3600\nSET code 1 PX {SHORT_MS}\nPUB mortal m TTL {SHORT_MS}\n\
             PUB jobs delayed DELAY {SHORT_MS}\nLOCK l OWNER me TTL {SHORT_MS}\nQSET once DEDUP {SHORT_MS}"
        ));
        assert!(!replies.contains('-'), "{replies}");
        let id = client.ask("PUB once m ID a");
        assert!(client.ask_all(&format!("FETCH once LEASE {SHORT_MS} DETACHED")).contains(" 1 m"));
        (1..=cluster.size()).for_each(|node| cluster.kill(node));
        id
    });
    wait_until(millis() + SHORT_MS + 100);
    for (cluster, id) in clusters.iter_mut().zip(ids) {
        cluster.spawn_all();
        let mut client = cluster.client(1);
        for line in ["GET code", "FETCH mortal", "LOCK l OWNER you", "FETCH once"] {
            assert_eq!(client.ask(line), "(nil)", "{line}");
        }
        assert_eq!(client.ask("PUB once m ID a"), id);
        assert_eq!(Vec::from_iter(fetch_all(&mut client, "jobs").into_keys()), ["delayed"]);
        assert!((3000..3600 - SHORT_MS / 1000 + 1).contains(&number(&client.ask("TTL long"))));
    }
}
