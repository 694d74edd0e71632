//! Requests that wait in the log of their shard, such as LOCK WAIT and FETCH BLOCK.
//!
//! Each leader replies to such a request when its wait ends. But if the leader or a link has
//! changed, the reply may be lost. Unless its own replica reports the outcome, the node then asks
//! the present leader whether the request still waits (`ForwardedRequest::WAIT_CHECK`).
//!
//! ```text
//!             new leader, or               the node has              no
//!             the link ends                a leader
//!  Confirmed ──────────────▶ Unconfirmed ─────────────▶ Checking ────────▶ Ended
//!      ▲                                                   │ yes
//!      └───────────────────────────────────────────────────┘
//! ```
//!
//! Invariants:
//! - While a wait is `Confirmed`, its reply comes from the local replica, or on the link to
//!   `Sent::to`, or the node learns of a new leader.
//! - If the client of a waiting LOCK or FETCH gets an error although the request may be in the log,
//!   the request is withdrawn. Otherwise it would keep a lock or a job of which no client knows.

use alloc::format;
use quorate_protocol::cache::CacheClaim;
use quorate_protocol::id::{NodeId, ShardId};
use quorate_protocol::op::Op;
use quorate_protocol::peer::{
    CancelledRequest, ForwardedRequest, Principal, Response, WithdrawnRequest, Work,
};
use quorate_protocol::reply::{Code, Reply};

use super::Connection;
use crate::deliberate_bugs::Bug;
use crate::router::context::Context;
use crate::router::pending_request::{Part, PartState, Sent, ShardWait, in_doubt};

impl Connection {
    /// Asks the leaders about the waits whose replies may have been lost.
    pub(in crate::router) fn check_waits(&mut self, ctx: &mut Context) {
        if ctx.bug.is(Bug::WaitsNeverChecked) || ctx.bug.is(Bug::WaitEndsWithLeader) {
            return;
        }
        for (&id, request) in self.requests.iter_mut() {
            for part in request.parts.iter_mut().filter(|part| part.may_miss_outcome) {
                let (PartState::Sent(sent), Some(wait)) = (&mut part.state, part.wait) else { continue };
                let route = ctx.routes.get(part.shard);
                let (Some(leader), term) = (route.leader, route.term) else { continue };
                let is_due = match wait {
                    ShardWait::Confirmed | ShardWait::Checking => (sent.to, sent.term) != (leader, term),
                    ShardWait::Unconfirmed => true,
                    ShardWait::Ended => false,
                };
                if !is_due || !ctx.routes.has_leader(part.shard) {
                    continue;
                }
                *sent = Sent { to: leader, term, ..*sent };
                part.wait = Some(ShardWait::Checking);
                part.attempt += 1;
                let usage = self.order.shards.get(part.shard).expect("a request was sent to the shard");
                let conn = ctx.conn_id(self.number, usage.session);
                ctx.output.forward(leader, part.shard, term, conn, usage.rejection_epoch).push(
                    ForwardedRequest {
                        request: id | ForwardedRequest::WAIT_CHECK,
                        attempt: part.attempt,
                        client: request.client,
                        principal: Principal::Anonymous,
                        is_logged: false,
                        cache: CacheClaim::None,
                        work: Work::SeeIndex.into(),
                    },
                );
            }
        }
    }

    pub(super) fn receive_check(
        &mut self,
        now: u64,
        (id, shard, attempt): (u64, ShardId, u32),
        response: &Response,
        ctx: &mut Context,
    ) {
        let Some((part, sent)) = self.sent_part(id, shard) else { return };
        if part.wait != Some(ShardWait::Checking) || (attempt > 0 && attempt != part.attempt) {
            return;
        }
        part.wait = Some(match response {
            Response::Reply(reply) if *reply == Reply::OK => ShardWait::Confirmed,
            Response::Moved => {
                ctx.routes.end_term(now, shard, sent.term);
                ShardWait::Unconfirmed
            }
            _ => {
                part.state = PartState::Sent(Sent { at_us: now, ..sent });
                ShardWait::Ended
            }
        });
    }

    /// Notes that replies from a node may have been lost.
    pub(super) fn doubt_waits(&mut self, peer: NodeId) {
        for part in self.requests.iter_mut().flat_map(|(_, request)| &mut request.parts) {
            if matches!(part.state, PartState::Sent(sent) if sent.to == peer) {
                part.doubt_wait();
            }
        }
    }

    /// Withdraws a request whose client gets an error, if it may wait in its shard. Returns the
    /// error for the client.
    pub(super) fn withdraw_failed(&self, id: u64, error: Reply, ctx: &mut Context) -> Reply {
        let [part] = &self.requests[&id].parts[..] else { return error };
        let is_withdrawn = part.maybe_applied && self.withdraw(id, part, ctx);
        if !is_withdrawn || error != in_doubt() {
            return error;
        }
        let advice = match part.work.op() {
            Some(Op::Lock(_)) => "repeat the LOCK, even if LOCKINFO or KEEPALIVE shows the lock",
            _ => "repeat the FETCH",
        };
        let text = format!(
            "the leader did not reply; the command may or may not take effect, and the node withdraws it; {advice}"
        );
        Reply::error(Code::InDoubt, text)
    }

    /// Called when the connection ends, which releases only what it owns. A request of a client
    /// session goes on, because its client repeats it on another connection.
    pub(in crate::router) fn withdraw_unanswered(&self, ctx: &mut Context) {
        for (&id, request) in self.requests.range(..).filter(|(_, request)| request.client.is_none()) {
            let [part] = &request.parts[..] else { continue };
            let outlasts_connection = match part.work.op() {
                Some(Op::Lock(op)) => op.owner.is_some(),
                Some(Op::Fetch(op)) => op.detached,
                _ => false,
            };
            if outlasts_connection && part.is_sent() {
                self.withdraw(id, part, ctx);
            }
        }
    }

    /// Returns false if the request is not one that waits.
    fn withdraw(&self, id: u64, part: &Part, ctx: &mut Context) -> bool {
        let lock = match part.work.op() {
            _ if ctx.bug.is(Bug::FailedWaitKept) => return false,
            Some(Op::Lock(op)) if op.wait > 0 => Some((op.name.clone(), op.owner.clone())),
            Some(Op::Fetch(op)) if op.block > 0 => None,
            _ => return false,
        };
        let usage = self.order.shards.get(part.shard).expect("a request was sent to the shard");
        let conn = ctx.conn_id(self.number, usage.session);
        let request = CancelledRequest { conn, request: id, client: self.requests[&id].client };
        ctx.output.withdrawals.push((part.shard, WithdrawnRequest { request, lock }));
        true
    }
}
