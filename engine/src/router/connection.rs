//! The unanswered requests of one connection. `dispatch.rs` sends them, `responses.rs` replies, and
//! `order.rs` has the rules for their order.
//!
//! Invariants:
//! - A write is sent again only if it cannot take effect twice. Either it belongs to a client
//!   session, which prevents a second effect. Or the first attempt certainly has no effect, because
//!   the local replica has applied an entry of a newer term and has not found the write in the log
//!   before.
//! - A request such as LOCK WAIT is in the log while it waits. So it outlasts its leader, and is
//!   not sent again (`waits.rs`).
//! - A request can name only a client session that its connection has opened or resumed, and only
//!   such sessions are kept alive. A connection cannot resume the session of another user: it looks
//!   ended. So only the opening of a session must tell the shard about the user.
//! - A session that SESSION RESUME confirms has a new lease. RESUME reads the session to check its
//!   user, waits until the node has renewed it, and reads it again, because it may have ended
//!   before the renewal.

mod cancel;
mod dispatch;
mod prefixes;
mod responses;
mod timeouts;
mod waits;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use quorate_protocol::id::{ClientId, ClientSeq, ConnId, SessionId, ShardId};
use quorate_protocol::op::Group;
use quorate_protocol::peer::Work;
use quorate_protocol::reply::{Code, Reply};

use super::adopted_session::AdoptedSession;
use super::connection_shards::ShardUsage;
use super::context::Context;
use super::id_runs::IdRuns;
use super::order::Order;
use super::pending_request::{Access, Kind, Part, Parts, PendingRequest, session_not_adopted};
use super::write_windows::WindowShare;
use crate::collections::deque_map::DequeMap;
use crate::effect::{Request, RequestKind};

/// The number of the connection on which the node sends requests for itself.
pub(super) const NODE_CONNECTION: u64 = 0;

/// Whether the client still waits for replies.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Presence {
    #[default]
    Present,
    Left,
    /// The client has left, and the server was told to close the connection.
    Closing,
}

#[derive(Debug, Default)]
pub(super) struct Connection {
    number: u64,
    requests: DequeMap<u64, PendingRequest>,
    /// The numbers of the requests that must still be sent, or sent again. A delayed PUBLISH is not
    /// among them.
    pending: IdRuns,
    /// For each request, the later ones that name it in `Request::after`.
    dependents: BTreeMap<u64, Vec<u64>>,
    /// The requests that CANCEL has named, each with the time of the next `Work::Cancel`.
    cancelled: BTreeMap<u64, u64>,
    presence: Presence,
    has_input_ended: bool,
    last_request: u64,
    order: Order,
    window: WindowShare,
    /// The client sessions that this connection has opened or resumed: at most one for each shard.
    clients: Vec<AdoptedSession>,
    user: Option<String>,
}

impl Connection {
    pub(super) fn new(number: u64, is_ordered: bool, user: Option<String>) -> Self {
        Self { number, order: Order::new(is_ordered), user, ..Self::default() }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.requests.is_empty()
    }

    pub(super) fn is_unanswered(&self, request: u64) -> bool {
        self.requests.contains_key(&request)
    }

    pub(super) fn clients(&self) -> impl Iterator<Item = ClientId> {
        self.clients.iter().map(|session| session.id)
    }

    /// Returns the node session under which a shard may hold locks or messages for the connection.
    pub(super) fn holding_session(&self, shard: ShardId) -> Option<SessionId> {
        self.order.shards.get(shard).filter(|usage| usage.may_hold).map(|usage| usage.session)
    }

    /// Returns true if a shard that may hold something for the connection cannot be reached.
    pub(super) fn lacks_leader(&self, ctx: &Context) -> bool {
        self.order.shards.iter().any(|(shard, usage)| usage.may_hold && !ctx.routes.has_leader(*shard))
    }

    /// See `PendingRequest::detached_source`. `None` if another reply must follow this one.
    pub(super) fn detached_source(&self, request: u64) -> Option<Group> {
        self.requests
            .get(&request)
            .filter(|_| !self.order.is_ordered && !self.dependents.contains_key(&request))?
            .detached_source()
    }

    pub(super) fn detached_sources(&self) -> impl Iterator<Item = (u64, Group)> {
        self.requests.range(..).filter_map(|(id, request)| Some((*id, request.detached_source()?)))
    }

    pub(super) fn may_wait_to_read(&self, shard: ShardId) -> bool {
        self.order.shards.get(shard).is_some_and(|usage| usage.may_fill || usage.waiting_reads > 0)
    }

    /// Returns the shards that must be told of the end of the connection, with its name there.
    pub(super) fn close(mut self, ctx: &mut Context) -> Vec<(ShardId, ConnId)> {
        let writes = self.requests.iter_mut().filter_map(|(_, request)| request.in_flight);
        for write in writes {
            ctx.windows.forget(write);
        }
        let knows_connection = |usage: &ShardUsage| {
            usage.may_hold || usage.may_fill || usage.waiting_reads > 0 || usage.rejection_epoch > 0
        };
        let shards = self.order.shards.iter().filter(|(_, usage)| knows_connection(usage));
        shards.map(|(shard, usage)| (*shard, ctx.conn_id(self.number, usage.session))).collect()
    }

    /// Adds requests of the client, and sends those that can be sent.
    pub(super) fn submit(&mut self, now: u64, requests: Vec<Request>, ctx: &mut Context) {
        let is_ordered = self.order.is_ordered;
        let mut new_ids = VecDeque::with_capacity(if is_ordered { 0 } else { requests.len() });
        ctx.output.expect_run(requests.len());
        for Request { id, kind, client, after } in requests {
            assert!(id > self.last_request, "request numbers increase");
            let (known, after) = if is_ordered { (after, None) } else { (None, after) };
            if let Some(known) = known {
                self.order.note_arrival(id, known, ctx.bug);
            }
            if let Some(after) = after.filter(|after| self.requests.contains_key(after)) {
                self.dependents.entry(after).or_default().push(id);
            }
            let mut request = match kind {
                RequestKind::Op(work) => PendingRequest::of_command(work, client, ctx.shard_count),
                RequestKind::Cancel(Some(cancelled)) if !is_ordered => {
                    self.cancel(now, cancelled, ctx);
                    new_ids.push_back(cancelled);
                    PendingRequest::answered(Reply::OK)
                }
                kind => self.other_request(id, kind, client, ctx),
            };
            if client.is_some_and(|client| !self.note_first_attempt(client))
                && request.access == Access::Write
            {
                request.parts.iter_mut().for_each(|part| part.attempt = 1);
            }
            request.after = after;
            request.has_lasting_refusal = known.is_some();
            self.insert(id, request);
            if !is_ordered {
                new_ids.push_back(id);
            }
        }
        if is_ordered {
            self.dispatch(now, ctx)
        } else {
            self.dispatch_each(now, new_ids, ctx)
        }
        ctx.output.expect_run(0);
    }

    fn note_first_attempt(&mut self, ClientSeq { client, seq, .. }: ClientSeq) -> bool {
        self.clients.iter_mut().find(|it| it.id == client).is_some_and(|session| session.note(seq))
    }

    /// Creates a request that may depend on the connection, or change it.
    fn other_request(
        &mut self,
        id: u64,
        kind: RequestKind,
        client: Option<ClientSeq>,
        ctx: &Context,
    ) -> PendingRequest {
        let is_release = match kind {
            // RESUME checks the user, so nobody can close the session of another.
            RequestKind::CloseClient(client) if self.clients().all(|it| it != client) => {
                return PendingRequest::answered(session_not_adopted(Code::Err));
            }
            RequestKind::Refused(shard) => {
                self.order.note_lasting_refusal(id, shard);
                false
            }
            _ => kind == RequestKind::Release,
        };
        let mut request = PendingRequest::new(kind, client, ctx.shard_count, &ctx.routes);
        if is_release {
            request.parts = self.release_parts(ctx);
            request.ready = request.parts.is_empty().then_some(Reply::OK);
        }
        if let (Kind::OpenClientSession, Some(user)) = (&request.kind, &self.user) {
            for part in &mut request.parts {
                part.work = Work::OpenUserClient(user.clone()).into();
            }
        }
        request
    }

    fn release_parts(&self, ctx: &Context) -> Parts {
        let holding = self.order.shards.iter().filter(|(_, usage)| usage.may_hold || usage.may_fill);
        let close = |usage: &ShardUsage| Work::CloseConn(ctx.conn_id(self.number, usage.session));
        holding.map(|(shard, usage)| Part::new(*shard, close(usage))).collect()
    }

    /// Adds a request of the node itself, and sends it if possible.
    pub(super) fn submit_internal(&mut self, now: u64, request: PendingRequest, ctx: &mut Context) {
        let id = self.last_request + 1;
        self.insert(id, request);
        self.dispatch_each(now, [id].into(), ctx);
    }

    #[inline(always)]
    fn insert(&mut self, id: u64, request: PendingRequest) {
        self.last_request = id;
        self.pending.insert(id);
        self.requests.insert(id, request);
    }

    /// Notes that the local replica may never report the outcomes of the requests to a shard.
    pub(super) fn skipped(&mut self, shard: ShardId) {
        let parts = self.requests.iter_mut().flat_map(|(_, request)| &mut request.parts);
        for part in parts.filter(|part| part.shard == shard) {
            part.doubt_wait();
            part.may_miss_outcome = true;
        }
    }
}
