//! The unanswered requests of one connection, and the replies to them.
//!
//! Invariants for ordered connections (RESP and inline text):
//! - The commands of a connection to one shard take effect in order. For this, the router sends a
//!   write only when all earlier reads of the connection are answered. A read of keys that follows
//!   unanswered writes is written to the log like a write (`ForwardedRequest::is_logged`). Other
//!   reads wait for the replies to these writes. And the router sends nothing to a new leader while
//!   the former one has not answered all requests.
//! - If a read is sent again, so are the later ones, and replies to former attempts are ignored.
//! - If a command is refused, all later commands for the same shard that the client sent before it
//!   got the refusal are refused too. The router refuses those that it has not sent to the leader
//!   yet (`ShardUsage::refused_upto`). The leader refuses those that are on their way
//!   (`ShardUsage::rejection_epoch`). `Request::after` shows those that reach the router later.
//! - While a command waits in its shard (LOCK WAIT, FETCH BLOCK), the later commands of the
//!   connection are not sent. Exceptions are the commands with `Op::passes_waiting`, such as UNLOCK
//!   with a token: they take effect at once, but the client gets their replies after that of the
//!   waiting command. They pass an unsent command, or one on a whole topic, only when the shard has
//!   reported that the command really waits (`Response::Waits`).
//! - Lock commands and EXEC are sent only when every command that the connection sent earlier to
//!   another shard is answered.
//! - PUBLISH begins when the shards have answered all earlier commands. Later commands are sent
//!   meanwhile, except lock commands and EXEC, whose messages must not pass it.
//!
//! Invariants for all connections:
//! - A write is sent again only if it cannot take effect twice. Either it belongs to a client
//!   session, which prevents a second effect. Or the first attempt certainly has no effect, because
//!   the local replica has applied an entry of a newer term and has not found the write in the log
//!   before.
//! - A request such as LOCK WAIT is in the log while it waits. If the leader fails meanwhile, a
//!   node with a replica of the shard need not send the request again: its own replica reports the
//!   outcome when it applies the log.
//! - A request can name only a client session that its connection has opened or resumed, and only
//!   such sessions are kept alive. A connection cannot resume the session of another user: it looks
//!   ended. So only the opening of a session must tell the shard about the user.
//! - A session that SESSION RESUME confirms has a new lease. RESUME reads the session to check its
//!   user, waits until the node has renewed it, and reads it again, because it may have ended
//!   before the renewal.
//!
//! Subtlety: if a node is no longer leader, it answers requests that it has not proposed with
//! `Moved`. Such a request becomes pending again and is sent to the next leader. Pending requests
//! are sent in order, so no later request overtakes it.

mod cancel;
mod dispatch;
mod timeouts;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use quorate_protocol::id::{ClientId, ConnId, SessionId, ShardId};
use quorate_protocol::op::Group;
use quorate_protocol::op::count_unseen_commands;
use quorate_protocol::peer::{Answer, Response, Work};
use quorate_protocol::reply::{Code, Reply};

use super::connection_shards::{ConnectionShards, ShardUsage};
use super::context::Context;
use super::granted_reply::fill_cache;
use super::pending_request::{
    Access, Kind, LiveTask, Part, PartState, PendingRequest, combine, in_doubt, session_ended,
    session_not_adopted,
};
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::deque_map::{DequeMap, DequeSet};
use crate::effect::{Effect, Request, RequestKind};
use crate::state::dedup::checked_reply;

/// The number of the connection on which the node sends requests for itself.
pub(super) const NODE_CONNECTION: u64 = 0;

/// An unanswered command that may wait in its shard, such as LOCK WAIT.
#[derive(Debug, Clone, Copy)]
struct Blocking {
    request: u64,
    /// True if the shard has reported that the command really waits.
    is_confirmed: bool,
}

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
    is_ordered: bool,
    requests: DequeMap<u64, PendingRequest>,
    /// The numbers of the requests that must still be sent, or sent again.
    pending: DequeSet<u64>,
    /// For each request, the later ones that name it in `Request::after`.
    dependents: BTreeMap<u64, Vec<u64>>,
    /// The requests that CANCEL has named, each with the time of the next `Work::Cancel`.
    cancelled: BTreeMap<u64, u64>,
    presence: Presence,
    /// Only on an ordered connection. Most later commands must wait for the reply to this one.
    blocking: Option<Blocking>,
    /// The newest request that had to wait for the reply to such a command. Of these requests, few
    /// that can have large replies are sent at a time (`HELD_BACK_READS_MAX`).
    held_back_upto: u64,
    /// From the first request for which a PUBLISH waits, to the last such PUBLISH. These PUBLISH
    /// commands are not in `pending`.
    delayed_messages: Range<u64>,
    last_request: u64,
    /// The highest `ShardUsage::refused_request`.
    last_refused: u64,
    /// The size of the writes that were sent and are unanswered.
    in_flight_bytes: usize,
    /// True if the connection is queued in `WriteWindows`.
    awaits_turn: bool,
    shards: ConnectionShards,
    /// The client sessions that this connection has opened or resumed: at most one for each shard.
    clients: Vec<ClientId>,
    user: Option<String>,
}

impl Connection {
    pub(super) fn new(number: u64, is_ordered: bool, user: Option<String>) -> Self {
        Self { number, is_ordered, user, ..Self::default() }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.requests.is_empty()
    }

    pub(super) fn is_unanswered(&self, request: u64) -> bool {
        self.requests.contains_key(&request)
    }

    pub(super) fn clients(&self) -> &[ClientId] {
        &self.clients
    }

    /// Returns the node session under which a shard may hold locks or messages for the connection.
    pub(super) fn holding_session(&self, shard: ShardId) -> Option<SessionId> {
        self.shards.get(shard).filter(|usage| usage.may_hold).map(|usage| usage.session)
    }

    /// Returns true if a shard that may hold something for the connection cannot be reached.
    pub(super) fn lacks_leader(&self, ctx: &Context) -> bool {
        self.shards.iter().any(|(shard, usage)| usage.may_hold && !ctx.routes.has_leader(*shard))
    }

    /// See `PendingRequest::detached_source`. `None` if another reply must follow this one.
    pub(super) fn detached_source(&self, request: u64) -> Option<Group> {
        self.requests
            .get(&request)
            .filter(|_| !self.is_ordered && !self.dependents.contains_key(&request))?
            .detached_source()
    }

    pub(super) fn detached_sources(&self) -> impl Iterator<Item = (u64, Group)> {
        self.requests.range(..).filter_map(|(id, request)| Some((*id, request.detached_source()?)))
    }

    pub(super) fn may_wait_to_read(&self, shard: ShardId) -> bool {
        self.shards.get(shard).is_some_and(|usage| usage.may_fill || usage.waiting_reads > 0)
    }

    /// Returns the shards that must be told of the end of the connection, with its name there.
    pub(super) fn close(mut self, ctx: &mut Context) -> Vec<(ShardId, ConnId)> {
        let writes = self.requests.iter_mut().filter_map(|(_, request)| request.in_flight);
        writes.for_each(|write| ctx.windows.forget(write));
        let knows_connection = |usage: &ShardUsage| {
            usage.may_hold || usage.may_fill || usage.waiting_reads > 0 || usage.rejection_epoch > 0
        };
        let shards = self.shards.iter().filter(|(_, usage)| knows_connection(usage));
        shards.map(|(shard, usage)| (*shard, ctx.conn_id(self.number, usage.session))).collect()
    }

    /// Adds requests of the client, and sends those that can be sent.
    pub(super) fn submit(&mut self, now: u64, requests: Vec<Request>, ctx: &mut Context) {
        let mut new_ids = VecDeque::new();
        for Request { id, kind, client, after } in requests {
            assert!(id > self.last_request, "request numbers increase");
            let (known, after) = if self.is_ordered { (after, None) } else { (None, after) };
            if let Some(known) = known.filter(|known| *known < self.last_refused)
                && !ctx.bug.is(Bug::RefusalEndsAtRouter)
            {
                self.shards.extend_refusals(known, id);
            }
            if let Some(after) = after.filter(|after| self.requests.contains_key(after)) {
                self.dependents.entry(after).or_default().push(id);
            }
            let kind = match kind {
                // RESUME checks the user, so nobody can close the session of another.
                RequestKind::CloseClient(client) if !self.clients.contains(&client) => {
                    RequestKind::Answered(session_not_adopted(Code::Err))
                }
                RequestKind::Cancel(Some(cancelled)) if !self.is_ordered => {
                    self.cancel(now, cancelled, ctx);
                    new_ids.push_back(cancelled);
                    kind
                }
                RequestKind::Refused(shard) => {
                    (self.shards.get_or_insert(shard).refused_request, self.last_refused) = (id, id);
                    kind
                }
                kind => kind,
            };
            let is_release = kind == RequestKind::Release;
            let mut request = PendingRequest::new(kind, client, ctx.shard_count, &ctx.routes);
            (request.after, request.has_lasting_refusal) = (after, known.is_some());
            if is_release {
                request.parts = self.release_parts(ctx);
                request.ready = request.parts.is_empty().then_some(Reply::OK);
            }
            if let (Kind::OpenClientSession, Some(user)) = (&request.kind, &self.user) {
                request.parts.iter_mut().for_each(|part| part.work = Work::OpenUserClient(user.clone()));
            }
            self.insert(id, request);
            if !self.is_ordered {
                new_ids.push_back(id);
            }
        }
        self.dispatch_some(now, new_ids, ctx);
    }

    fn release_parts(&self, ctx: &Context) -> Vec<Part> {
        let holding = self.shards.iter().filter(|(_, usage)| usage.may_hold || usage.may_fill);
        let close = |usage: &ShardUsage| Work::CloseConn(ctx.conn_id(self.number, usage.session));
        holding.map(|(shard, usage)| Part::new(*shard, close(usage))).collect()
    }

    /// Adds a request of the node itself, and sends it if possible.
    pub(super) fn submit_internal(&mut self, now: u64, request: PendingRequest, ctx: &mut Context) {
        let id = self.last_request + 1;
        self.insert(id, request);
        self.dispatch_some(now, [id].into(), ctx);
    }

    fn insert(&mut self, id: u64, request: PendingRequest) {
        self.last_request = id;
        self.pending.insert(id);
        self.requests.insert(id, request);
    }

    /// Records that the local replica may never report the outcomes of the requests to a shard.
    pub(super) fn skipped(&mut self, shard: ShardId) {
        let parts = self.requests.iter_mut().flat_map(|(_, request)| &mut request.parts);
        parts
            .filter(|part| part.shard == shard)
            .for_each(|part| (part.waits, part.may_miss_outcome) = (false, true));
    }

    fn is_blocking(&self, id: u64) -> bool {
        self.blocking.is_some_and(|blocking| blocking.request == id)
    }

    fn confirm_wait(&mut self, now: u64, id: u64, is_new: bool, ctx: &mut Context) {
        if is_new {
            self.send_cancel(now, id, ctx);
        }
        if self.is_blocking(id) {
            self.blocking = Some(Blocking { request: id, is_confirmed: true });
            self.dispatch(now, ctx);
        }
    }

    /// Processes the response of a shard.
    pub(super) fn receive(&mut self, now: u64, answer: Answer, ctx: &mut Context) {
        let (id, is_blocking) = (answer.request, self.is_blocking(answer.request));
        let Some(request) = self.requests.get_mut(&id) else { return };
        let Some(part) = request.parts.iter_mut().find(|part| part.shard == answer.shard) else { return };
        let PartState::Sent(sent) = part.state else { return };
        let usage = self.shards.get_mut(answer.shard).expect("a request was sent to the shard");
        let is_present_attempt = answer.attempt == part.attempt;
        let is_former_attempt = answer.attempt > 0 && !is_present_attempt;
        let is_ordered_read = self.is_ordered && request.access != Access::Write && !is_blocking;
        let rejection_epoch = usage.rejection_epoch;
        match answer.response {
            Response::Waits => {
                // A read that waits is not in the log.
                let is_new = !core::mem::replace(&mut part.waits, !part.work.is_read());
                return self.confirm_wait(now, id, is_new, ctx);
            }
            Response::Moved if is_present_attempt => {
                ctx.routes.end_term(now, answer.shard, sent.term);
                part.state = PartState::Pending;
            }
            Response::Moved => return,
            // This may be the reply to an earlier page. A leader of an earlier release names no
            // attempt, so names may then be listed twice, but none is skipped.
            Response::Reply(_) if is_former_attempt && matches!(request.kind, Kind::Keys(_)) => return,
            // An earlier read may have got a newer value in its second attempt.
            Response::Reply(_) if is_ordered_read && is_former_attempt => {
                usage.replied_at_us = now;
                return;
            }
            Response::Reply(reply) => {
                // A leader of an earlier release sends a stored reply unchecked.
                let may_be_stored = request.client.is_some() && request.access.is_logged();
                let reply = if may_be_stored { checked_reply(reply, &part.work) } else { reply };
                let is_refusal = reply.never_proposed() || reply.rejected_before_log();
                if is_refusal && !is_present_attempt {
                    return;
                }
                let reply = fill_cache(ctx, now, &part.work, sent.at_us, answer.grant, reply);
                if reply.never_proposed() {
                    // The leader refuses all further requests of the connection until the epoch is
                    // higher. It does so on unordered connections too.
                    usage.rejection_epoch += 1;
                }
                let is_in_doubt = is_refusal && part.maybe_applied && request.access == Access::Write;
                part.state = match request.kind {
                    Kind::FindClientSession(client)
                        if is_own_session(&reply, self.user.as_deref(), ctx.bug) =>
                    {
                        request.kind = Kind::ResumeClientSession(client);
                        ctx.resumed.entry((client.shard(), client)).or_default().push(self.number);
                        PartState::Pending
                    }
                    Kind::Keys(ref mut listing) => listing
                        .add_page(part.shard, &mut part.work, reply)
                        .map_or(PartState::Pending, PartState::Done),
                    _ => PartState::Done(if is_in_doubt { in_doubt() } else { reply }),
                };
            }
        }
        usage.waiting_reads -= u32::from(part.work.is_waiting_read());
        if self.is_ordered && self.blocking.is_none() {
            usage.replied_at_us = now;
        }
        if !is_blocking {
            *usage.unanswered_mut(request.access.is_logged()) -= 1;
        }
        if let Some(write) = request.in_flight.take_if(|_| !request.parts.iter().any(Part::is_sent)) {
            self.in_flight_bytes -= write.bytes;
            ctx.windows.answered(now, write, ctx.me, ctx.timing);
        }
        if usage.rejection_epoch > rejection_epoch {
            self.refuse_later_requests(id, answer.shard);
        }
        let dependents = self.settle(id, ctx);
        if !self.pending.is_empty() || !self.delayed_messages.is_empty() {
            self.dispatch_some(now, [id].into_iter().chain(dependents).collect(), ctx);
        }
    }

    /// Called when request `id` was refused for `shard`.
    fn refuse_later_requests(&mut self, id: u64, shard: ShardId) {
        if !self.is_ordered {
            return;
        }
        let usage = self.shards.get_or_insert(shard);
        usage.refused_upto = self.last_request;
        // The client learns of a refused RENEW only when the waiting command before it ends. Its
        // further renewals must not fail for so long.
        let has_passed = self.blocking.is_some_and(|blocking| blocking.request < id);
        if self.requests[&id].has_lasting_refusal && !has_passed {
            usage.refused_request = usage.refused_request.max(id);
            self.last_refused = self.last_refused.max(id);
        }
    }

    /// Sets the reply to a request that the engine has completed. Returns false if there is no such
    /// request.
    pub(super) fn complete(&mut self, id: u64, reply: Reply, ctx: &mut Context) -> bool {
        let Some(request) = self.requests.get_mut(&id) else { return false };
        request.ready = Some(reply);
        self.finish(id, ctx);
        true
    }

    /// Called when a part of a request was answered or must be sent again. If the request is
    /// complete, finishes it and returns the requests that waited for its reply. Sends no request.
    fn settle(&mut self, id: u64, ctx: &mut Context) -> Vec<u64> {
        let parts = &self.requests[&id].parts;
        let (is_sent, is_pending) = (parts.iter().any(Part::is_sent), parts.iter().any(Part::is_pending));
        if is_pending {
            // One part must be sent again. The whole request becomes pending now, although other
            // parts are still unanswered. So no later request is sent before it.
            self.pending.insert(id);
        }
        if !is_sent && self.is_blocking(id) {
            (self.blocking, self.held_back_upto) = (None, self.last_request);
        }
        if is_sent || is_pending {
            return Vec::new();
        }
        self.finish(id, ctx);
        self.dependents.remove(&id).unwrap_or_default()
    }

    /// Creates the reply to a request whose parts are all answered. On an ordered connection, the
    /// client gets it only after the replies to all earlier requests.
    fn finish(&mut self, id: u64, ctx: &mut Context) {
        let (conn, output) = (self.number, &mut ctx.output);
        let request = self.requests.get_mut(&id).expect("the request exists until it is finished");
        // A request can be refused while one of its parts is unanswered.
        if let Some(write) = request.in_flight.take() {
            self.in_flight_bytes -= write.bytes;
            ctx.windows.forget(write);
        }
        if let Some(task) = request.snapshot_task() {
            return output.snapshot_tasks.push((conn, id, task));
        }
        let (kind, reply) = match (core::mem::take(&mut request.kind), request.ready.take()) {
            (kind, Some(reply)) => (kind, reply),
            (Kind::Live(command), None) => {
                return output.live_tasks.push((conn, id, LiveTask::Command(command)));
            }
            (kind, None) => (kind, combine(&mut request.parts, request.access, &request.gather)),
        };
        let reply = match (kind, reply) {
            (Kind::Exec(messages), Reply::Array(replies)) => {
                return output.live_tasks.push((conn, id, LiveTask::Committed(replies, messages)));
            }
            (Kind::Exec(messages), reply) => count_unseen_commands(reply, messages.iter().map(|(at, _)| *at)),
            (Kind::Keys(listing), outcome) => listing.finish(outcome),
            (Kind::Cleanup, _) => return drop(self.requests.remove(&id)),
            (Kind::Internal(internal), reply) => {
                let sent_us = self.requests.remove(&id).and_then(|request| request.first_sent_us);
                return output.internal_replies.push((internal, sent_us.unwrap_or(0), reply));
            }
            (Kind::FindClientSession(_) | Kind::ResumeClientSession(_), error @ Reply::Error(_)) => error,
            (Kind::FindClientSession(_), _) | (Kind::ResumeClientSession(_), Reply::Nil) => session_ended(),
            (Kind::ResumeClientSession(client), _) => adopt_client(&mut self.clients, Reply::int(client.0)),
            (Kind::OpenClientSession, reply) => match adopt_client(&mut self.clients, reply) {
                id @ Reply::Int(_) => Reply::Array([id, Reply::int(ctx.shard_count.into())].into()),
                refusal => refusal,
            },
            (Kind::Plain | Kind::Live(_) | Kind::Snapshot | Kind::ReadSnapshot(_), reply) => reply,
        };
        if !self.is_ordered {
            self.cancelled.remove(&id);
            self.requests.remove(&id);
            return output.effects.push(Effect::Reply { conn, request: id, reply });
        }
        request.ready = Some(reply);
        while let Some((&request, first)) = self.requests.first_key_value()
            && first.ready.is_some()
            && self.pending.first() != Some(&request)
        {
            let reply =
                self.requests.remove(&request).and_then(|first| first.ready).expect("the reply exists");
            output.effects.push(Effect::Reply { conn, request, reply });
        }
    }
}

/// Returns true if the reply to `Work::SeeClient` shows an open session of `user`.
fn is_own_session(reply: &Reply, user: Option<&str>, bug: ActiveBug) -> bool {
    let owner = match reply {
        Reply::Int(_) => None,
        Reply::Array(values) => {
            let [_, Reply::Bulk(owner)] = &values[..] else { return false };
            Some(&owner[..])
        }
        _ => return false,
    };
    owner == user.map(str::as_bytes) || bug.is(Bug::ForeignSessionResumed)
}

/// Processes the reply to a request that opens or resumes a client session, and returns the reply
/// for the client. If it contains the ID of a session, attaches this session to the connection, in
/// place of the connection's former client session in the same shard.
fn adopt_client(clients: &mut Vec<ClientId>, reply: Reply) -> Reply {
    match reply {
        Reply::Nil => session_ended(),
        Reply::Int(id) => {
            if let Ok(id) = u64::try_from(id).map(ClientId) {
                clients.retain(|other| other.shard() != id.shard());
                clients.push(id);
            }
            reply
        }
        _ => reply,
    }
}
