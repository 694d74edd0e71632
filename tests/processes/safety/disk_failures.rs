//! Checks that no acknowledged data is lost when files are damaged or a disk is full, and that old
//! log entries are removed.
//!
//! Each test starts real nodes, and damages the files of one node or fills its disk. It then checks
//! that clients of the other nodes are served, and that the node gets all data back.

mod deletions;
mod histories;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quorate_harness::external_programs::or_skip;
use quorate_harness::file_corruption::{CORRUPTIONS, corrupt_last_segment, edit, files, segments};
use quorate_harness::resp::RespClient;
use quorate_harness::small_disk::SmallDisk;
use quorate_harness::{Client, Cluster, millis, poll};
use quorate_protocol::op::shard_of;

/// The number of shards of a cluster that `Cluster::start_sharded` starts.
const SHARDS: usize = 16;
/// The maximum time for a write while nodes fail, in milliseconds. Writes are usually much faster.
const WRITE_TIMEOUT_MS: u64 = 8000;
/// After this many bytes of writes, every shard has taken a snapshot. A shard takes a snapshot when
/// the journal has grown by 16 MiB plus half of the live data.
const SNAPSHOT_LOG_BYTES: usize = 88 << 20;

/// Returns one key for each shard.
fn keys() -> Vec<String> {
    let mut keys = BTreeMap::new();
    for key in (0..1000).map(|n| format!("key-{n}")) {
        keys.entry(shard_of(key.as_bytes(), 16).0).or_insert(key);
    }
    assert_eq!(keys.len(), SHARDS);
    keys.into_values().collect()
}

/// Writes all values, up to 16 at a time. If the cluster rejects a write for a temporary reason,
/// sends it again.
fn write_all(client: &mut RespClient, values: impl Iterator<Item = (String, String)>) {
    const WINDOW: usize = 16;
    let values: Vec<(String, String)> = values.collect();
    for batch in values.chunks(WINDOW) {
        let mut left: Vec<&(String, String)> = batch.iter().collect();
        poll("a batch of writes", || {
            for (key, value) in &left {
                client.send(["SET", key, value]);
            }
            left.retain(|_| {
                let reply = client.read().to_string();
                let retryable = ["-BUSY", "-TRYAGAIN", "-CLUSTERDOWN", "-INDOUBT"];
                assert!(reply == "+OK" || retryable.iter().any(|code| reply.starts_with(code)), "{reply}");
                reply != "+OK"
            });
            left.is_empty().then_some(())
        });
    }
}

/// Returns a value of this size that begins with the number `n`.
fn value(n: usize, size: usize) -> String {
    let head = format!("{n}-");
    format!("{head}{}", "v".repeat(size - head.len()))
}

/// Writes to a few large keys until every shard has taken a snapshot.
fn write_until_snapshots(client: &mut RespClient) {
    const SIZE: usize = 256 << 10;
    write_all(client, (0..SNAPSHOT_LOG_BYTES / SIZE).map(|n| (format!("large-{}", n % 48), value(n, SIZE))));
}

/// Returns the last applied log index and the digest (a hash of the state) of each shard, as this
/// node reports them in STATUS.
fn shards(cluster: &Cluster, id: usize) -> Option<BTreeMap<u64, (u64, String)>> {
    let status = Client::try_new(cluster.address(id))?.try_ask_all("STATUS")?;
    let words: Vec<&str> = status.split_whitespace().skip_while(|word| *word != "shards:").collect();
    let values = |name| words.windows(2).filter(move |pair| pair[0] == name).map(|pair| pair[1]);
    let rows = values("shard:").zip(values("applied:").zip(values("digest:")));
    rows.map(|(shard, (applied, digest))| {
        Some((shard.parse().ok()?, (applied.parse().ok()?, digest.to_owned())))
    })
    .collect()
}

/// Waits until the node has a voting replica of every shard.
fn wait_for_votes(cluster: &Cluster, id: usize) {
    poll(&format!("a voting replica of every shard on node {id}"), || {
        let status = cluster.client(id).ask_all("STATUS");
        let roles = status.split("shard: ").skip(1).filter_map(|row| row.split("role: ").nth(1));
        let votes = roles.filter(|role| role.starts_with("follower") || role.starts_with("leader"));
        (votes.count() == SHARDS).then_some(())
    });
}

/// Waits until all nodes hold all shards, and until all replicas of each shard have reported the
/// same digest (a hash of the state) at the same log index.
fn wait_for_equal_replicas(cluster: &Cluster) {
    let mut seen: BTreeMap<(u64, u64), BTreeMap<usize, String>> = BTreeMap::new();
    let mut equal = BTreeSet::new();
    let mut last = Vec::new();
    let start = millis();
    loop {
        last.clear();
        for id in 1..=cluster.size() {
            let found = shards(cluster, id).unwrap_or_default();
            last.push(found.len());
            for (shard, (applied, digest)) in found {
                let row = seen.entry((shard, applied)).or_default();
                row.insert(id, digest);
                let digests: BTreeSet<&String> = row.values().collect();
                assert_eq!(digests.len(), 1, "shard {shard} at {applied}: {row:?}");
                if row.len() == cluster.size() {
                    equal.insert(shard);
                }
            }
        }
        if equal.len() == SHARDS && last.iter().all(|held| *held == SHARDS) {
            return;
        }
        assert!(millis() < start + 30_000, "shards held: {last:?}; equal: {equal:?}");
        std::thread::park_timeout(Duration::from_millis(10));
    }
}

/// A client that writes to every shard all the time. If its node does not reply, the client
/// connects to the next node.
struct Load {
    over: AtomicBool,
    rounds: AtomicU64,
}

impl Load {
    fn new() -> Self {
        Self { over: AtomicBool::new(false), rounds: AtomicU64::new(0) }
    }

    /// Writes until `over` is set. Returns the last acknowledged value of each key, and the time
    /// that the slowest write took.
    fn run(&self, addresses: &[std::net::SocketAddr]) -> (BTreeMap<String, u64>, u64) {
        let keys: Vec<String> = keys().into_iter().map(|key| format!("{{{key}}}")).collect();
        let (mut acknowledged, mut slowest) = (BTreeMap::new(), 0);
        let (mut at, mut client) = (0, None);
        for n in 1.. {
            for key in &keys {
                let start = millis();
                poll("an acknowledged write", || {
                    if client.is_none() {
                        at = (at + 1) % addresses.len();
                        client = Client::try_new(addresses[at]);
                    }
                    let reply = client
                        .as_mut()
                        .and_then(|client: &mut Client| client.try_ask_line(&format!("SET {key} {n}")));
                    if reply.is_none() {
                        client = None;
                    }
                    (reply? == "+OK").then_some(())
                });
                slowest = slowest.max(millis() - start);
                acknowledged.insert(key.clone(), n);
                std::thread::park_timeout(Duration::from_millis(5));
            }
            self.rounds.fetch_add(1, Ordering::Relaxed);
            if self.over.load(Ordering::Relaxed) {
                break;
            }
        }
        (acknowledged, slowest)
    }

    /// Waits until the client has written to every shard twice more.
    fn wait_for_writes(&self) {
        let start = self.rounds.load(Ordering::Relaxed);
        poll("two more writes to every shard", || {
            (self.rounds.load(Ordering::Relaxed) >= start + 2).then_some(())
        });
    }
}

/// Starts and kills a node until its journal has `wanted` segments (files), because some kinds of
/// damage need several. Each start begins a new segment.
fn ensure_segments(cluster: &mut Cluster, id: usize, wanted: usize, load: &Load) {
    while segments(&cluster.data_dir(id)).len() < wanted {
        cluster.spawn(id);
        cluster.wait_ready(id);
        load.wait_for_writes();
        cluster.kill(id);
    }
}

/// The test damages the files of one node after the other. Each of them must log which file is
/// damaged, and get the lost data from the other nodes. The cluster serves clients meanwhile.
///
/// As soon as the damaged node is ready, the test kills the next node. So only two nodes run, and
/// every write needs the repaired node.
#[test]
fn every_kind_of_damage_is_logged_and_repaired_while_the_cluster_serves() {
    let mut cluster = Cluster::start_sharded(3);
    write_until_snapshots(&mut cluster.resp_client(1));
    let addresses: Vec<_> = (1..=3).map(|id| cluster.address(id)).collect();
    let load = Load::new();
    let (acknowledged, slowest) = std::thread::scope(|scope| {
        let work = scope.spawn(|| load.run(&addresses));
        let over = StopOnDrop(&load);
        load.wait_for_writes();
        for (damage, n) in CORRUPTIONS.iter().zip(0..) {
            let id = n % 3 + 1;
            let start = millis();
            cluster.kill(id);
            // The other two nodes must now acknowledge every write. One of them is the node that
            // was damaged and repaired before.
            load.wait_for_writes();
            ensure_segments(&mut cluster, id, damage.segments, &load);
            let before = cluster.log(id).len();
            let damaged = (damage.corrupt)(&cluster.data_dir(id));
            cluster.spawn(id);
            cluster.wait_ready(id);
            wait_for_votes(&cluster, id);
            wait_for_equal_replicas(&cluster);
            let log = cluster.log(id)[before..].to_owned();
            let warning =
                log.lines().find(|line| line.contains("WARN") && line.contains(" is damaged at offset "));
            match damaged {
                Some(path) => {
                    let name = path
                        .strip_prefix(cluster.data_dir(id))
                        .expect("the file is in the data directory")
                        .display()
                        .to_string();
                    assert!(
                        warning.is_some_and(|line| line.contains(&name)),
                        "{}: {name}: {log}",
                        damage.name
                    );
                }
                None => assert!(warning.is_none(), "{}: {log}", damage.name),
            }
            note(&format!("{}: node {id}, {} ms", damage.name, millis() - start));
        }
        drop(over);
        work.join().expect("the client succeeds")
    });
    note(&format!("slowest write: {slowest} ms"));
    assert!(slowest < WRITE_TIMEOUT_MS, "a write took {slowest} ms");
    for id in 1..=3 {
        let mut client = cluster.client(id);
        for (key, n) in &acknowledged {
            assert_eq!(client.ask(&format!("GET {key}")), n.to_string(), "{key} at node {id}");
        }
    }
}

/// Moves the data of a node to a small file system, so that the test can fill the disk. Returns
/// `None` if the user may not mount a file system. Then the test is skipped.
fn move_to_small_disk(cluster: &mut Cluster, id: usize) -> Option<SmallDisk> {
    or_skip(SmallDisk::move_node(cluster, id, 320))
}

/// Waits until the node's log contains `text` at least this many times.
fn wait_for_log(cluster: &Cluster, id: usize, text: &str, times: usize) {
    poll(text, || (cluster.log(id).matches(text).count() >= times).then_some(()));
}

/// Waits until a node returns this value for all keys.
fn wait_for_values(cluster: &Cluster, id: usize, keys: &[String], value: &str) {
    for key in keys {
        poll("the expected value", || (cluster.client(id).ask(&format!("GET {key}")) == value).then_some(()));
    }
}

#[test]
fn a_node_with_a_full_disk_serves_reads_and_recovers_when_there_is_room() {
    let mut cluster = Cluster::start_sharded(3);
    let Some(disk) = move_to_small_disk(&mut cluster, 3) else { return };
    let keys = keys();
    write_all(&mut cluster.resp_client(1), keys.iter().map(|key| (key.clone(), "before".to_owned())));
    disk.fill();
    wait_for_log(&cluster, 3, "the disk is full", 1);
    let set = |cluster: &Cluster, id: usize, value: &str| {
        for key in &keys {
            let mut client = cluster.client(id);
            poll("an acknowledged write", || {
                (client.ask(&format!("SET {key} {value}")) == "+OK").then_some(())
            });
        }
    };
    let start = millis();
    set(&cluster, 1, "full");
    note(&format!("writes to all shards with a full disk: {} ms", millis() - start));
    write_until_snapshots(&mut cluster.resp_client(2));
    wait_for_values(&cluster, 3, &keys, "full");
    set(&cluster, 3, "through-it");
    assert_eq!(shards(&cluster, 3).expect("a reply to STATUS").len(), SHARDS);
    // The node can restart although its disk is full.
    cluster.kill(3);
    cluster.spawn(3);
    wait_for_log(&cluster, 3, "the disk is full", 2);
    wait_for_values(&cluster, 3, &keys, "through-it");
    disk.clear();
    let start = millis();
    wait_for_votes(&cluster, 3);
    wait_for_equal_replicas(&cluster);
    note(&format!("equal replicas after the disk has room: {} ms", millis() - start));
    cluster.kill(1);
    set(&cluster, 3, "after");
    wait_for_values(&cluster, 2, &keys, "after");
}

#[test]
fn a_single_node_with_a_full_disk_rejects_writes_and_names_the_reason() {
    let mut cluster = Cluster::start_sharded(1);
    let Some(disk) = move_to_small_disk(&mut cluster, 1) else { return };
    let keys = keys();
    write_all(&mut cluster.resp_client(1), keys.iter().map(|key| (key.clone(), "before".to_owned())));
    for round in 1..=2 {
        disk.fill();
        wait_for_log(&cluster, 1, "the disk is full", 2 * round - 1);
        let check_rejection = |cluster: &Cluster| {
            let mut client = cluster.client(1);
            let refusal = poll("a rejected write", || {
                Some(client.ask("SET key-1 refused")).filter(|reply| reply != "+OK")
            });
            assert!(refusal.starts_with("-BUSY ") && refusal.contains(" is full"), "{refusal}");
            wait_for_values(cluster, 1, &keys[1..], "before");
            assert_eq!(shards(cluster, 1).expect("a reply to STATUS").len(), SHARDS);
        };
        check_rejection(&cluster);
        cluster.kill(1);
        cluster.spawn(1);
        wait_for_log(&cluster, 1, "the disk is full", 2 * round);
        check_rejection(&cluster);
        disk.clear();
        let mut client = cluster.client(1);
        poll("an acknowledged write", || {
            (client.ask(&format!("SET round-{round} v")) == "+OK").then_some(())
        });
    }
    wait_for_values(&cluster, 1, &["round-1".to_owned(), "round-2".to_owned()], "v");
}

#[test]
fn a_node_stops_when_its_directory_disappears() {
    let mut cluster = Cluster::start(1);
    assert_eq!(cluster.client(1).ask("SET k v"), "+OK");
    let (directory, moved) = (cluster.data_dir(1), cluster.data_dir(1).with_extension("moved"));
    fs::rename(&directory, &moved).expect("the directory moves");
    poll("the end of the node", || std::net::TcpStream::connect(cluster.address(1)).err());
    assert_eq!(cluster.wait_exit(1), Some(70));
    assert!(cluster.log(1).contains("so this node stops"), "{}", cluster.log(1));
    fs::rename(&moved, &directory).expect("the directory moves back");
    cluster.spawn_all();
    assert_eq!(cluster.client(1).ask("GET k"), "v");
}

/// Two of three nodes have lost acknowledged data, so the third node may not have the newest state.
/// The nodes must report this, and no node may return data that could be old.
#[test]
fn shards_with_a_damaged_majority_are_reported_and_serve_no_data() {
    let mut cluster = Cluster::start_sharded(3);
    let keys = keys();
    write_all(&mut cluster.resp_client(1), keys.iter().map(|key| (key.clone(), "before".to_owned())));
    (2..=3).for_each(|id| cluster.kill(id));
    for id in 2..=3 {
        // Node 2 loses its last journal segment. Node 3 loses its manifest, the list of the files
        // that must exist, so it does not know which data it had.
        if id == 2 {
            corrupt_last_segment(&cluster.data_dir(id), |bytes, _| bytes[..1024].fill(0));
        } else {
            edit(&cluster.data_dir(id).join("hardstate"), |bytes| bytes.fill(0));
        }
        cluster.spawn(id);
    }
    (2..=3).for_each(|id| wait_for_log(&cluster, id, " is damaged at offset ", 1));
    wait_for_log(
        &cluster,
        1,
        "most replicas of shards 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15 have lost",
        1,
    );
    // A node rejects a request only after it has waited for a leader. So the test sends all
    // requests at the same time, to save time.
    let check_rejection = |id: usize, line: String| {
        let reply = cluster.client(id).ask(&line);
        assert!(reply.starts_with("-CLUSTERDOWN"), "{line} at node {id}: {reply}");
    };
    std::thread::scope(|scope| {
        for key in &keys {
            for id in 1..=3 {
                let check_rejection = &check_rejection;
                scope.spawn(move || check_rejection(id, format!("SET {key} after")));
                scope.spawn(move || check_rejection(id, format!("GET {key}")));
            }
        }
    });
}

/// Returns how much disk space a directory uses, in bytes.
fn disk_use(dir: &Path) -> u64 {
    let entries =
        fs::read_dir(dir).expect("the directory is readable").map(|entry| entry.expect("a readable entry"));
    entries
        .filter_map(|entry| {
            // The node may have removed the file since the directory was read.
            let meta = entry.metadata().ok()?;
            Some(if meta.is_dir() { disk_use(&entry.path()) } else { meta.blocks() * 512 })
        })
        .sum()
}

#[test]
fn disk_use_follows_the_live_data_and_a_killed_node_restarts_quickly() {
    const SIZE: usize = 16 << 10;
    // The size of the data. It must be much larger than the space that a node always needs: three
    // journal segments (current, next and reused), reserved disk space, and 16 MiB of log.
    const LIVE: usize = 192 << 20;
    const ROUNDS: usize = 3;
    let mut cluster = Cluster::start(1);
    let data = cluster.data_dir(1);
    let mut most = 0;
    for round in 0..ROUNDS {
        let values = (0..LIVE / SIZE).map(|n| (format!("k{n}"), value(n + round, SIZE)));
        write_all(&mut cluster.resp_client(1), values);
        most = most.max(disk_use(&data));
    }
    let used = disk_use(&data);
    let mib = |bytes: u64| bytes >> 20;
    note(&format!(
        "{} MiB live, {} MiB written: {} MiB on the disk, at most {} after each of {ROUNDS} rounds",
        LIVE >> 20,
        (ROUNDS * LIVE) >> 20,
        mib(used),
        mib(most)
    ));
    // The node may need space for the old snapshot, the new snapshot, and the log entries since the
    // old snapshot.
    assert!(used <= 3 * LIVE as u64 + (64 << 20), "{} MiB on the disk", mib(used));
    cluster.kill(1);
    let start = millis();
    cluster.spawn(1);
    cluster.wait_ready(1);
    note(&format!("ready {} ms after its start", millis() - start));
    let mut client = cluster.client(1);
    for n in 0..LIVE / SIZE {
        assert_eq!(client.ask(&format!("GET k{n}")), value(n + ROUNDS - 1, SIZE), "k{n}");
    }
}

/// While a node is stopped, the others replace old log entries by a snapshot. The node needs these
/// entries when it starts, so it gets the snapshot instead.
#[test]
fn a_node_that_missed_compacted_log_entries_catches_up_with_snapshots() {
    let mut cluster = Cluster::start_sharded(3);
    cluster.kill(3);
    write_until_snapshots(&mut cluster.resp_client(1));
    // After a snapshot, leaders keep some older log entries for slow followers. A second snapshot
    // ensures that the entries that node 3 needs are removed.
    write_until_snapshots(&mut cluster.resp_client(2));
    let start = millis();
    cluster.spawn(3);
    cluster.wait_ready(3);
    wait_for_equal_replicas(&cluster);
    wait_for_votes(&cluster, 3);
    note(&format!("caught up after {} ms", millis() - start));
    let snapshots = files(&cluster.data_dir(3).join("snapshots"), ".snap").len();
    let log: u64 = segments(&cluster.data_dir(3))
        .iter()
        .map(|path| fs::metadata(path).expect("the file exists").len())
        .sum();
    note(&format!("{snapshots} snapshots, {} MiB of segments", log >> 20));
    assert!(snapshots >= 8, "{snapshots} snapshots");
    cluster.kill(1);
    let keys = keys();
    for key in &keys {
        let mut client = cluster.client(3);
        poll("an acknowledged write", || (client.ask(&format!("SET {key} after")) == "+OK").then_some(()));
    }
    wait_for_values(&cluster, 2, &keys, "after");
}

/// Node 1 is removed, and joins again with the same node ID and an empty disk. Then node 2 loses
/// its data, and gets the whole log again from the other nodes. At the beginning of this log, the
/// removed node 1 is still a member. Node 2 must nevertheless accept messages from the new node 1,
/// because the new node 1 may be the leader.
#[test]
fn a_node_that_replays_old_membership_accepts_the_current_leader() {
    let mut cluster = Cluster::start_sharded(3);
    // The log of shard 0 must be so long that node 2 needs several turns (rounds of the engine) to
    // apply it. Then node 2 gets messages while it knows only the old members.
    let tag = (0..)
        .map(|n| format!("{{{n}}}"))
        .find(|tag| shard_of(tag.as_bytes(), 16).0 == 0)
        .expect("a tag of shard 0");
    let owner = "o".repeat(1000);
    let mut client = cluster.client(2);
    for n in 0..600 {
        let reply = client.ask(&format!("LOCK {tag}{} OWNER {owner}-{n} TTL 1000", n % 300));
        assert!(reply == "(nil)" || reply.parse::<u64>().is_ok(), "{reply}");
    }
    cluster.kill(1);
    cluster.wipe(1);
    let ask = |cluster: &Cluster, line: &str| cluster.client(2).ask_all(line);
    poll("the removal of node 1", || ask(&cluster, "MEMBER REMOVE 1").starts_with("+OK").then_some(()));
    poll("a member list without node 1", || (!ask(&cluster, "MEMBERS").contains("node: 1\n")).then_some(()));
    cluster.spawn(1);
    cluster.wait_ready(1);
    wait_for_votes(&cluster, 1);
    poll("node 1 as the leader of shard 0", || (cluster.leader(3) == 1).then_some(()));
    cluster.kill(2);
    // Without its manifest, the file `hardstate`, node 2 cannot rely on its data any more. So it
    // gets the whole log again from the other nodes.
    edit(&cluster.data_dir(2).join("hardstate"), |bytes| bytes.fill(0));
    let before = cluster.log(2).len();
    cluster.spawn(2);
    cluster.wait_ready(2);
    wait_for_votes(&cluster, 2);
    wait_for_equal_replicas(&cluster);
    let log = cluster.log(2)[before..].to_owned();
    assert!(!log.contains("another data directory"), "{log}");
}

/// Ends the client's writes when this value is dropped. So the thread of the client also ends if
/// the test fails.
struct StopOnDrop<'a>(&'a Load);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.over.store(true, Ordering::Relaxed);
    }
}

/// Prints the result of a measurement. It is visible if the test runs with --nocapture.
#[allow(clippy::print_stderr, reason = "the test framework shows it if the test fails")]
fn note(text: &str) {
    eprintln!("{text}");
}

#[test]
fn a_file_system_without_a_size_is_not_full() {
    let mut cluster = Cluster::start(1);
    let Some(_disk) = or_skip(SmallDisk::move_node_to_ramfs(&mut cluster, 1)) else { return };
    assert_eq!(cluster.client(1).ask("SET k v"), "+OK");
    let metrics = cluster.http(1, "GET /metrics").expect("the metrics");
    assert!(metrics.contains("\nquorate_disk_full 0") && !metrics.contains("\nquorate_disk_free_bytes "));
    cluster.kill(1);
}
