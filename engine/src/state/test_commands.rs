//! Lets tests send commands to a part of the state (the locks or the queues) as lines of text, for
//! example `LOCK db`. Each command has its own log position.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_protocol::command::{Command, parse};
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{ConnId, LogPos, NodeId, SessionId};
use quorate_protocol::limits::ENTRY_OFFSETS;
use quorate_protocol::op::Op;
use quorate_protocol::reply::Reply;
use quorate_protocol::resp::{Dialect, encode};

use crate::shard_time::over_at;
use crate::state::outcome::{Ctx, Outcome, Outcomes, Push, Requester};
use crate::state::tables::Part;

/// A part of the state that a `Script` can test: the locks or the queues.
pub(crate) trait StateMachine {
    fn expire(&mut self, ctx: &Ctx, out: &mut Outcomes);
    fn apply(&mut self, ctx: &Ctx, requester: &Requester, op: Op, out: &mut Outcomes);
    fn close(&mut self, ctx: &Ctx, conn: ConnId, out: &mut Outcomes);
    fn end_session(&mut self, ctx: &Ctx, node: NodeId, session: SessionId, out: &mut Outcomes);
    /// Asserts the invariants that hold after each command.
    fn check(&mut self);
}

/// Applies commands to a part of the state. Their log positions are 1, 2, 3 and so on. The ID of a
/// message is the log position of its PUB.
pub(crate) struct Script<S> {
    pub(crate) state: S,
    pub(crate) ctx: Ctx,
    requests: u64,
    /// The outcomes that `send` has not returned, as text. `2: (nil)` is a reply to an earlier
    /// request of connection 2, and `push 1: …` is a message for a subscription of connection 1.
    output: Vec<String>,
}

pub(crate) fn conn(counter: u64) -> ConnId {
    ConnId { node: NodeId(1), session: SessionId(1), conn_number: counter }
}

/// The first command of the log entry `index`, at the newest feature level.
pub(crate) fn ctx_at(index: u64, time: u64) -> Ctx {
    Ctx { at: LogPos { index, offset: 0 }, time, level: FeatureLevel::NEWEST }
}

impl<S: StateMachine> Script<S> {
    pub(crate) fn new(state: S) -> Self {
        Self { state, ctx: ctx_at(0, 1000), requests: 0, output: Vec::new() }
    }

    /// Sends a command on the connection with the number `counter`. Returns the reply as text. The
    /// text is empty if the command must wait, for example for a lock.
    pub(crate) fn send(&mut self, counter: u64, line: &str) -> String {
        let reply = self.send_unchecked(counter, line);
        self.state.check();
        reply
    }

    /// Sends a command without `StateMachine::check`, which is slow if there are many rows.
    pub(crate) fn send_unchecked(&mut self, counter: u64, line: &str) -> String {
        let words: Vec<Bytes> = line.split(' ').map(|word| Bytes::from(word.to_string())).collect();
        let Ok(Command::Op(op)) = parse(&words) else { panic!("{line} is not a command for the shard") };
        self.requests += 1;
        let requester = Requester { conn: conn(counter), request: self.requests, client: None };
        let outcomes = self.run(|state, ctx, out| state.apply(ctx, &requester, op, out));
        let mut reply_text = String::new();
        for outcome in outcomes {
            match outcome {
                Outcome::Reply { to, reply } if to == requester => {
                    assert!(reply_text.is_empty(), "a request gets one reply");
                    reply_text = text(&reply);
                }
                Outcome::Waits { to } if to == requester => {}
                other => self.output.push(describe(&other)),
            }
        }
        reply_text
    }

    /// Begins a new log entry. Until then, all commands belong to the same one.
    pub(crate) fn next_entry(&mut self) {
        self.ctx.at = LogPos { index: self.ctx.at.index + 1, offset: 0 };
    }

    /// Advances shard time, and ends the leases and waits whose deadline has passed.
    pub(crate) fn advance(&mut self, ms: u64) {
        self.ctx.time += ms;
        self.event(|_, _, _| {});
    }

    /// Applies an event that is not a client's command, such as the end of a connection.
    pub(crate) fn event(&mut self, event: impl FnOnce(&mut S, &Ctx, &mut Outcomes)) {
        let outcomes = self.run(event);
        self.state.check();
        self.output.extend(outcomes.iter().map(describe));
    }

    fn run(&mut self, event: impl FnOnce(&mut S, &Ctx, &mut Outcomes)) -> Outcomes {
        self.ctx.at.offset += 1;
        if u64::from(self.ctx.at.offset) == ENTRY_OFFSETS {
            self.next_entry();
        }
        let mut out = Outcomes::new();
        // A deadline takes effect one millisecond later (`shard_time.rs`). Here `expire` gets a
        // time that is one millisecond ahead, so a test can advance the time exactly to a deadline
        // and see its effect.
        self.state.expire(&Ctx { time: over_at(self.ctx.time), ..self.ctx }, &mut out);
        event(&mut self.state, &self.ctx, &mut out);
        out
    }

    /// Returns the outcomes since the last call as text, except the replies that `send` has
    /// returned.
    pub(crate) fn take_output(&mut self) -> Vec<String> {
        core::mem::take(&mut self.output)
    }
}

/// Loads the rows that a snapshot of `from` would contain.
pub(crate) fn copy_rows(from: &mut impl Part, to: &mut impl Part) {
    let mut tables = Vec::new();
    from.for_each_table(&mut |table| tables.push(table));
    tables.sort_by_key(|table| table.id());
    for table in tables {
        let mut rows = Vec::new();
        table.begin_snapshot_scan();
        let (count, has_more) = table.write_rows(usize::MAX, &mut rows);
        assert!(!has_more);
        let mut rows = Bytes::from(rows);
        for _ in 0..count {
            to.load_row(table.id(), &mut rows).expect("the row is intact");
        }
    }
}

/// A reply as a client of the inline protocol gets it.
pub(crate) fn text(reply: &Reply) -> String {
    let mut out = Vec::new();
    encode(Dialect::Inline, reply, &mut out);
    String::from_utf8(out).expect("replies are text").trim_end().replace("\r\n", "\n")
}

fn describe(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Reply { to, reply } => format!("{}: {}", to.conn.conn_number, text(reply)),
        Outcome::Delivered { to, push: Push::Message(delivery), .. } => {
            let body = delivery.body.escape_ascii();
            format!("push {}: {} {} {body}", to.conn_number, delivery.id, delivery.attempt)
        }
        Outcome::Delivered { to, push: Push::FullMessage(delivery), .. } => {
            format!("push {}: {}", to.conn_number, text(&delivery.fields))
        }
        Outcome::Push { to, push: Push::Lost(lock) } => {
            format!("{}: lost {} {}", to.conn_number, lock.name.escape_ascii(), lock.token)
        }
        Outcome::Push { to, push: Push::Removed(job) } => {
            format!("{}: removed {}@{}", to.conn_number, job.id, job.attempt)
        }
        Outcome::Push { to, push: Push::Ended(ended) } => {
            format!("{}: ended {}", to.conn_number, ended.topic.escape_ascii())
        }
        Outcome::Push { .. } | Outcome::Delivered { .. } => unreachable!("no shard sends {outcome:?}"),
        Outcome::InDoubt { to, job, .. } => {
            format!("{}: in doubt {}@{}", to.conn_number, job.id, job.attempt)
        }
        Outcome::Waits { to } => format!("{}: waits", to.conn.conn_number),
        Outcome::Expired(key) => format!("expired: {}", key.escape_ascii()),
        Outcome::Notice(line) => format!("notice: {line}"),
    }
}

/// A pseudo-random generator: equal seeds give equal numbers.
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// A number below `n`.
    pub(crate) fn below(&mut self, n: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % n
    }
}
