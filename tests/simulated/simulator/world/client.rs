//! Simulated clients: they connect to nodes, send requests, lose their connections and connect
//! again.
//!
//! There are two kinds of clients:
//! - An ordered client (RESP) sends many requests before it reads the replies. When its connection
//!   ends, the outcome of its pending requests stays unknown.
//! - A session client (binary protocol) opens a client session in one shard, and numbers its
//!   requests to that shard. After a disconnect, it repeats the requests that have no reply,
//!   through any node. Its requests to other shards do not use the session, so they are not
//!   repeated.
//!
//! `workload/` chooses the requests.
//!
//! Invariant: from a reply, a client concludes only what the protocol guarantees. For example, the
//! reply `-INDOUBT` leaves the outcome of an operation unknown (`history::Outcome`).

use std::collections::{BTreeMap, BTreeSet};

use quorate_engine::effect::{Input, Request, RequestKind};
use quorate_protocol::id::{ClientId, ClientSeq, ShardId};
use quorate_protocol::live_messages::LiveCommand;
use quorate_protocol::op::Op;
use quorate_protocol::peer::{Delivery, Push};
use quorate_protocol::reply::{Code, Reply};

use super::World;
use crate::check::message_order;
use crate::history::Outcome;
use crate::parts::client::{Client, ClientMessage, Conn, PendingRequest, ServerMessage};
use crate::parts::client_cache::ClientCache;
use crate::parts::event::Event;
use crate::trace::hash_bytes;
use crate::workload;
use crate::workload::locks::Locking;
use crate::workload::names::ORDERED;
use crate::workload::profile::Profile;

impl World {
    /// Adds the clients that the plan of this run contains.
    pub fn add_clients(&mut self) {
        for client in 0..self.plan.clients + usize::from(self.plan.redrives) {
            let profile = Profile::of(client, &mut self.client_rng);
            let profile = match self.plan.only_profile {
                _ if client == self.plan.clients => Profile::Redrives,
                Some(_) if client < self.plan.readers => Profile::Readers,
                only => only.unwrap_or(profile),
            };
            let ordered = self.client_rng.chance(550);
            self.clients.push(Client::new(profile, ordered));
            self.clients[client].cache = ClientCache::of(client, ordered);
            let at = 300_000 + self.client_rng.below(700_000);
            self.schedule(at, Event::ClientStep { client });
        }
    }

    /// Adds a client that sends no requests by itself, and returns its index. The simulator sends
    /// requests through it, for example to read all data at the end of the run.
    pub fn add_auditor(&mut self) -> usize {
        self.clients.push(Client::new(Profile::Auditor, true));
        self.clients.len() - 1
    }

    /// Chooses and performs the next action of a client: it connects, disconnects or sends
    /// requests.
    pub fn client_step(&mut self, at: usize) {
        if self.clients[at].conn.is_none() {
            if !self.load_stopped
                || !self.clients[at].open.is_empty()
                || self.clients[at].profile == Profile::Auditor
            {
                self.connect(at);
            }
        } else if self.has_timed_out(at) {
            self.disconnect(at);
        } else if !self.load_stopped && (self.clients[at].ordered || self.clients[at].ready) {
            self.send_next_operations(at);
            self.send_next_live_command(at);
        }
        if self.clients[at].profile != Profile::Auditor {
            let pause = self.client_rng.pick(&[2_000, 20_000, 100_000]);
            let next = self.time + 500 + self.client_rng.below(pause);
            self.schedule(next, Event::ClientStep { client: at });
        }
    }

    fn has_timed_out(&self, at: usize) -> bool {
        let oldest = self.clients[at].pending.values().map(|&(_, since)| since).min();
        oldest.is_some_and(|since| self.time > since + 20_000_000)
    }

    fn connect(&mut self, at: usize) {
        let up: Vec<usize> = (0..self.nodes.len()).filter(|&node| self.nodes[node].is_up()).collect();
        if up.is_empty() {
            return;
        }
        let node = up[self.client_rng.index(up.len())];
        let id = self.conns.last_key_value().map_or(1, |(id, _)| id + 1);
        let client = &mut self.clients[at];
        let conn = Conn {
            client: at,
            node,
            counter: None,
            ordered: client.ordered,
            client_open: true,
            server_open: false,
            due: [self.time; 2],
            unanswered: BTreeSet::new(),
            tracked_replies: BTreeMap::new(),
        };
        client.conn = Some(id);
        client.since = self.time;
        client.next_request = 1;
        client.ready = false;
        self.conns.insert(id, conn);
        self.send_to_server(id, ServerMessage::Connect);
        if !self.clients[at].ordered {
            self.open_session(at);
        }
    }

    fn open_session(&mut self, at: usize) {
        let shard = ShardId(
            u16::try_from(self.client_rng.below(u64::from(self.plan.shards)))
                .expect("a shard ID fits in u16"),
        );
        let client = &mut self.clients[at];
        let want = client.session.map_or(RequestKind::OpenClient(shard), RequestKind::ResumeClient);
        let id = client.next_request;
        client.next_request += 1;
        client.pending.insert(id, (PendingRequest::Session, self.time));
        let conn = client.conn.expect("the client has just connected");
        self.send_to_server(
            conn,
            ServerMessage::Requests(vec![(Request { id, kind: want, client: None, after: None }, None)]),
        );
    }

    fn send_to_server(&mut self, conn: u64, message: ServerMessage) {
        let delay = 40 + self.client_rng.below(300);
        let state = self.conns.get_mut(&conn).expect("connections are never removed");
        state.due[0] = state.due[0].max(self.time + delay);
        let at = state.due[0];
        self.schedule(at, Event::ToServer { conn, message });
    }

    /// Sends a message from a node to a client. The message arrives after all earlier ones of the
    /// connection, and at the earliest after `delay` microseconds.
    pub fn send_to_client(&mut self, conn: u64, delay: u64, message: ClientMessage) {
        let delay = 40 + self.client_rng.below(300) + delay;
        let state = self.conns.get_mut(&conn).expect("connections are never removed");
        state.due[1] = state.due[1].max(self.time + delay);
        let at = state.due[1];
        self.schedule(at, Event::ToClient { conn, message });
    }

    fn send_next_operations(&mut self, at: usize) {
        let room = self.plan.pipeline.saturating_sub(self.clients[at].pending.len());
        if room == 0 {
            return;
        }
        let count = 1 + self.client_rng.index(room);
        let mut ids = Vec::new();
        for _ in 0..count {
            let Some(op) = self.next_op(at) else { break };
            let id = self.checks.history.invoke(at, op, self.clients[at].ordered, self.time);
            let shards = self.checks.history.get(id).op.shards(self.plan.shards);
            let client = &mut self.clients[at];
            // A session belongs to one shard, and only this shard recognizes repeated requests.
            // Another shard would execute a repeated command twice. So the client uses its session
            // only for operations that concern no other shard.
            let session =
                client.session.filter(|session| !client.ordered && shards == [session.shard()].into());
            if let Some(session) = session {
                self.checks.history.in_session(id, session, client.next_seq);
                client.open.insert(client.next_seq, id);
                client.next_seq += 1;
            }
            ids.push(id);
        }
        self.send_operations(at, &ids);
    }

    fn next_op(&mut self, at: usize) -> Option<Op> {
        let client = &mut self.clients[at];
        let (rng, history, knowledge) = (&mut self.client_rng, &self.checks.history, &mut client.knowledge);
        let locking = Locking {
            client: at,
            is_ordered: client.ordered,
            is_only_profile: self.plan.only_profile == Some(Profile::Locks),
            is_fenced: self.plan.fenced,
            has_disconnects: self.plan.disconnects,
        };
        workload::next_op(client.profile, locking, rng, history, knowledge)
    }

    /// Returns the operation of request number `request`, which has no reply yet. Returns `None` if
    /// the client no longer uses the connection `conn`.
    #[must_use]
    pub fn pending_operation(&self, conn: u64, request: u64) -> Option<&Op> {
        let client = &self.clients[self.conns[&conn].client];
        let (PendingRequest::Operation(id), _) =
            client.pending.get(&request).filter(|_| client.conn == Some(conn))?
        else {
            return None;
        };
        Some(&self.checks.history.get(*id).op)
    }

    /// Sends operations on the client's current connection. `ids` are their indexes in `History`,
    /// the list of all operations.
    pub fn send_operations(&mut self, at: usize, ids: &[u64]) {
        let client = &mut self.clients[at];
        let conn = client.conn.expect("the caller has checked the connection");
        let mut requests = Vec::new();
        for &id in ids {
            let lowest = client.open.first_key_value().map_or(client.next_seq, |(&seq, _)| seq);
            let request = client.next_request;
            client.next_request += 1;
            client.pending.insert(request, (PendingRequest::Operation(id), self.time));
            let record = self.checks.history.get_mut(id);
            record.conn = conn;
            record.request = request;
            let seq = record.session.map(|(client, seq)| ClientSeq { client, seq, lowest });
            let behind = !client.ordered && self.client_rng.chance(200) && request > 1;
            let after = behind.then(|| request - 1);
            let want = RequestKind::from(record.op.clone());
            requests.push((Request { id: request, kind: want, client: seq, after }, Some(id)));
        }
        if !requests.is_empty() {
            self.trace.note(self.time, &[10, at as u64, ids[0]], || {
                let ops: Vec<String> =
                    ids.iter().map(|&id| format!("{id} {:?}", self.checks.history.get(id).op)).collect();
                format!("client {at} sends on connection {conn}: {}", ops.join("; "))
            });
            self.send_to_server(conn, ServerMessage::Requests(requests));
        }
    }

    /// Sends a command about live messages on the client's current connection.
    pub fn send_live_command(&mut self, at: usize, command: LiveCommand) {
        let client = &mut self.clients[at];
        let conn = client.conn.expect("the caller has checked the connection");
        let id = client.next_request;
        client.next_request += 1;
        client.pending.insert(id, (PendingRequest::Live, self.time));
        self.trace.note(self.time, &[16, conn, id], || {
            format!("client {at} sends on connection {conn}: {command:?}")
        });
        self.checks.live_messages.sent((conn, id), self.time, &command);
        let request = Request { id, kind: RequestKind::Live(command), client: None, after: None };
        self.send_to_server(conn, ServerMessage::Requests(vec![(request, None)]));
    }

    /// Delivers a message of a client to its node.
    pub fn deliver_to_server(&mut self, id: u64, message: ServerMessage) {
        let conn = self.conns.get_mut(&id).expect("connections are never removed");
        let node = conn.node;
        if self.time < self.nodes[node].paused_until {
            // The process of the node is frozen, so it reads the message from its socket later.
            let until = self.nodes[node].paused_until;
            // Later messages must not arrive before this one, even if the node is killed and
            // restarted meanwhile.
            conn.due[0] = conn.due[0].max(until);
            return self.schedule(until, Event::ToServer { conn: id, message });
        }
        match message {
            ServerMessage::Connect if self.nodes[node].is_up() => {
                self.nodes[node].accepted += 1;
                let counter = self.nodes[node].accepted;
                conn.counter = Some(counter);
                conn.server_open = true;
                let ordered = conn.ordered;
                self.nodes[node].conns.insert(counter, id);
                self.begin_tracking(node, id, counter);
                self.post(node, Input::Connected { conn: counter, ordered, user: None });
            }
            ServerMessage::Connect => self.send_to_client(id, 0, ClientMessage::Closed),
            ServerMessage::Requests(requests) if conn.server_open => {
                let counter = conn.counter.expect("an accepted connection has a counter");
                let (name, turn) = (self.nodes[node].id.0, self.nodes[node].turns);
                for (request, operation) in &requests {
                    conn.unanswered.insert(request.id);
                    let cache = self.clients[conn.client].cache.as_ref();
                    conn.tracked_replies.extend(cache.and_then(|cache| cache.tracked_reply(request)));
                    if let Some(operation) = operation {
                        self.checks.history.received(*operation, name, counter, request.id, turn);
                    }
                }
                let requests = requests.into_iter().map(|(request, _)| request);
                let requests = self.serve_from_cache(node, id, counter, requests.collect());
                if !requests.is_empty() {
                    self.post(node, Input::Requests { conn: counter, requests });
                }
            }
            ServerMessage::Disconnect if conn.server_open => {
                conn.server_open = false;
                let counter = conn.counter.expect("an accepted connection has a counter");
                self.nodes[node].conns.remove(&counter);
                self.end_tracking(node, counter);
                self.post(node, Input::Disconnected { conn: counter });
            }
            ServerMessage::Requests(_) | ServerMessage::Disconnect => {}
        }
    }

    /// Answers reads from the node's read cache, without the engine. If an earlier request of the
    /// same connection has no reply yet, a read must wait for it, and therefore goes to the engine.
    /// Returns the requests that the engine must handle.
    fn serve_from_cache(&mut self, at: usize, id: u64, counter: u64, requests: Vec<Request>) -> Vec<Request> {
        let mut left = Vec::new();
        for request in requests {
            let first = self.conns[&id].unanswered.first().copied();
            let line = if let RequestKind::Op(op) = &request.kind { op.cacheable_key() } else { None };
            let line = line.filter(|_| first == Some(request.id) && request.after.is_none());
            let now = self.nodes[at].clock.read(self.time).mono;
            match line.and_then(|key| self.nodes[at].read_cache.get(key, now)) {
                Some(value) => {
                    self.checks.hits += 1;
                    self.send_reply(at, counter, request.id, value.map_or(Reply::Nil, Reply::Bulk));
                }
                None => {
                    let is_first = line.is_some();
                    let request = self.request_after_miss(id, request);
                    match self.read_directly(at, now, &request).filter(|_| is_first) {
                        Some(reply) => self.send_reply(at, counter, request.id, reply),
                        None => left.push(request),
                    }
                }
            }
        }
        left
    }

    /// Lets a leader answer a GET between its turns, as it does if its cache is full.
    fn read_directly(&mut self, at: usize, now: u64, request: &Request) -> Option<Reply> {
        let RequestKind::Uncached(get) = &request.kind else { return None };
        self.nodes[at].engine.as_mut()?.read_directly(now, get.op()?)
    }

    /// Lets some GETs request no grant, as a full cache does for clients without CLIENT TRACKING.
    fn request_after_miss(&self, conn: u64, request: Request) -> Request {
        let is_tracking = self.clients[self.conns[&conn].client].cache.is_some();
        match request.kind {
            RequestKind::Op(get)
                if matches!(get.op(), Some(Op::Get(_))) && !is_tracking && request.id.is_multiple_of(4) =>
            {
                Request { kind: RequestKind::Uncached(get), ..request }
            }
            _ => request,
        }
    }

    /// Sends a node's reply to the client. Checks that the replies on an ordered connection come in
    /// the order of the requests.
    pub fn send_reply(&mut self, at: usize, counter: u64, request: u64, reply: Reply) {
        self.note(at, &[11, counter, request, reply_hash(&reply)], || {
            format!("answers {counter}.{request}: {reply:?}")
        });
        let Some(&id) = self.nodes[at].conns.get(&counter) else { return };
        let conn = self.conns.get_mut(&id).expect("connections are never removed");
        let first = conn.unanswered.first().copied();
        if !conn.unanswered.remove(&request) || (conn.ordered && first != Some(request)) {
            let text = format!(
                "node {} answers request {request} of connection {id}, but request {first:?} is next",
                at + 1
            );
            return self.fail("connection order", text);
        }
        let tracked_reply = conn.tracked_replies.remove(&request);
        self.send_to_client(id, 0, ClientMessage::Reply(request, reply.clone()));
        self.send_invalidations_after_reply(at, (id, request), tracked_reply, &reply);
    }

    /// Sends a client a message that is not a reply, for example a message of a subscription.
    pub fn send_push(&mut self, at: usize, counter: u64, push: Push) {
        self.note(at, &[12, counter, push.weight() as u64], || format!("pushes to {counter}: {push:?}"));
        if let Some(&id) = self.nodes[at].conns.get(&counter) {
            self.send_to_client(id, 0, ClientMessage::Push(push));
        }
    }

    /// Closes a connection because the engine of node `at` has requested it.
    pub fn close_connection(&mut self, at: usize, counter: u64, reason: String) {
        self.note(at, &[13, counter], || format!("closes {counter}: {reason}"));
        self.host.0.borrow_mut().open.remove(&counter);
        if let Some(id) = self.nodes[at].conns.remove(&counter) {
            // If the node has lost its session, the shard may have released the locks already.
            self.checks.conn_ended(id, self.time.saturating_sub(self.plan.rates.session_overrun_us()));
            self.conns.get_mut(&id).expect("connections are never removed").server_open = false;
            self.send_to_client(id, 0, ClientMessage::Closed);
            self.end_tracking(at, counter);
            self.post(at, Input::Disconnected { conn: counter });
        }
    }

    /// Closes all client connections of a node whose process has ended. After a power failure, the
    /// clients notice this only after a delay.
    pub fn close_connections(&mut self, at: usize, power: bool) {
        for id in std::mem::take(&mut self.nodes[at].conns).into_values() {
            self.checks.conn_ended(id, self.time);
            self.conns.get_mut(&id).expect("connections are never removed").server_open = false;
            let delay = if power { self.client_rng.below(3_000_000) } else { 0 };
            self.send_to_client(id, delay, ClientMessage::Closed);
        }
    }

    /// Disconnects a random client.
    pub fn disconnect_random_client(&mut self) {
        if !self.clients.is_empty() {
            let at = self.client_rng.index(self.clients.len());
            self.disconnect(at);
        }
    }

    /// Closes a client's connection. The last requests that the client has sent may get lost.
    pub fn disconnect(&mut self, at: usize) {
        let Some(id) = self.clients[at].conn else { return };
        let conn = self.conns.get_mut(&id).expect("connections are never removed");
        // The end must not arrive before the beginning, or the node would keep the connection.
        if self.client_rng.chance(500) && conn.counter.is_some() {
            conn.due[0] = self.time;
        }
        self.send_to_server(id, ServerMessage::Disconnect);
        self.connection_ended(at);
    }

    /// Delivers a message of a node to a client.
    pub fn deliver_to_client(&mut self, id: u64, message: ClientMessage) {
        let conn = &self.conns[&id];
        let at = conn.client;
        if !conn.client_open {
            return;
        }
        match message {
            ClientMessage::Reply(request, reply) => self.receive_reply(at, request, reply),
            ClientMessage::Push(push) => self.receive_push(at, push),
            ClientMessage::Stale(stale) => {
                self.clients[at].cache.iter_mut().for_each(|cache| cache.invalidate(&stale))
            }
            ClientMessage::Closed => self.connection_ended(at),
        }
    }

    /// Called when a client receives a message of a subscription, or the notification that it has
    /// lost a lock. Updates what the client knows, and records the message for the checks.
    fn receive_push(&mut self, at: usize, push: Push) {
        match push {
            Push::Message(Delivery { topic, id, attempt, body, .. }) if topic == ORDERED => {
                let conn = self.clients[at].conn.expect("a push arrives on a connection");
                self.checks.ordered_pushes.push(message_order::Push {
                    time: self.time,
                    conn,
                    id,
                    attempt,
                    body,
                });
                self.clients[at].knowledge.received_in_groups.push((None, id, attempt));
            }
            Push::Message(Delivery { topic, id, attempt, body, .. }) => {
                self.checks.deliveries.push((self.time, topic.clone(), id, attempt, body));
                self.clients[at].knowledge.pushes.push((topic.clone(), id, attempt));
                self.clients[at].knowledge.received.push((topic, id, attempt));
            }
            Push::Live(delivery) => {
                let conn = self.clients[at].conn.expect("a push arrives on a connection");
                self.checks.live_message_received(self.time, conn, &delivery);
            }
            // These clients learn of a removal from the reply to their answer.
            Push::Removed(_) => {}
            Push::FullMessage(_) => panic!("this workload has no SUB FULL"),
            Push::Ended(_) => panic!("this workload deletes no groups"),
            Push::Lost(lock) => {
                self.clients[at]
                    .knowledge
                    .held
                    .retain(|held| held.name != lock.name || held.token != lock.token);
                self.checks.lost_locks.push((self.time, lock));
            }
        }
    }

    fn connection_ended(&mut self, at: usize) {
        let client = &mut self.clients[at];
        let Some(id) = client.conn.take() else { return };
        self.checks.conn_ended(id, self.time);
        self.checks.live_messages.disconnected(id);
        self.conns.get_mut(&id).expect("connections are never removed").client_open = false;
        client.ready = false;
        client.knowledge.connection_ended();
        client.cache.iter_mut().for_each(ClientCache::connection_ended);
        let pending = std::mem::take(&mut client.pending);
        self.trace.note(self.time, &[14, at as u64], || format!("client {at} loses connection {id}"));
        for (pending, _) in pending.into_values() {
            let PendingRequest::Operation(operation) = pending else { continue };
            let record = self.checks.history.get_mut(operation);
            record.maybe_applied = true;
            if record.session.is_none() {
                self.checks.history.end(operation, Outcome::Unknown, self.time);
            }
        }
    }

    fn receive_reply(&mut self, at: usize, request: u64, reply: Reply) {
        let Some((pending, _)) = self.clients[at].pending.remove(&request) else { return };
        match pending {
            PendingRequest::Session => self.receive_session_reply(at, &reply),
            PendingRequest::Live => {
                let conn = self.clients[at].conn.expect("a reply arrives on a connection");
                self.checks.live_messages.answered((conn, request), &reply);
            }
            PendingRequest::Operation(id) if self.checks.history.get(id).session.is_none() => {
                if let Some(cache) = &mut self.clients[at].cache {
                    cache.learn_from_reply(&self.checks.history.get(id).op, &reply);
                }
                let outcome = conclude(reply, self.checks.history.get(id).maybe_applied);
                self.concluded(at, id, outcome);
            }
            PendingRequest::Operation(id) => self.receive_session_operation_reply(at, id, reply),
        }
    }

    fn receive_session_operation_reply(&mut self, at: usize, id: u64, reply: Reply) {
        let record = self.checks.history.get_mut(id);
        let (_, seq) = record.session.expect("the operation belongs to a session");
        let code = reply.failure().map(|failure| failure.code);
        record.maybe_applied |= code == Some(Code::InDoubt);
        let again = code.is_some_and(|code| code == Code::InDoubt || code.never_proposed());
        if again && self.client_rng.chance(600) {
            // The operation belongs to a client session, so it takes effect only once, even if the
            // client repeats it. The client repeats it on this connection, or disconnects and
            // repeats it on the next one.
            if self.client_rng.chance(500) {
                self.send_operations(at, &[id]);
            } else {
                self.disconnect(at);
            }
            return;
        }
        let outcome = conclude(reply, record.maybe_applied);
        self.clients[at].open.remove(&seq);
        self.concluded(at, id, outcome);
    }

    fn receive_session_reply(&mut self, at: usize, reply: &Reply) {
        let client = &mut self.clients[at];
        let id = match reply {
            Reply::Int(id) => Some(id),
            Reply::Array(fields) => {
                fields.first().and_then(|id| if let Reply::Int(id) = id { Some(id) } else { None })
            }
            _ => None,
        };
        if let Some(id) = id {
            let id = ClientId(u64::try_from(*id).expect("session IDs are positive"));
            if client.session != Some(id) {
                client.session = Some(id);
                client.next_seq = 1;
            }
            client.ready = true;
            let open: Vec<u64> = client.open.values().copied().collect();
            return self.send_operations(at, &open);
        }
        if client.session.is_some() && reply.failure().is_some_and(|failure| failure.code == Code::Err) {
            client.session = None;
            for id in std::mem::take(&mut client.open).into_values() {
                self.checks.history.end(id, Outcome::Unknown, self.time);
            }
        }
        self.disconnect(at);
    }

    /// Records the outcome of an operation, as far as the client can know it, and what the reply
    /// says about the client's locks, messages and jobs.
    pub fn concluded(&mut self, at: usize, id: u64, outcome: Outcome) {
        self.checks.history.end(id, outcome, self.time);
        self.clients[at].knowledge.learn_from_reply(self.checks.history.get(id));
    }
}

fn conclude(reply: Reply, maybe_applied: bool) -> Outcome {
    match reply.failure().map(|failure| failure.code) {
        Some(Code::InDoubt) => Outcome::Unknown,
        Some(code) if code.rejected_before_log() && maybe_applied => Outcome::Unknown,
        Some(code) if code.rejected_before_log() => Outcome::Refused(code),
        _ => Outcome::Answered(reply),
    }
}

fn reply_hash(reply: &Reply) -> u64 {
    use quorate_protocol::wire::Wire;
    hash_bytes(7, &reply.to_wire())
}
