//! Requests that the client no longer wants: it has sent CANCEL, or has left the connection.
//!
//! Invariants:
//! - A cancelled request is never sent again. If it cannot have taken effect, it gets nil here.
//! - A request of a client session may have taken effect on an earlier connection. So
//!   `Work::Cancel` is sent under its sequence number. This returns the stored reply, or stores nil
//!   and so keeps a late attempt from taking effect.
//! - Only the shard answers a request that was sent. The node repeats `Work::Cancel` until then,
//!   because it may be refused or overtake the request.

use quorate_protocol::id::ShardId;
use quorate_protocol::op::Op;
use quorate_protocol::peer::{CancelledRequest, Work};
use quorate_protocol::reply::Reply;

use super::prefixes::ends_wait;
use super::{Connection, Presence};
use crate::deliberate_bugs::Bug;
use crate::effect::{Effect, InputEnd};
use crate::router::context::Context;
use crate::router::pending_request::{Access, Part, PartState};
use crate::router::wait::WaitReason;

const REPEAT_US: u64 = 1_000_000;

impl Connection {
    /// Applies CANCEL. The caller then tries to send the request, if it is pending.
    pub(super) fn cancel(&mut self, now: u64, id: u64, ctx: &mut Context) {
        let Some(request) = self.requests.get_mut(&id) else { return };
        if request.parts.first().is_some_and(|part| part.work.op().is_some_and(Op::is_cancellable))
            && !self.cancelled.contains_key(&id)
        {
            request.after = None;
            self.cancelled.insert(id, now);
            self.send_cancel(now, id, ctx);
        }
    }

    /// Asks the shard to end the wait of a request, if it is cancelled and was sent.
    pub(super) fn send_cancel(&mut self, now: u64, id: u64, ctx: &mut Context) {
        let request = self.requests.get(&id).filter(|it| it.wait_us > 0 && self.cancelled.contains_key(&id));
        // The reply of one shard ends the wait in all others (`prefixes.rs`).
        let can_cancel = |part: &&Part| part.is_sent() && ctx.routes.has_leader(part.shard);
        if let Some(&Part { shard, .. }) = request.and_then(|request| request.parts.iter().find(can_cancel)) {
            self.cancelled.insert(id, now + ctx.timing.scale(REPEAT_US));
            let work = self.cancel_work(id, shard, ctx);
            ctx.output.cancels.push((shard, work));
        }
    }

    pub(in crate::router) fn repeat_cancels(&mut self, now: u64, ctx: &mut Context) {
        let mut next = 0;
        while let Some((&id, _)) = self.cancelled.range(next..).find(|(_, at_us)| now >= **at_us) {
            self.send_cancel(now, id, ctx);
            next = id + 1;
        }
    }

    fn cancel_work(&self, id: u64, shard: ShardId, ctx: &Context) -> Work {
        let request = &self.requests[&id];
        let session = self.order.shards.get(shard).map(|usage| usage.session).unwrap_or_default();
        let client = request.client.filter(|_| request.access == Access::Write);
        let request = if ctx.bug.is(Bug::CancelMissesRequest) { id + 1 } else { id };
        Work::Cancel(CancelledRequest { conn: ctx.conn_id(self.number, session), request, client })
    }

    /// Called before a request is sent. If it is cancelled, replaces it by its reply or by
    /// `Work::Cancel`.
    #[inline]
    pub(super) fn withdraw_if_cancelled(&mut self, id: u64, ctx: &Context) {
        if !self.cancelled.contains_key(&id) {
            return;
        }
        let work = self.cancel_work(id, self.requests[&id].parts[0].shard, ctx);
        let request = self.requests.get_mut(&id).expect("the request is pending");
        for part in request.parts.iter_mut().filter(|part| part.is_pending() && !ends_wait(part)) {
            if request.client.is_some() && request.access == Access::Write {
                part.work = work.clone().into();
            } else {
                part.state = PartState::Done(Reply::Nil);
            }
        }
    }

    /// A client that has closed its side may still read, as `nc -N` does. But if a library has done
    /// so during a standstill of this node, then it has turned to another node.
    pub(in crate::router) fn input_ended(&mut self, end: InputEnd, has_stood_still: bool) {
        self.has_input_ended = true;
        let has_left = end == InputEnd::Reset || (has_stood_still && !self.order.is_ordered);
        if has_left && self.presence == Presence::Present {
            self.presence = Presence::Left;
        }
    }

    pub(in crate::router) fn has_input_ended(&self) -> bool {
        self.has_input_ended
    }

    /// Returns true if the next reply depends on a lock, a message or a change that does not exist.
    pub(in crate::router) fn is_waiting(&self) -> bool {
        self.requests.first_key_value().is_some_and(|(id, request)| {
            self.order.is_confirmed_wait(*id)
                && request.parts.iter().any(|part| part.work.op().is_some_and(Op::is_cancellable))
        })
    }

    /// Closes the connection if a request would acquire something for a client
    /// that has left. A refusal would let the requests behind a LOCK run without the lock.
    pub(super) fn close_if_abandoned(&mut self, id: u64, ctx: &mut Context) -> Result<(), WaitReason> {
        if self.presence == Presence::Present || !self.requests[&id].parts.iter().any(Part::keeps_something) {
            return Ok(());
        }
        if core::mem::replace(&mut self.presence, Presence::Closing) == Presence::Left {
            let reason =
                "the client ended this connection before its LOCK, FETCH or SUB could run; connect again";
            ctx.output.effects.push(Effect::Close { conn: self.number, reason: reason.into() });
        }
        Err(WaitReason::ClientLeft)
    }
}
