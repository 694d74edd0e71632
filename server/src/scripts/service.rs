//! Connects the scheduler to the queues of the node, and to the thread of the interpreter.
//!
//! The engine closes only connections that hold something, such as a lock. So the connections of
//! batches get nothing but replies.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quorate_engine::effect::{Input, Now, RequestKind};
use quorate_protocol::reply::{Code, Reply};

use super::library::ScriptLibrary;
use super::request::ScriptRequest;
use super::scheduler::{Effects, Event, Job, Scheduler, Sender};
use super::thread::ScriptThread;
use super::ticket::Ticket;
use crate::access::logins::Logins;
use crate::handoff::engine_queue::EngineQueue;
use crate::handoff::output_queue::{Output, OutputQueue, OutputQueues};
use crate::os::clock;
use crate::shared_engine::SharedEngine;

/// The approximate memory of an input for the engine, without its command.
const INPUT_BYTES: usize = 256;

/// Runs the scripts of a node.
pub struct Scripts {
    scheduler: Mutex<Scheduler>,
    events: Mutex<Vec<Event>>,
    /// The output queue of the connections of all batches. It is woken for `events` too.
    replies: Arc<OutputQueue>,
    library: Arc<ScriptLibrary>,
    engine_queue: Arc<EngineQueue>,
    output_queues: Arc<OutputQueues>,
    is_off: AtomicBool,
}

impl fmt::Debug for Scripts {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Scripts").finish_non_exhaustive()
    }
}

impl Scripts {
    pub(crate) fn new(
        engine: &Arc<SharedEngine>,
        engine_queue: &Arc<EngineQueue>,
        output_queues: &Arc<OutputQueues>,
        logins: &Arc<Logins>,
        shards: u16,
    ) -> Arc<Self> {
        let library = Arc::<ScriptLibrary>::default();
        let scheduler = Scheduler::new(
            Arc::clone(engine),
            Arc::clone(&library),
            Arc::clone(logins),
            Arc::clone(output_queues),
            shards,
        );
        Arc::new(Self {
            scheduler: Mutex::new(scheduler),
            events: Mutex::default(),
            replies: Arc::default(),
            library,
            engine_queue: Arc::clone(engine_queue),
            output_queues: Arc::clone(output_queues),
            is_off: AtomicBool::new(false),
        })
    }

    /// Refuses all later scripts: `--scripts off`.
    pub(crate) fn switch_off(&self) {
        self.is_off.store(true, Ordering::Relaxed);
    }

    /// Forgets the texts that this node knows.
    pub(crate) fn forget_texts(&self) {
        self.library.clear();
    }

    /// Begins a request. Its connection gets the next actions through `ticket`.
    pub(crate) fn begin(&self, request: ScriptRequest, ticket: &Arc<Ticket>) {
        if self.is_off.load(Ordering::Relaxed) {
            let text = "scripts are switched off on this node; start it with --scripts on";
            return ticket.reply(Reply::error(Code::Err, text));
        }
        self.post(Event::Begun(request, Arc::clone(ticket)));
    }

    /// Passes on the reply to `ScriptAction::Request`.
    pub(crate) fn replied(&self, ticket: &Ticket, reply: Reply) {
        self.post(Event::Replied(Sender::Client { conn: ticket.conn }, reply));
    }

    /// Gives up a request. Returns true if it may take effect nevertheless.
    pub(crate) fn withdraw(&self, ticket: Arc<Ticket>) -> bool {
        let may_have_effect = ticket.withdraw();
        if !self.is_off.load(Ordering::Relaxed) {
            self.post(Event::Withdrawn(ticket));
        }
        may_have_effect
    }

    fn post(&self, event: Event) {
        self.events.lock().push(event);
        self.replies.wake();
    }

    /// Returns true if `turn` would do something.
    pub fn has_work(&self) -> bool {
        !self.events.lock().is_empty() || !self.replies.is_empty()
    }

    /// Passes the new events and replies to the scheduler, and its requests to the engine. Returns
    /// the jobs for the interpreter, which the caller must run sooner or later.
    pub fn turn(self: &Arc<Self>, now: Now) -> Vec<Box<dyn FnOnce() + Send>> {
        let mut events = std::mem::take(&mut *self.events.lock());
        for output in self.replies.take().unwrap_or_default() {
            if let Output::Reply(request, reply) = output {
                events.push(Event::Replied(Sender::Batch { request }, reply));
            }
        }
        let Effects { inputs, jobs } = self.scheduler.lock().schedule(events, now);
        for input in inputs {
            self.post_to_engine(input);
        }
        let boxed = |job: Job| -> Box<dyn FnOnce() + Send> {
            let scripts = Arc::clone(self);
            Box::new(move || scripts.post(job.run(&scripts.library)))
        };
        jobs.into_iter().map(boxed).collect()
    }

    fn post_to_engine(&self, input: Input) {
        let mut bytes = INPUT_BYTES;
        match &input {
            Input::Connected { conn, .. } => self.output_queues.insert(*conn, Arc::clone(&self.replies)),
            Input::Disconnected { conn } => self.output_queues.remove(*conn),
            Input::Requests { requests, .. } => {
                for request in requests {
                    if let RequestKind::Op(op) | RequestKind::Exec(op, _) = &request.kind {
                        bytes += op.weight();
                    }
                }
            }
            _ => {}
        }
        self.engine_queue.post(input, bytes);
    }

    /// Calls `turn` whenever there is something new. The thread starts with the first script.
    pub(crate) async fn serve(self: Arc<Self>) {
        let thread = loop {
            self.replies.woken().await;
            let error = match ScriptThread::start() {
                Ok(thread) => break thread,
                Err(error) => error,
            };
            for event in self.events.lock().drain(..) {
                if let Event::Begun(_, ticket) = event {
                    ticket.reply(error.clone());
                }
            }
        };
        loop {
            for job in self.turn(clock::now()) {
                thread.run(job);
            }
            self.replies.woken().await;
        }
    }
}
