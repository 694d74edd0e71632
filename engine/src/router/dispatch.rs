//! Sends pending requests to the leaders of their shards, and decides which requests must wait for
//! earlier ones.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;

use quorate_protocol::id::{ConnId, NodeId, ShardId, Term};
use quorate_protocol::limits::CLIENT_WINDOW;
use quorate_protocol::live_messages::LiveCommand;
use quorate_protocol::op::Op;
use quorate_protocol::peer::{Forward, ForwardedRequest, Principal, Work};
use quorate_protocol::reply::{Code, Reply};

use super::pending_request::{Kind, Part, PartState, PendingRequest};
use super::{Connection, INTERNAL_CONNECTION, Router};
use crate::deliberate_bugs::Bug;

/// Many requests can wait behind a command such as LOCK WAIT. When it is answered, a request that
/// can have a large reply is sent only while fewer than this number of requests are unanswered.
/// Otherwise the replies could need gigabytes at once.
const HELD_BACK_READS_MAX: u32 = 2;

/// The result of an attempt to send a request.
enum Attempt {
    Sent,
    Answered,
    MustWait,
}

impl Router {
    /// Sends the requests `ids` if they can be sent now, and then the requests that waited for
    /// their replies. On an ordered connection, tries all pending requests instead, in order.
    pub(super) fn dispatch_some(&mut self, now: u64, counter: u64, mut ids: VecDeque<u64>) {
        if self.connections.get(&counter).is_none_or(|conn| conn.ordered) {
            return self.dispatch(now, counter);
        }
        let Some(mut conn) = self.connections.remove(&counter) else { return };
        while let Some(id) = ids.pop_front() {
            if !conn.pending.contains(&id) {
                continue;
            }
            ids.extend(self.advance(now, counter, &mut conn, id).unwrap_or_default());
        }
        self.connections.insert(counter, conn);
    }

    /// Sends those pending requests of a connection that can be sent now.
    pub(super) fn dispatch(&mut self, now: u64, counter: u64) {
        let Some(mut conn) = self.connections.remove(&counter) else { return };
        let mut next = conn.pending.first().copied();
        // While a command waits in its shard (for example, LOCK WAIT), only later requests with
        // `passes_waiting` may be sent.
        let mut only_passing_requests = false;
        // True if an earlier command that a lock may protect, such as SET, is not sent yet. UNLOCK
        // with a token may overtake such a command only after the shard has reported that the
        // command `waiting` really waits.
        let mut has_unsent_data_command = false;
        while let Some(id) = next {
            let may_pass =
                conn.requests[&id].passes_waiting && (!has_unsent_data_command || conn.waits_in_shard);
            let may_try = may_pass || !only_passing_requests;
            // `advance` may return requests that waited for the reply to this one. They have higher
            // numbers, so this loop reaches them later and need not handle them here.
            if !may_try || self.advance(now, counter, &mut conn, id).is_none() {
                if may_try && conn.ordered {
                    if only_passing_requests || conn.waiting.is_none() {
                        break;
                    }
                    only_passing_requests = true;
                }
                let request = &conn.requests[&id];
                has_unsent_data_command |= !request.passes_waiting && !request.is_lock();
            }
            next = conn.pending.range(id + 1..).next().copied();
        }
        self.connections.insert(counter, conn);
    }

    /// Tries to send a pending request to its shards, or to answer it if its reply is known.
    /// Returns `None` if the request must still wait. If it was answered, returns the requests that
    /// waited for its reply. If it was only sent, returns an empty list.
    fn advance(&mut self, now: u64, counter: u64, conn: &mut Connection, id: u64) -> Option<Vec<u64>> {
        let attempt = self.try_send(now, counter, conn, id);
        if matches!(attempt, Attempt::MustWait) {
            return None;
        }
        conn.pending.remove(&id);
        if matches!(attempt, Attempt::Sent) {
            return Some(Vec::new());
        }
        self.finish(counter, conn, id);
        Some(conn.followers.remove(&id).unwrap_or_default())
    }

    fn try_send(&mut self, now: u64, counter: u64, conn: &mut Connection, id: u64) -> Attempt {
        let request = &conn.requests[&id];
        if request.after.is_some_and(|after| conn.requests.contains_key(&after)) {
            return Attempt::MustWait;
        }
        if matches!(request.kind, Kind::Live(_)) && !self.may_execute_live(conn, id) {
            return Attempt::MustWait;
        }
        let is_done = |part: &Part| matches!(part.state, PartState::Done(_));
        if request.ready.is_some() || request.parts.iter().all(is_done) {
            return Attempt::Answered;
        }
        if !request.parts.iter().any(Part::is_pending) {
            // All parts were sent already, and some are still unanswered. So there is nothing to
            // send.
            return Attempt::Sent;
        }
        let may_pass = request.passes_waiting && !self.bug.is(Bug::PassingCommandWaits);
        if conn.ordered && conn.waiting.is_some() && !may_pass {
            return Attempt::MustWait;
        }
        let unanswered = || conn.lanes.iter().map(|(_, lane)| lane.reads + lane.writes).sum::<u32>();
        if conn.ordered
            && id <= conn.held_back_upto
            && request.may_have_large_reply
            && unanswered() >= HELD_BACK_READS_MAX
        {
            return Attempt::MustWait;
        }
        if let Some(reply) = refusal(conn, id) {
            conn.requests.get_mut(&id).expect("the request is pending").ready = Some(reply);
            return Attempt::Answered;
        }
        self.log_read_after_writes(conn, id);
        let can_reach_shards = self.can_reach_shards(&conn.requests[&id]);
        let request = conn.requests.get_mut(&id).expect("the request is pending");
        if can_reach_shards {
            request.pending_since = 0;
        } else if request.pending_since == 0 {
            request.pending_since = now;
        }
        if !can_reach_shards || !self.may_follow_earlier_requests(conn, &conn.requests[&id]) {
            return Attempt::MustWait;
        }
        self.send(now, counter, conn, id);
        Attempt::Sent
    }

    /// Returns true if this node knows the leaders of all shards that the request concerns, has a
    /// connection to them, and has the necessary sessions. A node that was removed from the cluster
    /// sends nothing: the others are about to close their connections, so the outcome would be
    /// unknown.
    fn can_reach_shards(&mut self, request: &PendingRequest) -> bool {
        if self.refusal.is_some() {
            return false;
        }
        for part in request.parts.iter().filter(|part| part.is_pending()) {
            if !self.routes[part.shard.slot()].leader.is_some_and(|leader| self.links.contains(&leader)) {
                return false;
            }
            if request.needs_session && self.sessions[part.shard.slot()].0 == 0 {
                self.wanted_sessions.insert(part.shard);
                return false;
            }
        }
        true
    }

    /// Returns true if the request can be sent although earlier requests of its connection are
    /// unanswered.
    fn may_follow_earlier_requests(&self, conn: &Connection, request: &PendingRequest) -> bool {
        let may_follow = |part: &Part| {
            if request.is_lock_command && self.waits_for_other_shards(conn, part.shard) {
                return false;
            }
            let Some(lane) = conn.lanes.get(part.shard) else { return true };
            let others = match request.is_logged() {
                true => lane.reads,
                false if self.bug.is(Bug::ReadOvertakesWrites) => 0,
                false => lane.writes,
            };
            others == 0 && (lane.is_idle() || lane.term == self.routes[part.shard.slot()].term)
        };
        !conn.ordered || request.parts.iter().filter(|part| part.is_pending()).all(may_follow)
    }

    /// If a read follows unanswered writes of its connection, it will be written to the log like a
    /// write. Without this, neither the read nor the writes after it could be sent before the
    /// replies to the earlier writes.
    fn log_read_after_writes(&self, conn: &mut Connection, id: u64) {
        let Connection { requests, lanes, ordered, .. } = conn;
        let request = requests.get_mut(&id).expect("the request is pending");
        let follows_writes = |part: &Part| lanes.get(part.shard).is_some_and(|lane| lane.writes > 0);
        let reads_keys = |part: &Part| matches!(&part.work, Work::Op(op) if op.reads_named_keys());
        if *ordered
            && !request.is_logged()
            && !self.bug.is(Bug::ReadOvertakesWrites)
            && request.parts.iter().any(follows_writes)
            && request.parts.iter().all(|part| reads_keys(part) && !part.is_sent())
        {
            request.is_logged_read = true;
        }
    }

    /// Returns true if a lock command for `shard` must wait, because requests that its connection
    /// sent earlier to other shards are unanswered.
    fn waits_for_other_shards(&self, conn: &Connection, shard: ShardId) -> bool {
        let is_busy = conn.lanes.iter().any(|(other, lane)| *other != shard && !lane.is_idle());
        is_busy && !self.bug.is(Bug::LockOrderIgnored)
    }

    /// Returns true if a Pub/Sub command can be executed now. On an ordered connection, all earlier
    /// commands must have taken effect. SUBSCRIBE and UNSUBSCRIBE also wait until the client has
    /// got all earlier replies. So their own reply follows at once, and no message overtakes it.
    fn may_execute_live(&self, conn: &Connection, id: u64) -> bool {
        let changes_subscriptions = matches!(
            conn.requests[&id].kind,
            Kind::Live(LiveCommand::Subscribe(_) | LiveCommand::Unsubscribe(_))
        );
        let is_first = || conn.requests.first_key_value().is_some_and(|(first, _)| *first == id);
        let all_idle = || {
            let is_idle = conn.waiting.is_none() && conn.lanes.iter().all(|(_, lane)| lane.is_idle());
            is_idle || self.bug.is(Bug::PublishOvertakesWrites)
        };
        !conn.ordered || if changes_subscriptions { is_first() } else { all_idle() }
    }

    fn send(&mut self, now: u64, counter: u64, conn: &mut Connection, id: u64) {
        let Connection { requests, lanes, ordered, .. } = conn;
        let request = requests.get_mut(&id).expect("the request is pending");
        request.pending_since = 0;
        if request.first_sent == 0 {
            request.first_sent = now;
        }
        let waits = *ordered && request.wait_us > 0;
        if waits {
            (conn.waiting, conn.waits_in_shard) = (Some(id), false);
        }
        let principal =
            if counter == INTERNAL_CONNECTION { Principal::Node(self.me) } else { Principal::Anonymous };
        let is_logged = request.is_logged();
        for part in request.parts.iter_mut().filter(|part| part.is_pending()) {
            let route = self.routes[part.shard.slot()];
            let to = route.leader.expect("`can_reach_shards` has checked the leader");
            let lane = lanes.get_or_insert(part.shard);
            if request.needs_session {
                lane.session = self.sessions[part.shard.slot()];
            }
            let from = ConnId::new(self.me, lane.session, self.boot, counter);
            lane.term = route.term;
            if !waits {
                *if is_logged { &mut lane.writes } else { &mut lane.reads } += 1;
            }
            lane.owns |= part.keeps_something();
            lane.fills |= matches!(part.work, Work::Op(Op::FillV(_)));
            part.sending += 1;
            part.waits = false;
            part.may_miss_outcome = !(self.replicas.contains(&part.shard) && route.reports_outcomes);
            part.state = PartState::Sent { to, term: route.term, at: now };
            let line = match part.work.line().filter(|_| !is_logged) {
                Some(_) => self.cache.wish(now, part.shard),
                None if part.work.writes().is_empty() => 0,
                None => {
                    self.cache.writing(counter, &part.work.writes());
                    self.cache.give_up(part.shard, &part.work.writes())
                }
            };
            let forwarded = ForwardedRequest {
                line,
                request: id,
                sending: part.sending,
                client: request.client.filter(|_| !request.read),
                principal: principal.clone(),
                is_logged: request.is_logged_read,
                work: part.work.clone(),
            };
            push_request(&mut self.forwards, to, part.shard, route.term, from, lane.run, forwarded);
        }
    }
}

/// Returns an error if a request must not be sent: because it does not fit its client session, or
/// because an earlier request of the connection was refused. Returns `None` if it may be sent.
fn refusal(conn: &Connection, id: u64) -> Option<Reply> {
    let request = &conn.requests[&id];
    if let Some(client) = request.client {
        if !conn.clients.contains(&client.client) {
            let text =
                "this client session is not open on this connection; send SESSION RESUME with its ID first";
            return Some(Reply::error(Code::InDoubt, text));
        }
        let home = client.client.shard();
        if let Some(part) = request.parts.iter().find(|part| part.shard != home) {
            let text = format!(
                "this client session belongs to shard {}, the request to shard {}; open a client session there",
                home.0, part.shard.0
            );
            return Some(Reply::error(Code::CrossSlot, text));
        }
        if client.seq.saturating_sub(client.lowest) >= CLIENT_WINDOW {
            let text =
                format!("{CLIENT_WINDOW} requests of this client session are unanswered; wait for replies");
            return Some(Reply::error(Code::Busy, text));
        }
    }
    let behind = |part: &Part| conn.lanes.get(part.shard).is_some_and(|lane| id <= lane.refused_upto);
    if conn.ordered && request.parts.iter().all(Part::is_pending) && request.parts.iter().any(behind) {
        let text =
            "an earlier command of this connection to the same shard was rejected; resend both in order";
        return Some(Reply::error(Code::TryAgain, text));
    }
    None
}

/// Adds a request to the output. Requests of one connection to the same leader leave together in
/// one `Forward`. But if the connection got a refusal between two requests, they have a different
/// `run` (the number of refusals) and leave separately.
fn push_request(
    forwards: &mut Vec<(NodeId, Forward)>,
    to: NodeId,
    shard: ShardId,
    term: Term,
    conn: ConnId,
    run: u64,
    forwarded: ForwardedRequest,
) {
    if let Some((last_to, last)) = forwards.last_mut()
        && (*last_to, last.shard, last.term, last.conn, last.run) == (to, shard, term, conn, run)
    {
        last.asks.push(forwarded);
        return;
    }
    forwards.push((to, Forward { shard, term, conn, run, asks: [forwarded].into() }));
}
