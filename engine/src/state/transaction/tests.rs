//! Tests that a transaction takes effect completely or not at all. The tests write commands as
//! lines of text, for example `LOCK db`.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};

use bytes::Bytes;
use quorate_protocol::command::{Command, parse};
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{Boot, ClusterId, ConnId, Identity, NodeId, SessionId, ShardId};
use quorate_protocol::limits::VALUE_MAX;
use quorate_protocol::op::Commands;
use quorate_protocol::peer::{OpenSession, Work};
use quorate_protocol::resp::{Dialect, encode};

use super::*;
use crate::persistent_types::Meta;
use crate::state::work_budget::WorkBudget;

/// A shard to which tests send commands. Each command is a log entry of its own.
struct Shard {
    state: State,
    index: u64,
    time: u64,
    session: SessionId,
    /// The replies to requests that had to wait, and messages of subscriptions. `2: …` is a reply
    /// to connection 2, and `push 2` a message for it.
    output: Vec<String>,
}

impl Shard {
    fn new() -> Self {
        let founders = vec![(NodeId(1), String::from("host:7412"))];
        let (cluster, identity) = (ClusterId(1), Identity(1));
        let meta = Meta { cluster, node: NodeId(1), identity, boot: Boot(1), shards: 1, founders };
        let state = State::new(ShardId(0), &meta);
        let mut shard = Self { state, index: 0, time: 1000, session: SessionId(0), output: Vec::new() };
        let client_address = String::new();
        let open = OpenSession {
            node: NodeId(1),
            identity,
            boot: Boot(1),
            level: FeatureLevel::FIRST,
            client_address,
        };
        let session = shard.apply(1, Work::OpenSession(open));
        shard.session = SessionId(session.parse().expect("the session is open"));
        shard
    }

    fn apply(&mut self, counter: u64, work: Work) -> String {
        self.index += 1;
        let conn = ConnId { node: NodeId(1), session: self.session, conn_number: counter };
        let requester = Requester { conn, request: self.index, client: None };
        let ctx =
            Ctx { at: LogPos { index: self.index, offset: 1 }, time: self.time, level: FeatureLevel::NEWEST };
        let mut out = Outcomes::new();
        self.state.expire(&ctx, &mut WorkBudget::endless(), &mut out);
        self.state.apply(&ctx, &requester, work, &mut out);
        let mut reply_text = String::new();
        for outcome in out {
            match outcome {
                Outcome::Reply { to, reply } if to == requester => reply_text = text(&reply),
                Outcome::Reply { to, reply } => {
                    self.output.push(format!("{}: {}", to.conn.conn_number, text(&reply)))
                }
                Outcome::Push { to, .. } | Outcome::Delivered { to, .. } => {
                    self.output.push(format!("push {}", to.conn_number))
                }
                _ => {}
            }
        }
        reply_text
    }

    fn send(&mut self, counter: u64, line: &str) -> String {
        self.apply(counter, Work::Op(op(line)))
    }

    fn exec(&mut self, counter: u64, lines: &[&str]) -> String {
        let commands = Commands(lines.iter().map(|line| op(line)).collect());
        self.apply(counter, Work::Op(Op::Multi(Multi { watched: Vec::new(), commands }.into())))
    }

    fn take_output(&mut self) -> Vec<String> {
        core::mem::take(&mut self.output)
    }
}

fn op(line: &str) -> Op {
    let words: Vec<Bytes> = line.split(' ').map(|word| Bytes::from(word.to_string())).collect();
    let Ok(Command::Op(op)) = parse(&words) else { panic!("{line} is not a command for the shard") };
    op
}

fn text(reply: &Reply) -> String {
    let mut out = Vec::new();
    encode(Dialect::Inline, reply, &mut out);
    String::from_utf8(out).expect("replies are text").trim_end().replace("\r\n", "\n")
}

#[test]
fn a_repeated_transaction_takes_effect_once() {
    let mut shard = Shard::new();
    let job = shard.send(1, "PUB jobs work");
    shard.send(1, "FETCH jobs");
    let token = shard.send(1, "LOCK job");
    let step = [
        &format!("ACK jobs {job}@1")[..],
        &format!("SET result done FENCE job {token}"),
        "PUB emails sent",
        "PUB emails again",
        &format!("UNLOCK job TOKEN {token}"),
    ];
    let reply = shard.exec(1, &step);
    let replies: Vec<&str> = reply.lines().collect();
    assert_eq!((replies[0], replies[1], replies[4]), ("1) 1", "2) OK", "5) 1"), "{reply}");
    assert_ne!(replies[2][3..], replies[3][3..], "two messages have two IDs");
    let before = shard.state.digest();
    let again = shard.exec(1, &step);
    assert!(again.starts_with("-EXECABORT nothing was done: command 1 (ACK): the delivery"), "{again}");
    assert_eq!(shard.state.digest(), before);
    assert_eq!(shard.send(1, "GET result"), "done");
}

#[test]
fn a_single_failed_check_aborts_the_transaction() {
    let mut shard = Shard::new();
    let job = shard.send(1, "PUB jobs a");
    let other = shard.send(1, "PUB jobs b");
    shard.send(1, "FETCH jobs");
    shard.send(2, "FETCH jobs");
    let token = shard.send(2, "LOCK taken");
    shard.send(1, "LOCK mine");
    shard.send(1, "SET text abc");
    shard.send(1, &format!("SET big {}", "x".repeat(VALUE_MAX)));
    for (line, reason) in [
        (format!("ACK jobs {job}@2"), "has ended; the message is settled"),
        (format!("ACK jobs {job}@1 {job}@1"), "two commands of the transaction settle"),
        (format!("NACK jobs {other}"), "another connection received this message"),
        ("LOCK taken".into(), "the lock is not free"),
        ("UNLOCK taken".into(), "its owner does not hold the lock"),
        ("UNLOCK mine TOKEN 77".into(), "the lock is not held with token 77"),
        ("RENEW free TTL 10".into(), "its owner does not hold the lock"),
        (
            format!("UNLOCK taken OWNER me TOKEN {token}"),
            &format!("the named owner does not hold the lock with token {token}"),
        ),
        (
            "SET k v FENCE taken 77".into(),
            &format!("stale token 77 for lock taken, which is held with token {token}"),
        ),
        ("SET k v FENCE free 1".into(), "which nobody holds"),
    ] {
        let before = shard.state.digest();
        let reply = shard.exec(1, &["SET first 1", "PUB news x", &line, "UNLOCK mine"]);
        assert!(
            reply.starts_with("-EXECABORT nothing was done: command 3") && reply.contains(reason),
            "{line}: {reply}"
        );
        assert_eq!(shard.state.digest(), before, "{line}");
    }
    let before = shard.state.digest();
    let reply = shard.exec(1, &["DEL text", "GET big", "GET big", "GETDEL big"]);
    assert!(reply.contains("the replies would exceed"), "{reply}");
    assert_eq!(shard.state.digest(), before);
    let reply = shard.exec(1, &["LOCK new", "UNLOCK new"]);
    assert!(reply.contains("two commands of the transaction change this lock"), "{reply}");
    // INCR of a value that is not a number fails and SET NX does nothing, but the transaction is
    // not aborted: each command gets its own reply.
    assert_eq!(shard.exec(1, &["INCR n", "INCR text", "SET text new NX", "GET n"]).lines().count(), 4);
    assert_eq!(shard.send(1, "GET n"), "1");
}

#[test]
fn a_repeated_transaction_names_its_ended_delivery_not_its_released_lock() {
    let mut shard = Shard::new();
    let job = shard.send(1, "PUB jobs work");
    shard.send(1, "FETCH jobs");
    let token = shard.send(1, "LOCK job");
    let step = [
        &format!("FENCE job {token}")[..],
        &format!("UNLOCK job TOKEN {token}"),
        &format!("PUB emails sent ID {job} FENCE job {token}"),
        &format!("ACK jobs {job}@1"),
    ];
    assert!(shard.exec(1, &step).starts_with("1) 1"));
    assert!(shard.exec(1, &step).starts_with("-EXECABORT nothing was done: command 4 (ACK): the delivery"));
    let stored = shard.send(1, &format!("PUB emails sent ID {job}"));
    assert_eq!(shard.send(1, step[2]), stored, "a repeated PUB gets its reply after the lock was released");
}

#[test]
fn a_dead_letter_of_the_transaction_does_not_leave_it_half_done() {
    let mut shard = Shard::new();
    shard.send(1, "QSET jobs MAXDELIVER 1");
    shard.send(1, "QSET jobs.dlq MAXLEN 1");
    let job = shard.send(1, "PUB jobs work");
    shard.send(1, "FETCH jobs");
    let reply = shard.exec(1, &[&format!("NACK jobs {job}@1"), "PUB jobs.dlq note"]);
    assert!(reply.starts_with("1) 1\n2) ") && !reply.contains('-'), "{reply}");
    assert!(shard.send(1, "PUB jobs.dlq other").starts_with("-QFULL"));
}

#[test]
fn waiting_requests_continue_after_the_transaction() {
    let mut shard = Shard::new();
    shard.send(1, "LOCK db");
    assert_eq!(shard.send(2, "LOCK db WAIT 9000"), "");
    assert_eq!(shard.send(3, "FETCH jobs BLOCK 9000"), "");
    // The transaction publishes two messages and fetches the first one. Only then does the waiting
    // consumer get a message: the second one.
    let reply = shard.exec(1, &["UNLOCK db", "PUB jobs a", "PUB jobs b", "FETCH jobs"]);
    assert!(reply.ends_with(" 1 a"), "{reply}");
    let output = shard.take_output();
    assert!(output.len() == 2 && output[0].starts_with("2: ") && output[1].ends_with(" 1 b"), "{output:?}");
    assert_eq!(shard.exec(1, &["LOCK db"]).split(':').next(), Some("-EXECABORT nothing was done"));
}

#[test]
fn acknowledged_messages_free_space_for_new_ones() {
    let mut shard = Shard::new();
    let id = shard.send(1, "PUB jobs a");
    shard.send(1, "FETCH jobs");
    let (publish, settle) = (format!("PUB jobs {}", "y".repeat(100)), format!("ACK jobs {id}@1"));
    shard.state.queues.fill_for_tests();
    let reply = shard.exec(1, &[&publish]);
    assert!(reply.contains("this shard holds 1 messages"), "{reply}");
    let reply = shard.exec(1, &["PUB jobs b", &settle]);
    assert!(reply.ends_with("2) 1"), "acknowledged messages are subtracted: {reply}");
}

#[test]
fn locks_and_deliveries_of_a_transaction_belong_to_its_connection() {
    let mut shard = Shard::new();
    shard.send(1, "PUB jobs a");
    assert!(shard.exec(2, &["LOCK db", "FETCH jobs"]).contains(" 1 a"));
    assert_eq!(shard.send(3, "LOCK db"), "(nil)");
    let gone = ConnId { node: NodeId(1), session: shard.session, conn_number: 2 };
    shard.apply(1, Work::CloseConn(gone));
    assert_ne!(shard.send(3, "LOCK db"), "(nil)");
    assert!(shard.send(3, "FETCH jobs").contains(" 2 a"));
}

#[test]
fn a_changed_watched_key_aborts_with_nil() {
    let mut shard = Shard::new();
    shard.send(1, "SET k 1");
    let version = shard.state.keys.version_and_deadline(&"k".into(), shard.time).0;
    let mut exec = |version| {
        let (watched, commands) = (vec![("k".into(), version)], Commands(vec![op("INCR k")]));
        shard.apply(1, Work::Op(Op::Multi(Multi { watched, commands }.into())))
    };
    assert_eq!((exec(version), exec(version)), ("1) 2".into(), "(nil)".into()));
    shard.send(1, "SET brief v PX 10");
    let before = shard.state.keys.version_and_deadline(&"brief".into(), shard.time).0;
    shard.time += 11;
    let multi = Multi { watched: vec![("brief".into(), before)], commands: Commands(vec![op("INCR n")]) };
    assert_eq!(shard.apply(1, Work::Op(Op::Multi(multi.into()))), "(nil)", "expiry changes a key");
}

#[test]
fn an_aborted_transaction_with_a_stale_ack_counts_as_an_answer() {
    let mut shard = Shard::new();
    shard.send(1, "SUB jobs PREFETCH 1 LEASE 100");
    let id = shard.send(2, "PUB jobs a");
    assert_eq!(shard.take_output(), ["push 1"]);
    shard.time += 101;
    assert!(shard.send(2, "FETCH jobs").contains(&id));
    shard.send(2, "PUB jobs b");
    assert_eq!(shard.take_output(), [""; 0], "the subscriber has not answered");
    assert!(shard.exec(1, &[&format!("ACK jobs {id}@1")]).contains("EXECABORT"));
    assert_eq!(shard.take_output(), ["push 1"]);
}

/// A PUB must not fail after the transaction has begun to take effect.
#[test]
fn a_publish_is_checked_before_any_command_takes_effect() {
    let mut shard = Shard::new();
    shard.send(1, "QSET t MAXLEN 1");
    let first = shard.send(1, "PUB t a UNIQUE 7");
    // After the FETCH, the message does not wait any more, so the PUB would store a second one.
    let reply = shard.exec(1, &["INCR n", "FETCH t", "PUB t a UNIQUE 7"]);
    assert!(reply.starts_with("-EXECABORT") && reply.contains("the topic holds 1 messages"), "{reply}");
    let reply = shard.exec(1, &["INCR n", "FETCH t GROUP typo"]);
    assert!(reply.starts_with("-EXECABORT") && reply.contains("has no group typo"), "{reply}");
    assert_eq!(shard.send(1, "GET n"), "(nil)");
    // This PUB stores only its ID, so it needs no place in the full topic.
    assert_eq!(shard.exec(1, &["PUB t b UNIQUE 7 ID i", "SET n 1"]), format!("1) {first}\n2) OK"));
    assert_eq!(shard.send(1, "PUB t b UNIQUE 7 ID j"), first);
}

#[test]
fn a_settled_message_frees_its_place_if_no_other_group_needs_it() {
    let mut shard = Shard::new();
    shard.send(1, "GROUPADD t g");
    shard.send(1, "QSET t MAXLEN 1");
    let id = shard.send(1, "PUB t a");
    shard.send(1, "FETCH t");
    let step = [&format!("ACK t {id}@1")[..], "PUB t next"];
    assert!(shard.exec(1, &step).contains("the topic holds 1 messages"), "group g needs the message");
    shard.send(1, "FETCH t GROUP g");
    assert_eq!(shard.send(1, &format!("ACK t {id} GROUP g")), "1");
    assert!(shard.exec(1, &step).starts_with("1) 1\n2) "));
    let id = shard.send(1, "FETCH t").split(' ').nth(1).expect("a message").to_string();
    let step = [&format!("NACK t {id}@1 DEAD")[..], "PUB t later"];
    assert!(shard.exec(1, &step).contains("the topic holds 1 messages"), "group g needs the message");
    shard.send(1, "FETCH t GROUP g");
    assert_eq!(shard.send(1, &format!("ACK t {id} GROUP g")), "1");
    assert!(shard.exec(1, &step).starts_with("1) 1\n2) "));
}

/// A PUB that repeats an earlier PUB of the same transaction stores nothing, so it needs no place.
#[test]
fn a_repeated_publish_in_a_transaction_needs_no_place() {
    let mut shard = Shard::new();
    shard.send(1, "QSET t MAXLEN 1");
    let reply = shard.exec(1, &["PUB t a ID i", "PUB t a ID i"]);
    let id = shard.send(1, "PUB t a ID i");
    assert_eq!(reply, format!("1) {id}\n2) {id}"));
    assert!(shard.exec(1, &["PUB t a ID i", "PUB t a ID j"]).contains("the topic holds 1 messages"));

    shard.send(1, "QSET u MAXLEN 1");
    let reply = shard.exec(1, &["PUB u a UNIQUE 7", "PUB u b UNIQUE 7 ID i", "PUB u c ID i"]);
    let id = shard.send(1, "PUB u a UNIQUE 7");
    assert_eq!(reply, format!("1) {id}\n2) {id}\n3) {id}"));
    // The FETCH delivers the first message, so the PUB after it stores a second one.
    shard.send(1, "QSET v MAXLEN 1");
    let reply = shard.exec(1, &["PUB v a UNIQUE 7", "FETCH v", "PUB v b UNIQUE 7"]);
    assert!(reply.contains("command 3 (PUB): the topic holds 1 messages"), "{reply}");
    // Even a full shard has room for a PUB that stores nothing.
    shard.state.queues.fill_for_tests();
    assert_eq!(shard.exec(1, &["PUB u a UNIQUE 7", "PUB u a ID i"]), format!("1) {id}\n2) {id}"));
    assert!(shard.exec(1, &["PUB u a UNIQUE 7 ID j"]).contains("this shard holds"));
}

#[test]
fn a_message_that_the_transaction_settles_in_all_groups_frees_its_place() {
    let mut shard = Shard::new();
    shard.send(1, "GROUPADD t g");
    shard.send(1, "QSET t MAXLEN 1 MAXDELIVER 1");
    let id = shard.send(1, "PUB t a");
    shard.send(1, "FETCH t");
    shard.send(1, "FETCH t GROUP g");
    let (first, second) = (format!("ACK t {id}@1"), format!("NACK t {id}@1 GROUP g"));
    assert!(shard.exec(1, &[&first, "PUB t next"]).contains("the topic holds 1 messages"));
    let kept = format!("{second} KEEP");
    assert!(shard.exec(1, &[&first, &kept, "PUB t next"]).contains("the topic holds 1 messages"));
    // The message has failed once, which is the maximum. So NACK moves it to the dead letters.
    assert!(shard.exec(1, &[&first, &second, "PUB t next"]).starts_with("1) 1\n2) 1\n3) "));
    assert!(shard.send(1, "PUB t other").starts_with("-QFULL"));
}

/// A message that becomes a dead letter still needs its place in the shard.
#[test]
fn a_dead_letter_frees_no_place_in_a_full_shard() {
    let mut shard = Shard::new();
    shard.send(1, "GROUPADD t g");
    let id = shard.send(1, "PUB t a");
    shard.send(1, "FETCH t");
    shard.send(1, "FETCH t GROUP g");
    shard.state.queues.fill_for_tests();
    let (ack, nack) = (format!("ACK t {id}@1"), format!("NACK t {id}@1 GROUP g DEAD"));
    assert!(shard.exec(1, &[&ack, &nack, "PUB t b"]).contains("this shard holds"));
    assert!(shard.exec(1, &[&nack, &ack, "PUB t b"]).contains("this shard holds"));
}

#[test]
fn empty_messages_count_toward_the_replies() {
    let mut shard = Shard::new();
    for _ in 0..4 {
        shard.send(1, "PUB t ");
    }
    shard.send(1, &format!("SETRANGE big {} x", VALUE_MAX - 11));
    let reply = shard.exec(1, &["GET big", "GET big", "FETCH t", "FETCH t"]);
    assert!(reply.ends_with("4) (nil)") && !reply.contains("3) (nil)"));
}

#[test]
fn an_entry_delivers_and_moves_few_long_messages() {
    let mut shard = Shard::new();
    shard.send(1, "QSET t MAXDELIVER 1");
    let publish = format!("PUB t {}", "x".repeat(VALUE_MAX / 2));
    for _ in 0..4 {
        shard.send(1, &publish);
    }
    let pushes = ["SUB t LEASE 100", "INCR n", "INCR n"].map(|line| {
        shard.send(2, line);
        shard.take_output().len()
    });
    assert_eq!(pushes, [2, 2, 0]);
    shard.time += 101;
    for dead in [2, 4] {
        shard.send(1, "INCR n");
        let info = text(&shard.state.read(shard.time, &Work::Op(op("QINFO t.dlq"))));
        assert!(info.contains(&format!("messages: {dead}\n")), "{info}");
    }
}
