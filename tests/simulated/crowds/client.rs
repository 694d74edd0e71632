//! A client that runs a script, and recovers from faults as the libraries do.
//!
//! A script is a list of steps, with `; ` between them:
//!
//! | step | meaning |
//! |---|---|
//! | a command | It is repeated after a refusal, and after nil unless it ends with `?`. |
//! | `A + B` | a transaction |
//! | `SESSION` | opens a client session for the later writes |
//! | `CRASH` | closes the connection, and opens another |
//! | `PAUSE` | waits until the event of the test is over |
//! | `PUSH` | waits for a message of a subscription, which the step before has made |
//! | `AGAIN` | begins the next round of the script |
//!
//! In a command, `#` is the number of the client, `%` that of the round, `$` the first number in
//! the last reply, `^` the delivery of the last FETCH, and `@` the milliseconds until the event.

use bytes::Bytes;
use quorate_engine::effect::{Request, RequestKind};
use quorate_protocol::command::{Command, parse};
use quorate_protocol::id::{ClientId, ClientSeq, NodeId, ShardId};
use quorate_protocol::op::{Commands, Multi, Op};
use quorate_protocol::reply::{Code, Reply};

use crate::engine_tests::simulated_cluster::op;

const RETRY_US: u64 = 50_000;

/// Returns `None` if the line is no command for the engine.
pub(crate) fn request_of(line: &str) -> Option<RequestKind> {
    if line.contains(" + ") {
        let commands = Commands(line.split(" + ").map(op).collect());
        return Some(RequestKind::from(Op::Multi(Multi { watched: Vec::new(), commands }.into())));
    }
    match parse(&Vec::from_iter(line.split(' ').map(|word| Bytes::from(word.to_owned())))).ok()? {
        Command::Op(op) => Some(RequestKind::from(op)),
        Command::Node(command) => Some(RequestKind::Node(command)),
        Command::Live(command) => Some(RequestKind::Live(command)),
        Command::Connection(_) | Command::Script(_) | Command::Acl(_) => None,
    }
}

#[derive(Debug, Default)]
pub(crate) struct Client {
    steps: Vec<&'static str>,
    number: usize,
    step: usize,
    pub(crate) round: u64,
    /// The node, and the number of the connection.
    pub(crate) conn: Option<(NodeId, u64)>,
    last_request: u64,
    session: Option<ClientSeq>,
    must_resume: bool,
    has_push: bool,
    last_number: i64,
    last_delivery: String,
    pub(crate) last_error: Option<Reply>,
    /// When the present step was first sent.
    pub(crate) step_since_us: Option<u64>,
}

impl Client {
    pub(crate) fn new(script: &'static str, number: usize) -> Self {
        Self { steps: script.split("; ").collect(), number, ..Self::default() }
    }

    /// Returns `None` at the end of the script.
    pub(crate) fn step(&self) -> Option<&'static str> {
        if self.must_resume { Some("SESSION RESUME") } else { self.steps.get(self.step).copied() }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.step().is_none() || self.steps.ends_with(&["AGAIN"])
    }

    pub(crate) fn next_step(&mut self) {
        (self.step, self.step_since_us) = (self.step + 1, None);
        match self.step() {
            Some("AGAIN") => self.begin_again(),
            Some("PUSH") if self.has_push => self.next_step(),
            _ => {}
        }
    }

    pub(crate) fn begin_again(&mut self) {
        (self.step, self.round, self.step_since_us) = (0, self.round + 1, None);
        (self.session, self.must_resume) = (None, false);
    }

    pub(crate) fn lose_connection(&mut self) -> Option<(NodeId, u64)> {
        self.step -= usize::from(self.step() == Some("PUSH"));
        self.must_resume = self.session.is_some();
        self.conn.take()
    }

    pub(crate) fn request(&mut self, now_us: u64, until_event_ms: u64) -> Request {
        self.last_request += 1;
        self.step_since_us.get_or_insert(now_us);
        let (kind, client) = match (self.step().expect("the script goes on"), self.session) {
            ("SESSION", _) => (RequestKind::OpenClient(ShardId::FIRST), None),
            ("SESSION RESUME", Some(session)) => (RequestKind::ResumeClient(session.client), None),
            (step, session) => {
                let line = (step.trim_end_matches('?').replace('#', &self.number.to_string()))
                    .replace('%', &self.round.to_string())
                    .replace('$', &self.last_number.to_string())
                    .replace('@', &until_event_ms.to_string())
                    .replace('^', &self.last_delivery);
                (request_of(&line).expect(step), session)
            }
        };
        Request { id: self.last_request, kind, client, after: None }
    }

    /// Returns true if the client has waited for this message.
    pub(crate) fn receive_push(&mut self) -> bool {
        self.has_push = true;
        (self.step() == Some("PUSH")).then(|| self.next_step()).is_some()
    }

    /// Returns the pause before the next request, in microseconds.
    pub(crate) fn receive(&mut self, reply: Reply) -> u64 {
        let step = self.step().expect("a request was sent");
        if let Some(failure) = reply.failure() {
            match failure.code {
                Code::ClusterDown | Code::TryAgain | Code::InDoubt | Code::Busy => {}
                // On a full node, this is the right reply, and it has come in time.
                Code::Oom => self.step_since_us = None,
                _ => self.begin_again(),
            }
            self.last_error = Some(reply);
            return RETRY_US;
        }
        if std::mem::take(&mut self.must_resume) {
            return 0;
        }
        self.last_number = first_number(&reply).unwrap_or(self.last_number);
        if let Reply::Array(jobs) = &reply
            && let [Reply::Array(job)] = &jobs[..]
            && let [Reply::Int(id), Reply::Int(attempt), _] = job[..]
        {
            self.last_delivery = format!("{id}@{attempt}");
        }
        if step == "SESSION" {
            let client = ClientId(self.last_number.cast_unsigned());
            self.session = Some(ClientSeq { client, seq: 0, lowest: 0 });
        }
        self.session = self.session.map(|it| ClientSeq { seq: it.seq + 1, lowest: it.seq + 1, ..it });
        if reply == Reply::Nil && !step.ends_with('?') {
            return RETRY_US;
        }
        self.next_step();
        0
    }
}

fn first_number(reply: &Reply) -> Option<i64> {
    match reply {
        Reply::Int(number) => Some(*number),
        Reply::Array(replies) => replies.iter().find_map(first_number),
        Reply::Map(fields) => fields.iter().find_map(|(_, value)| first_number(value)),
        _ => None,
    }
}
