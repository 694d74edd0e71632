//! What a node can ask about a request that waits in its shard: whether it still waits, and that it
//! be taken back because its client has got an error.
//!
//! Invariant: a withdrawal takes only what no client can know of. A lock and a lease name the
//! request that got them. A lock forgets this when its owner asks for it again, and a stored reply
//! when the client repeats its request.

use quorate_protocol::peer::WithdrawnRequest;
use quorate_protocol::reply::Reply;

use super::State;
use super::outcome::{Ctx, Outcomes, Requester};

impl State {
    /// Returns true if a later log entry will reply to this request.
    pub(crate) fn is_waiting(&self, requester: &Requester) -> bool {
        if requester.client.is_some() {
            return self.dedup.latest_attempt(requester).is_some_and(|row| row.reply.is_none());
        }
        self.locks.is_waiting(requester)
            || self.queues.is_waiting(requester)
            || self.users.is_waiting(requester)
    }

    pub(super) fn withdraw(&mut self, ctx: &Ctx, withdrawn: &WithdrawnRequest, out: &mut Outcomes) -> Reply {
        let cancelled = &withdrawn.request;
        let requester =
            Requester { conn: cancelled.conn, request: cancelled.request, client: cancelled.client };
        if requester.client.is_some() && self.dedup.latest_attempt(&requester).is_none() {
            return Reply::OK;
        }
        let is_undone = match &withdrawn.lock {
            Some((name, owner)) => {
                self.locks.cancel(&self.for_leases(ctx), cancelled, out)
                    || self.locks.take_back(&self.for_leases(ctx), &requester, name, owner.as_ref(), out)
            }
            None => self.queues.cancel(ctx, cancelled, out) || self.queues.take_back(ctx, &requester, out),
        };
        // A repetition must be executed anew, because the stored reply is no longer true.
        if let Some(seq) = requester.client.filter(|_| is_undone) {
            self.dedup.forget(seq);
        }
        Reply::OK
    }
}
