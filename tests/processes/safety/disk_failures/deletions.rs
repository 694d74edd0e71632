//! Checks that clients can empty a full disk, and that deleted data frees disk space and memory.

use std::fs;

use quorate_harness::external_programs::or_skip;
use quorate_harness::resp::RespClient;
use quorate_harness::small_disk::SmallDisk;
use quorate_harness::{Cluster, Scratch, millis, poll, quorate};

use super::{disk_use, move_to_small_disk};

/// Sends a command whose last argument has 1 MiB, and returns the reply.
fn write(writer: &mut RespClient, command: &str) -> String {
    writer.ask(command.split(' ').chain(["v".repeat(1 << 20).as_str()])).to_string()
}

/// Writes until the cluster has refused for a second, and returns the `status` that tells why.
fn fill(cluster: &Cluster, command: impl Fn(usize) -> String) -> String {
    let mut writer = cluster.resp_client(1);
    let (mut count, mut accepted_at) = (0, millis());
    let status = poll("refused writes", || {
        loop {
            let reply = write(&mut writer, &command(count));
            if reply.starts_with('-') {
                // A slow snapshot can free space after that second, and the filling then goes on.
                let is_refused = reply.starts_with("-BUSY") && millis() > accepted_at + 1000;
                let status = is_refused.then(|| quorate(cluster, 1, &["status"]).out);
                return status.filter(|status| status.contains("disk full"));
            }
            (count, accepted_at) = (count + 1, millis());
        }
    });
    assert!(count > 50, "only {count} MiB are accepted");
    status
}

fn quorate_output(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = quorate(cluster, 1, arguments);
    assert_eq!(output.code, Some(0), "{output:?}");
    output.out
}

fn save_backup(cluster: &Cluster) -> u64 {
    let scratch = Scratch::new();
    let path = scratch.path().join("backup");
    quorate_output(cluster, &["snapshot", "save", &path.display().to_string()]);
    fs::metadata(path).expect("the backup exists").len()
}

fn wait_for_writes(cluster: &Cluster) {
    let mut writer = cluster.resp_client(1);
    poll("an accepted write", || (write(&mut writer, "SET again") == "+OK").then_some(()));
}

#[test]
fn consumers_and_purge_empty_a_disk_that_messages_have_filled() {
    let mut cluster = Cluster::start(1);
    let Some(_disk) = move_to_small_disk(&mut cluster, 1) else { return };
    let mut client = cluster.client(1);
    let (token, id) = (client.ask("LOCK held OWNER me TTL 600000"), client.ask("PUB small job"));
    let status = fill(&cluster, |_| "PUB jobs".into());
    assert!(status.contains("refuses writes: the disk of node 1 is full"), "{status}");
    assert!(client.ask_all("FETCH small").contains(&id));
    assert_eq!(client.ask(&format!("ACK small {id}")), "1");
    assert_eq!(client.ask("RENEW held OWNER me"), "600000");
    assert_eq!(client.ask(&format!("UNLOCK held TOKEN {token}")), "1");
    assert_eq!(client.ask("QDEL small"), "0");
    assert!(save_backup(&cluster) > 50 << 20);
    assert!(!client.ask("PURGE jobs").starts_with('-'));
    wait_for_writes(&cluster);
}

#[test]
fn flushall_empties_the_disks_of_followers_that_keys_have_filled() {
    let mut cluster = Cluster::start(3);
    let disks: Option<Vec<SmallDisk>> = (2..=3).map(|id| move_to_small_disk(&mut cluster, id)).collect();
    let Some(_disks) = disks else { return };
    fill(&cluster, |n| format!("SET k{n}"));
    poll("a snapshot on a full follower", || (cluster.client(2).ask("SNAPSHOT") == "+OK").then_some(()));
    assert_eq!(cluster.client(3).ask("FLUSHALL"), "+OK");
    wait_for_writes(&cluster);
    for id in 2..=3 {
        poll("free space", || cluster.client(id).ask_all("STATUS").contains("disk: ok").then_some(()));
    }
}

#[test]
fn deleted_data_frees_a_disk_that_another_program_has_filled() {
    let mut cluster = Cluster::start(1);
    let Some(disk) = move_to_small_disk(&mut cluster, 1) else { return };
    let mut writer = cluster.resp_client(1);
    let wait_for_disk =
        |state| poll(state, || cluster.client(1).ask_all("STATUS").contains(state).then_some(()));
    for _ in 0..150 {
        // Until the log is compacted, messages are stored twice, which can fill the disk.
        let reply = poll("room for a message", || {
            Some(write(&mut writer, "PUB jobs")).filter(|reply| !reply.starts_with("-BUSY"))
        });
        assert!(reply.starts_with(':'), "{reply}");
    }
    poll("a snapshot", || (cluster.client(1).ask("SNAPSHOT") == "+OK").then_some(()));
    wait_for_disk("disk: ok");
    disk.fill();
    wait_for_disk("disk: full");
    assert_eq!(cluster.client(1).ask("PURGE jobs"), "150");
    wait_for_writes(&cluster);
}

#[test]
fn deleted_data_frees_disk_space_and_memory_without_further_writes() {
    let cluster = Cluster::start(1);
    let resident_mib = || cluster.memory_bytes(1, "RssAnon") >> 20;
    let (mut writer, mut client) = (cluster.resp_client(1), cluster.client(1));
    for n in 0..60 {
        assert_eq!(write(&mut writer, &format!("SET k{n}")), "+OK");
        assert_eq!(client.ask(&format!("GET k{n}")).len(), 1 << 20, "the node caches the key");
        assert!(write(&mut writer, "PUB jobs").starts_with(':'));
    }
    assert!(resident_mib() > 100 && disk_use(&cluster.data_dir(1)) > 120 << 20);
    assert_eq!((client.ask("FLUSHALL").as_str(), client.ask("QDEL jobs").as_str()), ("+OK", "60"));
    poll("freed disk space", || (disk_use(&cluster.data_dir(1)) < 65 << 20).then_some(()));
    poll("freed memory", || (resident_mib() < 50).then_some(()));
}

#[test]
fn a_disk_that_locks_with_long_names_have_filled_has_space_for_a_snapshot() {
    let mut cluster = Cluster::start(1);
    let Some(_disk) = move_to_small_disk(&mut cluster, 1) else { return };
    let mut client = cluster.resp_client(1);
    let mut send = |command: &str, from: usize| {
        let lines: Vec<String> =
            (from..from + 200).map(|n| format!("{command} {n:01000} OWNER {n:01000}")).collect();
        let ttl = ["TTL", "3600000"].into_iter().filter(|_| command == "LOCK");
        let replies = client.pipeline(lines.iter().map(|line| line.split(' ').chain(ttl.clone())));
        replies.iter().all(|reply| !reply.text().starts_with('-'))
    };
    let (mut count, mut accepted_at) = (0, millis());
    poll("refused locks", || {
        while send("LOCK", count) {
            (count, accepted_at) = (count + 200, millis());
        }
        (millis() > accepted_at + 1000).then_some(())
    });
    assert!(count > 20_000, "only {count} locks are accepted");
    poll("a snapshot", || (cluster.client(1).ask("SNAPSHOT") == "+OK").then_some(()));
    (0..count).step_by(200).for_each(|from| assert!(send("UNLOCK", from), "UNLOCK {from} is refused"));
    wait_for_writes(&cluster);
}

#[test]
fn a_disk_that_is_little_larger_than_the_reserve_accepts_writes_after_flushall() {
    let mut cluster = Cluster::start(1);
    let Some(_disk) = or_skip(SmallDisk::move_node(&mut cluster, 1, 140)) else { return };
    let (mut writer, mut count) = (cluster.resp_client(1), 0);
    while write(&mut writer, &format!("SET k{count}")) == "+OK" {
        count += 1;
    }
    assert!(count > 5, "only {count} MiB are accepted");
    assert_eq!(cluster.client(1).ask("FLUSHALL"), "+OK");
    wait_for_writes(&cluster);
}
