//! The router: sends client requests to the leaders of shards, and returns the replies in order.
//!
//! The router stores the unanswered requests of each connection. If no reply arrives, it either
//! sends the request again or replies with an error. It performs no I/O: the engine collects its
//! output with `take_forwards` and `take_effects`.
//! `connection.rs` and `order.rs` state the guarantees.

mod adopted_session;
mod arrived_pushes;
mod connected_clients;
mod connection;
mod connection_shards;
mod context;
mod granted_reply;
mod id_runs;
mod key_listing;
mod level_check;
mod order;
mod pending_request;
mod pushes;
mod routes;
mod split;
mod standstill;
mod sweep;
mod unseen_messages;
mod wait;
mod write_windows;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_protocol::id::{Boot, ClientId, ConnId, NodeId, SessionId, ShardId, Term};
use quorate_protocol::op::shard_of_topic;
use quorate_protocol::peer::{Answer, Forward, Response, WithdrawnRequest, Work};
use quorate_protocol::reply::Reply;

use crate::cache::client::CacheClient;
use crate::collections::shard_set::ShardSet;
use crate::deliberate_bugs::ActiveBug;
use crate::effect::{Effect, Effects, InputEnd, Request};
use crate::flow_control::WINDOW_BYTES_MIN;
use crate::timing::{FORMER_LEADER_US, Timing};
use arrived_pushes::ArrivedPushes;
use connected_clients::ConnectedClients;
pub(crate) use connected_clients::REPORTED_CLIENTS_MAX;
use connection::{Connection, NODE_CONNECTION};
use context::{Context, Output};
pub(crate) use level_check::{LevelCheck, MemberLevels};
use pending_request::PendingRequest;
pub use pending_request::{InternalRequest, LiveTask, Release, SnapshotTask};
use routes::Routes;
use standstill::Standstill;
use sweep::Sweep;
use unseen_messages::{UnseenMessages, nacks};
use write_windows::WriteWindows;

/// A tick checks a tenth of the client connections for time-outs, within these limits. So with up
/// to 10,000 waiting clients, a time-out is at most 200 ms late.
const CHECKED_PER_TICK_MIN: usize = 128;
const CHECKED_PER_TICK_MAX: usize = 1024;

const BULK_FRAME_BYTES: usize = 16 << 10;

/// The router of one node.
pub struct Router {
    ctx: Context,
    /// Boxed, because the nodes of the map are often half empty.
    connections: BTreeMap<u64, Box<Connection>>,
    /// Connections that may have unanswered requests. Only these are checked for time-outs.
    busy: BTreeSet<u64>,
    /// The connection with which the next tick continues these checks.
    next_checked: u64,
    checked_per_tick: usize,
    /// Connections whose pending requests may have waited for a reply that has just come.
    completed: Vec<u64>,
    /// Connections whose input has ended, and which may have begun to wait.
    half_closed: Vec<u64>,
    sweep: Sweep,
    /// The latest losses that clients were told about: the connection, and the token and name of a
    /// lock, or the id, topic and group of a job.
    reported_losses: BTreeSet<(u64, u64, Bytes, Option<Bytes>)>,
    arrived: ArrivedPushes,
    standstill: Standstill,
    unseen: UnseenMessages,
}

impl Router {
    #[must_use]
    pub fn new(me: NodeId, boot: Boot, shard_count: u16, bug: ActiveBug) -> Self {
        let mut cache = CacheClient::new(boot, shard_count);
        cache.set_bug(bug);
        let routes = Routes::new(me, shard_count);
        Self {
            ctx: Context {
                me,
                boot,
                shard_count,
                bug,
                routes,
                level_check: LevelCheck::OPEN,
                cache,
                resumed: BTreeMap::new(),
                clients: BTreeMap::new(),
                windows: WriteWindows::new(WINDOW_BYTES_MIN),
                bulk_received_us: BTreeMap::new(),
                timing: Timing::default(),
                output: Output::default(),
            },
            connections: [(NODE_CONNECTION, Box::new(Connection::new(NODE_CONNECTION, false, None)))].into(),
            busy: BTreeSet::new(),
            next_checked: 0,
            checked_per_tick: 0,
            completed: Vec::new(),
            half_closed: Vec::new(),
            sweep: Sweep::default(),
            reported_losses: BTreeSet::new(),
            arrived: ArrivedPushes::default(),
            standstill: Standstill::default(),
            unseen: UnseenMessages::default(),
        }
    }

    pub(crate) fn cache(&self) -> &CacheClient {
        &self.ctx.cache
    }

    pub(crate) fn cache_mut(&mut self) -> &mut CacheClient {
        &mut self.ctx.cache
    }

    pub(crate) fn set_level_check(&mut self, check: LevelCheck) {
        self.sweep.request_if(self.ctx.level_check != check);
        self.ctx.level_check = check;
    }

    /// Sets `Config::window_bytes`, before the first request.
    pub(crate) fn set_window_bytes(&mut self, min_bytes: usize) {
        self.ctx.windows = WriteWindows::new(min_bytes);
    }

    pub(crate) fn set_timing(&mut self, timing: Timing) {
        self.ctx.timing = timing;
        self.ctx.cache.set_timing(timing);
    }

    /// Notes that a frame of this size has arrived on the link to a leader.
    pub(crate) fn note_link_frame(&mut self, now: u64, from: NodeId, bytes: usize) {
        if bytes >= BULK_FRAME_BYTES {
            self.ctx.bulk_received_us.insert(from, now);
        }
    }

    /// Notes that this node holds a replica of a shard.
    pub fn hold_replica(&mut self, shard: ShardId) {
        self.ctx.routes.get_mut(shard).has_local_replica = true;
    }

    /// Notes that this node no longer holds a replica of a shard.
    pub fn drop_replica(&mut self, shard: ShardId) {
        self.skipped(shard);
        self.ctx.routes.get_mut(shard).has_local_replica = false;
    }

    /// Notes that the local replica of a shard has skipped a part of the log, because it has
    /// installed a snapshot or was removed. The replica does not learn the outcomes of the requests
    /// in this part. So even if it has reported no outcome of a request, the request may have taken
    /// effect.
    pub fn skipped(&mut self, shard: ShardId) {
        for conn in self.connections.values_mut() {
            conn.skipped(shard);
        }
    }

    /// Sets the leader of a shard; `None` if it is unknown. Does nothing if the router knows a
    /// newer term already.
    pub fn set_route(&mut self, now: u64, shard: ShardId, leader: Option<NodeId>, term: Term) {
        if self.ctx.routes.set_leader(now, shard, leader, term) {
            let leader = self.leader(shard);
            self.sweep.request_if(leader.is_some());
            self.ctx.cache.set_route(shard, leader, term);
        }
    }

    /// Notes how far the local replica of a shard has applied the log. `term` is the term of its
    /// last applied entry. `reports_outcomes` is true if the replica reports the outcomes of the
    /// entries that follow. The caller has already passed on the outcomes of all earlier entries.
    pub fn set_applied(&mut self, shard: ShardId, term: Term, reports_outcomes: bool) {
        let route = self.ctx.routes.get_mut(shard);
        self.sweep.request_if(term > route.applied_term);
        route.applied_term = term;
        route.reports_outcomes = reports_outcomes;
    }

    /// The leader of a shard, as far as this node knows.
    #[must_use]
    pub fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.ctx.routes.get(shard).leader
    }

    /// The longest time for which a router waits for the responses of a former leader.
    #[must_use]
    pub fn former_leader_wait_us(&self) -> u64 {
        self.ctx.timing.scale(FORMER_LEADER_US)
    }

    /// Notes that a link to a node is open. From now on, requests can be forwarded to this node.
    pub fn link_up(&mut self, now: u64, peer: NodeId) {
        self.link_down(now, peer);
        self.ctx.routes.link_up(peer);
        self.sweep.request();
    }

    /// Notes the loss of a link. Requests that were sent on it are sent again if they cannot take
    /// effect twice. All others get the error INDOUBT, because they may have taken effect.
    pub fn link_down(&mut self, now: u64, peer: NodeId) {
        self.ctx.routes.link_down(peer);
        for number in &self.busy {
            if let Some(conn) = self.connections.get_mut(number) {
                conn.link_down(now, peer, &mut self.ctx);
            }
        }
    }

    /// Returns the other nodes to which requests can be sent.
    pub fn linked_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.ctx.routes.linked().filter(|node| *node != self.ctx.me)
    }

    /// Notes that this node is no valid member of its cluster. From now on, its clients get an
    /// error with this text.
    pub fn refuse_all(&mut self, text: String) {
        self.ctx.routes.refuse_all(text);
    }

    /// Sets the node session in a shard. When the former session ended, the shard released the
    /// locks, messages and subscriptions of this node's connections. These connections are closed,
    /// so that their clients notice the loss. Returns the shards that must be notified of the
    /// closed connections, as `(shard, connection)`.
    pub fn set_session(&mut self, shard: ShardId, session: Option<SessionId>) -> Vec<(ShardId, ConnId)> {
        self.ctx.routes.set_session(shard, session);
        self.sweep.request();
        let has_lost =
            |conn: &Connection| conn.holding_session(shard).is_some_and(|held| Some(held) != session);
        let losers: Vec<u64> =
            self.connections.iter().filter(|(_, conn)| has_lost(conn)).map(|(&number, _)| number).collect();
        let mut to_notify = Vec::new();
        for conn in losers {
            let reason = "the node lost its session, and with it the locks of this connection; connect again";
            self.ctx.output.effects.push(Effect::Close { conn, reason: reason.into() });
            // Only the leader knows waiting reads, so they do not end with the session.
            let has_reads = self.connections.get(&conn).is_some_and(|it| it.may_wait_to_read(shard));
            self.withdraw_unanswered(conn);
            to_notify.extend(self.disconnected(conn).into_iter().filter(|(to, _)| *to != shard || has_reads));
        }
        to_notify
    }

    /// Notes why a shard gives this node no session. Until it has one, the requests that need it
    /// fail at the next tick, so that their clients turn to another node.
    pub(crate) fn refuse_session(&mut self, shard: ShardId, reason: String) {
        self.ctx.routes.refuse_session(shard, reason);
    }

    /// Returns the client sessions of a shard that are in use on a connection to this node. The
    /// node keeps them alive when it renews its own session.
    pub(crate) fn clients(&mut self, shard: ShardId) -> &mut ConnectedClients {
        self.ctx.clients(shard)
    }

    /// Returns the client sessions of a shard whose SESSION RESUME waits for a renewal.
    pub(crate) fn resumed_clients(&self, shard: ShardId) -> Vec<ClientId> {
        let of_shard = (shard, ClientId(0))..=(shard, ClientId(u64::MAX));
        self.ctx.resumed.range(of_shard).map(|((_, client), _)| *client).collect()
    }

    pub(crate) fn has_resumed_clients(&self) -> bool {
        !self.ctx.resumed.is_empty()
    }

    /// Lets the SESSION RESUME of these sessions continue.
    pub(crate) fn clients_renewed(&mut self, clients: &[ClientId]) {
        for client in clients {
            self.completed.extend(self.ctx.resumed.remove(&(client.shard(), *client)).unwrap_or_default());
        }
    }

    /// Adds a client connection. If it is `ordered`, the client gets the replies in the order of
    /// its requests. Its client sessions belong to `user`.
    pub fn connected(&mut self, conn_number: u64, ordered: bool, user: Option<String>) {
        let old = self.connections.insert(conn_number, Box::new(Connection::new(conn_number, ordered, user)));
        assert!(old.is_none(), "connection numbers are never reused");
    }

    /// Removes a closed connection. Returns the shards that may hold locks, messages or requests of
    /// this connection, as `(shard, connection)`. The caller must notify these shards, so that they
    /// release what the connection holds.
    pub fn disconnected(&mut self, conn_number: u64) -> Vec<(ShardId, ConnId)> {
        self.busy.remove(&conn_number);
        self.arrived.forget(conn_number);
        let Some(conn) = self.connections.remove(&conn_number) else { return Vec::new() };
        for client in conn.clients() {
            self.clients(client.shard()).replace(Some(client), None);
        }
        conn.close(&mut self.ctx)
    }

    /// Called before `disconnected`.
    pub(crate) fn withdraw_unanswered(&mut self, conn_number: u64) {
        if let Some(conn) = self.connections.get(&conn_number) {
            conn.withdraw_unanswered(&mut self.ctx);
        }
    }

    /// See `Input::InputEnded`.
    pub(crate) fn input_ended(&mut self, now: u64, conn_number: u64, end: InputEnd) {
        if let Some(conn) = self.connections.get_mut(&conn_number) {
            conn.input_ended(end, self.standstill.is_recent(now));
            self.half_closed.push(conn_number);
        }
    }

    /// Closes a connection that waits although its client may have gone, and returns its number.
    /// The caller must treat it as disconnected at once, so that it acquires nothing more.
    pub(crate) fn close_abandoned_wait(&mut self) -> Option<u64> {
        while let Some(number) = self.half_closed.pop() {
            if self.connections.get(&number).is_some_and(|conn| conn.is_waiting()) {
                self.ctx.output.effects.push(Effect::Close { conn: number, reason: String::new() });
                return Some(number);
            }
        }
        None
    }

    /// Returns true if a client had a reason to leave this node: it stood still, or is cut off.
    pub(crate) fn has_failed_client(&self, now: u64, conn_number: u64) -> bool {
        self.standstill.is_recent(now)
            || self.connections.get(&conn_number).is_some_and(|conn| conn.lacks_leader(&self.ctx))
    }

    /// Processes new requests of a client.
    pub fn requests(&mut self, now: u64, conn_number: u64, requests: Vec<Request>) {
        if let Some(conn) = self.connections.get_mut(&conn_number) {
            self.busy.insert(conn_number);
            conn.submit(now, requests, &mut self.ctx);
        }
    }

    /// Sends a request that the node makes for itself, for example to renew its session.
    pub fn request_internally(&mut self, now: u64, shard: ShardId, work: Work, request: InternalRequest) {
        self.submit_own(now, PendingRequest::internal(shard, work, request));
    }

    fn submit_own(&mut self, now: u64, request: PendingRequest) {
        let own = self.connections.get_mut(&NODE_CONNECTION).expect("the node's connection always exists");
        self.busy.insert(NODE_CONNECTION);
        own.submit_internal(now, request, &mut self.ctx);
    }

    /// Returns true if all requests that the node sent for itself are answered.
    #[must_use]
    pub fn has_no_internal_request(&self) -> bool {
        self.connections.get(&NODE_CONNECTION).is_none_or(|own| own.is_idle())
    }

    /// Returns true if a request comes from a connection of this node and has no reply yet.
    #[must_use]
    pub fn is_unanswered(&self, conn: ConnId, request: u64) -> bool {
        (conn.node, conn.boot()) == (self.ctx.me, self.ctx.boot)
            && self.connections.get(&conn.number()).is_some_and(|conn| conn.is_unanswered(request))
    }

    /// Processes the response of a shard, unless the request was sent before this node restarted.
    #[inline]
    pub fn answered(&mut self, now: u64, answer: Answer) {
        if answer.conn.boot() != self.ctx.boot {
            return;
        }
        let key = (answer.conn.number(), answer.request);
        let Some(conn) = self.connections.get_mut(&key.0) else {
            if let Response::Reply(reply) = &answer.response {
                let nacks = self.unseen.receive(key, reply);
                self.return_messages(now, answer.shard, nacks);
            }
            return;
        };
        let source = if self.standstill.is_recent(now) { conn.detached_source(key.1) } else { None };
        let earlier_effects = self.ctx.output.effects.len();
        conn.receive(now, answer, &mut self.ctx);
        if conn.has_input_ended() {
            self.half_closed.push(key.0);
        }
        let is_reply = |effect: &mut Effect| matches!(effect, Effect::Reply { request, reply: Reply::Array(_), .. } if *request == key.1);
        if let Some(source) = source
            && let Some(Effect::Reply { reply, .. }) =
                self.ctx.output.effects.extract_if(earlier_effects.., is_reply).next()
        {
            self.unseen.hold(now, key, source, reply);
        }
        if !self.ctx.output.cancels.is_empty() {
            self.send_cancels(now);
        }
    }

    fn release_held_replies(&mut self, now: u64) {
        for ((conn, request), source, reply) in self.unseen.tick(now) {
            if self.is_connected(conn) {
                self.ctx.output.effects.push(Effect::Reply { conn, request, reply });
            } else {
                self.return_messages(
                    now,
                    shard_of_topic(&source.topic, self.ctx.shard_count),
                    nacks(&source, &reply),
                );
            }
        }
    }

    fn return_messages(&mut self, now: u64, shard: ShardId, nacks: Vec<Work>) {
        for nack in nacks {
            self.submit_own(now, PendingRequest::cleanup(shard, nack));
        }
    }

    /// Called before `disconnected`, so that the messages that come too late are returned.
    pub(crate) fn await_unseen_messages(&mut self, now: u64, conn_number: u64) {
        let Some(conn) = self.connections.get(&conn_number) else { return };
        for (id, source) in conn.detached_sources() {
            self.unseen.await_reply(now, (conn_number, id), source);
        }
    }

    /// Sends the client the reply to a request that the engine has completed. Does nothing if the
    /// connection was closed in the meantime.
    pub fn complete(&mut self, conn_number: u64, request: u64, reply: Reply) {
        if let Some(conn) = self.connections.get_mut(&conn_number)
            && conn.complete(request, reply, &mut self.ctx)
            && self.completed.last() != Some(&conn_number)
        {
            self.completed.push(conn_number);
        }
    }

    /// Returns true if the connection with this number is open.
    #[must_use]
    pub fn is_connected(&self, conn: u64) -> bool {
        self.connections.contains_key(&conn)
    }

    /// Handles requests that have waited too long for a response or for a leader.
    pub fn tick(&mut self, now: u64) {
        self.ctx.cache.tick(now);
        self.standstill.tick(now);
        self.release_held_replies(now);
        let mut clients = self.busy.range(self.next_checked.max(NODE_CONNECTION + 1)..).copied();
        if self.next_checked == 0 {
            self.checked_per_tick =
                self.busy.len().div_ceil(10).clamp(CHECKED_PER_TICK_MIN, CHECKED_PER_TICK_MAX);
        }
        let checked: Vec<u64> = clients.by_ref().take(self.checked_per_tick).collect();
        self.next_checked = clients.next().unwrap_or(0);
        for number in [NODE_CONNECTION].into_iter().chain(checked) {
            let Some(conn) = self.connections.get_mut(&number) else { continue };
            conn.check_waits(&mut self.ctx);
            conn.time_out_sent(now, &mut self.ctx);
            conn.time_out_pending(now, &mut self.ctx);
            conn.repeat_cancels(now, &mut self.ctx);
            if conn.has_input_ended() {
                self.half_closed.push(number);
            }
            if conn.shrink_if_idle() {
                self.busy.remove(&number);
            }
        }
    }

    pub(crate) fn begin_turn(&mut self) {
        self.sweep.begin_turn();
    }

    pub(crate) fn has_deferred_work(&self) -> bool {
        self.sweep.is_unfinished()
    }

    /// Sends the pending requests that can be sent now, for example because their shard got a
    /// leader in this turn.
    pub fn end_turn(&mut self, now: u64) {
        while let Some(number) = self.sweep.visit(&self.busy) {
            if let Some(conn) = self.connections.get_mut(&number) {
                conn.retry_overtaken(now, &mut self.ctx);
                conn.dispatch(now, &mut self.ctx);
            }
        }
        for number in self.completed.drain(..) {
            if let Some(conn) = self.connections.get_mut(&number) {
                conn.dispatch(now, &mut self.ctx);
            }
        }
        self.send_cancels(now);
        while let Some(number) = self.ctx.windows.next_turn() {
            if let Some(conn) = self.connections.get_mut(&number) {
                conn.take_turn(now, &mut self.ctx);
            }
        }
    }

    /// Returns true if the router has requests for the shards, or for other parts of the engine.
    pub(crate) fn has_requests(&self) -> bool {
        let Output { forwards, withdrawals, internal_replies, live_tasks, .. } = &self.ctx.output;
        !(forwards.is_empty()
            && withdrawals.is_empty()
            && internal_replies.is_empty()
            && live_tasks.is_empty())
            || self.ctx.routes.wants_sessions()
            || self.has_resumed_clients()
    }

    fn send_cancels(&mut self, now: u64) {
        for (shard, work) in core::mem::take(&mut self.ctx.output.cancels) {
            self.submit_own(now, PendingRequest::cleanup(shard, work));
        }
    }

    /// Returns the requests that must be sent to the leaders of shards, and removes them here.
    pub fn take_forwards(&mut self) -> Vec<(NodeId, Forward)> {
        core::mem::take(&mut self.ctx.output.forwards)
    }

    /// Returns the requests that their shards must take back.
    pub(crate) fn take_withdrawals(&mut self) -> Vec<(ShardId, WithdrawnRequest)> {
        core::mem::take(&mut self.ctx.output.withdrawals)
    }

    /// Moves the router's new effects to `fx`.
    pub fn take_effects(&mut self, fx: &mut Effects) {
        fx.append(&mut self.ctx.output.effects);
    }

    /// Returns the answered requests that the node sent for itself, for example to renew its
    /// session. Each comes with the time when it was first sent, and with the reply.
    pub fn take_internal_replies(&mut self) -> Vec<(InternalRequest, u64, Reply)> {
        core::mem::take(&mut self.ctx.output.internal_replies)
    }

    /// Returns the SNAPSHOT and SNAPSHOT READ requests that the engine must complete now. Each
    /// comes with the numbers of its connection and request.
    pub fn take_snapshot_tasks(&mut self) -> Vec<(u64, u64, SnapshotTask)> {
        core::mem::take(&mut self.ctx.output.snapshot_tasks)
    }

    /// Returns the Pub/Sub commands that can be executed now, in order. Each comes with the numbers
    /// of its connection and request.
    pub fn take_live_tasks(&mut self) -> Vec<(u64, u64, LiveTask)> {
        core::mem::take(&mut self.ctx.output.live_tasks)
    }

    /// Returns the shards in which this node must open a session, because requests of its clients
    /// wait for one.
    pub(crate) fn take_wanted_sessions(&mut self) -> ShardSet {
        self.ctx.routes.take_wanted_sessions()
    }
}
