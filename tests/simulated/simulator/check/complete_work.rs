//! Checks that work which needs many log entries looks complete to later commands.
//!
//! The check applies each round of `workload/redrives.rs` to a model, in the order of the log. The
//! model is a `State` with an unlimited work budget, so it finishes all work of a command before
//! the next one. The replies of the cluster must be those of the model.
//!
//! The time of the model stands still. So no message of a round may expire: each one stands for a
//! PUB without a TTL.

use std::collections::BTreeMap;

use quorate_engine::journal::Meta;
use quorate_engine::state::State;
use quorate_engine::state::outcome::{Ctx, Outcome, Outcomes, Requester};
use quorate_engine::state::work_budget::WorkBudget;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{Boot, ClusterId, ConnId, Identity, LogPos, NodeId, SessionId, ShardId};
use quorate_protocol::op::{DEAD_LETTERS, Home, Op};
use quorate_protocol::peer::{OpenSession, Work};
use quorate_protocol::reply::{Code, Reply};

use super::verdicts::Verdict;
use crate::history::{History, LoggedReply, Place, Record};
use crate::workload::redrives::{HELD, REDRIVEN, rejection};

/// Checks each round.
pub fn check(history: &History) -> Verdict {
    let mut rounds: BTreeMap<&[u8], Vec<&Record>> = BTreeMap::new();
    for record in history.records() {
        if let Some(topic) = round_of(&record.op) {
            rounds.entry(topic).or_default().push(record);
        }
    }
    rounds.into_iter().map(|(topic, records)| check_round(history, topic, &records)).collect()
}

/// The topic of the round to which a command belongs.
fn round_of(op: &Op) -> Option<&[u8]> {
    let op = if let Op::Multi(multi) = op { multi.commands.0.first()? } else { op };
    let Home::Topic(topic) = op.home() else { return None };
    let topic = topic.strip_suffix(DEAD_LETTERS).unwrap_or(topic);
    (topic.starts_with(REDRIVEN.as_bytes()) && topic != HELD.as_bytes()).then_some(topic)
}

/// An execution of a command that writes.
struct Write<'a> {
    record: &'a Record,
    place: &'a Place,
    logged: &'a LoggedReply,
}

/// Returns the writes that took effect, in the order of the log.
fn writes<'a>(history: &'a History, records: &[&'a Record]) -> Vec<Write<'a>> {
    let of = |&record: &&'a Record| {
        history.executions(record).map(move |(place, logged)| Write { record, place, logged })
    };
    let mut writes: Vec<_> = records.iter().flat_map(of).collect();
    // `Code::Err` means that a session had ended.
    writes.retain(|write| write.logged.reply.failure().is_none_or(|failure| failure.code != Code::Err));
    writes.sort_by_key(|write| write.place.pos);
    writes
}

fn check_round(history: &History, topic: &[u8], records: &[&Record]) -> Verdict {
    let writes = writes(history, records);
    // After a lost reply, a read can overlap a write. It may then see any part of the work.
    let is_alone = |read: &Record| {
        writes.iter().all(|write| write.logged.time < read.invoked || write.place.time > read.ended)
    };
    let reads = records.iter().filter(|record| record.op.is_read() && record.succeeded() && is_alone(record));
    let mut commands: Vec<_> = reads.filter_map(|read| Some((read.invoked, *read, read.reply()?))).collect();
    let mut verdict = Verdict::Passed;
    for (at, Write { record, place, logged }) in writes.iter().enumerate() {
        // Such a command does not wait for the work in progress, so the model cannot follow it.
        if record.op.whole_topic().is_none()
            && writes[..at].iter().any(|earlier| earlier.logged.pos > place.pos)
        {
            commands.retain(|(time, ..)| *time < place.time);
            verdict = Verdict::Undecided;
            break;
        }
        commands.push((
            place.time,
            record,
            record.reply().filter(|_| record.succeeded()).unwrap_or(&logged.reply),
        ));
    }
    commands.sort_by_key(|(time, ..)| *time);
    let (mut model, mut fetched) = (Model::new(), Reply::Nil);
    for (_, record, reply) in commands {
        let op = match &record.op {
            // The messages have other IDs in the model.
            Op::Multi(multi) if matches!(multi.commands.0[0], Op::Nack(_)) => rejection(topic, &fetched),
            op => Some(op.clone()),
        };
        let modelled = op.map_or(Reply::Nil, |op| model.apply(Work::Op(op)));
        let expected = comparable(&record.op, &modelled);
        if comparable(&record.op, reply) != expected {
            return Verdict::Failed(format!(
                "{}, but after complete work the reply is {expected:?}",
                record.describe()
            ));
        }
        if matches!(record.op, Op::Fetch(_)) {
            fetched = modelled;
        }
    }
    verdict
}

/// Removes the IDs and the ages of messages from a reply, and the number of connections.
fn comparable(op: &Op, reply: &Reply) -> Reply {
    match (op, reply) {
        (Op::Pub(_), Reply::Int(_)) => Reply::OK,
        (Op::Fetch(_), Reply::Array(messages)) => Reply::int(messages.len() as u64),
        (Op::QInfo(_), Reply::Array(groups)) => {
            Reply::Array(groups.iter().map(|group| comparable(op, group)).collect())
        }
        (Op::QInfo(_), Reply::Map(fields)) => {
            let kept =
                fields.iter().filter(|(name, _)| !["age", "consumers"].map(Reply::text).contains(name));
            Reply::Map(kept.map(|(name, value)| (name.clone(), comparable(op, value))).collect())
        }
        (Op::Multi(multi), Reply::Array(replies)) => Reply::Array(
            multi.commands.0.iter().zip(replies).map(|(op, reply)| comparable(op, reply)).collect(),
        ),
        _ => reply.clone(),
    }
}

/// A shard with one client, which finishes all work after each command.
struct Model {
    state: State,
    conn: ConnId,
    index: u64,
}

impl Model {
    fn new() -> Self {
        let (node, identity, boot, level) = (NodeId(1), Identity(1), Boot(1), FeatureLevel::NEWEST);
        let meta = Meta { cluster: ClusterId(1), node, identity, boot, shards: 2, founders: Vec::new() };
        let mut model = Self { state: State::new(ShardId(1), &meta), conn: ConnId::default(), index: 0 };
        model.state.begin_entry(level);
        let open = OpenSession { node, identity, boot, level, client_address: String::new() };
        let Reply::Int(session) = model.apply(Work::OpenSession(open)) else { panic!("a session opens") };
        model.conn = ConnId::new(node, SessionId(session.cast_unsigned()), boot, 1);
        model
    }

    fn apply(&mut self, work: Work) -> Reply {
        if work.is_read() {
            return self.state.read(0, &work);
        }
        let (requester, mut out) = (Requester { conn: self.conn, request: 1, client: None }, Outcomes::new());
        let ctx = self.next_entry();
        self.state.apply(&ctx, &requester, work, &mut out);
        while self.state.next_deadline() == Some(0) {
            let ctx = self.next_entry();
            self.state.expire(&ctx, &mut WorkBudget::endless(), &mut out);
        }
        let reply = |outcome| if let Outcome::Reply { reply, .. } = outcome { Some(reply) } else { None };
        out.into_iter().find_map(reply).expect("each command gets a reply")
    }

    fn next_entry(&mut self) -> Ctx {
        self.index += 1;
        Ctx { at: LogPos { index: self.index, offset: 1 }, time: 0, level: FeatureLevel::NEWEST }
    }
}
