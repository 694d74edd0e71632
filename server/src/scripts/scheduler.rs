//! Decides when the scripts of a node read, run and commit. It takes events and the time, and
//! returns inputs for the engine and jobs for the interpreter. The steps of a client go to its
//! `Ticket`. On a leader, the keys of a batch are usually read at once, without a request.
//!
//! Invariants:
//! - Each runner waits for one reply or one job. It ends when its queue is empty.
//! - The requests of all shared batches have different numbers, so a number names its runner.

use std::collections::{HashMap, VecDeque};
use std::num::NonZeroUsize;
use std::sync::Arc;

use bytes::Bytes;
use lru::LruCache;
use quorate_engine::effect::{Input, Now, Request, RequestKind};
use quorate_protocol::command::{Eval, ScriptSource};
use quorate_protocol::op::{Op, SaveScript};
use quorate_protocol::reply::{Code, Reply};

use super::evaluation::Evaluation;
use super::interpreter;
use super::library::{ScriptLibrary, sha_of};
use super::queue::QueueName;
use super::request::{EvalRequest, ScriptRequest};
use super::round::{Batch, Round};
use super::runner::{Contention, Need, Runner};
use super::ticket::Ticket;
use crate::access::logins::Logins;
use crate::handoff::output_queue::OutputQueues;
use crate::shared_engine::SharedEngine;

/// The node remembers the contention of this number of keys without a runner.
const CONTENDED_KEYS_MAX: NonZeroUsize = NonZeroUsize::new(1024).expect("not zero");

pub(super) enum Event {
    Begun(ScriptRequest, Arc<Ticket>),
    Withdrawn(Arc<Ticket>),
    Replied(Sender, Reply),
    Ran(QueueName, Round),
    /// The syntax of SCRIPT LOAD was checked.
    Checked(Result<Bytes, Reply>, Arc<Ticket>),
}

/// Who has sent a request to the engine.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Sender {
    Client { conn: u64 },
    Batch { request: u64 },
}

/// Work for the interpreter.
pub(super) enum Job {
    Run(QueueName, Batch),
    Check(Bytes, Arc<Ticket>),
}

impl Job {
    pub(super) fn run(self, library: &ScriptLibrary) -> Event {
        match self {
            Self::Run(name, batch) => Event::Ran(name, Round::run(batch, library)),
            Self::Check(text, ticket) => {
                Event::Checked(interpreter::check_syntax(&text).map(|()| text), ticket)
            }
        }
    }
}

#[derive(Default)]
pub(super) struct Effects {
    pub(super) inputs: Vec<Input>,
    pub(super) jobs: Vec<Job>,
}

/// What waits for a reply.
enum ScriptWaiter {
    Runner(QueueName),
    /// EVALSHA of a text that this node does not know.
    Text(EvalRequest, Arc<Ticket>),
    Load(Arc<Ticket>),
    Exists(Vec<Bytes>, Arc<Ticket>),
}

pub(super) struct Scheduler {
    engine: Arc<SharedEngine>,
    library: Arc<ScriptLibrary>,
    logins: Arc<Logins>,
    /// Gives out the numbers of connections.
    output_queues: Arc<OutputQueues>,
    shards: u16,
    runners: HashMap<QueueName, Box<Runner>>,
    /// They begin after the last event of a call, so that its other scripts share their batch.
    new_runners: Vec<QueueName>,
    contended: LruCache<QueueName, Contention>,
    waiters: HashMap<Sender, ScriptWaiter>,
    last_request: u64,
    events: VecDeque<Event>,
    effects: Effects,
}

impl Scheduler {
    pub(super) fn new(
        engine: Arc<SharedEngine>,
        library: Arc<ScriptLibrary>,
        logins: Arc<Logins>,
        output_queues: Arc<OutputQueues>,
        shards: u16,
    ) -> Self {
        Self {
            engine,
            library,
            logins,
            output_queues,
            shards,
            runners: HashMap::new(),
            new_runners: Vec::new(),
            contended: LruCache::new(CONTENDED_KEYS_MAX),
            waiters: HashMap::new(),
            last_request: 0,
            events: VecDeque::new(),
            effects: Effects::default(),
        }
    }

    pub(super) fn schedule(&mut self, events: Vec<Event>, now: Now) -> Effects {
        self.events = events.into();
        while !self.events.is_empty() {
            while let Some(event) = self.events.pop_front() {
                self.handle(event, now);
            }
            for name in std::mem::take(&mut self.new_runners) {
                self.advance(name, now, |runner, _| runner.next_batch(now));
            }
        }
        std::mem::take(&mut self.effects)
    }

    fn handle(&mut self, event: Event, now: Now) {
        match event {
            Event::Begun(ScriptRequest::Eval(request), ticket) => match self.text(&request.eval) {
                Ok(text) => self.submit(request, text, &ticket, now),
                Err(sha) => {
                    self.ask(&ticket, Op::ReadScript(sha), ScriptWaiter::Text(request, Arc::clone(&ticket)))
                }
            },
            Event::Begun(ScriptRequest::Load(text), ticket) => {
                self.effects.jobs.push(Job::Check(text, ticket))
            }
            Event::Begun(ScriptRequest::Exists(shas), ticket) => {
                self.ask(
                    &ticket,
                    Op::FindScripts(shas.clone()),
                    ScriptWaiter::Exists(shas, Arc::clone(&ticket)),
                );
            }
            Event::Withdrawn(ticket) => {
                if let Some(runner) = self.runners.get_mut(&QueueName::of(&ticket)) {
                    runner.queue.remove_withdrawn();
                }
                let reply = Reply::error(Code::InDoubt, "the connection has ended");
                self.replied(Sender::Client { conn: ticket.conn }, reply, now);
            }
            Event::Replied(sender, reply) => self.replied(sender, reply, now),
            Event::Ran(name, round) => {
                self.advance(name, now, |runner, logins| runner.ran(round, logins, now))
            }
            Event::Checked(Err(error), ticket) => ticket.reply(error),
            Event::Checked(Ok(text), ticket) => {
                if ticket.begin_commit() {
                    self.library.add(&text);
                    let save = Op::SaveScript(SaveScript { sha: sha_of(&text), text });
                    self.ask(&ticket, save, ScriptWaiter::Load(Arc::clone(&ticket)));
                }
            }
        }
    }

    fn replied(&mut self, sender: Sender, reply: Reply, now: Now) {
        let Some(waiter) = self.waiters.remove(&sender) else { return };
        match (waiter, reply) {
            (ScriptWaiter::Runner(name), reply) => {
                self.advance(name, now, |runner, _| runner.replied(reply, now))
            }
            (ScriptWaiter::Text(request, ticket), Reply::Bulk(text)) => {
                self.library.add(&text);
                self.submit(request, text, &ticket, now);
            }
            (ScriptWaiter::Text(_, ticket), Reply::Nil) => {
                ticket.reply(Reply::error(Code::NoScript, "No matching script. Please use EVAL."));
            }
            (ScriptWaiter::Load(ticket), reply) => {
                ticket.end_commit(true);
                ticket.reply(reply);
            }
            (ScriptWaiter::Exists(shas, ticket), Reply::Array(stored)) => {
                // The shard knows the scripts of SCRIPT LOAD. Only this node knows those of EVAL.
                let known = |(sha, stored)| self.library.find(sha).map_or(stored, |_| Reply::Int(1));
                ticket.reply(Reply::Array(shas.iter().zip(stored).map(known).collect()));
            }
            (ScriptWaiter::Text(_, ticket) | ScriptWaiter::Exists(_, ticket), error) => ticket.reply(error),
        }
    }

    /// Fails with the SHA-1 if this node does not know the text.
    fn text(&self, eval: &Eval) -> Result<Bytes, Bytes> {
        match &eval.script {
            ScriptSource::Text(text) => Ok(text.clone()),
            ScriptSource::Sha(sha) => self.library.find(sha).ok_or_else(|| sha.clone()),
        }
    }

    fn submit(&mut self, request: EvalRequest, text: Bytes, ticket: &Arc<Ticket>, now: Now) {
        let EvalRequest { eval, successors, client } = request;
        let evaluation = |text, eval| Evaluation::new(eval, text, client.clone(), Arc::clone(ticket));
        let mut script = evaluation(text, eval);
        script.successors =
            successors.into_iter().map_while(|eval| Some(evaluation(self.text(&eval).ok()?, eval))).collect();
        let name = QueueName::of(ticket);
        if let Some(runner) = self.runners.get_mut(&name) {
            return runner.push(script, now);
        }
        let contention = self.contended.pop(&name).unwrap_or_default();
        self.runners.insert(name.clone(), Box::new(Runner::new(script, contention, self.shards)));
        self.new_runners.push(name);
    }

    /// Lets a runner continue, and asks for what it needs next.
    fn advance(&mut self, name: QueueName, now: Now, resume: impl FnOnce(&mut Runner, &Logins) -> Need) {
        let runner = self.runners.get_mut(&name).expect("a runner exists while it waits");
        let mut need = resume(runner, &self.logins);
        if let Need::Reply(kind, _) = &need
            && runner.awaits_plain_read()
            && let Some(reply) = kind.op().and_then(|op| self.engine.read(op))
        {
            need = runner.replied(reply, now);
        }
        match (need, runner.sole_client.clone()) {
            (Need::Round(batch), _) => self.effects.jobs.push(Job::Run(name, batch)),
            (Need::Reply(kind, held_bytes), Some(ticket)) => {
                self.send(&ticket, kind, held_bytes, ScriptWaiter::Runner(name))
            }
            (Need::Reply(kind, _), None) => {
                let conn = *runner.conn.get_or_insert_with(|| {
                    let conn = self.output_queues.next_conn();
                    self.effects.inputs.push(Input::Connected { conn, ordered: true, user: None });
                    conn
                });
                self.last_request += 1;
                let requests = vec![Request { id: self.last_request, kind, client: None, after: None }];
                self.effects.inputs.push(Input::Requests { conn, requests });
                self.waiters.insert(Sender::Batch { request: self.last_request }, ScriptWaiter::Runner(name));
            }
            (Need::Nothing, _) => {
                self.effects.inputs.extend(runner.conn.map(|conn| Input::Disconnected { conn }));
                if matches!(name, QueueName::Key(_)) && now.mono < runner.contention.disturbed_until_us {
                    self.contended.put(name.clone(), runner.contention);
                }
                self.runners.remove(&name);
            }
        }
    }

    fn ask(&mut self, ticket: &Arc<Ticket>, op: Op, waiter: ScriptWaiter) {
        self.send(ticket, RequestKind::from(op), 0, waiter);
    }

    /// Sends a request through the connection of a client.
    fn send(&mut self, ticket: &Arc<Ticket>, kind: RequestKind, held_bytes: usize, waiter: ScriptWaiter) {
        self.waiters.insert(Sender::Client { conn: ticket.conn }, waiter);
        if ticket.is_withdrawn() {
            self.events.push_back(Event::Withdrawn(Arc::clone(ticket)));
        } else {
            ticket.request(kind, held_bytes);
        }
    }
}
