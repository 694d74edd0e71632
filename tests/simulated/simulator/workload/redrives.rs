//! The workload of a client whose commands move or delete more messages than one log entry can.
//!
//! Each round fills a new topic, and then sends random commands such as REDRIVE, PURGE and
//! GROUPDEL. `check/complete_work.rs` checks their replies. The client also keeps some jobs without
//! an answer, for `check/node_faults.rs`.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_harness::rng::Rng;
use quorate_protocol::command::{Command, parse};
use quorate_protocol::op::{Commands, Multi, Op};
use quorate_protocol::reply::Reply;

use crate::history::{History, Outcome, message_of};

/// The name of each topic of this workload begins with this text.
pub const REDRIVEN: &str = "redriven";
/// The topic whose jobs the client never answers. One failure makes a job a dead letter.
pub const HELD: &str = "redriven-held";

/// The commands with which a round begins.
const HOLD_JOB: [&str; 4] = [
    "QINFO redriven-held.dlq",
    "QSET redriven-held MAXDELIVER 1",
    "PUB redriven-held job",
    "FETCH redriven-held LEASE 3600000",
];

/// A round sends some of these groups of commands. `T` stands for its topic, and commands that are
/// joined by `;` are a transaction.
const ACTIONS: &[&[&str]] = &[
    &["QSET T MAXDELIVER 1", "QINFO T.dlq"],
    &["QSET T MAXDELIVER 1", "PURGE T"],
    &["QSET T MAXDELIVER 1", "REDRIVE T.dlq", "QDEL T.dlq", "QINFO T"],
    &["QSET T MAXDELIVER 1", "REDRIVE T.dlq", "PURGE T", "QINFO T"],
    &["QSET T MAXDELIVER 1", "PUB T m", "GROUPDEL T audit", "PURGE T"],
    &["QSET T MAXDELIVER 1", "PUB T m", "GROUPDEL T audit", "GROUPADD T late FROM START", "QINFO T"],
    &["GROUPDEL T default", "PURGE T"],
    &["PURGE T", "PUB T m UNIQUE last;FETCH T COUNT 1000 DETACHED LEASE 3600000"],
    &["QDEL T", "QINFO T"],
    &["PUB T m UNIQUE short TTL 1;PUB T m UNIQUE short", "QINFO T"],
];

#[derive(Debug)]
enum Step {
    Send(Op),
    /// Rejects the messages that the previous step has fetched from this topic.
    Reject(String),
}

/// The steps of the present round that the client has not taken yet.
#[derive(Debug, Default)]
pub struct Round {
    steps: VecDeque<Step>,
    /// The operations that were sent since the client last had all replies.
    sent: Vec<u64>,
}

/// Chooses the next operation of the client. `None` while it waits for a reply.
pub(super) fn next_op(rng: &mut Rng, history: &History, round: &mut Round) -> Option<Op> {
    let last = round.sent.last().map(|id| history.get(*id));
    // Commands on a whole topic follow each other without a wait for the reply.
    let is_pipelined = last.is_some_and(|last| last.op.whole_topic().is_some())
        && matches!(round.steps.front(), Some(Step::Send(op)) if op.whole_topic().is_some());
    // A PURGE that waits for no other command is complete for the next command in the log.
    let follows_purge = round.sent.len() == 1
        && last.is_some_and(|last| matches!(last.op, Op::Purge(_)))
        && matches!(round.steps.front(), Some(Step::Send(Op::Multi(_))));
    if !is_pipelined && !follows_purge {
        if round.sent.iter().any(|id| history.get(*id).outcome == Outcome::Open) {
            return None;
        }
        round.sent.clear();
    }
    if round.steps.is_empty() {
        round.steps = steps(&format!("{REDRIVEN}{}", history.next_id()), rng);
    }
    let op = match round.steps.pop_front()? {
        Step::Send(op) => op,
        Step::Reject(topic) => rejection(topic.as_bytes(), last?.reply()?)?,
    };
    round.sent.push(history.next_id());
    Some(op)
}

/// Returns a transaction that rejects the messages in the reply to a FETCH, if there are any.
#[must_use]
pub fn rejection(topic: &[u8], fetched: &Reply) -> Option<Op> {
    let Reply::Array(messages) = fetched else { return None };
    let reject = |(id, attempt, _)| command(&format!("NACK {} {id}@{attempt} DELAY 0", topic.escape_ascii()));
    Some(transaction(messages.iter().filter_map(message_of).map(reject).collect()))
}

fn steps(topic: &str, rng: &mut Rng) -> VecDeque<Step> {
    let send = |line: &str| {
        Step::Send(command(&line.replace(" T.", &format!(" {topic}.")).replace(" T ", &format!(" {topic} "))))
    };
    let send = |line: &&str| send(&format!("{line} "));
    let mut steps: VecDeque<Step> = HOLD_JOB.iter().chain(&["GROUPADD T audit"]).map(send).collect();
    let (count, priority) = (rng.pick(&[3, 40, 200, 300]), rng.pick(&[4, 4, 5]));
    let publications = format!("PUB T m PRIORITY {priority};").repeat(count) + "PUB T m UNIQUE last";
    steps.extend([publications.as_str(), "FETCH T COUNT 1000 DETACHED LEASE 3600000"].iter().map(send));
    steps.push_back(Step::Reject(topic.to_owned()));
    for _ in 0..3 {
        steps.extend(rng.pick(ACTIONS).iter().map(send));
    }
    steps.extend(["QDEL T", "QDEL T.dlq"].iter().map(send));
    steps
}

pub(crate) fn command(line: &str) -> Op {
    if line.contains(';') {
        return transaction(line.split(';').map(command).collect());
    }
    let words: Vec<Bytes> = line.split_whitespace().map(|word| Bytes::from(word.to_owned())).collect();
    let Ok(Command::Op(op)) = parse(&words) else { panic!("{line} is not a command for a shard") };
    op
}

fn transaction(commands: Vec<Op>) -> Op {
    Op::Multi(Multi { watched: Vec::new(), commands: Commands(commands) }.into())
}
