//! Tests backups: `quorate snapshot save` while clients write, and `quorate-server restore`, which
//! creates a new cluster from the backup.

mod busy_node;
mod deleted_data;
mod elapsed_time;
mod forwarded_ports;
mod generations;
mod prefixes;
mod salvage;
mod series;
mod settings_file;
mod targets;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate_harness::{Client, Cluster, RunOutput, Scratch, binary, poll, quorate, run};
use rustix::process::Signal;

fn save(cluster: &Cluster, node: usize, file: &Path) -> RunOutput {
    quorate(cluster, node, &["snapshot", "save", &file.display().to_string()])
}

/// Runs `quorate-server restore`, which creates the data directory of one node.
fn restore(file: &Path, cluster: &Cluster, id: usize, more: &[&str]) -> RunOutput {
    let mut command = Command::new(binary());
    command.arg("restore").arg(file).arg("--data-dir").arg(cluster.data_dir(id));
    command.args(["--node-id", &id.to_string(), "--initial-cluster", &cluster.founders()]).args(more);
    run(&mut command, "")
}

/// Restores a backup into the data directory of one node, and checks the directory with
/// `quorate-server check`. Returns the output of `restore`.
#[track_caller]
fn restore_node(file: &Path, cluster: &Cluster, id: usize) -> String {
    let output = restore(file, cluster, id, &[]);
    assert_eq!(output.code, Some(0), "{output:?}");
    let check = run(Command::new(binary()).arg("check").arg(cluster.data_dir(id)), "");
    assert_eq!(check.code, Some(0), "{check:?}");
    assert!(check.out.contains("no damage") && !check.out.contains("not sound"), "{check:?}");
    output.out
}

/// Restores a backup for all nodes of a new cluster, and starts the cluster.
fn restore_cluster(file: &Path, n: usize) -> Cluster {
    let mut cluster = Cluster::plan(n);
    let outputs: Vec<String> = (1..=n).map(|id| restore_node(file, &cluster, id)).collect();
    let name = |output: &String| output.split("new cluster ").nth(1).map(|rest| rest[..16].to_owned());
    let names: BTreeSet<_> = outputs.iter().map(name).collect();
    assert!(names.len() == 1 && !names.contains(&None), "all nodes must name the same cluster: {outputs:?}");
    let files: Vec<_> = (1..=n).map(|id| snapshots(&cluster.data_dir(id))).collect();
    assert!(
        files.iter().all(|files| files.len() == 16 && *files == files_of_first_node(&cluster)),
        "all nodes must have the same snapshots"
    );
    cluster.spawn_all();
    cluster
}

fn files_of_first_node(cluster: &Cluster) -> BTreeMap<PathBuf, Vec<u8>> {
    snapshots(&cluster.data_dir(1))
}

fn snapshots(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = fs::read_dir(dir.join("snapshots"))
        .expect("the directory is readable")
        .map(|entry| entry.expect("a readable entry").path());
    files
        .map(|path| {
            (
                path.file_name().expect("the path has a file name").into(),
                fs::read(&path).expect("the file is readable"),
            )
        })
        .collect()
}

fn number(reply: &str) -> u64 {
    reply.parse().unwrap_or_else(|_| panic!("{reply} is a number"))
}

/// What the old cluster has acknowledged: rounds of writes, and the highest fencing token and
/// message ID. The cluster that is restored from its backup must have the writes from before the
/// backup, and must assign higher tokens and IDs.
#[derive(Default)]
struct Written {
    /// The number of completed rounds of writes. Round `n` writes the key `k{n}`, and publishes the
    /// message `n` to the topic `t`.
    rounds: AtomicU64,
    highest_token: u64,
    highest_id: u64,
}

/// Writes a key and publishes a message in each round, until `over` is set. Counts the rounds in
/// `rounds`. Returns the highest message ID.
fn write(client: &mut Client, rounds: &AtomicU64, over: &AtomicBool) -> u64 {
    let mut last = 0;
    while !over.load(Ordering::Relaxed) {
        let n = rounds.load(Ordering::Relaxed);
        assert_eq!(client.ask(&format!("SET k{n} {n}")), "+OK");
        last = last.max(number(&client.ask(&format!("PUB t {n}"))));
        rounds.fetch_add(1, Ordering::Relaxed);
    }
    last
}

/// Saves a backup of a cluster while a client writes. Returns how many rounds of writes were
/// acknowledged before the backup began.
fn save_under_load(old: &Cluster, file: &Path, written: &mut Written) -> u64 {
    let (over, rounds) = (AtomicBool::new(false), &written.rounds);
    let reached =
        |n: u64| poll("more rounds of the writer", || (rounds.load(Ordering::Relaxed) >= n).then_some(()));
    let mut client = old.client(2);
    let (before, last) = std::thread::scope(|scope| {
        let writer = scope.spawn(|| write(&mut client, rounds, &over));
        reached(100);
        let before = rounds.load(Ordering::Relaxed);
        let output = save(old, 1, file);
        let after = rounds.load(Ordering::Relaxed);
        reached(after + 50);
        over.store(true, Ordering::Relaxed);
        assert_eq!(output.code, Some(0), "{output:?}");
        assert!(output.out.starts_with("SHARD") && output.out.contains(": 16 shards, "), "{output:?}");
        (before, writer.join().expect("the writer succeeds"))
    });
    written.highest_id = last;
    before
}

/// Fetches all messages of a topic. Returns the text of each message, and how often the message has
/// been delivered.
fn fetch_all(client: &mut Client, topic: &str) -> BTreeMap<String, u64> {
    let mut found = BTreeMap::new();
    loop {
        let reply = client.ask_all(&format!("FETCH {topic} COUNT 100"));
        if reply.contains("(nil)") {
            return found;
        }
        for line in reply.lines() {
            let mut words = line.split(' ').skip(1);
            let (_, attempt, body) = (words.next(), words.next(), words.next());
            found.insert(body.expect("a body").to_owned(), number(attempt.expect("an attempt")));
        }
    }
}

/// Checks that a restored cluster has all writes that were acknowledged before the backup began.
/// `before` is the number of rounds that were acknowledged by then.
fn check_contents(new: &Cluster, before: u64) {
    let mut client = new.client(1);
    for n in 0..before {
        assert_eq!(client.ask(&format!("GET k{n}")), n.to_string(), "of {before}");
    }
    let messages = fetch_all(&mut client, "t");
    for n in 0..before {
        assert!(messages.contains_key(&n.to_string()), "message {n} of {before}");
    }
    assert_eq!(
        fetch_all(&mut client, "leased"),
        [("once".to_owned(), 2)].into(),
        "a leased message is delivered again"
    );
    assert!(client.ask_all("LOCKINFO held").contains("holding: 0"), "restored locks are free");
    let ttl = number(&client.ask("TTL mortal"));
    assert!((1..=3600).contains(&ttl), "a key keeps its remaining time to live: {ttl}");
}

/// Checks that the restored cluster assigns higher fencing tokens and message IDs than the old
/// cluster ever did.
fn check_new_numbers(new: &Cluster, written: &Written) {
    let mut client = new.client(1);
    assert!(number(&client.ask("LOCK held OWNER you")) > written.highest_token);
    for topic in ["t", "leased", "other"] {
        assert!(number(&client.ask(&format!("PUB {topic} x"))) > written.highest_id);
    }
}

/// Returns the last applied log index and the digest (a hash of the state) of each shard, as this
/// node reports them in STATUS.
fn digests(cluster: &Cluster, id: usize) -> BTreeMap<String, (String, String)> {
    let text = cluster.client(id).ask_all("STATUS");
    let values = |name: &'static str| {
        text.lines()
            .filter_map(move |line| line.trim().strip_prefix(name).map(|value| value.trim().to_owned()))
    };
    values("shard:").zip(values("applied:").zip(values("digest:"))).collect()
}

#[test]
fn a_restored_cluster_has_all_acknowledged_writes_and_repeats_no_number() {
    let scratch = Scratch::new();
    let file = scratch.path().join("backup");
    let old = Cluster::start_sharded(3);
    let mut client = old.client(3);
    let mut written = Written::default();
    assert_eq!(client.ask("SET mortal x EX 3600"), "+OK");
    client.ask("PUB leased once");
    assert!(client.ask_all("FETCH leased LEASE 600000").contains(" 1 once"));
    client.ask("LOCK held OWNER me TTL 600000");
    let before = save_under_load(&old, &file, &mut written);
    // The old cluster assigns more tokens and message IDs after the backup. The restored cluster
    // must not assign the same ones.
    for n in 0..50 {
        written.highest_token = number(&client.ask(&format!("LOCK later{n} OWNER me")));
    }
    let last = (0..50).map(|n| number(&client.ask(&format!("PUB late{n} x")))).max().unwrap_or(0);
    written.highest_id = written.highest_id.max(last);

    let three = restore_cluster(&file, 3);
    check_contents(&three, before);
    check_new_numbers(&three, &written);
    poll("equal replicas on all nodes", || {
        let all: Vec<_> = (1..=3).map(|id| digests(&three, id)).collect();
        assert_eq!(all[0].len(), 16);
        all.iter().all(|digests| *digests == all[0]).then_some(())
    });
    let one = restore_cluster(&file, 1);
    check_contents(&one, before);
    check_new_numbers(&one, &written);
    let cluster_of = |cluster: &Cluster| {
        let status = cluster.client(1).ask_all("STATUS");
        status
            .lines()
            .find_map(|line| line.strip_prefix("cluster: ").map(str::to_owned))
            .expect("STATUS has the cluster's id")
    };
    let names = BTreeSet::from([&old, &three, &one].map(cluster_of));
    assert_eq!(names.len(), 3, "each restored cluster must have its own id: {names:?}");

    // A backup of a restored cluster can be restored too.
    let again = scratch.path().join("again");
    let (highest_id, highest_token) = {
        let mut client = one.client(1);
        (number(&client.ask("PUB t y")), number(&client.ask("LOCK other OWNER you")))
    };
    let output = save(&one, 1, &again);
    assert_eq!(output.code, Some(0), "{output:?}");
    let third = restore_cluster(&again, 1);
    check_new_numbers(&third, &Written { highest_id, highest_token, ..Written::default() });
}

/// Publishes a message and rejects it with NACK DEAD, so that it becomes a dead letter.
fn dead_letter(client: &mut Client, topic: &str, body: &str) {
    let id = number(&client.ask(&format!("PUB {topic} {body}")));
    client.ask_all(&format!("FETCH {topic}"));
    assert_eq!(client.ask(&format!("NACK {topic} {id}@1 DEAD")), "1");
}

/// Publishes and rejects the messages 0, 1, 2 and so on, until `over` is set. Each of them becomes
/// a dead letter.
fn dead_letter_until(client: &mut Client, topic: &str, over: &AtomicBool) {
    for n in 0.. {
        if over.load(Ordering::Relaxed) {
            break;
        }
        dead_letter(client, topic, &n.to_string());
    }
}

#[test]
fn a_message_that_becomes_a_dead_letter_during_a_backup_is_saved_once() {
    let scratch = Scratch::new();
    let old = Cluster::start_sharded(3);
    let topics = [("jobs", "{jobs}grave"), ("work", "{work}tomb")];
    for (from, to) in topics {
        assert_eq!(old.client(1).ask(&format!("QSET {from} DLQ {to}")), "+OK");
    }
    let file = scratch.path().join("backup");
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for (from, _) in topics {
            let (over, mut client) = (&over, old.client(2));
            scope.spawn(move || dead_letter_until(&mut client, from, over));
        }
        let mut observer = old.client(3);
        for (_, to) in topics {
            poll("dead letters", || {
                observer.ask_all(&format!("QINFO {to}")).contains("ready: ").then_some(())
            });
        }
        let output = save(&old, 1, &file);
        over.store(true, Ordering::Relaxed);
        assert_eq!(output.code, Some(0), "{output:?}");
    });

    let new = restore_cluster(&file, 1);
    let mut client = new.client(1);
    for (from, to) in topics {
        let (alive, dead) = (fetch_all(&mut client, from), fetch_all(&mut client, to));
        let newest = dead.keys().map(|body| number(body)).max().expect("dead letters from before the backup");
        for n in 0..=newest {
            let body = n.to_string();
            assert!(alive.contains_key(&body) != dead.contains_key(&body), "{from} {n}: {alive:?} {dead:?}");
        }
        // The restored cluster still moves rejected messages to the dead-letter topic.
        (0..50).for_each(|n| dead_letter(&mut client, from, &format!("{}", 1_000_000 + n)));
        assert_eq!(fetch_all(&mut client, to).len(), 50, "{from}");
    }
}

/// Checks that `quorate snapshot save` never replaces an existing file, and leaves no incomplete
/// file behind when it fails.
fn check_refused_saves(old: &Cluster, scratch: &Scratch, file: &Path) {
    let output = save(old, 1, file);
    assert!(
        output.code == Some(2) && output.err.contains("already exists, and a backup never replaces a file"),
        "{output:?}"
    );
    let partial = scratch.path().join("other.partial");
    fs::write(&partial, "x").expect("the file is writable");
    let output = save(old, 1, &scratch.path().join("other"));
    assert!(
        output.code == Some(2) && output.err.contains("remove the file if none is running"),
        "{output:?}"
    );
    let output = save(&Cluster::plan(1), 1, &scratch.path().join("nobody"));
    assert!(output.code == Some(69) && output.err.contains("no node serves"), "{output:?}");
    let left: BTreeSet<_> = fs::read_dir(scratch.path())
        .expect("the directory is readable")
        .map(|entry| entry.expect("a readable entry").file_name().to_string_lossy().into_owned())
        .collect();
    assert_eq!(left, ["backup", "other.partial"].map(str::to_owned).into());
}

#[test]
fn a_damaged_backup_is_rejected_and_leaves_no_files_behind() {
    let scratch = Scratch::new();
    let file = scratch.path().join("backup");
    let old = Cluster::start_sharded(1);
    let mut client = old.client(1);
    (0..200).for_each(|n| assert_eq!(client.ask(&format!("SET k{n} {}", "v".repeat(1000))), "+OK"));
    assert_eq!(save(&old, 1, &file).code, Some(0));

    check_refused_saves(&old, &scratch, &file);
    let whole = fs::read(&file).expect("the file is readable");
    let new = Cluster::plan(1);
    let bad = scratch.path().join("bad");
    let check_rejected = |bytes: &[u8], why: &str| {
        fs::write(&bad, bytes).expect("the file is writable");
        let output = restore(&bad, &new, 1, &[]);
        assert!(
            output.code == Some(1) && output.err.contains(why) && output.out.is_empty(),
            "{why}: {output:?}"
        );
        assert_eq!(output.err.lines().count(), 1, "{output:?}");
        assert!(!new.data_dir(1).exists(), "a failed restore must leave no files behind");
    };
    for end in [0, 3, 22, 40, whole.len() / 2, whole.len() - 16, whole.len() - 1] {
        check_rejected(&whole[..end], "ends early; give a complete backup file");
    }
    for at in [30, whole.len() / 3, whole.len() / 2, whole.len() - 20, whole.len() - 2] {
        let mut flipped = whole.clone();
        flipped[at] ^= 0x10;
        check_rejected(&flipped, "; give a complete backup file");
    }
    check_rejected(b"not at all one of ours", "not a Quorate backup");
    check_rejected(&[&whole[..], b"more"].concat(), "after the end of the backup");

    let output = restore(&file, &new, 1, &["--node-id", "7"]);
    assert!(output.code == Some(2) && !new.data_dir(1).exists(), "{output:?}");
    // If the node IDs or addresses in the arguments are invalid, `restore` must name the error and
    // create no data directory.
    let named = |spec: &str, id: &str| {
        let mut command = Command::new(binary());
        command.arg("restore").arg(&file).arg("--data-dir").arg(new.data_dir(1));
        run(command.args(["--initial-cluster", spec, "--node-id", id]), "")
    };
    for (spec, id, why) in [
        ("1=a:1,4294967296=b:1", "1", "node 4294967296 is not allowed"),
        ("4294967296=a:1", "4294967296", "--node-id 4294967296 is not allowed"),
        ("1=a:1,2=a:1", "1", "nodes 1 and 2 the address a:1"),
    ] {
        let output = named(spec, id);
        assert!(
            output.code == Some(2) && output.err.contains(why) && !new.data_dir(1).exists(),
            "{output:?}"
        );
    }
    fs::create_dir_all(new.data_dir(1).join("journal")).expect("the directory can be created");
    let output = restore(&file, &new, 1, &[]);
    assert!(
        output.code == Some(1) && output.err.contains("is not empty; restore into a new directory"),
        "{output:?}"
    );
}

#[test]
fn nodes_of_the_old_cluster_and_of_other_restores_are_rejected() {
    let scratch = Scratch::new();
    let file = scratch.path().join("backup");
    let mut cluster = Cluster::start_sharded(3);
    assert_eq!(cluster.client(1).ask("SET k v"), "+OK");
    assert_eq!(save(&cluster, 2, &file).code, Some(0));
    (1..=3).for_each(|id| assert_eq!(cluster.stop(id), Some(0)));
    let move_away = |cluster: &Cluster, id: usize, name: &str| {
        fs::rename(cluster.data_dir(id), scratch.path().join(format!("{name}{id}")))
            .expect("the directory can be moved");
    };
    // Nodes 1 and 2 are restored. Node 3 first starts with its old data, and then with data from a
    // separate restore. Both times the other nodes must reject node 3, because it does not belong
    // to the new cluster.
    for id in [1, 2] {
        move_away(&cluster, id, "old");
        restore_node(&file, &cluster, id);
    }
    for id in [1, 2] {
        cluster.spawn(id);
    }
    for id in [1, 2] {
        cluster.wait_ready(id);
    }
    let mut client = cluster.client(1);
    assert_eq!(client.ask("GET k"), "v");
    for _ in 0..2 {
        let rejections = |cluster: &Cluster| cluster.logs().matches("belongs to another cluster").count();
        let before = rejections(&cluster);
        cluster.spawn(3);
        poll("the rejection of node 3", || (rejections(&cluster) > before).then_some(()));
        assert!(!cluster.client(3).ask_all("STATUS").contains("session: open"));
        cluster.kill(3);
        fs::remove_dir_all(cluster.data_dir(3)).expect("the directory can be removed");
        let output = restore(&file, &cluster, 3, &["--initial-cluster-token", "another"]);
        assert_eq!(output.code, Some(0), "{output:?}");
    }
    fs::remove_dir_all(cluster.data_dir(3)).expect("the directory can be removed");
    restore_node(&file, &cluster, 3);
    cluster.spawn(3);
    cluster.wait_ready(3);
    assert_eq!(cluster.client(3).ask("GET k"), "v");
}

#[test]
fn a_backup_works_without_one_node_and_fails_without_a_majority() {
    let scratch = Scratch::new();
    let mut cluster = Cluster::start_sharded(3);
    assert_eq!(cluster.client(1).ask("SET k v"), "+OK");
    // All nodes have the same replicas. In this case, `save` first asks node 3 for snapshots. But
    // node 3 is frozen, so the other nodes must provide them.
    cluster.signal(3, Signal::STOP);
    let output = save(&cluster, 1, &scratch.path().join("frozen"));
    assert_eq!(output.code, Some(0), "{output:?}");
    assert!(output.out.lines().skip(1).take(17).all(|line| !line.ends_with(" 3")), "{output:?}");
    cluster.kill(3);
    cluster.kill(2);
    let output = save(&cluster, 1, &scratch.path().join("alone"));
    assert!(output.code == Some(1) && output.err.contains("no leader with a majority"), "{output:?}");
    assert!(output.err.contains("CLUSTERDOWN") && output.err.contains("nothing was saved"), "{output:?}");
    let left = fs::read_dir(scratch.path()).expect("the directory is readable").count();
    assert_eq!(left, 1, "only the successful backup leaves a file");
    let one = restore_cluster(&scratch.path().join("frozen"), 1);
    assert_eq!(one.client(1).ask("GET k"), "v");
}

#[test]
fn a_small_node_with_full_memory_serves_a_backup() {
    let mut cluster = Cluster::plan(1);
    cluster.flags = vec!["--max-memory", "200m"];
    cluster.spawn_all();
    let (mut client, value) = (cluster.resp_client(1), "v".repeat(1000));
    let is_full = (0..1000).any(|batch| {
        (0..500).for_each(|n| client.send(["SET", &format!("{batch}:{n}"), &value]));
        (0..500).filter(|_| client.read().text().starts_with("-OOM")).count() > 0
    });
    assert!(is_full);
    let file = cluster.data_dir(1).with_extension("backup");
    let saved = save(&cluster, 1, &file);
    let bytes = std::fs::metadata(&file).unwrap_or_else(|_| panic!("{saved:?}")).len();
    let keys: u64 = cluster.client(1).ask("DBSIZE").parse().expect("a number");
    assert!(bytes > keys * 1000, "{bytes} bytes for {keys} keys");
}
