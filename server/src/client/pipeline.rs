//! The unanswered requests of a connection, from `push` to `finish`.
//!
//! Invariants:
//! - The pipeline is full while `PIPELINE_MAX` requests are unanswered, or while they have
//!   `bytes_max` bytes together.
//! - Requests that may have large replies are sent to the engine a few at a time. How many depends
//!   on the size of the previous replies. So a long pipeline usually needs little memory.
//! - The engine learns of the connection just before it gets the first request.

use std::collections::VecDeque;

use quorate_engine::effect::{Input, InputEnd, Request, RequestKind};
use quorate_protocol::command::NodeCommand;
use quorate_protocol::id::{ClientSeq, ShardId};
use quorate_protocol::limits::{PIPELINE_BYTES_MAX, PIPELINE_MAX, SNAPSHOT_READ, VALUE_MAX};
use quorate_protocol::live_messages::LiveCommand;
use quorate_protocol::op::Op;
use quorate_protocol::reply::{Code, Reply};

use super::call::Call;
use super::default_group;
use super::pipeline_order::PipelineOrder;
use super::refusals::Refusals;
use super::{keyspace_events, unix_times};
use crate::handoff::engine_queue::EngineQueue;

/// The pipeline is full while the replies to its requests together may exceed this size.
const EXPECTED_BYTES_MAX: usize = 2 * VALUE_MAX;
/// The requests may have one part in this many of the memory of the node.
const MEMORY_PARTS: u64 = 32;
/// The expected size of a reply that this node creates alone (STATUS, MEMBERS, …).
pub(super) const NODE_REPLY_BYTES: usize = 16 << 10;
/// An empty pipeline frees its memory if it has room for more than this number of requests. A
/// client with shorter pipelines would pay for each of them again.
const IDLE_CAPACITY_MAX: usize = 256;

/// The order in which the engine returns the replies of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplyOrder {
    AsRequested,
    Any,
}

/// What a request may have done. This decides which error the client gets if there is no memory for
/// the reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestClass {
    /// The connection has created the reply itself.
    Local,
    Read,
    Write,
    /// The request may have leased messages of a queue.
    Fetch,
}

impl RequestClass {
    fn of(kind: &RequestKind) -> Self {
        let fetches = |op: &Op| op.commands().iter().any(|op| matches!(op, Op::Fetch(_)));
        match kind {
            RequestKind::Answered(_) => Self::Local,
            RequestKind::Op(work) | RequestKind::Exec(work, _) if work.op().is_some_and(fetches) => {
                Self::Fetch
            }
            RequestKind::Op(work) => match work.op() {
                // GETV FILL may give the client the task to store the missing value.
                Some(Op::FillV(_) | Op::FillWithTicket(_)) => Self::Write,
                _ if work.is_read() => Self::Read,
                _ => Self::Write,
            },
            RequestKind::Uncached(_) => Self::Read,
            RequestKind::Node(command) if !matches!(command, NodeCommand::Snapshot) => Self::Read,
            _ => Self::Write,
        }
    }
}

/// A reply on its way to the client. `C` is what the session needs to encode it.
pub(super) struct Response<C> {
    pub(super) reply: Reply,
    pub(super) class: RequestClass,
    pub(super) context: C,
    /// `None` if the client has not sent the request itself.
    pub(super) call: Option<Call>,
}

impl<C> Response<C> {
    pub(super) fn local(reply: Reply, context: C) -> Self {
        Self { reply, class: RequestClass::Local, context, call: None }
    }
}

struct PendingRequest<C> {
    id: u64,
    bytes: usize,
    /// 0 if the reply is small or may come late.
    expected_reply_bytes: usize,
    is_blocking: bool,
    class: RequestClass,
    is_topic_info: bool,
    context: C,
    call: Option<Call>,
}

/// Sums over the unanswered requests.
#[derive(Default)]
struct Totals {
    bytes: usize,
    expected_reply_bytes: usize,
    blocking_requests: usize,
}

pub(super) struct Pipeline<C> {
    reply_order: ReplyOrder,
    /// In the order of their ids.
    pending: VecDeque<PendingRequest<C>>,
    totals: Totals,
    order: PipelineOrder,
    pub(super) refusals: Refusals,
    last_id: u64,
    /// The requests that were not sent to the engine yet.
    batch: Vec<Request>,
    batch_bytes: usize,
    /// The expected size of the next reply that may be large.
    reply_estimate_bytes: usize,
    is_known_to_engine: bool,
    /// True if the engine will close the connection instead of letting a request wait.
    has_reported_end: bool,
    is_closed: bool,
}

/// A small node takes less from one connection, because each request exists in several copies.
fn bytes_max() -> usize {
    let share = crate::memory::limit_bytes().and_then(|limit| usize::try_from(limit / MEMORY_PARTS).ok());
    share.map_or(PIPELINE_BYTES_MAX, |share| share.min(PIPELINE_BYTES_MAX))
}

impl<C> Pipeline<C> {
    pub(super) fn new(reply_order: ReplyOrder, shards: u16) -> Self {
        Self {
            reply_order,
            pending: VecDeque::new(),
            totals: Totals::default(),
            order: PipelineOrder::new(shards),
            refusals: Refusals::default(),
            last_id: 0,
            batch: Vec::new(),
            batch_bytes: 0,
            reply_estimate_bytes: VALUE_MAX,
            is_known_to_engine: false,
            has_reported_end: false,
            is_closed: false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.pending.len() >= PIPELINE_MAX
            || self.totals.bytes >= bytes_max()
            || self.totals.expected_reply_bytes >= crate::memory::reply_window_bytes(EXPECTED_BYTES_MAX)
    }

    pub(super) fn was_used(&self) -> bool {
        self.last_id > 0
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.totals.bytes
    }

    pub(super) fn blocking_requests(&self) -> usize {
        self.totals.blocking_requests
    }

    /// Returns true if a request may wait, for example for a lock or a message, or if it must run
    /// `after` such a request.
    pub(super) fn would_block(&self, kind: &RequestKind, after: Option<u64>) -> bool {
        matches!(kind, RequestKind::Op(work) if work.summary().wait_ms > 0)
            || after.and_then(|id| self.position(id)).is_some_and(|at| self.pending[at].is_blocking)
    }

    /// Returns true if a reply will come without waiting for a blocking request.
    pub(super) fn expects_reply(&self) -> bool {
        match self.reply_order {
            ReplyOrder::AsRequested => {
                self.pending.front().is_some_and(|first| !first.is_blocking || self.has_reported_end)
            }
            ReplyOrder::Any => self.pending.len() > self.totals.blocking_requests,
        }
    }

    /// Returns true if a read of `key` may take effect before all unanswered requests.
    pub(super) fn allows_early_read(&self, key: &[u8]) -> bool {
        !self.follows_refusal() && (self.is_empty() || self.order.allows_read(key))
    }

    /// Returns true if no earlier request can decide the result of the present one.
    pub(super) fn is_idle(&self) -> bool {
        self.is_empty() && !self.follows_refusal()
    }

    /// Returns true if the present request may have to fail with an earlier one. Only the engine
    /// knows the shards, so the request must go there.
    pub(super) fn follows_refusal(&self) -> bool {
        self.refusals.first_request().is_some()
    }

    /// Reports the refusal of a command that was not in the pipeline.
    pub(super) fn refuse(&mut self, shard: ShardId) {
        let id = self.push_unawaited(RequestKind::Refused(shard), 0);
        self.refusals.add(id);
    }

    /// Marks the latest request as one that the client has not sent. It does not fail with earlier
    /// commands, and later ones do not fail with it.
    pub(super) fn set_last_internal(&mut self) {
        if let Some(last) = self.batch.last_mut() {
            last.after = None;
        }
    }

    /// Adds a request of `bytes` bytes to the next batch, and returns its id. `finish` returns
    /// `context` with the reply.
    pub(super) fn push(
        &mut self,
        kind: RequestKind,
        client: Option<ClientSeq>,
        after: Option<u64>,
        bytes: usize,
        context: C,
    ) -> u64 {
        if self.is_empty() {
            self.order.clear();
        }
        self.order.add(&kind);
        unix_times::warn_of_wrong_unit(&kind);
        keyspace_events::warn_of_subscription(&kind);
        self.last_id += 1;
        let id = self.last_id;
        let is_blocking = self.would_block(&kind, after);
        let is_held_back = self.totals.blocking_requests > 0 && self.reply_order == ReplyOrder::AsRequested;
        let expected_reply_bytes = match &kind {
            // Each node lists all its names for these, and the router does not hold them back.
            RequestKind::Live(LiveCommand::Channels(_) | LiveCommand::NumPat) => VALUE_MAX / 2,
            // Replies that may come late are not counted. Otherwise they could keep other requests,
            // such as UNLOCK, out of the pipeline for a long time.
            _ if is_blocking || after.is_some() || is_held_back => 0,
            RequestKind::Op(work) | RequestKind::Exec(work, _) if work.summary().may_have_large_reply => {
                self.reply_estimate_bytes
            }
            RequestKind::Uncached(_) => self.reply_estimate_bytes,
            _ => 0,
        };
        let bytes = bytes + local_reply_bytes(&kind);
        self.totals.bytes += bytes;
        self.totals.expected_reply_bytes += expected_reply_bytes;
        self.totals.blocking_requests += usize::from(is_blocking);
        let (class, is_topic_info) = (RequestClass::of(&kind), matches!(kind.op(), Some(Op::QInfo(_))));
        let request = PendingRequest {
            id,
            bytes,
            expected_reply_bytes,
            is_blocking,
            class,
            is_topic_info,
            context,
            call: None,
        };
        self.pending.push_back(request);
        let after = match self.reply_order {
            ReplyOrder::AsRequested => Some(self.refusals.first_request().unwrap_or(self.pending[0].id) - 1),
            ReplyOrder::Any => after,
        };
        self.batch.push(Request { id, kind, client, after });
        self.batch_bytes += bytes;
        id
    }

    /// Adds a request to the next batch, and returns its id. `finish` ignores its reply.
    pub(super) fn push_unawaited(&mut self, kind: RequestKind, bytes: usize) -> u64 {
        self.last_id += 1;
        self.batch.push(Request { id: self.last_id, kind, client: None, after: None });
        self.batch_bytes += bytes;
        self.last_id
    }

    pub(super) fn reply_estimate_bytes(&self) -> usize {
        self.reply_estimate_bytes
    }

    pub(super) fn set_reply_estimate(&mut self, bytes: usize) {
        self.reply_estimate_bytes = bytes.max(1);
    }

    /// Returns true if the reply to the latest request may have to wait for a blocking request,
    /// which may be that request itself.
    pub(super) fn last_may_wait(&self) -> bool {
        match self.reply_order {
            ReplyOrder::AsRequested => self.totals.blocking_requests > 0,
            ReplyOrder::Any => self.pending.back().is_some_and(|last| last.is_blocking),
        }
    }

    /// Makes `finish` return `call` with the reply to the latest request.
    pub(super) fn set_last_call(&mut self, call: Call) {
        if let Some(last) = self.pending.back_mut() {
            last.call = Some(call);
        }
    }

    pub(super) fn batch_subscribes(&self) -> bool {
        self.batch.iter().any(|request| {
            matches!(request.kind.op(), Some(Op::Sub(_)))
                || matches!(
                    request.kind,
                    RequestKind::Live(LiveCommand::Subscribe(_) | LiveCommand::SubscribeToEvents(_))
                )
        })
    }

    /// The engine keeps the `user` of the first batch as the owner of client sessions.
    pub(super) fn send_batch<'a>(
        &mut self,
        conn: u64,
        user: impl FnOnce() -> Option<&'a str>,
        input_end: impl FnOnce() -> Option<InputEnd>,
        engine_queue: &EngineQueue,
    ) {
        if self.batch.is_empty() {
            return;
        }
        if !std::mem::replace(&mut self.is_known_to_engine, true) {
            let ordered = self.reply_order == ReplyOrder::AsRequested;
            engine_queue.post(Input::Connected { conn, ordered, user: user().map(str::to_owned) }, 64);
        }
        let requests = std::mem::take(&mut self.batch);
        let acquires = |request: &Request| request.kind.work().is_some_and(|work| work.summary().acquires);
        if requests.iter().any(acquires)
            && let Some(end) = input_end()
        {
            engine_queue.post(Input::InputEnded { conn, end }, 64);
        }
        engine_queue.post(Input::Requests { conn, requests }, std::mem::take(&mut self.batch_bytes));
    }

    /// Called when the client has closed its sending side. Only the engine knows whether a blocking
    /// request must really wait, so it decides on these.
    pub(super) fn report_input_end(&mut self, conn: u64, engine_queue: &EngineQueue) {
        if self.totals.blocking_requests > 0 && !std::mem::replace(&mut self.has_reported_end, true) {
            engine_queue.post(Input::InputEnded { conn, end: InputEnd::Closed }, 64);
        }
    }

    /// Called when the engine has given up the connection, because its first request waits.
    pub(super) fn note_abandoned_wait(&mut self) {
        self.has_reported_end = false;
    }

    /// Removes a request that the engine has answered. Returns `None` if it was abandoned.
    pub(super) fn finish(&mut self, id: u64, mut reply: Reply) -> Option<Response<C>> {
        let at = self.position(id)?;
        assert!(
            at == 0 || self.reply_order == ReplyOrder::Any,
            "the engine sends replies in the order of the requests"
        );
        let request = if at == 0 { self.pending.pop_front() } else { self.pending.remove(at) }?;
        if self.is_empty() && self.pending.capacity() > IDLE_CAPACITY_MAX {
            self.pending.shrink_to_fit();
        }
        // INDOUBT can stand for a refusal by one of several shards, or of a second attempt.
        if reply
            .failure()
            .is_some_and(|failure| failure.code.never_proposed() || failure.code == Code::InDoubt)
            && self.reply_order == ReplyOrder::AsRequested
        {
            self.refusals.add(id);
        }
        if request.is_topic_info {
            default_group::add_counts(&mut reply);
        }
        self.totals.bytes -= request.bytes;
        self.totals.expected_reply_bytes -= request.expected_reply_bytes;
        self.totals.blocking_requests -= usize::from(request.is_blocking);
        if request.expected_reply_bytes > 0 {
            self.reply_estimate_bytes = reply.weight().max(self.reply_estimate_bytes / 2).max(1);
        }
        Some(Response { reply, class: request.class, context: request.context, call: request.call })
    }

    fn position(&self, id: u64) -> Option<usize> {
        if self.pending.front()?.id == id {
            return Some(0);
        }
        self.pending.binary_search_by_key(&id, |request| request.id).ok()
    }

    /// Accepts no further requests of the client. The connection ends after the last reply.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Stops waiting for the unanswered requests. They may still take effect.
    pub(super) fn abandon(&mut self) {
        self.pending.clear();
        self.totals = Totals::default();
    }

    /// Tells the engine that the connection has ended.
    pub(super) fn disconnect(&self, conn: u64, is_evicted: bool, engine_queue: &EngineQueue) {
        if self.is_known_to_engine {
            let input =
                if is_evicted { Input::ClosedForMemory { conn } } else { Input::Disconnected { conn } };
            engine_queue.post(input, 64);
        }
    }
}

/// Returns the expected size of a reply that this node can create alone and at once, or 0. Such a
/// reply uses memory while it waits for the replies to earlier requests.
fn local_reply_bytes(kind: &RequestKind) -> usize {
    match kind {
        RequestKind::Answered(reply) => reply.weight(),
        RequestKind::Node(NodeCommand::SnapshotRead(_)) => SNAPSHOT_READ,
        RequestKind::Node(_) => NODE_REPLY_BYTES,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_protocol::command::{Command, parse};

    use super::*;

    fn push(pipeline: &mut Pipeline<&'static str>, line: &'static str, after: Option<u64>) -> u64 {
        let words: Vec<Bytes> = line.split(' ').map(Bytes::from).collect();
        let Ok(Command::Op(op)) = parse(&words) else { panic!("{line} is an operation") };
        pipeline.push(RequestKind::from(op), None, after, line.len(), line)
    }

    #[test]
    fn a_blocking_request_delays_only_the_replies_that_must_follow_it() {
        let mut ordered = Pipeline::new(ReplyOrder::AsRequested, 1);
        push(&mut ordered, "LOCK l WAIT 5", None);
        push(&mut ordered, "INCR a", None);
        assert!(!ordered.expects_reply());

        let mut unordered = Pipeline::new(ReplyOrder::Any, 1);
        let lock = push(&mut unordered, "LOCK l WAIT 5", None);
        let free = push(&mut unordered, "INCR a", None);
        push(&mut unordered, "INCR b", Some(lock));
        assert!(unordered.expects_reply() && unordered.blocking_requests() == 2);
        assert_eq!(unordered.finish(free, Reply::Int(1)).unwrap().context, "INCR a");
        assert!(!unordered.expects_reply());
    }

    #[test]
    fn small_replies_let_more_reads_in() {
        let mut pipeline = Pipeline::new(ReplyOrder::AsRequested, 1);
        let ids = [(); 2].map(|()| push(&mut pipeline, "GET k", None));
        assert!(pipeline.is_full());
        assert!(ids.iter().all(|&id| pipeline.finish(id, Reply::Nil).is_some()));
        for _ in 0..7 {
            push(&mut pipeline, "GET k", None);
        }
        assert!(!pipeline.is_full());
    }

    #[test]
    fn the_reply_to_an_abandoned_request_is_ignored() {
        let mut pipeline = Pipeline::new(ReplyOrder::AsRequested, 1);
        let abandoned = push(&mut pipeline, "LOCK l WAIT 5", None);
        pipeline.abandon();
        let later = push(&mut pipeline, "INCR a", None);
        assert!(pipeline.finish(abandoned, Reply::Nil).is_none());
        assert!(pipeline.finish(later, Reply::Int(1)).is_some());
        assert_eq!((pipeline.held_bytes(), pipeline.blocking_requests()), (0, 0));
    }
}
