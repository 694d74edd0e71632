//! Records a log with every command, and the replies and digests that the release gave for it.
//!
//! The result is the data directory `directory` of node 1, and the file `transcript.txt`:
//!
//! ```text
//! reply CONNECTION REQUEST COMMAND => REPLY     the reply in RESP3, with escapes
//! digest INDEX DIGEST                           as STATUS has shown it
//! ```

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::path::Path;

use bytes::Bytes;
use quorate_harness::file_corruption::files;
use quorate_harness::raw_connection::Socket;
use quorate_harness::releases::{copy_directory, start_recorded_with_secret, transcript_text};
use quorate_harness::users::{PASSWORD, add_user};
use quorate_harness::{Client, Cluster, poll};
use quorate_protocol::command::{Command, parse};
use quorate_protocol::frame::{Frame, RequestFrame};
use quorate_protocol::id::{ClientId, ClientSeq};
use quorate_protocol::reply::Reply;

use crate::random_commands::{RandomCommands, exec};

const CONNECTIONS: usize = 4;
/// After about 3,500 entries, a snapshot would replace the log.
const RANDOM_COMMANDS: usize = 2350;

/// A connection with the binary protocol. Every request reaches the engine, so the number of a
/// request in the log is its correlation ID.
struct Connection {
    socket: Socket,
    number: i64,
    requests: u64,
    session: ClientId,
    unanswered: BTreeMap<u64, String>,
}

impl Connection {
    /// The first connection is root's, and the others are a user's.
    fn open(cluster: &Cluster, at: usize) -> Self {
        let mut socket = Socket::new(cluster.address(1));
        let login = match at {
            0 => format!("AUTH root {}", cluster.secret_file().password()),
            _ => format!("AUTH app {PASSWORD}"),
        };
        assert_eq!(socket.ask(frame(1, &login)), Reply::OK);
        let id = socket.ask(frame(1, "CLIENT ID"));
        let (Reply::Int(number), Reply::Array(opened)) = (id, socket.ask(frame(1, "SESSION OPEN"))) else {
            panic!("the node does not open a session")
        };
        let Reply::Int(session) = opened[0] else { panic!("{opened:?} is no session") };
        Self {
            socket,
            number,
            requests: 1,
            session: ClientId(session.cast_unsigned()),
            unanswered: BTreeMap::new(),
        }
    }
}

fn frame(correlation: u64, line: &str) -> RequestFrame {
    let args = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    RequestFrame { correlation, args, ..RequestFrame::default() }
}

struct Recorder {
    connections: Vec<Connection>,
    status: Client,
    transcript: String,
}

impl Recorder {
    /// Sends a command that writes. Returns its reply, unless the command may wait.
    fn send(&mut self, at: usize, line: &str, seq: Option<u64>) -> Option<Reply> {
        let connection = &mut self.connections[at];
        connection.requests += 1;
        let client =
            seq.map(|seq| ClientSeq { client: connection.session, seq, lowest: seq.saturating_sub(20) });
        let request = RequestFrame { client, ..frame(connection.requests, line) };
        let may_wait = match parse(&request.args) {
            Ok(Command::Op(op)) if !op.is_read() => op.wait_ms() > 0,
            _ if line.starts_with("EXEC ") || line.starts_with("SESSION CLOSE ") => false,
            other => panic!("{line} would not be logged: {other:?}"),
        };
        connection.socket.send_frame(request);
        connection.unanswered.insert(connection.requests, line.to_owned());
        let reply = (!may_wait).then(|| self.read_replies(at));
        self.record_digest();
        reply
    }

    fn ask(&mut self, line: &str) -> Reply {
        self.send(0, line, None).expect("the command does not wait")
    }

    /// Sends a command that must succeed. Returns its reply if that is a number, and otherwise 0.
    fn ask_number(&mut self, line: &str) -> i64 {
        match self.ask(line) {
            Reply::Int(number) => number,
            reply => reply.failure().map_or(0, |failure| panic!("{line}: {failure}")),
        }
    }

    /// The reply to CANCEL is not recorded, because it comes from no log entry.
    fn cancel_last_request(&mut self) {
        let connection = &mut self.connections[0];
        let cancel = frame(connection.requests + 1, &format!("CANCEL {}", connection.requests));
        assert_eq!(connection.socket.ask(cancel), Reply::OK);
        assert_eq!(self.read_replies(0), Reply::Nil);
        self.connections[0].requests += 1;
    }

    /// Records the replies of a connection up to that to its last request, and returns this one.
    fn read_replies(&mut self, at: usize) -> Reply {
        let connection = &mut self.connections[at];
        loop {
            let frame = connection.socket.frame().expect("the connection is open");
            let Frame::Reply { correlation, reply } = frame else { continue };
            let line = connection.unanswered.remove(&correlation).expect("a request has one reply");
            if !reply.rejected_before_log() {
                let (number, text) = (connection.number, transcript_text(&reply));
                writeln!(self.transcript, "reply {number} {correlation} {line} => {text}")
                    .expect("a string grows");
            }
            if correlation == connection.requests {
                return reply;
            }
        }
    }

    fn record_digest(&mut self) {
        let status = self.status.ask_all("STATUS");
        let field =
            |name| status.lines().find_map(|line| line.trim().strip_prefix(name)).expect("a field of STATUS");
        writeln!(self.transcript, "digest {} {}", field("applied: "), field("digest: "))
            .expect("a string grows");
    }
}

pub(crate) fn record(out: &Path) {
    let mut cluster = Cluster::plan_secured(1);
    let (_, _) = (cluster.plan_node(), cluster.plan_node());
    cluster.flags = vec!["--store-max-memory", "64k", "--store-eviction", "lru", "--zone", "a"];
    // Under its lease, a leader would answer the writes that change nothing without a log entry.
    cluster.flags.extend(["--lease-reads", "off"]);
    start_and_move(&mut cluster);
    add_user(&cluster, "app", "+@all ~* &*");
    let connections = (0..CONNECTIONS).map(|at| Connection::open(&cluster, at)).collect();
    let mut recorder = Recorder { connections, status: cluster.root(1), transcript: String::new() };
    long_work(&mut recorder, &cluster);
    children(&mut recorder);
    inbox_and_result(&mut recorder);
    reopen_and_close(&mut recorder);
    crashes_and_dead_letters(&mut recorder, &cluster);
    nested_locks(&mut recorder);
    abandoned_child_and_unread_message(&mut recorder);
    random_commands(&mut recorder, &cluster);
    text_commands(&mut recorder, &cluster);
    membership(&mut recorder, &mut cluster);
    full_memory(&mut recorder, &mut cluster);
    let snapshots = files(&cluster.data_dir(1).join("snapshots"), "");
    assert!(snapshots.is_empty(), "the log is not whole: {snapshots:?}");
    cluster.stop(1);
    copy_directory(&cluster.data_dir(1), &out.join("directory"));
    fs::write(out.join("transcript.txt"), recorder.transcript).expect("the directory is writable");
}

/// Node 1 stops while a client has a delivery and waits for another, and starts again with another
/// peer address. This comes before all recorded replies, because a restart repeats the numbers of
/// connections.
fn start_and_move(cluster: &mut Cluster) {
    let mut before = start_recorded_with_secret(&cluster.data_dir(1), &cluster.flags);
    let mut worker = before.root(1);
    worker.ask_all("PUB interrupted m");
    worker.ask_all("FETCH interrupted");
    let mut waiter = Socket::new(before.address(1));
    assert_eq!(waiter.ask(frame(1, &format!("AUTH root {}", before.secret_file().password()))), Reply::OK);
    waiter.send_frame(frame(2, "FETCH awaited BLOCK 600000 DETACHED"));
    poll("the waiting FETCH", || worker.ask_all("QLIST").contains("awaited").then_some(()));
    before.stop(1);
    cluster.spawn(1);
    cluster.wait_ready(1);
    let address = cluster.peer_address(1).to_string();
    poll("the new address", || cluster.root(1).ask_all("MEMBERS").contains(&address).then_some(()));
}

/// Commands whose work continues in later entries, so that the log shows the work budgets.
fn long_work(recorder: &mut Recorder, cluster: &Cluster) {
    let many =
        |command: &str| exec(&(0..300).map(|n| command.replace('#', &n.to_string())).collect::<Vec<_>>());
    for deletion in ["QDEL many.dlq", "PURGE many", "GROUPDEL many second"] {
        recorder.ask("QSET many MAXDELIVER 2 HISTORY 500 600000");
        recorder.ask("GROUPADD many second FROM START");
        recorder.ask(&many("PUB many m# KEY k#"));
        recorder.ask("FETCH many COUNT 300 LEASE 1 DETACHED");
        let mut has = |topic, field| recorder.status.ask_all(&format!("QINFO {topic}")).contains(field);
        poll("the end of the leases", || has("many", "delayed: 0\n      unacknowledged: 0").then_some(()));
        recorder.ask("QSET many MAXDELIVER 1");
        poll("the dead letters", || {
            recorder.status.ask_all("PEEK many.dlq COUNT 300").contains("300)").then_some(())
        });
        recorder.ask("REDRIVE many.dlq");
        recorder.ask(deletion);
        recorder.ask("QDEL many");
    }
    recorder.ask(&many("SET short# v PX 1"));
    recorder.ask(&many("LOCK short# OWNER o TTL 1"));
    recorder.send(1, &many("LOCK owned#"), None);
    recorder.connections[1] = Connection::open(cluster, 1);
    recorder.ask("LOCK held OWNER a");
    recorder.send(0, "LOCK held OWNER b WAIT 100000", None);
    recorder.cancel_last_request();
    ["SETRANGE blocks 9000 x", "SETBIT blocks 7 1"].iter().for_each(|line| drop(recorder.ask(line)));
    // These values exceed the memory limit, so keys are evicted.
    (0..40).for_each(|n| drop(recorder.ask(&format!("SETRANGE large{n} 3000 x"))));
    recorder.ask("FLUSHALL");
}

/// A parent joins its children, which random commands would hardly ever do.
fn children(recorder: &mut Recorder) {
    let mut ask = |line: &str| recorder.ask_number(line);
    ask("QSET parents HISTORY 100 600000");
    let parent = ask("PUB parents p TENANT acme NAME order");
    ask("FETCH parents");
    let [done, dead] =
        ["done", "dead"].map(|name| ask(&format!("PUB kids c PARENT parents {parent}@1 {name}")));
    for line in [
        &format!("QWAIT parents {parent}@1 CHILDREN done dead"),
        "FETCH kids COUNT 2",
        &format!("ACK kids {done}@1 RESULT r"),
        &format!("NACK kids {dead}@1 DEAD REASON never"),
        "FETCH parents",
        &format!("QWAIT parents {parent}@2 CHILDREN done dead"),
        &format!("NACK parents {parent}@2 DEAD"),
        &format!("QRETRY kids {dead}"),
        &format!("QRETRY parents {parent}"),
    ] {
        ask(line);
    }
    // One child has died and one is gone when their parent is retried, and then removed.
    let root = ask("PUB roots r");
    ask("FETCH roots WORKER recorder");
    let [dead, gone, _] =
        ["dead", "gone", "open"].map(|name| ask(&format!("PUB leaves c PARENT roots {root}@1 {name}")));
    for line in [
        "FETCH leaves",
        &format!("NACK leaves {dead}@1 DEAD"),
        &format!("QREMOVE leaves {gone}"),
        &format!("NACK roots {root}@1 DEAD"),
        &format!("QRETRY roots {root} CHILDREN"),
        &format!("QREMOVE roots {root} CHILDREN"),
    ] {
        ask(line);
    }
}

/// A receive loses its message through QREOPEN, and then closes the inbox.
fn reopen_and_close(recorder: &mut Recorder) {
    let id = recorder.ask_number("PUB plans p");
    for line in [
        "FETCH plans",
        &format!("QSIGNAL plans {id} wrong v INBOX"),
        &format!("QWAIT plans {id}@1 INBOX receive CLOSE"),
        &format!("NACK plans {id}@1"),
        &format!("QREOPEN plans {id} receive"),
        "FETCH plans",
        &format!("QWAIT plans {id}@2 INBOX receive CLOSE"),
        &format!("QSIGNAL plans {id} late v INBOX"),
        &format!("ACK plans {id}@2"),
    ] {
        recorder.ask_number(line);
    }
}

/// Workers vanish with their jobs until they are dead letters, of which two then expire.
fn crashes_and_dead_letters(recorder: &mut Recorder, cluster: &Cluster) {
    let has = |recorder: &mut Recorder, topic: &str, text: &str| {
        recorder.status.ask_all(&format!("QINFO {topic}")).contains(text)
    };
    for line in ["QSET poison MAXCRASHES 3", "PUB poison first", "PUB poison second"] {
        recorder.ask_number(line);
    }
    poll("the dead letters", || {
        recorder.send(1, "QSERVE poison recorder 2", None);
        recorder.send(1, "FETCH poison COUNT 2 WORKER recorder", None);
        recorder.connections[1] = Connection::open(cluster, 1);
        poll("the return of the jobs", || has(recorder, "poison", "unacknowledged: 0\n").then_some(()));
        has(recorder, "poison.dlq", "messages: 2\n").then_some(())
    });
    // A setting keeps the topic after its last job has gone.
    recorder.ask_number("QSET isolated LEASE 600000");
    let alone = recorder.ask_number("PUB isolated job");
    poll("the death of the job that ran alone", || {
        recorder.send(1, "FETCH isolated FULL ISOLATE", None);
        recorder.send(1, &format!("EXTEND isolated {alone} LEASE 600000 ALONE"), None);
        recorder.connections[1] = Connection::open(cluster, 1);
        poll("the return of the job", || has(recorder, "isolated", "unacknowledged: 0\n").then_some(()));
        has(recorder, "isolated.dlq", "messages: 1\n").then_some(())
    });
    recorder.ask_number("QSET poison.dlq DEADTTL 1");
    poll("the expiry of the dead letters", || has(recorder, "poison.dlq", "messages: 0\n").then_some(()));
}

/// Two holders each ask for the other's lock, with new owners.
fn nested_locks(recorder: &mut Recorder) {
    let [left, right] = ["left", "right"].map(|it| recorder.ask_number(&format!("LOCK {it} OWNER {it}")));
    recorder.send(1, &format!("LOCK right OWNER inner WAIT 100000 WITHIN left {left}"), None);
    poll("the waiter", || recorder.status.ask_all("LOCKINFO right").contains("waiting: 1").then_some(()));
    recorder.send(0, &format!("LOCK left OWNER other WAIT 100000 WITHIN right {right}"), None);
    assert!(recorder.read_replies(0).failure().is_some(), "the deadlock is reported");
}

/// A parent stores the failure of its child, and ends without reading its inbox.
fn abandoned_child_and_unread_message(recorder: &mut Recorder) {
    let mut ask = |line: &str| recorder.ask_number(line);
    let parent = ask("PUB refunds p");
    ask("FETCH refunds");
    let child = ask(&format!("PUB shipments c PARENT refunds {parent}@1 ship"));
    for line in [
        "FETCH shipments",
        &format!("NACK shipments {child}@1 DEAD"),
        &format!("QWAIT refunds {parent}@1 CHILDREN ship"),
        &format!("QSIGNAL refunds {parent} late v INBOX"),
        &format!("ACK refunds {parent}@1"),
        "REDRIVE shipments.dlq",
        "REDRIVE refunds.dlq",
    ] {
        ask(line);
    }
}

/// A named job reads its inbox, and leaves its result in the history. After QFORGET, a second job
/// gets the name, and is removed with its dead child.
fn inbox_and_result(recorder: &mut Recorder) {
    let mut ask = |line: &str| recorder.ask_number(line);
    ask("QSET carts DEDUP 600000 HISTORY 100 600000 ATLEAST");
    let first = ask("PUB carts c NAME cart");
    for line in [
        "FETCH carts",
        &format!("QWAIT carts {first}@1 INBOX receive"),
        &format!("QSIGNAL carts {first} add-book book INBOX"),
        &format!("QSIGNAL carts {first} add-book again INBOX"),
        "FETCH carts",
        &format!("QWAIT carts {first}@2 INBOX receive"),
        &format!("SET progress 50 PX 600000 JOB carts {first}"),
        &format!("ACK carts {first}@2 RESULT paid HISTORY"),
        "PUB carts c NAME cart FULL",
        "QFORGET carts OLDER 0",
    ] {
        ask(line);
    }
    let second = ask("PUB carts c NAME cart");
    assert_ne!(first, second, "the name is forgotten");
    ask("FETCH carts");
    let child = ask(&format!("PUB payments p PARENT carts {second}@1 pay"));
    ask("FETCH payments");
    ask(&format!("NACK payments {child}@1 DEAD"));
    ask(&format!("QREMOVE carts {second} DEADCHILDREN"));
}

fn random_commands(recorder: &mut Recorder, cluster: &Cluster) {
    let mut commands = RandomCommands::new();
    for seq in 1..=RANDOM_COMMANDS as u64 {
        let at = commands.rng.index(CONNECTIONS);
        if commands.rng.chance(10) {
            if commands.rng.chance(500) {
                recorder.send(at, &format!("SESSION CLOSE {}", recorder.connections[at].session.0), None);
            }
            recorder.connections[at] = Connection::open(cluster, at);
        }
        let line = commands.next();
        let seq = commands.rng.chance(300).then_some(seq);
        let Some(reply) = recorder.send(at, &line, seq) else { continue };
        commands.learn(&line, &reply);
        if seq.is_some() && commands.rng.chance(100) {
            recorder.send(at, &line, seq);
        }
    }
}

/// Commands that the binary protocol lacks, and reads that are logged because they follow a write.
fn text_commands(recorder: &mut Recorder, cluster: &Cluster) {
    let mut client = cluster.root(1);
    for lines in [
        "SCRIPT LOAD \"return redis.call('incr', KEYS[1])\"",
        "EVAL \"return redis.call('incr', KEYS[1])\" 1 scripted",
        "SCRIPT FLUSH",
        "SET listed 1\nSCAN 0 MATCH lis*\nGETV filled FILL 1s TICKET\nQFIND carts cart TENANT acme",
        "SELECT 1\nSET other v\nFLUSHDB\nSELECT 0",
        "SET watched 1\nGET watched\nWATCH watched\nMULTI\nINCR watched\nPUBLISH channel m\nEXEC",
        "ACL SETUSER other on >0123456789abcdef +@read +lock -get %R~a* &news",
        "ACL SETUSER other off resetkeys <0123456789abcdef",
        "ACL DELUSER other missing",
        &format!("LOCK reset\nSUB reset\nRESET\nAUTH root {}", cluster.secret_file().password()),
    ] {
        let reply = client.ask_all(lines);
        assert!(!reply.starts_with('-'), "{lines}: {reply}");
        recorder.record_digest();
    }
}

/// Nodes join, one loses its manifest, and one is removed while its client holds a lock and a
/// subscription.
fn membership(recorder: &mut Recorder, cluster: &mut Cluster) {
    let wait_for = |recorder: &mut Recorder, command: &str, text: &str, count: usize| {
        poll(text, || (recorder.status.ask_all(command).matches(text).count() == count).then_some(()));
        recorder.record_digest();
    };
    for id in [2, 3] {
        cluster.spawn(id);
        cluster.wait_ready(id);
    }
    wait_for(recorder, "MEMBERS", "holds: 1", 3);
    let is_voter = |cluster: &Cluster, id| !cluster.root(id).ask_all("STATUS").contains("role: learner");
    poll("three voters", || (is_voter(cluster, 2) && is_voter(cluster, 3)).then_some(()));
    cluster.kill(3);
    fs::remove_file(cluster.data_dir(3).join("hardstate")).expect("the node has a manifest");
    cluster.spawn(3);
    poll("the new replica", || cluster.root(3).ask_all("STATUS").contains("role: follower").then_some(()));
    let mut holder = cluster.root(3);
    poll("the lock", || holder.ask("LOCK orphan").parse::<u64>().ok());
    holder.ask_all("SUB unreached PREFETCH 1000");
    cluster.kill(3);
    poll("a job that is not sent to node 3", || {
        recorder.ask("PUB unreached m");
        (recorder.ask("FETCH unreached") != Reply::Nil).then_some(())
    });
    let address = cluster.peer_address(2);
    for line in [
        &format!("MEMBER ADD 2 {address}"),
        "MEMBER LEAD ZONE a",
        "MEMBER SPREAD",
        "MEMBER DRAIN 3",
        "MEMBER CANCEL 3",
        "MEMBER REMOVE 3",
    ] {
        assert_eq!(recorder.ask(line), Reply::OK, "{line}");
    }
    wait_for(recorder, "MEMBERS", "standing:", 2);
}

fn restart_with_memory(recorder: &mut Recorder, cluster: &mut Cluster, size: &'static str) {
    cluster.flags = vec!["--max-memory", size, "--zone", "a"];
    [1, 2].into_iter().for_each(|id| cluster.kill(id));
    [1, 2].into_iter().for_each(|id| cluster.spawn(id));
    cluster.wait_ready(1);
    // The replies to this client must not be taken for those to a recorded connection.
    let used = recorder.connections.iter().map(|connection| connection.number).max().unwrap_or(0);
    recorder.status = poll("an unused connection number", || {
        let mut client = cluster.root(1);
        client.ask("CLIENT ID").parse::<i64>().is_ok_and(|number| number > used).then_some(client)
    });
}

/// On a full node, the leader holds jobs back, and on an exhausted one it pauses the events. This
/// comes last, because a snapshot would follow the deletion of so much data.
fn full_memory(recorder: &mut Recorder, cluster: &mut Cluster) {
    restart_with_memory(recorder, cluster, "80m");
    let client = &mut recorder.status;
    client.ask_all("QSET full HISTORY 100 600000");
    let jobs: Vec<String> = (0..60).map(|_| client.ask("PUB full job")).collect();
    client.ask_all("FETCH full COUNT 58 LEASE 600000");
    client.ask_all(&format!("QSTEP full {}@1 begun json:1", jobs[0]));
    // These commands are short, so no snapshot replaces the log.
    (0..).find(|key| client.ask(&format!("SETRANGE filler{key} 300000 x")).starts_with("-OOM"));
    assert_eq!(client.ask(&format!("ACK full {}@1", jobs[1])), "1");
    client.ask_all("FETCH full COUNT 2");
    recorder.record_digest();
    restart_with_memory(recorder, cluster, "64m");
    // The node may close the connection at any moment, so no reply is read.
    let mut unfinished = jobs[2..].iter();
    poll("a job that ends without an event", || {
        unfinished.next().inspect(|job| recorder.status.send(&format!("QREMOVE full {job}")));
        cluster.logs().contains("history events were not kept").then_some(())
    });
}
