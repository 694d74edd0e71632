//! The script of a connection, from its command to its reply. `crate::scripts` runs it.
//!
//! A script queues behind others with the same key only when all earlier requests of its connection
//! are answered. So no other script has to wait for a slow request such as LOCK WAIT.

use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::command::Eval;
use quorate_protocol::reply::Reply;
use quorate_protocol::resp::Dialect;

use crate::access::Caller;
use crate::cache::client_tracking::TrackedReply;
use crate::client::node_handle::NodeHandle;
use crate::output_queue::Output;
use crate::scripts::{Evaluation, Job, ScriptRun};

pub(super) struct PendingScript {
    /// The script with its size in bytes, until it begins.
    waiting: Option<(ScriptRun, usize)>,
    /// Scripts with the same first key run one after another.
    first_key: Option<Bytes>,
    is_queued: bool,
    /// The keys of the last request of the script.
    tracked_reply: Option<Box<TrackedReply>>,
}

impl PendingScript {
    pub(super) fn new(run: ScriptRun, first_key: Option<Bytes>) -> Self {
        let bytes = run.weight();
        Self { waiting: Some((run, bytes)), first_key, is_queued: false, tracked_reply: None }
    }

    pub(super) fn eval(eval: Eval, dialect: Dialect, caller: Caller, node: &NodeHandle) -> Self {
        let first_key = eval.keys.first().filter(|key| !key.is_empty()).cloned();
        let level = node.shared.peers.address_book.cluster_level();
        Self::new(ScriptRun::Eval(Evaluation::new(eval, dialect, level, caller).into()), first_key)
    }

    pub(super) fn has_begun(&self) -> bool {
        self.waiting.is_none()
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.waiting.as_ref().map_or(0, |(_, bytes)| *bytes)
    }

    /// Begins the script, or waits for `Output::ScriptMayBegin`. Further calls do nothing.
    pub(super) fn enqueue(&mut self, node: &NodeHandle) {
        if !std::mem::replace(&mut self.is_queued, true)
            && self.first_key.as_ref().is_none_or(|key| node.shared.script_order.enter(key, node.conn))
        {
            self.begin(node);
        }
    }

    pub(super) fn begin(&mut self, node: &NodeHandle) {
        if let Some((run, _)) = self.waiting.take() {
            submit(run, None, node);
        }
    }

    /// Continues the script with the engine's reply to its last request.
    pub(super) fn resume(
        &mut self,
        run: ScriptRun,
        reply: Reply,
        tracked_reply: Option<Box<TrackedReply>>,
        node: &NodeHandle,
    ) {
        self.tracked_reply = tracked_reply;
        submit(run, Some(reply), node);
    }

    /// Lets the next script with the same first key begin. Returns the keys of the last request.
    pub(super) fn end(self, node: &NodeHandle) -> Option<Box<TrackedReply>> {
        if let Some(key) = self.first_key.filter(|_| self.is_queued)
            && let Some(next) = node.shared.script_order.leave(&key, node.conn)
        {
            node.shared.output_queues.send(next, Output::ScriptMayBegin);
        }
        self.tracked_reply
    }
}

/// Passes a script to the thread of scripts, which returns the next step as `Output::ScriptStep`.
fn submit(run: ScriptRun, reply: Option<Reply>, node: &NodeHandle) {
    let output_queue = Arc::clone(&node.output_queue);
    let done = Box::new(move |run, step| {
        output_queue.add(Output::ScriptStep(Box::new((run, step))));
        output_queue.wake();
    });
    node.shared.scripts.submit(Job { run, reply, done });
}
