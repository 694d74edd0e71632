//! Tests that the data of the first release moves by its backup. The files are those that its own
//! programs have written; `tests/data/04eefe0/backups.md` describes them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_harness::raw_connection::{Socket, request};
use quorate_harness::releases::{FIRST, unpack};
use quorate_harness::{Cluster, RunOutput, Scratch, binary, cli, poll, run};
use quorate_protocol::backup::{Head, Part, Writer};
use quorate_protocol::id::{ClusterId, ShardId};
use quorate_protocol::snapshot_chunks::{self, FOOTER, HEADER};
use quorate_protocol::wire::Wire;
use serde_json::Value;

const HOUR_MS: i64 = 3_600_000;

/// Runs `quorate snapshot restore` for one node of a planned cluster.
fn restore(file: &Path, cluster: &Cluster, id: usize) -> RunOutput {
    let mut command = Command::new(cli());
    let directory = binary().parent().expect("the server is in a directory");
    command.env("PATH", directory).args(["snapshot", "restore"]).arg(file);
    // The recorded delays and TTLs have ended long ago.
    command.args(["--elapsed-time", "ignore"]);
    command.arg("--data-dir").arg(cluster.data_dir(id));
    run(command.args(["--node-id", &id.to_string(), "--initial-cluster", &cluster.founders()]), "")
}

/// Restores a backup on all nodes of a new cluster and starts it. Also returns what the restore of
/// the last node has printed.
fn restore_cluster(file: &Path, nodes: usize) -> (Cluster, String) {
    let (mut cluster, mut printed) = (Cluster::plan(nodes), String::new());
    for id in 1..=nodes {
        let output = restore(file, &cluster, id);
        assert_eq!(output.code, Some(0), "{output:?}");
        printed = output.out;
        let check = run(Command::new(binary()).arg("check").arg(cluster.data_dir(id)), "");
        assert!(check.code == Some(0) && check.out.contains("no damage"), "{check:?}");
        for inner in ["snapshots", "messages"] {
            let files = |id| files_in(&cluster.data_dir(id).join(inner));
            assert!(files(id) == files(1), "the {inner} of node {id} differ from those of node 1");
        }
    }
    cluster.spawn_all();
    (cluster, printed)
}

/// Returns everything below a directory. A directory has no content.
fn files_in(root: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let (mut files, mut waiting) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(directory) = waiting.pop() {
        for entry in fs::read_dir(directory).expect("the directory is readable") {
            let path = entry.expect("a readable entry").path();
            let content = path.is_file().then(|| fs::read(&path).expect("the file is readable"));
            waiting.extend(content.is_none().then(|| path.clone()));
            files.insert(path.strip_prefix(root).expect("it is below the root").to_owned(), content);
        }
    }
    files
}

/// A delivered message: its ID, the number of the delivery, and its body.
type Delivered = (i64, i64, Bytes);

struct Connection(Socket);

impl Connection {
    fn to(cluster: &Cluster, node: usize) -> Self {
        Self(Socket::new(cluster.address(node)))
    }

    fn ask(&mut self, line: &str) -> Reply {
        self.0.ask(request(1, line))
    }

    #[track_caller]
    fn number(&mut self, line: &str) -> i64 {
        number(&self.ask(line))
    }

    fn version(&mut self, key: &str) -> i64 {
        number(&elements(self.ask(&format!("GETV {key}")))[1])
    }

    /// Fetches all ready messages of a topic.
    fn fetch(&mut self, topic: &str) -> Vec<Delivered> {
        let delivered = |message: Reply| match &elements(message)[..] {
            [id, attempt, Reply::Bulk(body)] => (number(id), number(attempt), body.clone()),
            other => panic!("{other:?} is a message"),
        };
        let reply = self.ask(&format!("FETCH {topic} COUNT 1000 LEASE {HOUR_MS}"));
        elements(reply).into_iter().map(delivered).collect()
    }
}

#[track_caller]
fn number(reply: &Reply) -> i64 {
    let Reply::Int(number) = reply else { panic!("{reply:?} is a number") };
    *number
}

#[track_caller]
fn elements(reply: Reply) -> Vec<Reply> {
    match reply {
        Reply::Array(elements) => elements,
        Reply::Nil => Vec::new(),
        other => panic!("{other:?} is an array"),
    }
}

#[track_caller]
fn field(map: &Reply, name: &str) -> Reply {
    let Reply::Map(fields) = map else { panic!("{map:?} is a map") };
    fields.iter().find(|(key, _)| *key == Reply::text(name)).map_or(Reply::Nil, |(_, value)| value.clone())
}

/// Returns each message as `body@attempt`.
fn described(messages: &[Delivered]) -> Vec<String> {
    messages.iter().map(|(_, attempt, body)| format!("{}@{attempt}", body.escape_ascii())).collect()
}

fn all_bytes() -> Vec<u8> {
    (0..=u8::MAX).collect()
}

fn check_keys(new: &mut Connection, facts: &Value) {
    // The clock of the partition with `ahead` was 150 s ahead of the others.
    for key in ["ahead", "behind", "absolute"] {
        let left_ms = new.number(&format!("PTTL {key}"));
        assert!((HOUR_MS - 100_000..=HOUR_MS).contains(&left_ms), "{key} has {left_ms} ms left");
    }
    for n in 0..64 {
        let key = format!("key-{n}");
        assert_eq!(new.ask(&format!("GET {key}")), Reply::text(format!("value-{n}")));
        assert_eq!(new.version(&key), facts["versions"][&key], "{key} keeps its version");
        assert_eq!(new.number(&format!("PTTL {key}")), -1);
    }
    assert_eq!(new.ask("GET binary"), Reply::Bulk(all_bytes().into()));
    assert_eq!(new.ask("GET empty"), Reply::text(""));
    assert_eq!(new.number("DBSIZE"), 70);
    assert_eq!(new.ask(&format!("SET key-0 changed IFVER {}", facts["versions"]["key-0"])), Reply::OK);
}

/// Checks the topic that has a message in each state. Returns the IDs of its messages.
fn check_jobs(new: &mut Connection) -> Vec<i64> {
    let bodies = ["settled", "dead", "leased", "backing-off", "retried", "ready"];
    let ids = bodies.map(|body| new.number(&format!("PUB jobs repeated ID id-{body}")));
    assert!(ids.is_sorted_by(|a, b| a < b), "publisher IDs name messages in their old order: {ids:?}");

    let info = new.ask("QINFO jobs");
    let numbers = ["messages", "ids", "lease", "maxdeliver"].map(|name| number(&field(&info, name)));
    assert_eq!(numbers, [5, 6, 2 * HOUR_MS, 3]);
    let group = &elements(field(&info, "groups"))[0];
    assert_eq!(["ready", "delayed", "unacknowledged"].map(|name| number(&field(group, name))), [3, 2, 0]);
    let stored: Vec<Reply> =
        elements(new.ask("PEEK jobs COUNT 10")).iter().map(|m| field(m, "body")).collect();
    assert_eq!(stored, ["leased", "backing-off", "delayed", "retried", "ready"].map(Reply::text));

    let ready = new.fetch("jobs");
    assert_eq!(described(&ready), ["leased@2", "retried@3", "ready@1"]);
    assert_eq!([ready[0].0, ready[1].0, ready[2].0], [ids[2], ids[4], ids[5]]);
    // This is the third failure of `retried`, and the first one of the others.
    for (id, ..) in &ready {
        assert_eq!(new.number(&format!("NACK jobs {id}")), 1);
    }
    assert_eq!(described(&new.fetch("jobs")), ["leased@3", "ready@2"]);
    assert_eq!(new.number("REDRIVE jobs.dlq"), 2);
    assert_eq!(described(&new.fetch("jobs")), ["dead@1", "retried@1"]);
    ids.into()
}

/// Checks the other topics. Returns the IDs of their messages.
fn check_other_topics(new: &mut Connection) -> Vec<i64> {
    let mut ids = Vec::new();
    let mut fetch = |topic: &str| {
        let messages = new.fetch(topic);
        ids.extend(messages.iter().map(|(id, ..)| *id));
        messages
    };
    for topic in ["ready-a", "ready-b", "ready-c", "ready-d"] {
        assert_eq!(described(&fetch(topic)), [0, 1, 2].map(|n| format!("{topic}-{n}@1")));
    }
    assert_eq!(fetch("binary")[0].2, all_bytes().repeat(40));
    assert_eq!(described(&fetch("pushed")), ["to-a-subscriber@2"]);
    assert_eq!(described(&fetch("failed")), ["bounced@3"]);
    let soon = poll("the end of a delay", || Some(fetch("soon")).filter(|messages| !messages.is_empty()));
    assert_eq!(described(&soon), ["after-its-delay@1"]);
    assert_eq!(new.ask("QINFO awaited"), Reply::Nil, "the topic had only a waiting FETCH");

    let mail = new.ask("QINFO mail");
    assert_eq!([field(&mail, "maxdeliver"), field(&mail, "dlq")], [Reply::Int(2), Reply::text("failed")]);
    new.number("PUB mail rejected");
    let (id, ..) = new.fetch("mail")[0];
    assert_eq!(new.number(&format!("NACK mail {id} DEAD")), 1);
    assert_eq!(described(&new.fetch("failed")), ["rejected@1"]);
    ids
}

#[test]
fn a_backup_arrives_whole_and_its_numbers_keep_rising() {
    let recorded = unpack(FIRST, "backup");
    let facts = fs::read(recorded.path().join("facts.json")).expect("the archive has the file");
    let facts: Value = serde_json::from_slice(&facts).expect("the file is JSON");
    let (mut cluster, printed) = restore_cluster(&recorded.path().join("backup"), 3);
    assert!(printed.contains("16 partitions become one shard") && !printed.contains("warning"), "{printed}");

    let mut new = Connection::to(&cluster, 2);
    let mut ids = check_jobs(&mut new);
    check_keys(&mut new, &facts);
    ids.extend(check_other_topics(&mut new));

    let as_number = |value: &Value| value.as_i64().expect("a number");
    let old_ids: Vec<i64> = facts["ids"].as_array().expect("a list").iter().map(as_number).collect();
    let is_unique = |ids: &[i64]| ids.iter().collect::<BTreeSet<_>>().len() == ids.len();
    assert!(!is_unique(&old_ids) && is_unique(&ids), "only the old IDs repeat: {old_ids:?}, {ids:?}");
    assert!(ids.iter().min() > old_ids.iter().max());
    let next_id = new.number("PUB ready-a new");
    assert!(ids.iter().all(|id| *id < next_id) && next_id < 1 << 53);
    let old_versions = facts["versions"].as_object().expect("a map").values().map(as_number);
    assert!(Some(new.version("key-0")) > old_versions.max());
    for lock in ["fenced", "shared", "session"] {
        assert!(new.number(&format!("LOCK {lock}")) > as_number(&facts["last_token"]), "{lock} is free");
    }

    // The restored data is ordinary data: a restart keeps it, and so does the next backup.
    (1..=3).for_each(|id| cluster.kill(id));
    cluster.spawn_all();
    let file = recorded.path().join("next");
    let mut save = Command::new(cli());
    let saved =
        run(save.args(["--server", &cluster.address(1).to_string(), "snapshot", "save"]).arg(&file), "");
    assert_eq!(saved.code, Some(0), "{saved:?}");
    let (next, _) = restore_cluster(&file, 1);
    let mut next = Connection::to(&next, 1);
    assert_eq!(next.ask("GET key-63"), Reply::text("value-63"));
    assert_eq!(described(&next.fetch("ready-d")), ["ready-d-0@2", "ready-d-1@2", "ready-d-2@2"]);
}

#[test]
fn ids_that_a_double_cannot_hold_cause_a_warning() {
    let recorded = unpack(FIRST, "restored-twice");
    let (cluster, printed) = restore_cluster(&recorded.path().join("backup"), 1);
    assert!(
        printed.contains("warning: message IDs and versions of the new cluster exceed 2^53"),
        "{printed}"
    );
    let mut new = Connection::to(&cluster, 1);
    let (old_version, last_id) = (new.version("last-id"), new.number("INCRBY last-id 0"));
    let jobs = new.fetch("jobs");
    assert_eq!(described(&jobs), ["job-0@1", "job-1@1", "job-2@1"]);
    assert!(last_id > 1 << 53 && jobs[0].0 > last_id && new.number("PUB jobs new") > old_version);
}

/// Returns the text of the error with which a restore refuses a file.
#[track_caller]
fn refusal(backup: &[u8]) -> String {
    let (scratch, cluster) = (Scratch::new(), Cluster::plan(1));
    let file = scratch.path().join("backup");
    fs::write(&file, backup).expect("the file is writable");
    let output = restore(&file, &cluster, 1);
    assert!(output.code == Some(1) && output.out.is_empty() && output.err.lines().count() == 1, "{output:?}");
    assert!(!cluster.data_dir(1).exists(), "a failed restore leaves no file behind");
    output.err
}

/// Returns a backup with valid checksums, whose snapshots have nothing but their version.
fn backup_with_versions(backup_version: u8, parts: u16, snapshot_version: u8) -> Vec<u8> {
    let mut backup = Head { version: backup_version, ..Head::new(ClusterId(1), 1, 0) }.to_wire().to_vec();
    for shard in (0..parts).map(ShardId) {
        let mut snapshot = Vec::new();
        for (kind, payload) in [(HEADER, [&b"QSNP"[..], &[snapshot_version]].concat()), (FOOTER, Vec::new())]
        {
            snapshot_chunks::put(kind, &payload, (shard, 1, snapshot.len() as u64), &mut snapshot);
        }
        Part { shard, index: 1, term: 1, time: 0, bytes: snapshot.len() as u64 }.put(&mut backup);
        backup.extend(snapshot);
    }
    let mut writer = Writer::default();
    writer.update(&backup);
    backup.extend(writer.tail());
    backup
}

#[test]
fn a_cut_or_damaged_backup_is_refused() {
    let whole = fs::read(unpack(FIRST, "backup").path().join("backup")).expect("the archive has the file");
    let sixteenths = (1..16).map(|n| whole.len() * n / 16);
    for at in [5, 22, 23, 60, whole.len() - 16, whole.len() - 1].into_iter().chain(sixteenths) {
        let cut = refusal(&whole[..at]);
        assert!(cut.contains("ends early; give a complete backup file"), "cut at {at}: {cut}");
        let mut damaged = whole.clone();
        damaged[at] ^= 0x10;
        let damaged = refusal(&damaged);
        assert!(damaged.contains("; give a complete backup file"), "damaged at {at}: {damaged}");
    }
    let unknown = refusal(&backup_with_versions(1, 2, 1));
    assert!(unknown.contains("; save a new backup with that release"), "{unknown}");
}

#[test]
fn a_backup_of_a_newer_release_is_refused() {
    for backup in [backup_with_versions(u8::MAX, 1, 9), backup_with_versions(2, 1, u8::MAX)] {
        let text = refusal(&backup);
        assert!(
            text.ends_with("written by a newer release; restore it with that release or a later one\n"),
            "{text}"
        );
    }
}

#[test]
fn a_data_directory_is_refused_and_stays_unchanged() {
    let (recorded, cluster) = (unpack(FIRST, "directory"), Cluster::plan(1));
    let directory = cluster.data_dir(1);
    fs::rename(recorded.path().join("directory"), &directory).expect("the directory can be moved");
    let before = files_in(&directory);
    let mut check = Command::new(binary());
    check.arg("check").arg(&directory);
    for mut command in [cluster.command(1), check] {
        let output = run(&mut command, "");
        let names = |command: &str| output.err.contains(&format!("`quorate snapshot {command} FILE`"));
        assert!(output.code == Some(1) && names("save") && names("restore"), "{output:?}");
        assert!(files_in(&directory) == before, "the directory has changed");
    }
}
