//! The requests that wait in admission, in one queue for each connection.
//!
//! A write that must wait blocks its connection: later requests of this connection wait behind it,
//! and other connections continue.
//!
//! Invariant: a turn of the engine resumes at most `CONTINUED_PER_TURN_MAX` requests, so that a
//! long queue does not delay the node.

use alloc::collections::{BTreeMap, VecDeque};
use quorate_protocol::limits::CONTINUED_PER_TURN_MAX;
use quorate_protocol::peer::SharedWork;

use super::request::{ConnKey, Request, Write};
use crate::shard::output::PendingOutput;
use crate::state::command_batch::Logged;

/// The stages that a write passes in admission, in their order. It can wait at each but the last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// The write waits while the scripts of another connection have reserved one of its keys.
    /// Before that, a RATELIMIT may be refused (`rate_limits.rs`).
    AwaitScripts,
    /// A heavy write waits until there is room for it among the other heavy ones.
    Weigh,
    /// The write waits until other keys are evicted, or until it is certain whether it fits.
    FindMemory,
    /// The write waits until no other node caches its keys.
    CloseKeys,
    Propose,
}

#[derive(Default)]
pub(super) struct BlockedRequests {
    queues: BTreeMap<ConnKey, VecDeque<Request>>,
    /// The connections whose first request can continue, each with its next stage.
    ready: VecDeque<(ConnKey, Stage)>,
    /// The connections whose first request waits at `Stage::Weigh`. They alternate, so a client
    /// that changes large values does not delay the writes of others for long.
    heavy: VecDeque<ConnKey>,
    len: usize,
    bytes: usize,
    resumed_in_turn: usize,
}

impl BlockedRequests {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_blocked(&self, conn: ConnKey) -> bool {
        self.queues.contains_key(&conn)
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(super) fn has_heavy(&self) -> bool {
        !self.heavy.is_empty()
    }

    pub(super) fn is_over_budget(&self) -> bool {
        self.resumed_in_turn >= CONTINUED_PER_TURN_MAX
    }

    pub(super) fn end_turn(&mut self) {
        self.resumed_in_turn = 0;
    }

    /// Makes a write wait, in front of all other requests of its connection.
    pub(super) fn block(&mut self, conn: ConnKey, write: Write, at: Stage) {
        if at == Stage::Weigh {
            self.heavy.push_back(conn);
        }
        let request = Request::Write(write);
        self.queue_for(conn, &request).push_front(request);
    }

    pub(super) fn push_back(&mut self, conn: ConnKey, request: Request) {
        self.queue_for(conn, &request).push_back(request);
    }

    fn queue_for(&mut self, conn: ConnKey, request: &Request) -> &mut VecDeque<Request> {
        self.len += 1;
        self.bytes += request.bytes();
        self.queues.entry(conn).or_insert_with(|| VecDeque::with_capacity(1))
    }

    /// Returns the write that blocks a connection.
    pub(super) fn first_write(&self, conn: ConnKey) -> Option<&Logged<SharedWork>> {
        match self.queues.get(&conn)?.front()? {
            Request::Write(write) => Some(&write.logged),
            Request::Read(_) => None,
        }
    }

    pub(super) fn set_ready(&mut self, conn: ConnKey, next: Stage) {
        self.ready.push_back((conn, next));
    }

    /// Returns a connection whose first request can continue in this turn, and its next stage.
    /// Heavy writes come first: the room limits them, so the others continue in the same turn.
    pub(super) fn next_ready(&mut self, has_room_for_heavy: bool) -> Option<(ConnKey, Stage)> {
        if self.is_over_budget() {
            return None;
        }
        let heavy = if has_room_for_heavy { self.heavy.pop_front() } else { None };
        heavy.map(|conn| (conn, Stage::FindMemory)).or_else(|| self.ready.pop_front())
    }

    /// Removes the first request of a blocked connection. The caller then calls `block` or
    /// `pop_next`.
    pub(super) fn pop_first(&mut self, conn: ConnKey) -> Request {
        let first = self.queues.get_mut(&conn).and_then(VecDeque::pop_front);
        let request = first.expect("a blocked connection has a request");
        self.len -= 1;
        self.bytes -= request.bytes();
        self.resumed_in_turn += 1;
        request
    }

    /// Like `pop_first`, but returns `None` if the connection is not blocked any more, or must
    /// continue in the next turn.
    pub(super) fn pop_next(&mut self, conn: ConnKey) -> Option<Request> {
        if self.queues.get(&conn)?.is_empty() {
            self.queues.remove(&conn);
            None
        } else if self.is_over_budget() {
            self.set_ready(conn, Stage::AwaitScripts);
            None
        } else {
            Some(self.pop_first(conn))
        }
    }

    pub(super) fn redirect_all(self, output: &mut PendingOutput) {
        for request in self.queues.into_values().flatten() {
            request.redirect(output);
        }
    }
}
