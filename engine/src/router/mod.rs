//! The router: sends client requests to the leaders of shards, and returns the replies in order.
//!
//! The router stores the unanswered requests of each connection. If no reply arrives, it either
//! sends the request again or replies with an error. It performs no I/O: the engine collects its
//! output with `take_forwards` and `take_effects`.
//!
//! Invariants for ordered connections (RESP and inline text):
//! - The commands of a connection to one shard take effect in order. For this, the router sends a
//!   write only when all earlier reads of the connection are answered. A read of keys that follows
//!   unanswered writes is written to the log like a write (`ForwardedRequest::is_logged`). Other
//!   reads wait for the replies to these writes. And the router sends nothing to a new leader while
//!   the former one has not answered all requests.
//! - If a command is refused, all later commands for the same shard that the client sent before it
//!   got the refusal are refused too. The router refuses those that it has not sent to the leader
//!   yet (`Lane::refused_upto`). The leader refuses those that are on their way (`Forward::run`).
//! - While a command waits in its shard (LOCK WAIT, FETCH BLOCK), the later commands of the
//!   connection are not sent. Exceptions are the commands with `Op::passes_waiting`, such as UNLOCK
//!   with a token: they take effect at once, but the client gets their replies after that of the
//!   waiting command. If a command such as SET stands before them, they are sent only when the
//!   shard has reported that the command really waits (`Response::Waits`).
//! - Lock commands and EXEC are sent only when every command that the connection sent earlier to
//!   another shard is answered.
//!
//! Invariants for all connections:
//! - A write is sent again only if it cannot take effect twice. Either it belongs to a client
//!   session, which prevents a second effect. Or the first attempt certainly has no effect, because
//!   the local replica has applied an entry of a newer term and has not found the write in the log
//!   before.
//! - A request such as LOCK WAIT is in the log while it waits. If the leader fails meanwhile, a
//!   node with a replica of the shard need not send the request again: its own replica reports the
//!   outcome when it applies the log.
//!
//! Subtlety: if a node is no longer leader, it answers requests that it has not proposed with
//! `Moved`. Such a request becomes pending again and is sent to the next leader. Pending requests
//! are sent in order, so no later request overtakes it.

mod connection_shards;
mod dispatch;
mod pending_request;
mod timeouts;

use alloc::borrow::ToOwned;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_protocol::cache::Grant;
use quorate_protocol::id::{Boot, ClientId, ConnId, NodeId, SessionId, ShardId, Term};
use quorate_protocol::op::{FencedSet, Op};
use quorate_protocol::peer::{Answer, Forward, Push, Response, Work};
use quorate_protocol::reply::Reply;

use crate::cache::client::{CacheClient, Fill};
use crate::compact_bytes::compact_bytes;
use crate::deliberate_bugs::ActiveBug;
use crate::deque_map::{DequeMap, DequeSet};
use crate::effect::{Effect, Effects, Request, RequestKind};
use crate::shard_set::ShardSet;
use connection_shards::{Lane, Lanes};
pub use pending_request::{InternalRequest, LiveTask, SnapshotTask};
use pending_request::{Kind, Part, PartState, PendingRequest, combine, in_doubt, session_over};

/// The connection number for requests that the node itself sends, for example to renew its session.
pub const INTERNAL_CONNECTION: u64 = 0;

/// The maximum number of entries in `Router::lost_locks`. At this limit the set is cleared. Then a
/// few clients may be told twice.
const LOST_LOCKS_MAX: usize = 16_384;

/// The leader of a shard, as far as this node knows.
#[derive(Debug, Clone, Copy, Default)]
struct Route {
    leader: Option<NodeId>,
    term: Term,
    /// The time at which leader or term last changed.
    since: u64,
    /// The newest term whose leader has answered a request with `Moved`, because it no longer
    /// leads. Later reports that name a leader of that term are ignored.
    moved: Term,
    /// The term of the last entry that the local replica applied.
    applied: Term,
    /// True if the local replica reports the outcomes of the entries that it applies. After a
    /// restart, it reports no outcomes until it has applied all entries that were already in the
    /// log.
    reports_outcomes: bool,
}

#[derive(Debug, Default)]
struct Connection {
    ordered: bool,
    requests: DequeMap<u64, PendingRequest>,
    /// The numbers of the requests that must still be sent, or sent again.
    pending: DequeSet<u64>,
    /// On an unordered connection, a client can demand that a request is sent only after the reply
    /// to an earlier one. For each such earlier request, this map contains the requests that wait
    /// for its reply.
    followers: BTreeMap<u64, Vec<u64>>,
    /// On an ordered connection: the unanswered command that may wait in its shard, such as LOCK
    /// WAIT. Most later commands must wait for its reply.
    waiting: Option<u64>,
    /// True if the shard has reported that the command `waiting` really waits, for example because
    /// another client holds the lock.
    waits_in_shard: bool,
    /// The newest request that had to wait for the reply to such a command. Of these requests, few
    /// that can have large replies are sent at a time (`HELD_BACK_READS_MAX`).
    held_back_upto: u64,
    /// The number of the newest request on this connection.
    last: u64,
    lanes: Lanes,
    /// The client sessions that this connection has opened or resumed. There is at most one for
    /// each shard.
    clients: Vec<ClientId>,
}

/// The router of one node.
pub struct Router {
    me: NodeId,
    boot: Boot,
    shards: u16,
    /// Connections are boxed because the methods remove a connection from the map while they change
    /// it, and insert it again. This way, only a pointer is moved.
    connections: BTreeMap<u64, Box<Connection>>,
    routes: Vec<Route>,
    /// If this node is no valid member of the cluster: the error text for all requests.
    refusal: Option<String>,
    /// Shards of which this node holds a replica.
    replicas: BTreeSet<ShardId>,
    /// Nodes to which requests can be sent, because the link to them is open.
    links: BTreeSet<NodeId>,
    /// Connections that may have unanswered requests. Only these are checked for time-outs.
    busy: BTreeSet<u64>,
    /// True if something has changed that may allow pending requests to be sent, for example
    /// because a shard has a new leader. The router then tries to send them at the end of the turn.
    wake: bool,
    /// True if a local replica has applied an entry of a newer term. Requests to the former leader
    /// that are not in the log can then be sent again.
    overtaken: bool,
    next_internal: u64,
    /// The node session in each shard; 0 without a session.
    sessions: Vec<SessionId>,
    /// Shards in which this node has no session, although requests of its clients need one.
    wanted_sessions: ShardSet,
    finished: Vec<(InternalRequest, u64, Reply)>,
    tasks: Vec<(u64, u64, SnapshotTask)>,
    live_tasks: Vec<(u64, u64, LiveTask)>,
    /// The latest lost locks that clients were told about, as (token, connection, name).
    lost_locks: BTreeSet<(u64, u64, Bytes)>,
    forwards: Vec<(NodeId, Forward)>,
    effects: Effects,
    /// The node's cache of keys.
    pub cache: CacheClient,
    bug: ActiveBug,
}

impl Router {
    /// Creates the router of a node. `shards` is the number of shards of the cluster.
    #[must_use]
    pub fn new(me: NodeId, boot: Boot, shards: u16, bug: ActiveBug) -> Self {
        let mut this = Self {
            me,
            boot,
            shards,
            connections: BTreeMap::new(),
            refusal: None,
            routes: alloc::vec![Route::default(); usize::from(shards)],
            replicas: BTreeSet::new(),
            links: [me].into(),
            busy: BTreeSet::new(),
            wake: false,
            overtaken: false,
            next_internal: 1,
            sessions: alloc::vec![SessionId(0); usize::from(shards)],
            wanted_sessions: ShardSet::default(),
            finished: Vec::new(),
            tasks: Vec::new(),
            live_tasks: Vec::new(),
            lost_locks: BTreeSet::new(),
            forwards: Vec::new(),
            effects: Effects::new(),
            cache: CacheClient::new(boot, shards),
            bug,
        };
        this.cache.set_bug(bug);
        this.connected(INTERNAL_CONNECTION, false);
        this
    }

    /// Records that this node holds a replica of a shard.
    pub fn hold_replica(&mut self, shard: ShardId) {
        self.replicas.insert(shard);
    }

    /// Records that this node no longer holds a replica of a shard.
    pub fn drop_replica(&mut self, shard: ShardId) {
        self.skipped(shard);
        self.replicas.remove(&shard);
    }

    /// Records that the local replica of a shard has skipped a part of the log, because it has
    /// installed a snapshot or was removed. The replica does not learn the outcomes of the requests
    /// in this part. So even if it has reported no outcome of a request, the request may have taken
    /// effect.
    pub fn skipped(&mut self, shard: ShardId) {
        let requests = self.connections.values_mut().flat_map(|conn| conn.requests.iter_mut());
        let parts = requests.flat_map(|(_, request)| &mut request.parts);
        parts
            .filter(|part| part.shard == shard)
            .for_each(|part| (part.waits, part.may_miss_outcome) = (false, true));
    }

    /// Returns the requests that must be sent to the leaders of shards, and removes them here.
    pub fn take_forwards(&mut self) -> Vec<(NodeId, Forward)> {
        core::mem::take(&mut self.forwards)
    }

    /// Moves the router's new effects to `fx`.
    pub fn take_effects(&mut self, fx: &mut Effects) {
        fx.append(&mut self.effects);
    }

    /// Returns true if all requests that the node sent for itself are answered.
    #[must_use]
    pub fn has_no_internal_request(&self) -> bool {
        self.connections.get(&INTERNAL_CONNECTION).is_none_or(|own| own.requests.is_empty())
    }

    /// Returns the answered requests that the node sent for itself, for example to renew its
    /// session. Each comes with the time when it was first sent, and with the reply.
    pub fn take_internal_replies(&mut self) -> Vec<(InternalRequest, u64, Reply)> {
        core::mem::take(&mut self.finished)
    }

    /// Returns the SNAPSHOT and SNAPSHOT READ requests that the engine must complete now. Each
    /// comes with the numbers of its connection and request.
    pub fn take_snapshot_tasks(&mut self) -> Vec<(u64, u64, SnapshotTask)> {
        core::mem::take(&mut self.tasks)
    }

    /// Returns the Pub/Sub commands that can be executed now, in order. Each comes with the numbers
    /// of its connection and request.
    pub fn take_live_tasks(&mut self) -> Vec<(u64, u64, LiveTask)> {
        core::mem::take(&mut self.live_tasks)
    }

    /// Returns the other nodes to which requests can be sent.
    pub fn linked_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.links.iter().copied().filter(|node| *node != self.me)
    }

    /// Returns the shards in which this node must open a session, because requests of its clients
    /// wait for one.
    pub(crate) fn take_wanted_sessions(&mut self) -> ShardSet {
        core::mem::take(&mut self.wanted_sessions)
    }

    /// Sends the client the reply to a request that the engine has completed. Does nothing if the
    /// connection was closed in the meantime.
    pub fn complete(&mut self, counter: u64, id: u64, reply: Reply) {
        let Some(mut conn) = self.connections.remove(&counter) else { return };
        if let Some(request) = conn.requests.get_mut(&id) {
            request.ready = Some(reply);
            self.finish(counter, &mut conn, id);
            // Other requests may have waited for this reply. They can be sent at the end of the
            // turn.
            self.wake = true;
        }
        self.connections.insert(counter, conn);
    }

    /// Returns the client sessions of a shard that are in use on a connection to this node. The
    /// node keeps them alive when it renews its own session.
    pub fn clients(&self, shard: ShardId) -> BTreeSet<ClientId> {
        let all = self.connections.values().flat_map(|conn| &conn.clients).copied();
        all.filter(|client| client.shard() == shard).collect()
    }

    /// Records that this node is no valid member of its cluster. From now on, its clients get an
    /// error with this text.
    pub fn refuse_all(&mut self, text: String) {
        self.refusal = Some(text);
    }

    /// Sets the node session in a shard. When the former session ended, the shard
    /// released the locks, messages and subscriptions of this node's connections. These connections
    /// are closed, so that their clients notice the loss. Returns the other shards that must be
    /// notified of the closed connections, as `(shard, connection)`.
    pub fn set_session(&mut self, shard: ShardId, session: Option<SessionId>) -> Vec<(ShardId, ConnId)> {
        let session = session.unwrap_or_default();
        self.sessions[shard.slot()] = session;
        self.wake = true;
        self.forget_closed(shard);
        let lost = |conn: &Connection| {
            conn.lanes.get(shard).is_some_and(|lane| lane.owns && lane.session != session)
        };
        let owners: Vec<u64> =
            self.connections.iter().filter(|(_, conn)| lost(conn)).map(|(&counter, _)| counter).collect();
        let mut to_notify = Vec::new();
        for conn in owners {
            let reason = "the node lost its session, and with it the locks of this connection; connect again";
            self.effects.push(Effect::Close { conn, reason: reason.to_owned() });
            to_notify.extend(self.disconnected(conn));
        }
        to_notify.retain(|(other, _)| *other != shard);
        to_notify
    }

    /// Removes the notices of closed connections that could not be sent to a shard yet. They are no
    /// longer needed: when the node session in the shard ended, the shard released everything that
    /// belonged to these connections.
    fn forget_closed(&mut self, shard: ShardId) {
        let own =
            self.connections.get_mut(&INTERNAL_CONNECTION).expect("the internal connection always exists");
        let closes = |id: &u64| matches!(own.requests[id].kind, Kind::Internal(InternalRequest::CloseConnection(of, ..)) if of == shard);
        let notices: Vec<u64> = own.pending.range(..).copied().filter(closes).collect();
        for id in &notices {
            own.requests.remove(id);
            own.pending.remove(id);
        }
    }

    /// Sets the leader of a shard; `None` if it is unknown. Does nothing if the router knows a
    /// newer term already.
    pub fn set_route(&mut self, now: u64, shard: ShardId, leader: Option<NodeId>, term: Term) {
        let route = &mut self.routes[shard.slot()];
        let leader = leader.filter(|_| term > route.moved);
        if term < route.term || (leader == route.leader && term == route.term) {
            return;
        }
        route.leader = leader;
        route.term = term;
        route.since = now;
        self.wake |= leader.is_some();
        self.cache.set_route(shard, leader, term);
    }

    /// Records how far the local replica of a shard has applied the log. `term` is the term of its
    /// last applied entry. `reports_outcomes` is true if the replica reports the outcomes of the
    /// entries that follow. The caller has already passed on the outcomes of all earlier entries.
    pub fn set_applied(&mut self, shard: ShardId, term: Term, reports_outcomes: bool) {
        let route = &mut self.routes[shard.slot()];
        self.overtaken |= term > route.applied;
        (route.applied, route.reports_outcomes) = (term, reports_outcomes);
    }

    /// The leader of a shard, as far as this node knows.
    #[must_use]
    pub fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.routes[shard.slot()].leader
    }

    /// Adds a client connection. If it is `ordered`, the client gets the replies in the order of
    /// its requests.
    pub fn connected(&mut self, counter: u64, ordered: bool) {
        let conn = Box::new(Connection { ordered, ..Connection::default() });
        let old = self.connections.insert(counter, conn);
        assert!(old.is_none(), "connection counters are never reused");
    }

    /// Removes a closed connection. Returns the shards that may hold locks, messages or requests of
    /// this connection, as `(shard, connection)`. The caller must notify these shards, so that they
    /// release what the connection holds.
    pub fn disconnected(&mut self, counter: u64) -> Vec<(ShardId, ConnId)> {
        self.busy.remove(&counter);
        let Some(conn) = self.connections.remove(&counter) else { return Vec::new() };
        let to_notify = conn.lanes.iter().filter(|(_, lane)| lane.owns || lane.fills || lane.run > 0);
        to_notify
            .map(|(shard, lane)| (*shard, ConnId::new(self.me, lane.session, self.boot, counter)))
            .collect()
    }

    /// Processes new requests of a client.
    pub fn requests(&mut self, now: u64, counter: u64, requests: Vec<Request>) {
        let Some(conn) = self.connections.get_mut(&counter) else { return };
        let mut new_ids = VecDeque::new();
        for request in requests {
            assert!(request.id > conn.last, "request numbers increase");
            let id = request.id;
            conn.last = id;
            conn.pending.insert(id);
            if let Some(after) = request.after.filter(|after| conn.requests.contains_key(after)) {
                conn.followers.entry(after).or_default().push(id);
            }
            let is_release = request.want == RequestKind::Release;
            let mut pending = PendingRequest::new(request, self.shards, &self.replicas);
            if is_release {
                let held = conn.lanes.iter().filter(|(_, lane)| lane.owns || lane.fills);
                let close = |(shard, lane): &(ShardId, Lane)| {
                    let conn = ConnId::new(self.me, lane.session, self.boot, counter);
                    Part::new(*shard, Work::CloseConn(conn))
                };
                pending.parts = held.map(close).collect();
                if pending.parts.is_empty() {
                    pending.ready = Some(Reply::OK);
                }
            }
            conn.requests.insert(id, pending);
            if !conn.ordered {
                new_ids.push_back(id);
            }
        }
        self.busy.insert(counter);
        self.dispatch_some(now, counter, new_ids);
    }

    /// Sends a request that the node makes for itself, for example to renew its session.
    pub fn request_internally(&mut self, now: u64, shard: ShardId, work: Work, request: InternalRequest) {
        let id = self.next_internal;
        self.next_internal += 1;
        let conn =
            self.connections.get_mut(&INTERNAL_CONNECTION).expect("the internal connection always exists");
        conn.last = id;
        conn.pending.insert(id);
        conn.requests.insert(id, PendingRequest::internal(shard, work, request));
        self.busy.insert(INTERNAL_CONNECTION);
        self.dispatch_some(now, INTERNAL_CONNECTION, [id].into());
    }

    /// Returns true if a request comes from a connection of this node and has no reply yet.
    #[must_use]
    pub fn is_unanswered(&self, conn: ConnId, request: u64) -> bool {
        (conn.node, conn.boot()) == (self.me, self.boot)
            && self.connections.get(&conn.number()).is_some_and(|conn| conn.requests.contains_key(&request))
    }

    /// Processes the response of a shard to a request that this node has sent.
    pub fn answered(&mut self, now: u64, answer: Answer) {
        if answer.conn.boot() != self.boot {
            // The request was sent before this node restarted. Its connection no longer exists, so
            // the response is ignored.
            return;
        }
        let counter = answer.conn.number();
        let Some(conn) = self.connections.get_mut(&counter) else { return };
        let Some(request) = conn.requests.get_mut(&answer.request) else { return };
        let of_shard = |part: &&mut Part| part.shard == answer.shard;
        let Some(part) = request.parts.iter_mut().find(of_shard) else { return };
        let PartState::Sent { term, at, .. } = part.state else { return };
        let refused = match &answer.response {
            Response::Waits => {
                // A waiting GETV FILL is not in the log.
                part.waits = !part.work.is_read();
                if conn.waiting == Some(answer.request) {
                    conn.waits_in_shard = true;
                    self.dispatch(now, counter);
                }
                return;
            }
            Response::Moved => true,
            Response::Reply(reply) => reply.never_proposed(),
        };
        let was_refused =
            refused || matches!(&answer.response, Response::Reply(reply) if reply.rejected_before_log());
        if was_refused && answer.sending != part.sending {
            return;
        }
        if let Some(grant) = answer.grant {
            fill(&mut self.cache, now, part, at, grant, &answer.response);
        }
        part.state = match answer.response {
            Response::Reply(_) if was_refused && part.maybe_applied && !request.read => {
                PartState::Done(in_doubt())
            }
            Response::Reply(reply) => PartState::Done(reply),
            Response::Waits => unreachable!("`Waits` was handled above"),
            Response::Moved => {
                let route = &mut self.routes[answer.shard.slot()];
                route.moved = route.moved.max(term);
                if route.term == term {
                    route.leader = None;
                    route.since = now;
                }
                PartState::Pending
            }
        };
        let moved = part.is_pending();
        let lane = conn.lanes.get_mut(answer.shard).expect("a request was sent in the lane");
        if conn.ordered && conn.waiting.is_none() {
            lane.replied_at = now;
        }
        if conn.waiting != Some(answer.request) {
            *if request.is_logged() { &mut lane.writes } else { &mut lane.reads } -= 1;
        }
        if refused && !moved {
            // After a refusal, the leader refuses all further requests of the connection until
            // `run`, the number of refusals, is higher. It does so on unordered connections too, so
            // `run` must rise here for both kinds.
            lane.run += 1;
            if conn.ordered {
                lane.refused_upto = conn.last;
            }
        }
        self.settle(now, counter, answer.request);
    }

    /// Called when a part of a request (the part for one shard) was answered or must be sent again.
    /// If all parts are answered, completes the request, and sends the requests that waited for its
    /// reply.
    fn settle(&mut self, now: u64, counter: u64, id: u64) {
        let unblocked = self.settle_without_dispatch(counter, id);
        if self.connections.get(&counter).is_some_and(|conn| !conn.pending.is_empty()) {
            self.dispatch_some(now, counter, [id].into_iter().chain(unblocked).collect());
        }
    }

    /// Like `settle`, handles a part of a request that was answered or must be sent again, but
    /// sends no requests. If the request is complete, returns the requests that waited for its
    /// reply.
    fn settle_without_dispatch(&mut self, counter: u64, id: u64) -> Vec<u64> {
        let Some(mut conn) = self.connections.remove(&counter) else { return Vec::new() };
        let parts = &conn.requests[&id].parts;
        let (sent, pending) = (parts.iter().any(Part::is_sent), parts.iter().any(Part::is_pending));
        if pending {
            // One part must be sent again. The whole request becomes pending now, although other
            // parts are still unanswered. So no later request is sent before it.
            conn.pending.insert(id);
        }
        let mut unblocked = Vec::new();
        if !sent {
            if conn.waiting.take_if(|waiting| *waiting == id).is_some() {
                conn.held_back_upto = conn.last;
            }
            if !pending {
                self.finish(counter, &mut conn, id);
                unblocked = conn.followers.remove(&id).unwrap_or_default();
            }
        }
        self.connections.insert(counter, conn);
        unblocked
    }

    /// Creates the reply to a request whose parts are all answered. On an ordered connection, the
    /// client gets it only after the replies to all earlier requests.
    fn finish(&mut self, counter: u64, conn: &mut Connection, id: u64) {
        let request = conn.requests.get_mut(&id).expect("the request exists until it is finished");
        if let Some(task) = request.task() {
            return self.tasks.push((counter, id, task));
        }
        let kind = core::mem::replace(&mut request.kind, Kind::Plain);
        let reply = match (request.ready.take(), &kind) {
            (Some(reply), _) => reply,
            (None, Kind::Live(command)) => {
                return self.live_tasks.push((counter, id, LiveTask::Command(command.clone())));
            }
            (None, _) => combine(&mut request.parts, request.read, &request.gather),
        };
        let reply = match kind {
            Kind::Plain | Kind::Snapshot | Kind::ReadSnapshot(_) | Kind::Live(_) => reply,
            Kind::Exec(messages) => match reply {
                Reply::Array(replies) => {
                    return self.live_tasks.push((counter, id, LiveTask::Committed(replies, messages)));
                }
                refusal => refusal,
            },
            Kind::ResumeClientSession => adopt_client(conn, reply),
            Kind::OpenClientSession => match adopt_client(conn, reply) {
                id @ Reply::Int(_) => Reply::Array([id, Reply::int(self.shards.into())].into()),
                refusal => refusal,
            },
            Kind::Internal(internal) => {
                let at = conn.requests.remove(&id).map_or(0, |request| request.first_sent);
                return self.finished.push((internal, at, reply));
            }
        };
        if conn.ordered {
            conn.requests.get_mut(&id).expect("the request exists until it is finished").ready = Some(reply);
            self.send_ready_replies(counter, conn);
        } else {
            conn.requests.remove(&id);
            self.effects.push(Effect::Reply { conn: counter, request: id, reply });
        }
    }

    fn send_ready_replies(&mut self, counter: u64, conn: &mut Connection) {
        while let Some((&request, first)) = conn.requests.first_key_value() {
            if first.ready.is_none() || conn.pending.first() == Some(&request) {
                break;
            }
            let reply =
                conn.requests.remove(&request).and_then(|first| first.ready).expect("the reply exists");
            self.effects.push(Effect::Reply { conn: counter, request, reply });
        }
    }

    /// Delivers a message of a shard to a client.
    ///
    /// The message that a lock is lost usually comes twice: from the leader, and from the replica
    /// on this node. The client gets it once.
    pub fn pushed(&mut self, to: ConnId, push: Push) {
        if to.boot() != self.boot {
            return;
        }
        if let Push::Lost(lock) = &push {
            if !self.lost_locks.insert((lock.token, to.number(), compact_bytes(lock.name.clone()))) {
                return;
            }
            if self.lost_locks.len() > LOST_LOCKS_MAX {
                self.lost_locks.clear();
            }
        }
        self.push(to.number(), push);
    }

    /// Delivers a message to the client with this connection number.
    pub fn push(&mut self, conn: u64, push: Push) {
        if self.connections.contains_key(&conn) {
            self.effects.push(Effect::Push { conn, push });
        }
    }

    /// Sends the pending requests that can be sent now, for example because their shard got a
    /// leader in this turn.
    pub fn end_turn(&mut self, now: u64) {
        if core::mem::take(&mut self.overtaken) {
            self.retry_overtaken(now);
        }
        if core::mem::take(&mut self.wake) {
            let busy: Vec<u64> = self.busy.iter().copied().collect();
            for counter in busy {
                self.dispatch(now, counter);
            }
        }
    }
}

/// Processes the reply to a request that opens or resumes a client session, and returns the reply
/// for the client. If it contains the ID of a session, attaches this session to the connection, in
/// place of the connection's former client session in the same shard.
fn adopt_client(conn: &mut Connection, reply: Reply) -> Reply {
    match reply {
        Reply::Nil => session_over(),
        Reply::Int(id) => {
            if let Ok(id) = u64::try_from(id).map(ClientId) {
                conn.clients.retain(|other| other.shard() != id.shard());
                conn.clients.push(id);
            }
            reply
        }
        _ => reply,
    }
}

/// Stores the value of a key in the cache of this node. The leader has allowed this with the reply
/// (`grant`).
fn fill(cache: &mut CacheClient, now: u64, part: &Part, asked: u64, grant: Grant, response: &Response) {
    let (Work::Op(op), Response::Reply(reply)) = (&part.work, response) else { return };
    let (key, value, written) = match (op, reply) {
        (Op::Get(key), Reply::Bulk(value)) => (key, Some(value.clone()), false),
        (Op::Get(key), Reply::Nil) => (key, None, false),
        (Op::Set(set) | Op::FencedSet(FencedSet { set, .. }), Reply::Status(_)) => {
            // The version is 0 if the write set an expiry time in the past. The key then does not
            // exist.
            (&set.key, (grant.version > 0).then(|| set.value.clone()), true)
        }
        (Op::Incr(incr), Reply::Int(n)) => (&incr.key, Some(Bytes::from(format!("{n}"))), true),
        _ => return,
    };
    let (key, value) = (compact_bytes(key.clone()), value.map(compact_bytes));
    cache.fill(now, Fill { key, value, grant, asked, written });
}
