//! The link between a script and the connection of its client.
//!
//! Invariants:
//! - After `withdraw`, no changes of the script are sent any more.
//! - The engine learns of the end of a connection only when `is_committing` is false. Otherwise a
//!   batch could change keys after the shard has released the locks that protect them.
//!   docs/reference/order.md has the one exception.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_engine::effect::RequestKind;
use quorate_protocol::reply::{Code, Reply};
use tokio::sync::oneshot;

use crate::output_queue::{Output, OutputQueue};
use crate::script_step::{ScriptResult, ScriptStep};

#[derive(Debug, Default)]
struct State {
    is_withdrawn: bool,
    is_committing: bool,
    may_have_effect: bool,
    /// Gets the reply to the request that the connection sends for the script.
    awaited: Option<oneshot::Sender<Reply>>,
}

#[derive(Debug)]
pub(crate) struct Ticket {
    output_queue: Arc<OutputQueue>,
    state: Mutex<State>,
}

/// For the connection.
impl Ticket {
    pub(crate) fn new(output_queue: Arc<OutputQueue>) -> Self {
        Self { output_queue, state: Mutex::default() }
    }

    /// Passes on the reply to `ScriptStep::Request`.
    pub(crate) fn replied(&self, reply: Reply) {
        if let Some(awaited) = self.state.lock().awaited.take() {
            _ = awaited.send(reply);
        }
    }

    /// Gives up the script. Returns true if it may take effect nevertheless.
    pub(super) fn withdraw(&self) -> bool {
        let mut state = self.state.lock();
        (state.is_withdrawn, state.awaited) = (true, None);
        state.may_have_effect
    }

    /// Returns true while changes of the script are on their way. The output queue is woken
    /// afterwards.
    pub(crate) fn is_committing(&self) -> bool {
        self.state.lock().is_committing
    }
}

/// For the script.
impl Ticket {
    pub(super) fn is_withdrawn(&self) -> bool {
        self.state.lock().is_withdrawn
    }

    /// Sends a request through the connection of the client, and returns its reply.
    pub(super) async fn request(&self, kind: RequestKind, held_bytes: usize) -> Reply {
        let (sender, reply) = oneshot::channel();
        {
            let mut state = self.state.lock();
            state.awaited = (!state.is_withdrawn).then_some(sender);
        }
        self.send(ScriptStep::Request(kind, held_bytes));
        reply.await.unwrap_or_else(|_| Reply::error(Code::InDoubt, "the connection has ended"))
    }

    /// Returns false if the changes of the script must not be sent.
    pub(super) fn begin_commit(&self) -> bool {
        let mut state = self.state.lock();
        (state.is_committing, state.may_have_effect) = (!state.is_withdrawn, !state.is_withdrawn);
        state.is_committing
    }

    pub(super) fn end_commit(&self, may_have_effect: bool) {
        let mut state = self.state.lock();
        (state.is_committing, state.may_have_effect) = (false, may_have_effect);
        if state.is_withdrawn {
            self.output_queue.wake();
        }
    }

    pub(super) fn end(&self, result: ScriptResult, read_keys: BTreeSet<Bytes>) {
        self.send(ScriptStep::End(result, read_keys));
    }

    pub(super) fn reply(&self, reply: Reply) {
        self.end(ScriptResult::Reply(reply), BTreeSet::new());
    }

    fn send(&self, step: ScriptStep) {
        self.output_queue.add(Output::ScriptStep(Box::new(step)));
        self.output_queue.wake();
    }
}
