//! The link between a script and the connection of its client.
//!
//! Invariants:
//! - After `withdraw`, no changes of the script are sent any more.
//! - The engine learns of the end of a connection only when `is_committing` is false. Otherwise a
//!   batch could change keys after the shard has released the locks that protect them.
//!   docs/reference/order.md has the one exception.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_engine::effect::RequestKind;
use quorate_protocol::reply::Reply;

use crate::handoff::output_queue::{Output, OutputQueue};
use crate::handoff::script_action::{ScriptAction, ScriptEnd};

#[derive(Debug, Default)]
struct State {
    is_withdrawn: bool,
    is_committing: bool,
    may_have_effect: bool,
}

#[derive(Debug)]
pub(crate) struct Ticket {
    pub(super) conn: u64,
    pub(crate) first_key: Option<Bytes>,
    output_queue: Arc<OutputQueue>,
    state: Mutex<State>,
}

/// For the connection.
impl Ticket {
    pub(crate) fn new(conn: u64, first_key: Option<Bytes>, output_queue: Arc<OutputQueue>) -> Self {
        Self { conn, first_key, output_queue, state: Mutex::default() }
    }

    /// Gives up the script. Returns true if it may take effect nevertheless.
    pub(super) fn withdraw(&self) -> bool {
        let mut state = self.state.lock();
        state.is_withdrawn = true;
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

    /// Sends a request through the connection of the client.
    pub(super) fn request(&self, kind: RequestKind, held_bytes: usize) {
        self.send(ScriptAction::Request(kind, held_bytes));
    }

    /// Returns false if the changes of the script must not be sent.
    pub(super) fn begin_commit(&self) -> bool {
        let mut state = self.state.lock();
        state.is_committing = !state.is_withdrawn;
        state.may_have_effect = !state.is_withdrawn;
        state.is_committing
    }

    pub(super) fn end_commit(&self, may_have_effect: bool) {
        let mut state = self.state.lock();
        state.is_committing = false;
        state.may_have_effect = may_have_effect;
        if state.is_withdrawn {
            self.output_queue.wake();
        }
    }

    pub(super) fn end(&self, ends: Vec<ScriptEnd>) {
        self.send(ScriptAction::End(ends));
    }

    pub(super) fn reply(&self, reply: Reply) {
        self.end(vec![reply.into()]);
    }

    fn send(&self, action: ScriptAction) {
        self.output_queue.add(Output::ScriptAction(Box::new(action)));
        self.output_queue.wake();
    }
}
