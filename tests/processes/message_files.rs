//! Tests message files, in which nodes store a backlog of messages with little memory.
//!
//! - When the messages of a shard need more than 32 MiB, they move to files that are mapped into
//!   memory (mmap). There they use no memory of the process.
//! - When a file is not needed any more, it is unmapped and removed.
//! - If the disk returns wrong bytes or an error, the node stops. It never delivers a wrong
//!   message.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use quorate_harness::file_corruption::files;
use quorate_harness::resp::{RespClient, Value};
use quorate_harness::{Cluster, poll};

/// The size of a message in bytes.
const SIZE: usize = 32 << 10;
/// The maximum memory of a node with a backlog (many messages that are not consumed yet), in MiB.
/// It needs 32 MiB for its newest messages, 64 MiB for the newest log entries, and some for
/// everything else. Without message files it would need more than 192 MiB.
const SMALL_MIB: usize = 144;
/// How many requests the test sends before it reads the replies.
const WINDOW: usize = 32;

fn payload(n: usize) -> String {
    let head = format!("message-{n}-");
    format!("{head}{}", "v".repeat(SIZE - head.len()))
}

/// Makes a node take a snapshot of every shard.
fn take_snapshots(cluster: &Cluster, id: usize) {
    poll("snapshots of all shards", || {
        cluster.client(id).try_ask_line("SNAPSHOT").filter(|reply| reply == "+OK")
    });
}

fn publish(client: &mut RespClient, numbers: std::ops::Range<usize>, topics: usize) {
    let numbers: Vec<usize> = numbers.collect();
    for batch in numbers.chunks(WINDOW) {
        for n in batch {
            let topic = format!("topic-{}", n % topics);
            client.send(["PUB", &topic, &payload(*n)]);
        }
        for _ in batch {
            let reply = client.read();
            assert!(matches!(reply, Value::Int(_)), "{reply}");
        }
    }
}

/// Fetches the next messages of a topic. Returns them by ID, or `None` if the connection is closed.
fn fetch(client: &mut RespClient, topic: usize) -> Option<BTreeMap<String, String>> {
    let (topic, count) = (format!("topic-{topic}"), WINDOW.to_string());
    let reply = client.try_ask(["FETCH", &topic, "COUNT", &count, "LEASE", "600000"])?;
    let message = |message: &Value| match message.elements() {
        [id, _attempt, payload] => (id.text(), payload.text()),
        _ => panic!("{message} is no message"),
    };
    Some(reply.elements().iter().map(message).collect())
}

/// Fetches all messages of the first `topics` topics, and returns them in sorted order.
fn fetch_all(client: &mut RespClient, topics: usize) -> Vec<String> {
    let mut all = Vec::new();
    for topic in 0..topics {
        loop {
            let batch = fetch(client, topic).expect("the node runs");
            if batch.is_empty() {
                break;
            }
            all.extend(batch.into_values());
        }
    }
    all.sort();
    all
}

fn payloads(count: usize) -> Vec<String> {
    let mut payloads: Vec<String> = (0..count).map(payload).collect();
    payloads.sort();
    payloads
}

/// Returns the message files that a node's process has mapped into memory. The value of a file is
/// true if the file still exists.
fn mapped_files(cluster: &Cluster, id: usize) -> BTreeMap<String, bool> {
    let maps = fs::read_to_string(format!("/proc/{}/maps", cluster.pid(id))).expect("the process runs");
    let lines = maps.lines().filter(|line| line.contains(".msg"));
    lines.map(|line| (line.to_owned(), !line.ends_with("(deleted)"))).collect()
}

fn message_files(cluster: &Cluster, id: usize) -> Vec<PathBuf> {
    files(&cluster.data_dir(id).join("messages"), ".msg")
}

/// Waits until a node has mapped at least this many message files, and no removed ones.
fn wait_for_mapped_files(cluster: &Cluster, id: usize, count: usize) {
    poll("mapped message files", || {
        let files = mapped_files(cluster, id);
        (files.len() >= count && files.values().all(|exists| *exists)).then_some(())
    });
}

/// Starts three nodes, publishes `count` messages to one topic, and waits until each node has moved
/// messages to a message file.
fn with_backlog(count: usize) -> Cluster {
    let cluster = Cluster::start(3);
    publish(&mut cluster.resp_client(1), 0..count, 1);
    for id in 1..=3 {
        wait_for_mapped_files(&cluster, id, 1);
    }
    cluster
}

#[test]
fn a_backlog_uses_little_memory_and_keeps_no_deleted_file_mapped() {
    const COUNT: usize = (192 << 20) / SIZE;
    const TOPICS: usize = 64;
    let mut cluster = Cluster::start(1);
    publish(&mut cluster.resp_client(1), 0..COUNT, TOPICS);
    wait_for_mapped_files(&cluster, 1, 2);
    let wait_for_little_memory = |cluster: &Cluster, what: &str| {
        poll(what, || {
            // The allocator returns free memory to the system only when the node does some work. So
            // the test sends a write.
            assert_eq!(cluster.client(1).ask("SET work 1"), "+OK");
            (cluster.memory_bytes(1, "RssAnon") >> 20 < SMALL_MIB).then_some(())
        });
    };
    wait_for_little_memory(&cluster, "little memory after the messages were published");
    take_snapshots(&cluster, 1);
    cluster.crash(1);
    wait_for_little_memory(&cluster, "little memory after a restart");
    publish(&mut cluster.resp_client(1), COUNT..COUNT + COUNT / 8, TOPICS);
    assert!(
        fetch_all(&mut cluster.resp_client(1), TOPICS) == payloads(COUNT + COUNT / 8),
        "the messages differ from those that were published"
    );
    wait_for_little_memory(&cluster, "little memory after all messages were fetched");
    for topic in 0..TOPICS {
        assert!(!cluster.client(1).ask(&format!("PURGE topic-{topic}")).starts_with('-'));
    }
    poll("the removal of all message files", || {
        take_snapshots(&cluster, 1);
        (message_files(&cluster, 1).is_empty() && mapped_files(&cluster, 1).is_empty()).then_some(())
    });
}

/// Changes a byte of a message in a message file of a node, as a damaged disk does. Returns the
/// path of the file.
fn corrupt(cluster: &Cluster, id: usize, message: usize) -> PathBuf {
    let text = payload(message);
    let found = message_files(cluster, id).into_iter().find_map(|path| {
        let bytes = fs::read(&path).expect("the file is readable");
        let at = bytes.windows(SIZE).position(|window| window == text.as_bytes())?;
        Some((path, at))
    });
    let (path, at) = found.expect("a file contains the message");
    let file = OpenOptions::new().write(true).open(&path).expect("the file can be opened");
    file.write_all_at(b"w", (at + SIZE / 2) as u64).expect("the file is writable");
    path
}

#[test]
fn an_unreadable_message_file_stops_the_node_with_a_reason_in_its_log() {
    const COUNT: usize = (48 << 20) / SIZE;
    let mut cluster = with_backlog(COUNT);
    let leader = cluster.leader(1);
    // The test truncates the mapped file. When the node reads after the new end, it gets the signal
    // SIGBUS, the same as when a disk cannot read a block. A later file may still be being written.
    let mut client = cluster.resp_client(leader);
    let first = message_files(&cluster, leader).into_iter().min().expect("a file is mapped");
    OpenOptions::new()
        .write(true)
        .open(first)
        .and_then(|file| file.set_len(0))
        .expect("the file is writable");
    while fetch(&mut client, 0).is_some() {}
    assert_eq!(cluster.wait_exit(leader), Some(70));
    let log = cluster.log(leader);
    let last = log.lines().last().expect("the log has a last line");
    assert!(last.contains("SIGBUS") && last.contains("start the node again"), "{last}");
    cluster.spawn(leader);
    cluster.wait_ready(leader);
    poll("the detection of the damage", || {
        cluster.log(leader).contains("the other nodes will replace the shards").then_some(())
    });
}

mod safety {
    use super::*;

    #[test]
    fn a_backlog_in_reused_files_survives_crashes_and_a_change_of_the_leader() {
        const STEP: usize = (24 << 20) / SIZE;
        let mut cluster = with_backlog(2 * STEP);
        let mut client = cluster.resp_client(1);
        for step in 2..5 {
            for _ in 0..STEP / WINDOW {
                let messages = fetch(&mut client, 0).expect("the node runs");
                let mut words = vec!["ACK", "topic-0"];
                words.extend(messages.keys().map(String::as_str));
                assert_eq!(client.ask(words).to_string(), format!(":{WINDOW}"));
            }
            publish(&mut client, step * STEP..(step + 1) * STEP, 1);
        }
        let leader = cluster.leader(1);
        let followers = [leader % 3 + 1, (leader + 1) % 3 + 1];
        (1..=3).for_each(|id| cluster.kill(id));
        followers.iter().for_each(|id| cluster.spawn(*id));
        followers.iter().for_each(|id| cluster.wait_ready(*id));
        let mut expected: Vec<String> = (3 * STEP..5 * STEP).map(payload).collect();
        expected.sort();
        // The last ACK and PUB were committed, so one of the followers has them.
        assert!(fetch_all(&mut cluster.resp_client(followers[0]), 1) == expected, "the messages differ");
    }

    #[test]
    fn corrupted_messages_are_not_delivered_and_stop_the_node() {
        const COUNT: usize = (48 << 20) / SIZE;
        let mut cluster = with_backlog(COUNT);
        let leader = cluster.leader(1);
        let path = corrupt(&cluster, leader, 300);
        let mut client = cluster.resp_client(leader);
        let mut delivered = Vec::new();
        while let Some(batch) = fetch(&mut client, 0) {
            delivered.extend(batch.into_values());
        }
        let published = payloads(COUNT);
        assert!(
            delivered.iter().all(|message| published.binary_search(message).is_ok()),
            "a corrupted message was delivered"
        );
        assert_eq!(cluster.wait_exit(leader), Some(70));
        let log = cluster.log(leader);
        let last = log.lines().last().expect("the log has a last line");
        let name = path.file_name().and_then(|name| name.to_str()).expect("the path has a file name");
        assert!(last.contains(name) && last.contains("Start the node again"), "{last}");

        cluster.spawn(leader);
        cluster.wait_ready(leader);
        poll("the detection of the damage", || {
            cluster.log(leader).contains("the other nodes will replace the shards").then_some(())
        });
        // The old connection has ended, so the messages that it had fetched return to the queue.
        let mut client = cluster.resp_client(leader);
        let all = poll("all messages", || {
            let mut all = delivered.clone();
            all.extend(fetch_all(&mut client, 1));
            all.sort();
            all.dedup();
            (all.len() == COUNT).then_some(all)
        });
        assert!(all == published, "the messages differ from those that were published");
    }
}
