//! Records a data directory and a backup, and the replies that the release gives for each of them.
//!
//! The node has four shards. Its directory has snapshots, a message file, and log entries after the
//! snapshots.

use std::fmt::Write;
use std::fs;
use std::path::Path;

use quorate_harness::releases::{copy_directory, plan_recorded, restore_recorded, start_recorded};
use quorate_harness::{Client, Cluster, Scratch, binary, poll, quorate_command, run};

/// 30 days, in milliseconds.
const LONG: u64 = 2_592_000_000;

/// Starts a node whose wall clock is in the year 2090. Otherwise the time for which the files lie
/// in the repository would count as downtime, and their data would expire.
fn start_in_the_future(directory: &Path, flags: &[&str]) -> Cluster {
    let (mut cluster, mut command) = plan_recorded(binary(), directory);
    command.args(flags).env("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1");
    command.envs([("FAKETIME", "@2090-01-01 00:00:00"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")]);
    cluster.spawn_with(1, command);
    cluster.wait_for_all_shards(1);
    assert!(cluster.client(1).ask_all("TIME").contains("37869"), "install the package libfaketime");
    cluster
}

pub(crate) fn record(out: &Path) {
    let server = binary();
    let mut cluster = start_in_the_future(&out.join("directory"), &["--shards", "4"]);
    let mut client = cluster.client(1);
    ask(&mut client, "MEMBER SPREAD");
    let mut questions = fill(&mut client, "early");
    let body = "x".repeat(32 << 10);
    (0..1100).for_each(|n| drop(ask(&mut client, &format!("PUB large {n}{body}"))));
    questions.extend(["QINFO large", "FETCH large COUNT 2"].map(str::to_owned));
    save_backup(&cluster, out);
    let backup_questions = questions.clone();
    restart_with_locks(&mut cluster, &out.join("directory"));
    questions.extend(fill(&mut cluster.client(1), "late"));
    cluster.stop(1);

    let scratch = Scratch::new();
    let (copy, restored) = (scratch.path().join("copy"), scratch.path().join("restored"));
    copy_directory(&out.join("directory"), &copy);
    write_replies(&start_recorded(server, &copy, &[]), &questions, &out.join("directory.txt"));
    assert_eq!(restore_recorded(server, &out.join("backup"), &restored).code, Some(0));
    write_replies(&start_recorded(server, &restored, &[]), &backup_questions, &out.join("backup.txt"));
}

/// Kills the node while a connection holds locks, so that the next process ends its sessions.
fn restart_with_locks(cluster: &mut Cluster, directory: &Path) {
    let mut holder = cluster.client(1);
    (0..8).for_each(|n| drop(ask(&mut holder, &format!("LOCK orphan{n}"))));
    cluster.kill(1);
    *cluster = start_in_the_future(directory, &[]);
    poll("the release of the locks", || {
        (cluster.client(1).ask("LOCKS MATCH orphan*") == "(empty)").then_some(())
    });
}

pub(crate) fn save_backup(cluster: &Cluster, out: &Path) {
    let mut save = quorate_command(cluster, 1, &[]);
    save.envs(cluster.secret.as_ref().map(|secret| ("QUORATE_SECRET_FILE", secret.path())));
    let output = run(save.args(["snapshot", "save"]).arg(out.join("backup")), "");
    assert_eq!(output.code, Some(0), "{output:?}");
}

fn ask(client: &mut Client, line: &str) -> String {
    let reply = client.ask_all(line);
    assert!(!reply.starts_with('-'), "{line:.80}: {reply}");
    reply.trim_end().to_owned()
}

/// Stores data of every kind under names that begin with `p`. Returns the commands that show it.
/// Their replies depend neither on the time nor on the position in the log.
fn fill(client: &mut Client, p: &str) -> Vec<String> {
    let mut ask = |line: String| ask(client, &line);
    let mut questions = vec!["DBSIZE".to_owned(), "QLIST".to_owned()];
    for n in 0..8 {
        ask(format!("SET {p}:key{n} \"value\\x00 {n}\""));
        questions.push(format!("GETV {p}:key{n}"));
    }
    ask(format!("SET {p}:relative v PX {LONG}"));
    ask(format!("SET {p}:absolute v EXAT 4102444800"));
    ask(format!("HSET {p}:hash short v long {}", "v".repeat(5000)));
    ask(format!("COPY {p}:hash {p}:hash DB 15"));
    ask(format!("QSET {p}:paused RATE 5 1000 MAXLEASED 2"));
    ask(format!("QPAUSE {p}:paused"));
    questions.extend([
        "SELECT 15".into(),
        format!("HGETV {p}:hash"),
        "SELECT 0".into(),
        format!("QINFO {p}:paused"),
    ]);
    let sha = ask(format!("SCRIPT LOAD \"return '{p}'\""));
    let token = ask(format!("LOCK {p}:lock OWNER a TTL {LONG}"));
    ask(format!("LOCK {p}:slots SLOTS 2 OWNER a TTL {LONG}"));
    questions.extend([
        format!("PERSIST {p}:relative"),
        format!("EXPIRETIME {p}:absolute"),
        format!("EVALSHA {sha} 0"),
        format!("FENCE {p}:lock {token}"),
        format!("LOCK {p}:lock OWNER b"),
        format!("LOCK {p}:slots SLOTS 2 OWNER b"),
        format!("LOCK {p}:slots SLOTS 2 OWNER c"),
    ]);

    let t = format!("{p}:jobs");
    ask(format!("QSET {t} MAXDELIVER 3 BACKOFF {LONG} DEDUP {LONG} MAXLEN 1000 KEYLIMIT 2 LEASE {LONG}"));
    ask(format!("GROUPADD {t} audit"));
    let [leased, failed, dead] =
        ["leased", "failed", "dead"].map(|body| ask(format!("PUB {t} {body} HEADER trace 1")));
    ask(format!("FETCH {t} COUNT 3 DETACHED"));
    ask(format!("NACK {t} {failed}@1 REASON later"));
    ask(format!("NACK {t} {dead}@1 DEAD REASON never"));
    for options in ["ID once", "UNIQUE u", "KEY k", "KEY k", "PRIORITY 9", "AT 4102444800000"] {
        ask(format!("PUB {t} \"{options}\" {options}"));
    }
    ask(format!("PUB {t} delayed DELAY {LONG} TTL {LONG}"));
    questions.extend([
        format!("QINFO {t}"),
        format!("PEEK {t} COUNT 20"),
        format!("PEEK {t}.dlq"),
        format!("PUB {t} again ID once"),
        format!("PUB {t} again UNIQUE u"),
        format!("FETCH {t} COUNT 20"),
        format!("FETCH {t} GROUP audit COUNT 20"),
        format!("ACK {t} {leased}"),
        format!("REDRIVE {t}.dlq"),
        format!("QINFO {t}"),
    ]);
    questions.extend(fill_flow(&mut ask, &format!("{{{p}}}:flows")));
    questions.extend(fill_history(&mut ask, &format!("{{{p}}}:orders")));
    questions.extend(fill_task(&mut ask, &format!("{{{p}}}:carts")));
    questions.extend(fill_inboxes(&mut ask, &format!("{{{p}}}:plans")));
    questions.extend(fill_crashes(&mut ask, &format!("{{{p}}}:imports")));
    questions.extend(fill_endings(&mut ask, &format!("{{{p}}}:refunds")));
    questions.extend(fill_limits(&mut ask, &format!("{{{p}}}:limits")));
    questions
}

/// Stores an abandoned child, an unread message, a tenant's name, and a result that only its event
/// has. Returns the commands that show them.
fn fill_endings(ask: &mut impl FnMut(String) -> String, t: &str) -> Vec<String> {
    ask(format!("QSET {t} DEDUP {LONG} HISTORY 67108864 {LONG}"));
    let job = ask(format!("PUB {t} refund NAME order TENANT acme"));
    ask(format!("FETCH {t}"));
    let child = ask(format!("PUB {t}:kids child PARENT {t} {job}@1 ship"));
    ask(format!("FETCH {t}:kids"));
    ask(format!("NACK {t}:kids {child}@1 DEAD"));
    ask(format!("QWAIT {t} {job}@1 CHILDREN ship"));
    ask(format!("QSIGNAL {t} {job} late json:1 INBOX"));
    ask(format!("ACK {t} {job}@1 RESULT json:7 HISTORY ATLEAST {LONG}"));
    vec![
        format!("QGET {t} {job} WAIT 1ms RESULT {t}:result:{job}"),
        format!("QFIND {t} order TENANT acme"),
        format!("PEEK {t}.dlq"),
        format!("REDRIVE {t}.dlq"),
        format!("REDRIVE {t}:kids.dlq"),
        format!("QRETRY {t}:kids {child}"),
    ]
}

/// Stores a bucket of RATELIMIT, and a semaphore whose holders differ in their slots. Returns the
/// commands that show them.
fn fill_limits(ask: &mut impl FnMut(String) -> String, name: &str) -> Vec<String> {
    ask(format!("RATELIMIT {name} 5 {LONG}ms COST 2"));
    ask(format!("LOCK {name} SLOTS 1 OWNER a TTL {LONG}"));
    ask(format!("LOCK {name} SLOTS 3 OWNER b TTL {LONG}"));
    vec![
        format!("GET {name}"),
        format!("LOCK {name} SLOTS 2 OWNER c"),
        format!("LOCK {name} SLOTS 3 OWNER d"),
    ]
}

/// Stores a limit of crashes, a suspect, and a dead letter with a lifetime. Returns the commands
/// that show them.
fn fill_crashes(ask: &mut impl FnMut(String) -> String, t: &str) -> Vec<String> {
    ask(format!("QSET {t} MAXCRASHES 3 LEASE {LONG}"));
    ask(format!("QSET {t}.dlq DEADTTL {LONG}"));
    let dead = ask(format!("PUB {t} dead"));
    ask(format!("FETCH {t}"));
    ask(format!("NACK {t} {dead}@1 DEAD"));
    ask(format!("PUB {t} suspect"));
    for _ in 0..2 {
        ask(format!("FETCH {t} LEASE 1ms DETACHED"));
        poll("the end of the lease", || ask(format!("QINFO {t}")).contains("ready: 1\n").then_some(()));
    }
    vec![format!("QINFO {t}"), format!("QINFO {t}.dlq"), format!("PEEK {t}"), format!("PEEK {t}.dlq")]
}

/// Stores a closed inbox and a reopened receive. Returns the commands that show them.
fn fill_inboxes(ask: &mut impl FnMut(String) -> String, t: &str) -> Vec<String> {
    let [closed, reopened] = ["closed", "reopened"].map(|body| ask(format!("PUB {t} {body}")));
    ask(format!("FETCH {t} COUNT 2 LEASE {LONG} DETACHED"));
    ask(format!("QWAIT {t} {closed}@1 INBOX last CLOSE"));
    ask(format!("QSIGNAL {t} {reopened} wrong json:1 INBOX"));
    ask(format!("QWAIT {t} {reopened}@1 INBOX first"));
    ask(format!("NACK {t} {reopened}@1"));
    ask(format!("QREOPEN {t} {reopened} first"));
    vec![
        format!("QSIGNAL {t} {closed} late json:1 INBOX"),
        format!("QWAIT {t} {closed}@1 INBOX last"),
        format!("QSIGNAL {t} {reopened} wrong again INBOX"),
        format!("QREOPEN {t} {reopened} first"),
    ]
}

/// Stores an event with a result, and a job with an inbox and a key of its own. Returns the
/// commands that show them.
fn fill_task(ask: &mut impl FnMut(String) -> String, t: &str) -> Vec<String> {
    ask(format!("QSET {t} DEDUP {LONG} HISTORY 100 {LONG} ATLEAST"));
    ask(format!("QSET {t}:private HISTORY OFF"));
    let [done, open] = ["done", "open"].map(|name| ask(format!("PUB {t} {name} NAME {name}")));
    ask(format!("FETCH {t} COUNT 2 LEASE {LONG} DETACHED"));
    ask(format!("ACK {t} {done}@1 RESULT json:12 HISTORY"));
    ask(format!("SET {t}:progress 50 PX {LONG} JOB {t} {open}"));
    ask(format!("QSIGNAL {t} {open} add-book json:1 INBOX"));
    ask(format!("QSIGNAL {t} {open} add-pen json:2 INBOX"));
    ask(format!("QWAIT {t} {open}@1 INBOX first"));
    vec![
        format!("QHISTORY {t} SINCE 1 UNTIL 4102444800000"),
        format!("PUB {t} again NAME done"),
        format!("QFORGET {t} OLDER 0"),
        format!("QFIND {t} done"),
        format!("QSIGNAL {t} {open} add-book again INBOX"),
        format!("QWAIT {t} {open}@1 INBOX first"),
        format!("QWAIT {t} {open}@1 INBOX second"),
        format!("GET {t}:progress"),
        format!("QREMOVE {t} {open}"),
        format!("PERSIST {t}:progress"),
        format!("QSET {t}:private HISTORY 100 {LONG} ATLEAST"),
        format!("QINFO {t}:private"),
    ]
}

/// Stores events with all their parts, a name, and a lease with a worker. Returns the commands that
/// show them.
fn fill_history(ask: &mut impl FnMut(String) -> String, t: &str) -> Vec<String> {
    ask(format!("QSET {t} HISTORY 100 {LONG} DEDUP {LONG} LEASE {LONG}"));
    let [done, dead] = ["done", "dead"]
        .map(|name| ask(format!("PUB {t} {name} NAME {name} TENANT acme KEY {name} HEADER trace 1")));
    ask(format!("FETCH {t} COUNT 2 WORKER recorder"));
    ask(format!("QSTEP {t} {done}@1 charge json:17"));
    let child = ask(format!("PUB {t} child PARENT {t} {done}@1 price"));
    ask(format!("QREMOVE {t} {child}"));
    ask(format!("ACK {t} {done}@1"));
    ask(format!("NACK {t} {dead}@1 REASON later"));
    ask(format!("FETCH {t}"));
    ask(format!("NACK {t} {dead}@2 DEAD"));
    ask(format!("PUB {t} leased NAME leased"));
    ask(format!("FETCH {t} DETACHED WORKER recorder"));
    vec![
        format!("QINFO {t}"),
        format!("QHISTORY {t}"),
        format!("QHISTORY {t} NAME dead TENANT acme KEY dead"),
        format!("QFIND {t} done"),
        format!("PUB {t} again NAME leased"),
        format!("FETCH {t}.dlq FULL"),
    ]
}

/// Stores tenants, and a job with entries of every kind. Returns the commands that show them.
fn fill_flow(ask: &mut impl FnMut(String) -> String, t: &str) -> Vec<String> {
    ask(format!("QSET {t} ONEXPIRY DEAD LEASE {LONG}"));
    ask(format!("QSET {t} TENANT acme MAXLEN 1 MAXLEASED 1"));
    ask(format!("QPAUSE {t} TENANT paused"));
    let job = ask(format!("PUB {t} flow TENANT acme"));
    ask(format!("PUB {t} held TENANT paused"));
    ask(format!("FETCH {t} DETACHED"));
    ask(format!("QSTEP {t} {job}@1 charge json:17"));
    ask(format!("QSIGNAL {t} {job} approval json:true"));
    ask(format!("QWAIT {t} {job}@1 SLEEP nap 0"));
    let child = ask(format!("PUB {t}:kids child PARENT {t} {job}@1 price"));
    ask(format!("QWAIT {t} {job}@1 CHILDREN price"));
    vec![
        format!("QINFO {t}"),
        format!("FETCH {t}"),
        format!("FETCH {t}:kids"),
        format!("ACK {t}:kids {child}@1 RESULT json:5"),
        format!("FETCH {t} COUNT 9"),
        format!("QSTEP {t} {job}@2 charge again"),
        format!("QWAIT {t} {job}@2 SIGNAL approval"),
        format!("QWAIT {t} {job}@2 CHILDREN price"),
        format!("QRESUME {t} TENANT paused"),
        format!("FETCH {t}"),
    ]
}

/// Writes each command in a line that begins with `> `, and its reply in the lines after it. Ages
/// are left out, because they grow.
fn write_replies(cluster: &Cluster, questions: &[String], file: &Path) {
    let (mut client, mut text) = (cluster.client(1), String::new());
    for question in questions {
        writeln!(text, "> {question}").expect("a string grows");
        let reply = ask(&mut client, question);
        for line in reply.lines().filter(|line| !line.trim_start().starts_with("age: ")) {
            writeln!(text, "{line}").expect("a string grows");
        }
    }
    fs::write(file, text).expect("the directory is writable");
}
