//! Recognizes the writes that would change nothing, so that a leader need not log them.
//!
//! Invariant: applying such a write gives the same reply, and leaves the digest as it is.

use quorate_protocol::op::Op;
use quorate_protocol::reply::Reply;

use super::State;
use super::outcome::Requester;

impl State {
    /// Returns the reply to a write that changes nothing at the shard time `now`. The last entry
    /// has the time `applied`. What has expired since then needs an entry, or the next leader could
    /// still see it.
    pub(crate) fn reply_if_unchanged(
        &self,
        requester: &Requester,
        op: &Op,
        (applied, now): (u64, u64),
    ) -> Option<Reply> {
        let is_due = |deadline: Option<u64>| deadline.is_some_and(|deadline| deadline <= now);
        let has_session = || {
            self.sessions.is_live(&requester.conn)
                && !is_due(self.in_shard_time(self.sessions.next_deadline()))
        };
        let is_nil = match op {
            Op::Lock(op) if op.wait == 0 => {
                !is_due(self.in_shard_time(self.locks.next_deadline()))
                    && has_session()
                    && self.locks.refuse(requester, op)
            }
            Op::Fetch(op) if op.block == 0 => {
                self.queues.has_nothing_for(op)
                    && !is_due(self.queues.view().next_deadline(self.keys.clock()))
                    && has_session()
            }
            _ => {
                return self
                    .keys
                    .reply_if_unchanged(op, now)
                    .filter(|_| !self.expires_between(op, applied, now));
            }
        };
        is_nil.then_some(Reply::Nil)
    }
}

#[cfg(test)]
mod tests;
