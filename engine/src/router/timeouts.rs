//! What happens to requests that get no response: because the leader is unknown or silent, or
//! because the link to its node has failed.

use alloc::borrow::ToOwned;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_protocol::id::{NodeId, ShardId, Term};
use quorate_protocol::reply::{Code, Reply};

use super::pending_request::{Kind, Part, PartState, PendingRequest, in_doubt, unanswered_read};
use super::{INTERNAL_CONNECTION, Router};
use crate::deque_map::{DequeMap, DequeSet};

/// If a request cannot be sent because its shard has no known leader, it is refused after this
/// time.
const NO_LEADER_US: u64 = 600_000;
/// If the leader has not replied to a request after this time, the router stops waiting for the
/// reply. Commands that may wait in the shard, such as LOCK WAIT, get their waiting time in
/// addition. On an ordered connection, the time begins again with each reply, because the leader
/// processes a long pipeline in order.
const NO_REPLY_US: u64 = 5_000_000;
/// When a shard has a new leader, the router still waits this long for responses of the former one.
/// After that, it sends the requests to the new leader. If a request could then take effect twice,
/// the client gets the error INDOUBT instead.
const FORMER_LEADER_US: u64 = 400_000;

/// What the router knows about a request when it stops waiting for the response.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// The request may have taken effect, or may still do so.
    Unknown,
    /// The request has no effect and never will.
    Void,
}

impl Router {
    /// Records that a link to a node is open. From now on, requests can be forwarded to this node.
    pub fn link_up(&mut self, now: u64, peer: NodeId) {
        self.link_down(now, peer);
        self.links.insert(peer);
        self.wake = true;
    }

    /// Records the loss of a link. Requests that were sent on it are sent again if they cannot take
    /// effect twice. All others get the error INDOUBT, because they may have taken effect.
    pub fn link_down(&mut self, now: u64, peer: NodeId) {
        self.links.remove(&peer);
        let replicas = self.replicas.clone();
        self.stop_awaiting(now, Outcome::Unknown, |_, part, to, _, _, _| {
            to == peer && !is_answered_locally(&replicas, part)
        });
    }

    /// Processes a tick: handles requests that have waited too long for a response or for a leader.
    pub fn tick(&mut self, now: u64) {
        self.cache.tick(now);
        let (routes, replicas) = (self.routes.clone(), self.replicas.clone());
        self.stop_awaiting(now, Outcome::Unknown, |request, part, _, term, at, replied_at| {
            let route = &routes[part.shard.slot()];
            let elsewhere =
                (route.leader.is_none() || route.term > term) && !is_answered_locally(&replicas, part);
            (elsewhere && now > route.since.max(at) + FORMER_LEADER_US)
                || now > at.max(replied_at) + request.wait_us + NO_REPLY_US
        });
        let busy: Vec<u64> = self.busy.iter().copied().collect();
        for counter in busy {
            self.refuse_pending(now, counter);
            let idle = self.connections.get_mut(&counter).filter(|conn| conn.requests.is_empty());
            let Some(conn) = idle else { continue };
            // Replaces the empty collections by new ones, because they would keep their memory. An
            // idle connection should use little memory.
            conn.requests = DequeMap::default();
            conn.pending = DequeSet::default();
            self.busy.remove(&counter);
        }
    }

    /// Sends requests again that were sent to a former leader and did not get into the log. The
    /// router knows this for certain when the local replica has applied an entry of a newer term.
    /// From then on, the log gets no more entries of the older term, and the replica has reported
    /// the outcomes of all requests in the entries that exist.
    pub(super) fn retry_overtaken(&mut self, now: u64) {
        let routes = self.routes.clone();
        self.stop_awaiting(now, Outcome::Void, |_, part, _, term, _, _| {
            !part.may_miss_outcome && !part.waits && term < routes[part.shard.slot()].applied
        });
    }

    /// Stops waiting for responses to those parts of requests that `is_over` selects. If a part
    /// cannot take effect twice, it becomes pending and is sent again. Otherwise the client gets
    /// the error INDOUBT.
    ///
    /// `is_over` gets the request and its part, the node, the term and the time of sending, and the
    /// time of the last reply (`Lane::replied_at`).
    fn stop_awaiting(
        &mut self,
        now: u64,
        outcome: Outcome,
        is_over: impl Fn(&PendingRequest, &Part, NodeId, Term, u64, u64) -> bool,
    ) {
        let busy: Vec<u64> = self.busy.iter().copied().collect();
        for counter in busy {
            let Some(conn) = self.connections.get_mut(&counter) else { continue };
            let mut changed = Vec::new();
            for (&id, request) in conn.requests.iter_mut() {
                let is_sent_again = outcome == Outcome::Void
                    || request.client.is_some()
                    || !request.is_logged()
                    || matches!(request.kind, Kind::Internal(_));
                let which: Vec<usize> = (0..request.parts.len())
                    .filter(|&at| match request.parts[at].state {
                        PartState::Sent { to, term, at: sent } => {
                            let part = &request.parts[at];
                            let replied_at = conn.lanes.get(part.shard).map_or(0, |lane| lane.replied_at);
                            is_over(request, part, to, term, sent, replied_at)
                        }
                        _ => false,
                    })
                    .collect();
                let lost_reply = || if request.read { unanswered_read() } else { in_doubt() };
                for &at in &which {
                    let part = &mut request.parts[at];
                    part.maybe_applied |= outcome == Outcome::Unknown;
                    part.state =
                        if is_sent_again { PartState::Pending } else { PartState::Done(lost_reply()) };
                    if conn.waiting != Some(id) {
                        let lane = conn.lanes.get_mut(part.shard).expect("a request was sent in the lane");
                        *if request.is_logged() { &mut lane.writes } else { &mut lane.reads } -= 1;
                    }
                }
                if !which.is_empty() {
                    changed.push(id);
                }
            }
            // First, all changed requests become pending. Only then requests are sent. Otherwise a
            // later request could be sent before an earlier one that is not yet pending again.
            for &id in &changed {
                self.settle_without_dispatch(counter, id);
            }
            if !changed.is_empty() {
                self.dispatch(now, counter);
            }
        }
    }

    /// Replies with an error to requests that could not be sent for too long, usually because their
    /// shard has no leader.
    fn refuse_pending(&mut self, now: u64, counter: u64) {
        if counter == INTERNAL_CONNECTION {
            return;
        }
        let Some(conn) = self.connections.get_mut(&counter) else { return };
        let is_late = |id: &&u64| {
            let since = conn.requests[*id].pending_since;
            since != 0 && now > since + NO_LEADER_US
        };
        let late: Vec<u64> = conn.pending.range(..).filter(is_late).copied().collect();
        for id in &late {
            let refusal = Reply::error(Code::ClusterDown, self.no_leader_text(*id, counter));
            let conn = self.connections.get_mut(&counter).expect("the connection exists");
            let request = conn.requests.get_mut(id).expect("the request is pending");
            for part in request.parts.iter_mut().filter(|part| part.is_pending()) {
                let in_doubt_now = part.maybe_applied && !request.read;
                part.state = PartState::Done(if in_doubt_now { in_doubt() } else { refusal.clone() });
                if conn.ordered {
                    conn.lanes.get_or_insert(part.shard).refused_upto = conn.last;
                }
            }
        }
        if !late.is_empty() {
            self.dispatch(now, counter);
        }
    }

    /// Returns the error text for a request that cannot be sent to any leader.
    fn no_leader_text(&self, id: u64, counter: u64) -> String {
        if let Some(refusal) = &self.refusal {
            return refusal.clone();
        }
        let pending = self.connections[&counter].requests[&id].parts.iter().find(|part| part.is_pending());
        match pending.map(|part| part.shard) {
            Some(ShardId(shard)) => {
                format!(
                    "shard {shard} has no leader with a majority; retry later, or check the nodes with STATUS"
                )
            }
            None => "no leader with a majority; retry later, or check the nodes with STATUS".to_owned(),
        }
    }
}

/// Returns true if the local replica will supply the reply even if the leader fails. This is so if
/// the request is already in the log and this node holds a replica of the shard.
fn is_answered_locally(replicas: &BTreeSet<ShardId>, part: &Part) -> bool {
    part.waits && replicas.contains(&part.shard)
}
