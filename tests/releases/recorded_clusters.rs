//! Starts this release on the directories of three nodes that an earlier release has left after a
//! kill under load. `tests/tools/record/cluster.rs` has written them, and describes the files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::RangeInclusive;
use std::path::Path;

use quorate_engine::journal::{Options, SEGMENT_SIZE, recover};
use quorate_harness::releases::{self, NEWEST, reply_words, start_recorded_cluster, unpack, wait_for_level};
use quorate_harness::secret::SecretFile;
use quorate_harness::{Cluster, is_unavailable, poll};
use quorate_protocol::id::ShardId;
use quorate_server::storage::ReadOnlyDir;

macro_rules! test_releases {
    ($($name:ident: $release:ident, $level:literal;)*) => {
        $(#[test] fn $name() { assert_cluster_opens_whole(releases::$release, $level) })*
    };
}

test_releases! {
    a_killed_cluster_of_level_1_opens_whole: LEVEL_1, 1;
    a_killed_cluster_of_level_2_opens_whole: LEVEL_2, 2;
    a_killed_cluster_of_level_3_opens_whole: LEVEL_3, 3;
    a_killed_cluster_of_level_4_opens_whole: LEVEL_4, 4;
    a_killed_cluster_of_level_5_opens_whole: LEVEL_5, 5;
    a_killed_cluster_of_level_6_opens_whole: LEVEL_6, 6;
    a_killed_cluster_of_level_7_opens_whole: LEVEL_7, 7;
    a_killed_cluster_of_level_8_opens_whole: LEVEL_8, 8;
    a_killed_cluster_of_level_9_opens_whole: LEVEL_9, 9;
}

fn assert_cluster_opens_whole(release: &str, level: u16) {
    let files = unpack(release, "cluster");
    assert_logs_differ(files.path());
    let (cluster, _ports) = start_recorded_cluster(level, files.path());
    (1..=3).for_each(|node| wait_for_level(&cluster, node, NEWEST));
    assert_confirmed(&cluster, &fs::read_to_string(files.path().join("confirmed.txt")).expect("a text"));
    poll("equal digests", || {
        let digests = |node| {
            let status = cluster.root(node).ask_all("STATUS");
            status.lines().filter(|line| line.contains("digest: ")).collect::<String>()
        };
        let all: BTreeSet<String> = (1..=3).map(digests).collect();
        (all.len() == 1 && !all.contains("")).then_some(())
    });
    let logs = cluster.logs();
    assert!(!logs.contains("differ after") && !logs.contains("ERROR"), "{logs}");
}

/// Returns the indexes of the entries that a directory has of each shard.
fn log_ranges(directory: &Path) -> BTreeMap<ShardId, RangeInclusive<u64>> {
    let directory = ReadOnlyDir::open(directory).expect("the directory is readable");
    let (found, ..) = recover(&directory.contents, &Options::new(SEGMENT_SIZE)).expect("it is not refused");
    let range = |shard: ShardId, snapshot: u64| {
        let first_kept = found.kept_terms.get(&shard).and_then(|terms| terms.first());
        let last = found.entries.get(&shard).and_then(|entries| entries.last());
        first_kept.map_or(snapshot + 1, |(index, _)| *index)..=last.map_or(snapshot, |entry| entry.index)
    };
    found.records.iter().map(|(&shard, record)| (shard, range(shard, record.snapshot.0))).collect()
}

/// Checks that the recording has the faults for which it was made.
fn assert_logs_differ(files: &Path) {
    let logs = [1, 2, 3].map(|node| log_ranges(&files.join(format!("node{node}"))));
    let [first, second, third] = &logs;
    let has_longer_end = |shard| first[shard].end() > second[shard].end();
    assert!(first.keys().any(has_longer_end), "node 1 has no entry that node 2 lacks: {logs:?}");
    let needs_snapshot = |shard| third[shard].end() + 1 < *first[shard].start().min(second[shard].start());
    assert!(first.keys().any(needs_snapshot), "node 3 needs no snapshot: {logs:?}");
}

/// Asks node 3, which has the least of the data in its directory.
fn assert_confirmed(cluster: &Cluster, confirmed: &str) {
    assert!(confirmed.lines().count() > 500);
    let root_password = cluster.secret.as_ref().map(SecretFile::password).unwrap_or_default();
    let (mut worker, mut visitor) = (cluster.root(3), cluster.root(3));
    for line in confirmed.lines() {
        let (command, expected) = line.split_once(" => ").expect("a command and its reply");
        let command = command.replace("ROOT_PASSWORD", &root_password);
        // A connection that holds messages cannot change its user.
        let is_of_user = command.starts_with("AUTH") || command.starts_with("EXISTS");
        let client = if is_of_user { &mut visitor } else { &mut worker };
        let reply = poll(&command, || {
            Some(reply_words(client, &command).expect("a reply")).filter(|words| !is_unavailable(&words[0]))
        });
        // Of an error, only the code counts.
        let words = if reply[0].starts_with('-') { &reply[..1] } else { &reply[..] };
        let expected: Vec<&str> = expected.split(' ').collect();
        let is_right =
            words.len() == expected.len() && words.iter().zip(expected).all(|(it, to)| fits(it, to));
        assert!(is_right, "expected {line:.300}, but got {reply:.300?}");
    }
}

fn fits(word: &str, expected: &str) -> bool {
    match expected.strip_prefix('>') {
        Some(bound) => word.parse::<u64>().ok() > Some(bound.parse().expect("a number")),
        None => expected == "*" || word == expected,
    }
}
