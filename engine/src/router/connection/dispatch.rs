//! Sends pending requests to the leaders of their shards, and decides which requests must wait for
//! earlier ones.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;

use quorate_protocol::cache::CacheClaim;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::ShardId;
use quorate_protocol::limits::CLIENT_WINDOW;
use quorate_protocol::live_messages::LiveCommand;
use quorate_protocol::op::Op;
use quorate_protocol::peer::{ForwardedRequest, Principal, Work};
use quorate_protocol::reply::{Code, Reply};

use super::{Blocking, Connection, NODE_CONNECTION};
use crate::deliberate_bugs::Bug;
use crate::router::context::Context;
use crate::router::level_gate::Verdict;
use crate::router::pending_request::{
    Access, Kind, Part, PartState, PendingRequest, Sent, session_not_adopted,
};
use crate::router::write_windows::InFlight;

/// Many requests can wait behind a command such as LOCK WAIT. When it is answered, a request that
/// can have a large reply is sent only while fewer than this number of requests are unanswered.
/// Otherwise the replies could need gigabytes at once.
const HELD_BACK_READS_MAX: u32 = 2;

enum Dispatch {
    Sent,
    Answered,
    MustWait,
}

impl Connection {
    /// Sends the requests `ids` if they can be sent now, and then the requests that waited for
    /// their replies. On an ordered connection, tries all pending requests instead, in order.
    pub(super) fn dispatch_some(&mut self, now: u64, mut ids: VecDeque<u64>, ctx: &mut Context) {
        if self.is_ordered {
            return self.dispatch(now, ctx);
        }
        while let Some(id) = ids.pop_front() {
            if self.pending.contains(&id) {
                ids.extend(self.advance(now, id, ctx).unwrap_or_default());
            }
        }
    }

    /// Sends those pending requests that can be sent now.
    pub(in crate::router) fn dispatch(&mut self, now: u64, ctx: &mut Context) {
        self.publish_delayed(ctx);
        let mut next = self.pending.first().copied();
        // While a command waits in its shard (for example, LOCK WAIT), only later requests with
        // `passes_waiting` may be sent.
        let mut only_passing_requests = false;
        while let Some(id) = next {
            // An unsent command may be overtaken only after the shard has reported that the
            // blocking command really waits.
            let is_confirmed = self.blocking.is_some_and(|blocking| blocking.is_confirmed);
            let may_pass = self.requests[&id].passes_waiting && is_confirmed;
            let may_try = may_pass || !only_passing_requests;
            // `advance` may return requests that waited for the reply to this one. They have higher
            // numbers, so this loop reaches them later and need not handle them here.
            if may_try && self.advance(now, id, ctx).is_none() && self.is_ordered {
                if only_passing_requests || self.blocking.is_none() {
                    break;
                }
                only_passing_requests = true;
            }
            next = self.pending.range(id + 1..).next().copied();
        }
    }

    /// Tries to send a pending request to its shards, or to answer it if its reply is known.
    /// Returns `None` if the request must still wait. If it was answered, returns the requests that
    /// waited for its reply. If it was only sent, returns an empty list.
    fn advance(&mut self, now: u64, id: u64, ctx: &mut Context) -> Option<Vec<u64>> {
        match self.try_send(now, id, ctx) {
            Dispatch::MustWait => None,
            Dispatch::Sent => {
                self.pending.remove(&id);
                Some(Vec::new())
            }
            Dispatch::Answered => {
                self.pending.remove(&id);
                self.finish(id, ctx);
                self.publish_delayed(ctx);
                Some(self.dependents.remove(&id).unwrap_or_default())
            }
        }
    }

    fn try_send(&mut self, now: u64, id: u64, ctx: &mut Context) -> Dispatch {
        self.withdraw_if_cancelled(id, ctx);
        if self.close_if_abandoned(id, ctx) {
            return Dispatch::MustWait;
        }
        let request = &self.requests[&id];
        if request.after.is_some_and(|after| self.requests.contains_key(&after)) {
            return Dispatch::MustWait;
        }
        if matches!(request.kind, Kind::Live(_)) && !self.may_execute_live(id, ctx) {
            return self.delay_live(id);
        }
        let is_done = |part: &Part| matches!(part.state, PartState::Done(_));
        if request.ready.is_some() || request.parts.iter().all(is_done) {
            return Dispatch::Answered;
        }
        if !request.parts.iter().any(Part::is_pending) {
            // All parts were sent already, and some are still unanswered. So there is nothing to
            // send.
            return Dispatch::Sent;
        }
        let may_pass =
            request.passes_waiting && self.may_pass_blocking() && !ctx.bug.is(Bug::PassingCommandWaits);
        let continues_listing = matches!(request.kind, Kind::Keys(_)) && request.first_sent_us.is_some();
        if self.is_ordered && self.blocking.is_some() && !may_pass && !continues_listing {
            return Dispatch::MustWait;
        }
        if request.may_have_large_reply && self.holds_back(id) {
            return Dispatch::MustWait;
        }
        if let Some(reply) = self.refusal(id) {
            let request = self.requests.get_mut(&id).expect("the request is pending");
            if self.is_ordered && reply.never_proposed() {
                self.shards.share_refusals(request.parts.iter().map(|part| part.shard));
            }
            request.ready = Some(reply);
            return Dispatch::Answered;
        }
        self.log_read_after_writes(id, ctx);
        let request = self.requests.get_mut(&id).expect("the request is pending");
        request.update_wait(now);
        if ctx.level_gate.known < FeatureLevel::NEWEST {
            match ctx.level_gate.check(&mut request.parts) {
                Verdict::Send => {}
                Verdict::Wait => {
                    request.unreachable_since_us.get_or_insert(now);
                    return Dispatch::MustWait;
                }
                Verdict::Refuse(reply) => {
                    request.ready = Some(reply);
                    return Dispatch::Answered;
                }
            }
        }
        let mut pending = request.parts.iter().filter(|part| part.is_pending());
        if !pending.all(|part| ctx.routes.check_reachable(part.shard, request.needs_session)) {
            request.unreachable_since_us.get_or_insert(now);
            return Dispatch::MustWait;
        }
        request.unreachable_since_us = None;
        let awaits_renewal = matches!(request.kind, Kind::ResumeClientSession(client) if ctx.resumed.contains_key(&(client.shard(), client)));
        let awaits_messages =
            request.is_lock_command && !self.delayed_messages.is_empty() && self.delayed_messages.end <= id;
        if awaits_renewal
            || awaits_messages
            || !self.may_follow_earlier_requests(&self.requests[&id], ctx)
            || !self.find_room(now, id, ctx)
        {
            return Dispatch::MustWait;
        }
        self.send(now, id, ctx);
        Dispatch::Sent
    }

    /// A command on a whole topic seldom waits. Until it does, it is a write like any other, which
    /// a lock may protect.
    fn may_pass_blocking(&self) -> bool {
        self.blocking.is_some_and(|blocking| {
            blocking.is_confirmed
                || !self.requests.get(&blocking.request).is_some_and(PendingRequest::is_on_whole_topic)
        })
    }

    fn holds_back(&self, id: u64) -> bool {
        let unanswered = || self.shards.iter().map(|(_, usage)| usage.reads + usage.writes).sum::<u32>();
        self.is_ordered && id <= self.held_back_upto && unanswered() >= HELD_BACK_READS_MAX
    }

    /// Counts a write in the window of its leader. Returns false if it must wait for a turn.
    fn find_room(&mut self, now: u64, id: u64, ctx: &mut Context) -> bool {
        let request = self.requests.get_mut(&id).expect("the request is pending");
        let Some(Part { shard, work: Work::Op(op), .. }) = request.parts.first() else {
            // RESET and SESSION CLOSE must follow the writes.
            return !self.awaits_turn;
        };
        // A library renews its leases on the connection that also carries its large values.
        let renews = matches!(op, Op::Renew(_) | Op::KeepAlive(_) | Op::Extend(_));
        if renews || !request.access.is_logged() || request.in_flight.is_some() {
            return true;
        }
        // The latency of a command that waits says nothing about the link.
        if self.awaits_turn || request.wait_us > 0 {
            return !self.awaits_turn;
        }
        let Some(to) = ctx.routes.get(*shard).leader else { return true };
        let bytes = request.parts.iter().map(|part| part.work.weight()).sum();
        let write = InFlight { to, bytes, sent_us: now };
        self.awaits_turn = !ctx.windows.try_send(self.number, write, self.in_flight_bytes);
        if !self.awaits_turn {
            (request.in_flight, self.in_flight_bytes) = (Some(write), self.in_flight_bytes + bytes);
        }
        !self.awaits_turn
    }

    pub(in crate::router) fn take_turn(&mut self, now: u64, ctx: &mut Context) {
        self.awaits_turn = false;
        self.dispatch(now, ctx);
    }

    /// Returns an error if a request must not be sent: because it does not fit its client session,
    /// or because an earlier request of the connection was refused.
    fn refusal(&self, id: u64) -> Option<Reply> {
        let request = &self.requests[&id];
        if let Some(client) = request.client {
            if !self.clients.contains(&client.client) {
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
            // A node of an earlier release could not load a snapshot after such a request.
            if client.seq == u64::MAX {
                let text = "the sequence number is too high; open a new client session, and begin with 1";
                return Some(Reply::error(Code::Err, text));
            }
            if client.seq.saturating_sub(client.lowest) >= CLIENT_WINDOW {
                let text = format!(
                    "{CLIENT_WINDOW} requests of this client session are unanswered; wait for replies"
                );
                return Some(Reply::error(Code::Busy, text));
            }
        }
        let behind = |part: &Part| self.shards.get(part.shard).is_some_and(|usage| id <= usage.refused_upto);
        if self.is_ordered && request.parts.iter().all(Part::is_pending) && request.parts.iter().any(behind) {
            let text =
                "an earlier command of this connection to the same shard was rejected; resend both in order";
            return Some(Reply::error(Code::TryAgain, text));
        }
        None
    }

    /// Returns true if the request can be sent although earlier requests of its connection are
    /// unanswered.
    fn may_follow_earlier_requests(&self, request: &PendingRequest, ctx: &Context) -> bool {
        let may_follow = |part: &Part| {
            if request.is_lock_command && self.waits_for_other_shards(part.shard, ctx) {
                return false;
            }
            let Some(usage) = self.shards.get(part.shard) else { return true };
            let others = match request.access.is_logged() {
                true => usage.reads,
                false if ctx.bug.is(Bug::ReadOvertakesWrites) => 0,
                false => usage.writes,
            };
            others == 0 && (usage.is_idle() || usage.term == ctx.routes.get(part.shard).term)
        };
        !self.is_ordered || request.parts.iter().filter(|part| part.is_pending()).all(may_follow)
    }

    /// If a read follows unanswered writes of its connection, it will be written to the log like a
    /// write. Without this, neither the read nor the writes after it could be sent before the
    /// replies to the earlier writes.
    fn log_read_after_writes(&mut self, id: u64, ctx: &Context) {
        let request = self.requests.get_mut(&id).expect("the request is pending");
        let follows_writes = |part: &Part| self.shards.get(part.shard).is_some_and(|usage| usage.writes > 0);
        let reads_keys = |part: &Part| matches!(&part.work, Work::Op(op) if op.reads_named_keys());
        if self.is_ordered
            && !request.access.is_logged()
            && !ctx.bug.is(Bug::ReadOvertakesWrites)
            && request.parts.iter().any(follows_writes)
            && request.parts.iter().all(|part| reads_keys(part) && !part.is_sent())
        {
            request.access = Access::LoggedRead;
        }
    }

    /// Returns true if a lock command for `shard` must wait, because requests that its connection
    /// sent earlier to other shards are unanswered.
    fn waits_for_other_shards(&self, shard: ShardId, ctx: &Context) -> bool {
        let is_busy = self.shards.iter().any(|(other, usage)| *other != shard && !usage.is_idle());
        is_busy && !ctx.bug.is(Bug::LockOrderIgnored)
    }

    /// Returns true if a Pub/Sub command can be executed now. On an ordered connection, all earlier
    /// commands must have taken effect. SUBSCRIBE and UNSUBSCRIBE also wait until the client has
    /// got all earlier replies. So their own reply follows at once, and no message overtakes it.
    fn may_execute_live(&self, id: u64, ctx: &Context) -> bool {
        let changes_subscriptions = matches!(
            self.requests[&id].kind,
            Kind::Live(LiveCommand::Subscribe(_) | LiveCommand::Unsubscribe(_))
        );
        let is_first = || self.requests.first_key_value().is_some_and(|(first, _)| *first == id);
        let all_idle = || {
            let is_idle = self.blocking.is_none()
                && self.delayed_messages.is_empty()
                && self.shards.iter().all(|(_, usage)| usage.is_idle());
            is_idle || ctx.bug.is(Bug::PublishOvertakesWrites)
        };
        !self.is_ordered || if changes_subscriptions { is_first() } else { all_idle() }
    }

    /// Called for a Pub/Sub command that must wait. Only PUBLISH lets later commands pass.
    fn delay_live(&mut self, id: u64) -> Dispatch {
        if self.blocking.is_some() || !matches!(self.requests[&id].kind, Kind::Live(LiveCommand::Publish(_)))
        {
            return Dispatch::MustWait;
        }
        self.delayed_messages.end = id + 1;
        Dispatch::Sent
    }

    /// Begins each delayed PUBLISH before which no request needs a shard any more.
    fn publish_delayed(&mut self, ctx: &mut Context) {
        while !self.delayed_messages.is_empty() {
            let (&id, request) =
                self.requests.range(self.delayed_messages.start..).next().expect("a PUBLISH is delayed");
            if request.parts.iter().any(Part::is_sent) || self.pending.contains(&id) {
                return;
            }
            self.delayed_messages.start = id + 1;
            if matches!(request.kind, Kind::Live(_)) {
                self.finish(id, ctx);
            }
        }
    }

    fn send(&mut self, now: u64, id: u64, ctx: &mut Context) {
        let request = self.requests.get_mut(&id).expect("the request is pending");
        request.first_sent_us.get_or_insert(now);
        let is_blocking = self.is_ordered && request.wait_us > 0;
        if is_blocking {
            self.blocking = Some(Blocking { request: id, is_confirmed: ctx.bug.is(Bug::WaitAssumed) });
        }
        let principal =
            if self.number == NODE_CONNECTION { Principal::Node(ctx.me) } else { Principal::Anonymous };
        let access = request.access;
        for part in request.parts.iter_mut().filter(|part| part.is_pending()) {
            let route = *ctx.routes.get(part.shard);
            let to = route.leader.expect("`check_reachable` has checked the leader");
            let usage = self.shards.get_or_insert(part.shard);
            if let Some(session) = route.session.filter(|_| request.needs_session) {
                usage.session = session;
            }
            usage.term = route.term;
            if !is_blocking {
                *usage.unanswered_mut(access.is_logged()) += 1;
            }
            usage.may_hold |= part.keeps_something();
            usage.may_fill |= matches!(part.work, Work::Op(Op::FillV(_)));
            usage.waiting_reads += u32::from(part.work.is_waiting_read());
            part.attempt += 1;
            part.waits = false;
            part.may_miss_outcome = !(route.has_local_replica && route.reports_outcomes);
            part.state = PartState::Sent(Sent { to, term: route.term, at_us: now });
            let cache =
                match part.work.cacheable_key().filter(|_| !access.is_logged() && !request.skips_cache) {
                    Some(_) => CacheClaim::Lease(ctx.cache.lease_claim(now, part.shard)),
                    None => match &*part.work.writes() {
                        [] => CacheClaim::None,
                        keys => {
                            ctx.cache.writing(self.number, keys);
                            ctx.cache
                                .give_up(part.shard, keys)
                                .map_or(CacheClaim::None, CacheClaim::ReleasedGrant)
                        }
                    },
                };
            let forwarded = ForwardedRequest {
                cache,
                request: id,
                attempt: part.attempt,
                client: request.client.filter(|_| access == Access::Write),
                principal: principal.clone(),
                is_logged: access == Access::LoggedRead,
                work: part.work.clone(),
            };
            let conn = ctx.conn_id(self.number, usage.session);
            ctx.output.forward(to, part.shard, route.term, conn, usage.rejection_epoch, forwarded);
        }
    }
}
