//! Sends pending requests to the leaders of their shards.

use alloc::collections::VecDeque;
use alloc::format;

use quorate_protocol::cache::CacheClaim;
use quorate_protocol::id::ClientSeq;
use quorate_protocol::limits::CLIENT_WINDOW;
use quorate_protocol::live_messages::LiveCommand;
use quorate_protocol::op::Op;
use quorate_protocol::peer::{ForwardedRequest, Principal};
use quorate_protocol::reply::{Code, Reply};

use super::{Connection, NODE_CONNECTION};
use crate::deliberate_bugs::Bug;
use crate::router::adopted_session::AdoptedSession;
use crate::router::context::Context;
use crate::router::order::{Order, UnsentJobs};
use crate::router::pending_request::{
    Access, Kind, Part, PartState, PendingRequest, Sent, session_not_adopted,
};
use crate::router::wait::WaitReason;

/// What has become of a request that is no longer pending.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Sent,
    Answered,
}

impl Connection {
    /// On an unordered connection: sends a request if it is pending and can be sent now. If it is
    /// answered instead, adds the requests that have waited for its reply to `next`.
    pub(super) fn dispatch_one(&mut self, now: u64, id: u64, next: &mut VecDeque<u64>, ctx: &mut Context) {
        if self.pending.contains(id) && self.advance(now, id, ctx) == Ok(Progress::Answered) {
            next.extend(self.dependents.remove(&id).unwrap_or_default());
        }
    }

    /// Like `dispatch_one`, for each of `ids` and then for those that it adds.
    pub(super) fn dispatch_each(&mut self, now: u64, mut ids: VecDeque<u64>, ctx: &mut Context) {
        while let Some(id) = ids.pop_front() {
            self.dispatch_one(now, id, &mut ids, ctx);
        }
    }

    /// Sends those pending requests that can be sent now, in order.
    pub(in crate::router) fn dispatch(&mut self, now: u64, ctx: &mut Context) {
        self.publish_delayed(ctx);
        let mut from = 0;
        // `None` until a request stays unsent behind a waiting command.
        let mut unsent: Option<UnsentJobs> = None;
        while let Some(id) = self.pending.first_from(from) {
            from = id + 1;
            if let Some(unsent) = &mut unsent {
                let request = &self.requests[&id];
                if !self.order.may_pass_unsent(request) || unsent.is_answered_by(request) {
                    unsent.add(request);
                    continue;
                }
            }
            match self.advance(now, id, ctx) {
                Ok(Progress::Sent) => {}
                // The requests that have waited for this reply have higher numbers, so this loop
                // reaches them.
                Ok(Progress::Answered) => drop(self.dependents.remove(&id)),
                Err(_) if !self.order.is_ordered => {}
                Err(_) if self.order.is_behind_blocking(id, ctx.bug) && unsent.is_none() => {
                    unsent.insert(UnsentJobs::default()).add(&self.requests[&id]);
                }
                Err(_) => break,
            }
        }
    }

    pub(in crate::router) fn take_turn(&mut self, now: u64, ctx: &mut Context) {
        self.window.take_turn();
        self.dispatch(now, ctx);
    }

    /// Sends a pending request to its shards, or answers it if its reply is known.
    fn advance(&mut self, now: u64, id: u64, ctx: &mut Context) -> Result<Progress, WaitReason> {
        let progress = self.try_send(now, id, ctx)?;
        self.pending.remove(id);
        if progress == Progress::Answered {
            self.finish(id, ctx);
            self.publish_delayed(ctx);
        }
        Ok(progress)
    }

    fn try_send(&mut self, now: u64, id: u64, ctx: &mut Context) -> Result<Progress, WaitReason> {
        self.withdraw_if_cancelled(id, ctx);
        self.close_if_abandoned(id, ctx)?;
        let request = self.requests.get_mut(&id).expect("the request is pending");
        if let Some(after) = request.after {
            if self.requests.contains_key(&after) {
                return Err(WaitReason::NamedRequest);
            }
            self.requests.get_mut(&id).expect("the request is pending").after = None;
            return self.try_send(now, id, ctx);
        }
        if matches!(request.kind, Kind::Live(_)) {
            return self.try_live(id, ctx);
        }
        if request.ready.is_some() {
            return Ok(Progress::Answered);
        }
        if request.pending_parts().next().is_none() {
            return Ok(if request.parts.iter().any(Part::is_sent) {
                Progress::Sent
            } else {
                Progress::Answered
            });
        }
        self.order.check_waiting_command(id, request, ctx.bug)?;
        let misuse = request.client.and_then(|client| session_misuse(client, request, &self.clients));
        if let Some(refusal) = misuse.or_else(|| self.order.refusal(id, request)) {
            if refusal.never_proposed() {
                self.order.share_refusals(request);
            }
            request.ready = Some(refusal);
            return Ok(Progress::Answered);
        }
        if self.order.must_log(request, ctx.bug) {
            request.access = Access::LoggedRead;
        }
        request.update_wait(now);
        match check_cluster(request, ctx) {
            Ok(None) => request.unreachable_since_us = None,
            Ok(Some(refusal)) => {
                request.ready = Some(refusal);
                return Ok(Progress::Answered);
            }
            Err(reason) => {
                request.unreachable_since_us.get_or_insert(now);
                return Err(reason);
            }
        }
        if matches!(request.kind, Kind::ResumeClientSession(client) if ctx.resumed.contains_key(&(client.shard(), client)))
        {
            return Err(WaitReason::ClientRenewal);
        }
        self.order.check_earlier_requests(id, request, &ctx.routes, ctx.bug)?;
        if let Some(write) = request.window_claim(now, &ctx.routes) {
            request.in_flight = self.window.find_room(self.number, write, &mut ctx.windows)?;
        }
        send(now, (self.number, id), request, &mut self.order, ctx);
        Ok(Progress::Sent)
    }

    /// On an ordered connection, a Pub/Sub command follows all earlier commands. SUBSCRIBE and
    /// UNSUBSCRIBE also wait until the client has got all earlier replies. So their own reply
    /// follows at once, and no message overtakes it. Only PUBLISH lets later commands pass.
    fn try_live(&mut self, id: u64, ctx: &Context) -> Result<Progress, WaitReason> {
        let Kind::Live(command) = &self.requests[&id].kind else { unreachable!("the caller has seen it") };
        let may_begin = match **command {
            _ if !self.order.is_ordered => true,
            LiveCommand::Subscribe(_) | LiveCommand::SubscribeToEvents(_) | LiveCommand::Unsubscribe(_) => {
                self.requests.first_key_value().is_some_and(|(first, _)| *first == id)
            }
            _ => self.order.is_settled() || ctx.bug.is(Bug::PublishOvertakesWrites),
        };
        if may_begin {
            return Ok(Progress::Answered);
        }
        if self.order.has_blocking() || !matches!(**command, LiveCommand::Publish(_)) {
            return Err(WaitReason::EarlierCommands);
        }
        self.order.delayed_messages.end = id + 1;
        Ok(Progress::Sent)
    }

    /// Begins each delayed PUBLISH before which no request needs a shard any more.
    fn publish_delayed(&mut self, ctx: &mut Context) {
        while !self.order.delayed_messages.is_empty() {
            let (&id, request) = self
                .requests
                .range(self.order.delayed_messages.start..)
                .next()
                .expect("a PUBLISH is delayed");
            if request.parts.iter().any(Part::is_sent) || self.pending.contains(id) {
                return;
            }
            self.order.delayed_messages.start = id + 1;
            if matches!(request.kind, Kind::Live(_)) {
                self.finish(id, ctx);
            }
        }
    }
}

/// Checks that the leaders can get a request. Returns an error reply if the cluster is too old.
fn check_cluster(request: &mut PendingRequest, ctx: &mut Context) -> Result<Option<Reply>, WaitReason> {
    if let Some(refusal) = ctx.level_check.check(&mut request.parts)? {
        return Ok(Some(refusal));
    }
    request
        .pending_parts()
        .try_for_each(|part| ctx.routes.check_reachable(part.shard, request.needs_session))?;
    Ok(None)
}

/// Returns an error if a request does not fit the client session that it names.
fn session_misuse(client: ClientSeq, request: &PendingRequest, adopted: &[AdoptedSession]) -> Option<Reply> {
    if adopted.iter().all(|session| session.id != client.client) {
        return Some(session_not_adopted(Code::InDoubt));
    }
    let home = client.client.shard();
    if let Some(part) = request.parts.iter().find(|part| part.shard != home) {
        let text = format!(
            "this client session belongs to shard {}, the request to shard {}; open a client session there",
            home.0, part.shard.0
        );
        return Some(Reply::error(Code::CrossSlot, text));
    }
    // No later number could confirm this request.
    if client.seq == u64::MAX {
        let text = "the sequence number is too high; open a new client session, and begin with 1";
        return Some(Reply::error(Code::Err, text));
    }
    if client.seq.saturating_sub(client.lowest) >= CLIENT_WINDOW {
        let text =
            format!("{CLIENT_WINDOW} requests of this client session are unanswered; wait for replies");
        return Some(Reply::error(Code::Busy, text));
    }
    None
}

fn send(
    now: u64,
    (conn, id): (u64, u64),
    request: &mut PendingRequest,
    order: &mut Order,
    ctx: &mut Context,
) {
    request.first_sent_us.get_or_insert(now);
    let is_blocking = order.begin_blocking(id, request, ctx.bug);
    let PendingRequest { access, client, needs_session, skips_cache, .. } = *request;
    for part in request.parts.iter_mut().filter(|part| part.is_pending()) {
        let route = ctx.routes.get(part.shard);
        let (to, term) = (route.leader.expect("`check_reachable` has checked the leader"), route.term);
        let usage = order.shards.get_or_insert(part.shard);
        if let Some(session) = route.session.filter(|_| needs_session) {
            usage.session = session;
        }
        usage.term = term;
        if !is_blocking {
            *usage.unanswered_mut(access.is_logged()) += 1;
        }
        usage.may_hold |= part.keeps_something();
        usage.may_fill |= matches!(part.work.op(), Some(Op::FillV(_) | Op::FillWithTicket(_)));
        usage.waiting_reads += u32::from(part.work.is_waiting_read());
        part.attempt += 1;
        part.wait = None;
        part.may_miss_outcome = !(route.has_local_replica && route.reports_outcomes);
        part.state = PartState::Sent(Sent { to, term, at_us: now });
        let cache = claim_cache(now, conn, part, !access.is_logged() && !skips_cache, ctx);
        let (principal, conn) = (principal(conn, ctx), ctx.conn_id(conn, usage.session));
        ctx.output.forward(to, part.shard, term, conn, usage.rejection_epoch).push(ForwardedRequest {
            cache,
            request: id,
            attempt: part.attempt,
            client: client.filter(|_| access == Access::Write),
            principal,
            is_logged: access == Access::LoggedRead,
            work: part.work.clone(),
        });
    }
}

fn principal(conn: u64, ctx: &Context) -> Principal {
    if conn == NODE_CONNECTION { Principal::Node(ctx.me) } else { Principal::Anonymous }
}

/// Asks for a grant for a read that `may_cache` its value, or drops the keys of a write.
fn claim_cache(now: u64, conn: u64, part: &Part, may_cache: bool, ctx: &mut Context) -> CacheClaim {
    let is_batch = || matches!(part.work.op(), Some(Op::Gets(_)));
    if may_cache && (part.work.cacheable_key().is_some() || is_batch()) {
        return CacheClaim::Lease(ctx.cache.lease_claim(now, part.shard));
    }
    match &*part.work.writes() {
        [] => CacheClaim::None,
        keys => {
            ctx.cache.writing(conn, keys);
            ctx.cache.give_up(part.shard, keys).map_or(CacheClaim::None, CacheClaim::ReleasedGrant)
        }
    }
}
