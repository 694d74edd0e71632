//! The script of a connection, from its command to its reply. `crate::scripts` runs it.
//!
//! A script queues behind others with the same key only when all earlier requests of its connection
//! are answered. So no other script has to wait for a slow request such as LOCK WAIT.
//!
//! With CLIENT TRACKING, the reply waits until the node's cache has the keys that the script has
//! read. They are requested after the script, because its own writes would remove them again.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::op::Op;
use quorate_protocol::reply::Reply;

use super::successors::{Lookahead, Successor};
use super::tracking::{ClientTracking, cache_fills};
use crate::cache::client_tracking::TrackedReply;
use crate::client::node_handle::NodeHandle;
use crate::handoff::script_action::{ScriptEnd, ScriptResult};
use crate::scripts::{ScriptRequest, Ticket};

/// The approximate memory of a successor, without its arguments.
const SUCCESSOR_BYTES: usize = 768;

/// The result of a script, and the keys that its client may cache.
pub(super) struct TrackedResult {
    pub(super) result: ScriptResult,
    pub(super) tracked_reply: Option<Box<TrackedReply>>,
}

pub(super) struct PendingScript {
    /// The command, until it begins.
    request: Option<ScriptRequest>,
    pub(super) ticket: Arc<Ticket>,
    pub(super) held_bytes: usize,
    /// The keys of its failed requests. A client with its own cache must drop them.
    stale_keys: BTreeSet<Bytes>,
    successors: Vec<Successor>,
    /// The successors whose replies are due, the last one first.
    pub(super) answered: Vec<(Successor, TrackedResult)>,
}

impl PendingScript {
    pub(super) fn new(request: ScriptRequest, node: &NodeHandle) -> Self {
        let (first_key, held_bytes) = (request.first_key(), request.weight());
        let ticket = Arc::new(Ticket::new(node.conn, first_key, Arc::clone(&node.output_queue)));
        Self {
            request: Some(request),
            ticket,
            held_bytes,
            stale_keys: BTreeSet::new(),
            successors: Vec::new(),
            answered: Vec::new(),
        }
    }

    /// `input` is what the client has sent after the script.
    pub(super) fn add_successors(&mut self, lookahead: Lookahead, input: &[u8], node: &NodeHandle) {
        if let Some(ScriptRequest::Eval(request)) = &mut self.request {
            let (successors, bytes) = lookahead.find(request, input, node.shared.read_cache.shards());
            let words: usize = successors.iter().map(|successor| successor.call.words.len()).sum();
            self.held_bytes += bytes + successors.len() * SUCCESSOR_BYTES + words * 2 * size_of::<Bytes>();
            self.successors = successors;
        }
    }

    /// Returns the results of the script and its successors, and the reads that must fill the
    /// node's cache before the client gets them.
    pub(super) fn track(
        &mut self,
        ends: Vec<ScriptEnd>,
        tracking: &mut ClientTracking,
        node: &NodeHandle,
    ) -> (Vec<TrackedResult>, Vec<Op>) {
        let (mut results, mut fills) = (Vec::with_capacity(ends.len()), Vec::new());
        for ScriptEnd { result, reads } in ends {
            let mut tracked_reply = tracking.tracked_script(reads);
            if !self.stale_keys.is_empty() {
                tracked_reply.get_or_insert_default().add_stale_keys(std::mem::take(&mut self.stale_keys));
            }
            if let Some(tracked_reply) = &tracked_reply {
                fills.extend(cache_fills(tracked_reply, node));
            }
            results.push(TrackedResult { result, tracked_reply });
        }
        (results, fills)
    }

    /// Returns the first of `ends`, and keeps those of the successors in `answered`.
    pub(super) fn end(
        &mut self,
        ends: Vec<TrackedResult>,
        lookahead: &mut Lookahead,
    ) -> Option<TrackedResult> {
        let mut ends = ends.into_iter();
        let first = ends.next();
        lookahead.adapt(self.successors.len(), ends.len());
        self.answered = self.successors.drain(..).zip(ends).rev().collect();
        first
    }

    pub(super) fn has_begun(&self) -> bool {
        self.request.is_none()
    }

    /// Further calls do nothing.
    pub(super) fn begin(&mut self, node: &NodeHandle) {
        if let Some(request) = self.request.take() {
            node.shared.scripts.begin(request, &self.ticket);
        }
    }

    /// Continues the script with the engine's reply to its last request.
    pub(super) fn resume(
        &mut self,
        reply: Reply,
        tracked_reply: Option<Box<TrackedReply>>,
        node: &NodeHandle,
    ) {
        // With NOLOOP, the client has stopped being a reader of the keys of a failed commit. The
        // next run may not write them, and so would not invalidate them.
        if let Some(tracked_reply) = tracked_reply.filter(|_| !matches!(reply, Reply::Array(_))) {
            self.stale_keys.extend(tracked_reply.stale_keys(&reply, |_, _| false));
        }
        node.shared.scripts.replied(&self.ticket, reply);
    }

    /// Gives up the script. Returns true if it may take effect nevertheless.
    pub(super) fn withdraw(self, node: &NodeHandle) -> bool {
        node.shared.scripts.withdraw(self.ticket)
    }
}
