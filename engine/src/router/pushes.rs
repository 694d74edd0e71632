//! Passes the messages that are not replies to clients.

use quorate_protocol::id::ConnId;
use quorate_protocol::op::{Group, Receipt};
use quorate_protocol::peer::Push;
use quorate_protocol::tracked_push::{NumberedPush, PushInDoubt, TrackedPush};

use super::Router;
use super::unseen_messages::nack;
use crate::collections::compact_bytes::compact_bytes;
use crate::deliberate_bugs::Bug;
use crate::effect::Effect;

/// The maximum number of entries in `Router::reported_losses`. At this limit the set is cleared.
/// Then a few clients may be told twice.
const REPORTED_LOSSES_MAX: usize = 16_384;

impl Router {
    /// Handles a message of a shard for a client.
    pub fn pushed(&mut self, now: u64, to: ConnId, push: TrackedPush) {
        let conn = to.number();
        if to.boot() != self.ctx.boot || !self.is_connected(conn) {
            return;
        }
        let push = match push {
            TrackedPush::InDoubt(doubt) => return self.return_if_lost(now, conn, doubt),
            TrackedPush::Numbered(NumberedPush { shard, unbroken_since, seq, push }) => {
                self.arrived.add(conn, shard, unbroken_since, seq);
                push
            }
            TrackedPush::Plain(push) => push,
        };
        if !self.repeats_loss(conn, &push) {
            self.ctx.output.effects.push(Effect::Push { conn, push });
        }
    }

    /// Delivers a message to the client with this connection number.
    pub fn push(&mut self, conn: u64, push: Push) {
        if self.is_connected(conn) {
            self.ctx.output.effects.push(Effect::Push { conn, push });
        }
    }

    /// If this NACK is lost too, the leader asks again after the length of a lease.
    fn return_if_lost(&mut self, now: u64, conn: u64, PushInDoubt { shard, seq, job }: PushInDoubt) {
        if self.arrived.is_lost(conn, shard, seq) || self.ctx.bug.is(Bug::ArrivedPushReturned) {
            let source = Group { topic: job.topic, group: Some(job.group) };
            let receipt = Receipt { id: job.id, attempt: Some(job.attempt) };
            self.return_messages(now, shard, [nack(&source, receipt)].into());
        }
    }

    /// The message that a lock or a job is lost usually comes twice: from the leader, and from the
    /// replica on this node. The client gets it once.
    fn repeats_loss(&mut self, conn: u64, push: &Push) -> bool {
        let (number, name, group) = match push {
            Push::Lost(lock) => (lock.token, &lock.name, None),
            Push::Removed(job) => (job.id, &job.topic, Some(&job.group)),
            _ => return false,
        };
        let (name, group) = (compact_bytes(name.clone()), group.cloned().map(compact_bytes));
        let is_new = self.reported_losses.insert((conn, number, name, group));
        if self.reported_losses.len() > REPORTED_LOSSES_MAX {
            self.reported_losses.clear();
        }
        !is_new
    }
}
