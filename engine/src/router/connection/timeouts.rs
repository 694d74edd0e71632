//! What happens to requests that get no response: because the leader is unknown or silent, or
//! because the link to its node has failed.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_protocol::id::{NodeId, ShardId};
use quorate_protocol::reply::{Code, Reply};

use super::prefixes::align_parts;
use super::responses::PartStates;
use super::{Connection, NODE_CONNECTION};
use crate::collections::deque_map::DequeMap;
use crate::collections::shard_set::ShardSet;
use crate::deliberate_bugs::Bug;
use crate::router::context::Context;
use crate::router::id_runs::IdRuns;
use crate::router::pending_request::{
    Access, Kind, Part, PartState, PendingRequest, Sent, ShardWait, in_doubt, unanswered_read,
};
use crate::router::routes::Routes;
use crate::timing::FORMER_LEADER_US;

/// If a request cannot be sent because its shard has no known leader, it is refused after this
/// time.
const NO_LEADER_US: u64 = 600_000;
/// A waiting read outlasts an election. But after this time it is refused too, so that the client
/// of a node that is cut off can turn to another one.
const WAITING_READ_NO_LEADER_US: u64 = 10_000_000;
/// If the leader has not replied to a request after this time, the router stops waiting for the
/// reply. Commands that may wait in the shard, such as LOCK WAIT, get their waiting time in
/// addition. On an ordered connection, the time begins again with each reply, because the leader
/// processes a long pipeline in order.
const NO_REPLY_US: u64 = 5_000_000;
/// Each byte of a connection's unanswered writes adds this time.
const SLOW_BYTE_US: u64 = 1;
/// The time also begins again while large frames arrive from the leader, but only for so long.
const BEHIND_BULK_MAX_US: u64 = 60_000_000;

/// Why the router may stop waiting for responses.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    LinkDown(NodeId),
    Timeout,
    /// The local replica has applied an entry of a newer term. The log gets no more entries of the
    /// older term, and the replica has reported the outcomes of all that exist. So an unanswered
    /// request to the former leader has no effect, and never will.
    NewerTerm,
}

impl Cause {
    /// `reply_due_us` is the time by which a leader that still leads must have replied.
    fn concerns(self, now: u64, part: &Part, sent: Sent, ctx: &Context, reply_due_us: u64) -> bool {
        let route = ctx.routes.get(part.shard);
        // A waiting request is in the log, so it outlasts its leader.
        let needs_leader =
            part.wait.is_none() || (ctx.bug.is(Bug::WaitEndsWithLeader) && !route.has_local_replica);
        match self {
            Self::LinkDown(peer) => needs_leader && sent.to == peer,
            Self::Timeout => {
                let is_former_leader = route.leader.is_none() || route.term > sent.term;
                let mut wait_us = ctx.timing.scale(FORMER_LEADER_US);
                // After the election, only round trips matter. With a long election timeout, the
                // renewal of a session would come too late.
                if route.leader.is_some() {
                    wait_us = wait_us.min(ctx.timing.with_round_trips(FORMER_LEADER_US, 3));
                }
                let is_late = now > route.since_us.max(sent.at_us) + wait_us;
                let has_ended = part.wait == Some(ShardWait::Ended);
                (is_late && (has_ended || (needs_leader && is_former_leader))) || now > reply_due_us
            }
            Self::NewerTerm => {
                !part.may_miss_outcome && part.wait.is_none() && sent.term < route.applied_term
            }
        }
    }
}

impl Connection {
    pub(in crate::router) fn link_down(&mut self, now: u64, peer: NodeId, ctx: &mut Context) {
        self.doubt_waits(peer);
        self.stop_awaiting(now, Cause::LinkDown(peer), ctx);
    }

    pub(in crate::router) fn time_out_sent(&mut self, now: u64, ctx: &mut Context) {
        // A value that is on its way can be cached only if the lease still runs.
        for (shard, _) in self.order.shards.iter().filter(|(_, usage)| usage.reads > usage.waiting_reads) {
            ctx.cache.note_reads(now, &[*shard]);
        }
        self.stop_awaiting(now, Cause::Timeout, ctx);
    }

    /// Sends requests again that were sent to a former leader and did not get into the log.
    pub(in crate::router) fn retry_overtaken(&mut self, now: u64, ctx: &mut Context) {
        self.stop_awaiting(now, Cause::NewerTerm, ctx);
    }

    /// Stops waiting for responses to the parts that `cause` concerns. If a part cannot take effect
    /// twice, it is sent again. Otherwise the client gets the error INDOUBT.
    fn stop_awaiting(&mut self, now: u64, cause: Cause, ctx: &mut Context) {
        let (mut changed, mut read_again) = (Vec::new(), ShardSet::default());
        let no_reply_us =
            NO_REPLY_US + ctx.timing.extra_us() + self.window.in_flight_bytes() as u64 * SLOW_BYTE_US;
        for (&id, request) in self.requests.iter_mut() {
            let may_resend = cause == Cause::NewerTerm
                || request.client.is_some()
                || !request.access.is_logged()
                || matches!(&request.kind, Kind::Internal(internal) if internal.is_repeatable())
                || matches!(request.kind, Kind::Cleanup);
            let patience_us = request.wait_us.saturating_add(no_reply_us);
            let (is_ordered, is_blocking) = (self.order.is_ordered, self.order.is_blocking(id));
            for part in &mut request.parts {
                let PartState::Sent(sent) = part.state else { continue };
                let usage = self.order.shards.get_mut(part.shard).expect("a request was sent to the shard");
                let bulk_us = ctx.bulk_received_us.get(&sent.to).map_or(0, |at_us| *at_us);
                let progress_us = usage.replied_at_us.max(bulk_us.min(sent.at_us + BEHIND_BULK_MAX_US));
                // Each change of the leader can delay the end of a wait.
                let changed_us = if part.wait.is_some() { ctx.routes.get(part.shard).since_us } else { 0 };
                let reply_due_us = sent.at_us.max(progress_us).max(changed_us).saturating_add(patience_us);
                let is_ordered_read = is_ordered && request.access == Access::Read;
                let must_follow = is_ordered_read && read_again.contains(part.shard);
                if !must_follow && !cause.concerns(now, part, sent, ctx, reply_due_us) {
                    continue;
                }
                if is_ordered_read {
                    read_again.insert(part.shard);
                }
                part.maybe_applied |= cause != Cause::NewerTerm;
                // It was answered without a log entry. Now it could take effect, and out of order.
                let is_passed =
                    is_ordered && usage.is_passed(id, sent) && !ctx.bug.is(Bug::PassedWriteResent);
                part.state = match request.access {
                    Access::Write if is_passed => PartState::Done(in_doubt()),
                    _ if may_resend => PartState::Pending,
                    Access::Write => PartState::Done(in_doubt()),
                    Access::Read | Access::LoggedRead => PartState::Done(unanswered_read()),
                };
                if !is_blocking {
                    *usage.unanswered_mut(request.access.is_logged()) -= 1;
                }
                if let Some(write) = request.in_flight.take() {
                    self.window.forget(write, &mut ctx.windows);
                }
                changed.push(id);
            }
        }
        changed.dedup();
        // First, all changed requests become pending. Only then requests are sent. Otherwise a
        // later request could be sent before an earlier one that is not yet pending again.
        for &id in &changed {
            self.settle(id, PartStates::of(&self.requests[&id].parts), ctx);
        }
        if !changed.is_empty() {
            self.dispatch(now, ctx);
        }
    }

    /// Replies with an error to requests that could not be sent for too long, usually because their
    /// shard has no leader.
    pub(in crate::router) fn time_out_pending(&mut self, now: u64, ctx: &mut Context) {
        if self.number == NODE_CONNECTION {
            return;
        }
        let is_late = |id: &u64| refusal_time_us(&self.requests[id], ctx).is_some_and(|at| now > at);
        let late: Vec<u64> = self.pending.iter().filter(is_late).collect();
        for id in &late {
            let request = self.requests.get_mut(id).expect("the request is pending");
            let refusal = Reply::error(Code::ClusterDown, unreachable_text(request, &ctx.routes));
            let mut shards = Vec::new();
            for part in request.parts.iter_mut().filter(|part| part.is_pending()) {
                let is_in_doubt = part.maybe_applied && request.access == Access::Write;
                part.state = PartState::Done(if is_in_doubt { in_doubt() } else { refusal.clone() });
                shards.push(part.shard);
            }
            let is_blocking = self.order.is_blocking(*id);
            align_parts(request, &mut self.order.shards, is_blocking);
            for shard in shards {
                self.order.refuse_later(*id, request, shard, self.last_request);
            }
            if is_blocking && !request.parts.iter().any(Part::is_sent) {
                self.order.end_blocking(self.last_request);
            }
        }
        // A RESUME that waits for its renewal must notice when the shard loses its leader.
        let is_resume = |id| matches!(self.requests[&id].kind, Kind::ResumeClientSession(_));
        if !late.is_empty() || self.pending.iter().any(is_resume) {
            self.dispatch(now, ctx);
        }
    }

    /// If the connection is idle, frees the memory of its empty collections and returns true.
    pub(in crate::router) fn shrink_if_idle(&mut self) -> bool {
        if self.is_idle() {
            self.requests = DequeMap::default();
            self.pending = IdRuns::default();
        }
        self.is_idle()
    }
}

/// Returns the time after which a request that cannot be sent is refused.
fn refusal_time_us(request: &PendingRequest, ctx: &Context) -> Option<u64> {
    let no_leader_us = ctx.timing.scale(NO_LEADER_US);
    let since_us = request.unreachable_since_us?;
    if let Some(shard) = shard_without_session(request, &ctx.routes) {
        if ctx.routes.session_refusal(shard).is_some() {
            return Some(since_us);
        }
        // A ready node opens its other sessions on first use. That is a write, so it gets the time
        // of a write. Otherwise one slow sync would refuse the request in a healthy cluster.
        let is_ready = ctx.routes.refusal().is_none() && ctx.routes.get(ShardId::FIRST).session.is_some();
        if is_ready && !ctx.bug.is(Bug::FirstSessionRushed) {
            return Some(since_us + no_leader_us.max(NO_REPLY_US));
        }
    }
    Some(match request.wait_until_us.filter(|_| ctx.routes.refusal().is_none()) {
        Some(until_us) => (until_us.max(since_us) + no_leader_us).min(since_us + WAITING_READ_NO_LEADER_US),
        None => since_us + no_leader_us,
    })
}

/// Returns a shard that has a leader, but lacks the session of this node that the request needs.
fn shard_without_session(request: &PendingRequest, routes: &Routes) -> Option<ShardId> {
    let mut shards = request.pending_parts().map(|part| part.shard).filter(|_| request.needs_session);
    shards.find(|shard| routes.has_leader(*shard) && routes.get(*shard).session.is_none())
}

fn unreachable_text(request: &PendingRequest, routes: &Routes) -> String {
    let advice = "retry later, or check the nodes with STATUS";
    if let Some(reason) =
        shard_without_session(request, routes).and_then(|shard| routes.session_refusal(shard))
        && routes.refusal().is_none()
    {
        return format!("this node has no session, so use another one: {reason}");
    }
    // The parts for healthy shards may be pending too, if they wait for this one.
    let part = request.pending_parts().min_by_key(|part| routes.has_leader(part.shard));
    match (routes.refusal(), part) {
        (Some(refusal), _) => refusal.into(),
        (None, Some(part)) => format!("shard {} has no leader with a majority; {advice}", part.shard.0),
        (None, None) => format!("no leader with a majority; {advice}"),
    }
}
