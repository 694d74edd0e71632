//! Turns the responses of shards into the replies to a client.
//!
//! Invariant: if a read of an ordered connection is sent again, so are the later ones, and replies
//! to former attempts are ignored.
//!
//! Subtlety: if a node is no longer leader, it answers requests that it has not proposed with
//! `Moved`. Such a request becomes pending again and is sent to the next leader. Pending requests
//! are sent in order, so no later request overtakes it.

use alloc::vec::Vec;

use quorate_protocol::cache::Grant;
use quorate_protocol::id::{ClientId, ShardId};
use quorate_protocol::op::count_unseen_commands;
use quorate_protocol::peer::{Answer, ForwardedRequest, Response};
use quorate_protocol::reply::Reply;

use super::Connection;
use super::prefixes::align_parts;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::effect::Effect;
use crate::router::adopted_session::AdoptedSession;
use crate::router::context::Context;
use crate::router::granted_reply::{fill_cache, fill_cache_with_batch};
use crate::router::pending_request::{
    Access, Kind, LiveTask, Part, PartState, Sent, ShardWait, in_doubt, session_ended,
};

impl Connection {
    /// Processes the response of a shard.
    #[inline]
    pub(in crate::router) fn receive(&mut self, now: u64, answer: Answer, ctx: &mut Context) {
        let Answer { request: id, shard, attempt, response, grant, .. } = answer;
        if let Some(checked) = ForwardedRequest::checked_wait(id) {
            return self.receive_check(now, (checked, shard, attempt), &response, ctx);
        }
        let reply = match response {
            Response::Reply(reply) => Some(reply),
            Response::Moved => None,
            Response::Waits => return self.receive_wait(now, id, shard, ctx),
            Response::Granted(batch) => {
                if let Some((part, sent)) =
                    self.sent_part(id, shard).filter(|(part, _)| part.attempt == attempt)
                {
                    fill_cache_with_batch(ctx, now, &part.work, sent.at_us, &batch);
                }
                Some(Reply::Array(batch.values))
            }
        };
        self.receive_reply(now, (id, shard, attempt), reply, &grant, ctx);
    }

    pub(super) fn sent_part(&mut self, id: u64, shard: ShardId) -> Option<(&mut Part, Sent)> {
        self.requests
            .get_mut(&id)?
            .parts
            .iter_mut()
            .find_map(|part| part.sent_to(shard).map(|sent| (part, sent)))
    }

    /// Without a `reply`, the node that got the request no longer leads.
    fn receive_reply(
        &mut self,
        now: u64,
        (id, shard, attempt): (u64, ShardId, u32),
        reply: Option<Reply>,
        grant: &Option<Grant>,
        ctx: &mut Context,
    ) {
        let (is_ordered, is_blocking) = (self.order.is_ordered, self.order.is_blocking(id));
        let is_progress = is_ordered && !self.order.has_blocking();
        let Some(request) = self.requests.get_mut(&id) else { return };
        let found = request.parts.iter_mut().find_map(|part| part.sent_to(shard).map(|sent| (part, sent)));
        let Some((part, sent)) = found else { return };
        let usage = self.order.shards.get_mut(shard).expect("a request was sent to the shard");
        let is_former_attempt = attempt > 0 && attempt != part.attempt;
        let refuses_later = reply.as_ref().is_some_and(Reply::never_proposed);
        let is_refusal = refuses_later || reply.as_ref().is_none_or(Reply::rejected_before_log);
        part.state = match reply {
            // This may be the reply to an earlier page.
            _ if is_former_attempt && matches!(request.kind, Kind::Keys(_)) => return,
            // This reply has no log entry, so the later attempt may still take effect.
            _ if is_former_attempt && request.access == Access::Write => return,
            // An earlier read may have got a newer value in its second attempt.
            Some(_) if is_former_attempt && is_ordered && request.access != Access::Write && !is_blocking => {
                usage.replied_at_us = now;
                return;
            }
            _ if is_refusal && attempt != part.attempt => return,
            None => {
                ctx.routes.end_term(now, shard, sent.term);
                PartState::Pending
            }
            Some(_) if is_refusal && part.maybe_applied && request.access == Access::Write => {
                PartState::Done(in_doubt())
            }
            Some(mut reply) => {
                if let Some(grant) = grant {
                    reply = fill_cache(ctx, now, &part.work, sent.at_us, *grant, reply);
                }
                state_after(reply, &mut request.kind, part, (self.number, self.user.as_deref()), ctx)
            }
        };
        // The leader refuses all further requests of the connection until the epoch is higher. It
        // does so on unordered connections too.
        usage.rejection_epoch += u64::from(refuses_later);
        if !is_refusal {
            usage.note_accepted(id, sent);
        }
        usage.waiting_reads -= u32::from(part.work.is_waiting_read());
        if is_progress {
            usage.replied_at_us = now;
        }
        if !is_blocking {
            *usage.unanswered_mut(request.access.is_logged()) -= 1;
        }
        align_parts(request, &mut self.order.shards, is_blocking);
        let states = PartStates::of(&request.parts);
        if let Some(write) = request.in_flight.take_if(|_| !states.any_sent) {
            self.window.answered(now, write, &mut ctx.windows, (ctx.me, ctx.timing));
        }
        if refuses_later {
            self.order.refuse_later(id, request, shard, self.last_request);
        }
        let dependents = self.settle(id, states, ctx);
        self.dispatch_after(now, id, dependents, ctx);
    }

    /// Sends the requests that may have waited for a response to request `id`.
    #[inline]
    fn dispatch_after(&mut self, now: u64, id: u64, dependents: Vec<u64>, ctx: &mut Context) {
        if self.pending.is_empty() && self.order.delayed_messages.is_empty() {
            return;
        }
        if self.order.is_ordered {
            self.dispatch(now, ctx);
        } else {
            self.dispatch_each(now, [id].into_iter().chain(dependents).collect(), ctx);
        }
    }

    fn receive_wait(&mut self, now: u64, id: u64, shard: ShardId, ctx: &mut Context) {
        let Some((part, sent)) = self.sent_part(id, shard) else { return };
        if part.wait.is_none() {
            // A read that waits is not in the log.
            part.wait = (!part.work.is_read()).then_some(ShardWait::Confirmed);
            self.order.shards.get_or_insert(shard).note_accepted(id, sent);
            self.send_cancel(now, id, ctx);
        }
        if self.order.is_blocking(id) {
            self.order.confirm_blocking();
            self.dispatch(now, ctx);
        }
    }

    /// Sets the reply to a request that the engine has completed. Returns false if there is no such
    /// request.
    pub(in crate::router) fn complete(&mut self, id: u64, reply: Reply, ctx: &mut Context) -> bool {
        let Some(request) = self.requests.get_mut(&id) else { return false };
        request.ready = Some(reply);
        self.finish(id, ctx);
        true
    }

    /// Called when a part of a request was answered or must be sent again. If the request is
    /// complete, finishes it and returns the requests that waited for its reply. Sends no request.
    pub(super) fn settle(&mut self, id: u64, states: PartStates, ctx: &mut Context) -> Vec<u64> {
        if states.any_pending {
            // One part must be sent again. The whole request becomes pending now, although other
            // parts are still unanswered. So no later request is sent before it.
            self.pending.insert(id);
        }
        if !states.any_sent && self.order.is_blocking(id) {
            self.order.end_blocking(self.last_request);
        }
        if states.any_sent || states.any_pending {
            return Vec::new();
        }
        self.finish(id, ctx);
        self.dependents.remove(&id).unwrap_or_default()
    }

    /// Creates the reply to a request whose parts are all answered. On an ordered connection, the
    /// client gets it only after the replies to all earlier requests.
    pub(super) fn finish(&mut self, id: u64, ctx: &mut Context) {
        let conn = self.number;
        let request = self.requests.get_mut(&id).expect("the request exists until it is finished");
        // A request can be refused while one of its parts is unanswered.
        if let Some(write) = request.in_flight.take() {
            self.window.forget(write, &mut ctx.windows);
        }
        let reply = if matches!(request.kind, Kind::Plain) {
            request.ready.take().unwrap_or_else(|| request.take_reply())
        } else {
            let Some(reply) = self.reply_by_kind(id, ctx) else { return };
            reply
        };
        let reply =
            if matches!(reply, Reply::Error(_)) { self.withdraw_failed(id, reply, ctx) } else { reply };
        let effects = &mut ctx.output.effects;
        let is_first = self.requests.first_key_value().is_some_and(|(first, _)| *first == id);
        if self.order.is_ordered && (!is_first || self.pending.first() == Some(id)) {
            self.requests.get_mut(&id).expect("the request exists").ready = Some(reply);
        } else {
            self.cancelled.remove(&id);
            self.requests.remove(&id);
            effects.push(Effect::Reply { conn, request: id, reply });
        }
        while self.order.is_ordered
            && let Some((&request, first)) = self.requests.first_key_value()
            && first.ready.is_some()
            && self.pending.first() != Some(request)
        {
            let reply =
                self.requests.remove(&request).and_then(|first| first.ready).expect("the reply exists");
            effects.push(Effect::Reply { conn, request, reply });
        }
    }

    /// Returns `None` if the engine must complete the request, or has sent it itself.
    fn reply_by_kind(&mut self, id: u64, ctx: &mut Context) -> Option<Reply> {
        let (conn, output) = (self.number, &mut ctx.output);
        let request = self.requests.get_mut(&id)?;
        if let Some(task) = request.snapshot_task() {
            output.snapshot_tasks.push((conn, id, task));
            return None;
        }
        let (kind, reply) = match (core::mem::take(&mut request.kind), request.ready.take()) {
            (kind, Some(reply)) => (kind, reply),
            (Kind::Live(command), None) => {
                output.live_tasks.push((conn, id, LiveTask::Command(*command)));
                return None;
            }
            (kind, None) => (kind, request.take_reply()),
        };
        match (kind, reply) {
            (Kind::Exec(messages), Reply::Array(replies)) => {
                output.live_tasks.push((conn, id, LiveTask::Committed(replies, messages)));
                None
            }
            (Kind::Exec(messages), reply) => {
                Some(count_unseen_commands(reply, messages.iter().map(|(at, _)| *at)))
            }
            (Kind::Keys(listing), outcome) => Some(listing.finish(outcome)),
            (Kind::Cleanup, _) => self.requests.remove(&id).and(None),
            (Kind::Internal(internal), reply) => {
                let sent_us = self.requests.remove(&id).and_then(|request| request.first_sent_us);
                output.internal_replies.push((*internal, sent_us.unwrap_or(0), reply));
                None
            }
            (Kind::FindClientSession(_) | Kind::ResumeClientSession(_), error @ Reply::Error(_)) => {
                Some(error)
            }
            (Kind::FindClientSession(_), _) | (Kind::ResumeClientSession(_), Reply::Nil) => {
                Some(session_ended())
            }
            (Kind::ResumeClientSession(client), _) => {
                Some(self.adopt_client(Reply::int(client.0), true, ctx))
            }
            (Kind::OpenClientSession, reply) => Some(match self.adopt_client(reply, false, ctx) {
                id @ Reply::Int(_) => Reply::Array([id, Reply::int(ctx.shard_count.into())].into()),
                refusal => refusal,
            }),
            (Kind::Plain | Kind::Live(_) | Kind::Snapshot | Kind::ReadSnapshot(_), reply) => Some(reply),
        }
    }

    /// Processes the reply to a request that opens or resumes a client session, and returns the
    /// reply for the client. If it contains the ID of a session, attaches this session to the
    /// connection, in place of the connection's former client session in the same shard.
    fn adopt_client(&mut self, reply: Reply, is_resumed: bool, ctx: &mut Context) -> Reply {
        if let Reply::Int(id) = reply
            && let Ok(new) = u64::try_from(id).map(ClientId)
        {
            let old = self.clients().find(|other| other.shard() == new.shard());
            self.clients.retain(|other| Some(other.id) != old);
            self.clients.push(AdoptedSession::new(new, is_resumed));
            if old != Some(new) {
                ctx.clients(new.shard()).replace(old, Some(new));
            }
        }
        if reply == Reply::Nil { session_ended() } else { reply }
    }
}

/// Returns the state of a part after its reply. SESSION RESUME and KEYS need further requests.
#[inline]
fn state_after(
    reply: Reply,
    kind: &mut Kind,
    part: &mut Part,
    (conn, user): (u64, Option<&str>),
    ctx: &mut Context,
) -> PartState {
    match *kind {
        Kind::FindClientSession(client) if is_own_session(&reply, user, ctx.bug) => {
            *kind = Kind::ResumeClientSession(client);
            ctx.resumed.entry((client.shard(), client)).or_default().push(conn);
            PartState::Pending
        }
        Kind::Keys(ref mut listing) => {
            let last_reply = part.work.change(|work| listing.add_page(part.shard, work, reply));
            last_reply.map_or(PartState::Pending, PartState::Done)
        }
        _ => PartState::Done(reply),
    }
}

/// In which states the parts of a request are.
#[derive(Clone, Copy)]
pub(super) struct PartStates {
    any_pending: bool,
    any_sent: bool,
}

impl PartStates {
    pub(super) fn of(parts: &[Part]) -> Self {
        Self { any_pending: parts.iter().any(Part::is_pending), any_sent: parts.iter().any(Part::is_sent) }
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
