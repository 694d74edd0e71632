//! Admission: the leader of a shard accepts requests, or rejects them if too many are in progress.
//! The requests of a connection stay in order.

use alloc::format;
use quorate_protocol::id::{ConnId, NodeId};
use quorate_protocol::limits::IN_FLIGHT_BYTES_MAX;
use quorate_protocol::op::Op;
use quorate_protocol::peer::{Forward, ForwardedRequest, Response, Work};
use quorate_protocol::reply::{Code, Reply};

use super::invalidation::Job;
use super::{Read, Shard};
use crate::deliberate_bugs::Bug;
use crate::state::command_batch::Logged;
use crate::state::outcome::Requester;

/// The number and the size of the requests in progress are limited. Returns how far this request
/// may exceed these limits, in quarters of a limit. Ordinary commands may not exceed them. Commands
/// that release locks or settle messages may, because they reduce the load. Requests of nodes, such
/// as session renewals, may exceed them even further, because a node whose session ends loses its
/// locks.
fn reserve_of(work: &Work) -> usize {
    match work {
        Work::Op(Op::Unlock(_) | Op::Renew(_) | Op::KeepAlive(_)) => 1,
        Work::Op(Op::Ack(_) | Op::Nack(_) | Op::Extend(_)) => 1,
        Work::Op(_) | Work::OpenClient => 0,
        _ => 2,
    }
}

fn with_reserve(max: usize, quarters: usize) -> usize {
    max + max / 4 * quarters
}

impl Shard {
    /// Accepts requests of a connection if this node leads in the term that `forward` names.
    /// Otherwise answers `Moved`, and the node that forwarded the requests sends them to the
    /// present leader.
    pub(crate) fn accept(&mut self, now: u64, forward: Forward) {
        let Forward { term, conn, run, asks, .. } = forward;
        for ask in asks {
            if self.clock.is_none() || self.term != term {
                self.reject(conn, ask.request, ask.sending, Response::Moved);
            } else {
                self.accept_one(now, conn, run, ask);
            }
        }
    }

    fn accept_one(&mut self, now: u64, conn: ConnId, run: u64, ask: ForwardedRequest) {
        let asker = Requester { conn, request: ask.request, client: ask.client };
        let is_read = ask.work.is_read() && !ask.is_logged;
        if let Err(reply) = self.check(&asker, run, &ask.work) {
            self.refused.insert((conn.node, conn.counter), run);
            self.counters.refused_busy += u64::from(reply.failure().is_some_and(|f| f.code == Code::Busy));
            return self.reject(conn, ask.request, ask.sending, Response::Reply(reply));
        }
        if let Some(gone) = ask.work.ended_conn() {
            self.refused.remove(&(gone.node, gone.counter));
            self.close_fills(now, (gone.node, gone.counter));
        }
        // The notice that a connection has closed must take effect after all requests of that
        // connection. So the notice waits in the queue of the closed connection, not in that of the
        // connection on which the notice arrived.
        let whose = match ask.work.ended_conn() {
            Some(gone) if !self.config.bug.is(Bug::CloseOvertakesRequests) => gone,
            _ => conn,
        };
        let ForwardedRequest { sending, line, principal, work, .. } = ask;
        let job = if is_read {
            Job::Read(Read { asker, sending, line, work })
        } else {
            Job::Write { sending, logged: Logged { asker, principal, work }, gave_up: line }
        };
        self.enqueue(now, (whose.node, whose.counter), job);
    }

    /// Returns an error if the leader must reject a request: because too many requests are in
    /// progress, because an earlier request of the same connection was rejected, or because the
    /// disks are full.
    fn check(&self, asker: &Requester, run: u64, work: &Work) -> Result<(), Reply> {
        let refused = self.refused.get(&(asker.conn.node, asker.conn.counter));
        if refused.is_some_and(|&refused| run <= refused) && !self.config.bug.is(Bug::AppliedAfterRejection) {
            let text =
                "an earlier command of this connection to the same shard was rejected; resend both in order";
            return Err(Reply::error(Code::TryAgain, text));
        }
        let commands = self.proposals.len() + self.reads.len() + self.invalidations.waiting();
        let bytes = self.proposals.bytes() + self.invalidations.waiting_bytes();
        let reserve = reserve_of(work);
        if commands >= with_reserve(self.config.in_flight_max, reserve)
            || bytes >= with_reserve(IN_FLIGHT_BYTES_MAX, reserve)
        {
            let text = format!("shard {} has too many commands in flight; retry later", self.id.0);
            return Err(Reply::error(Code::Busy, text));
        }
        self.check_disk_space(work)
    }

    /// Called when the link from a node is down, and when there is a new one. Forgets which
    /// requests of the node's connections were rejected, and removes their GETV FILL requests.
    pub(crate) fn forget_node(&mut self, now: u64, node: NodeId) {
        self.refused.retain(|(of, _), _| *of != node);
        self.close_fills_of(now, node);
        self.may_have_lost_pushes = true;
    }
}
