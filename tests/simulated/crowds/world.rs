//! The nodes with a crowd, and with bystanders whose delays are measured.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;

use quorate_engine::deliberate_bugs::Bug;
use quorate_engine::effect::{Effect, Input, NodeMemory, Request};
use quorate_protocol::id::NodeId;
use quorate_protocol::reply::Reply;
use quorate_protocol::wire::Added;

use crate::client::{Client, request_of};
use crate::crowd::{Crowd, messages};
use crate::nodes::{Nodes, Work};

const ITEMS_PER_MEMBER: usize = 5;
/// The cluster accepts or closes 20,000 connections a second.
const SOCKET_US: u64 = 50;
const JOB_MEMORY_BYTES: u64 = 2000;
/// The numbers of the test's own connections have this bit.
const OWN_CONNECTION: u64 = 1;
/// A step of a bystander with BLOCK or WAIT is due after this time, and any other step at once.
pub(crate) const TIMER_US: u64 = 200_000;
const BYSTANDERS: [&str; 4] = [
    "LOCK by#.% OWNER a TTL 200; LOCK by#.% OWNER b TTL 200 WAIT 60000; UNLOCK by#.% OWNER b; AGAIN",
    "PUB by# m DELAY 200 ID %; FETCH by# LEASE 200 BLOCK 60000; FETCH by# LEASE 200 BLOCK 60000; ACK by# $; AGAIN",
    "FETCH by# BLOCK 200?; AGAIN",
    "SET by# v PX 200; GETV by#?; GETV by# AFTER $ WAIT 200?; AGAIN",
];

enum Action {
    Connect(usize, Option<NodeId>),
    Close(NodeId, u64),
    /// The client on this connection takes its next step.
    Step(u64),
    Deliver(Box<Effect>),
}

/// The longest delay of a bystander in microseconds, and its step.
pub(crate) type Delay = (u64, Cow<'static, str>);

pub(crate) struct World {
    pub(crate) nodes: Nodes,
    pub(crate) crowd_node: NodeId,
    crowd: Crowd,
    /// The host, then the members, then the bystanders.
    clients: Vec<Client>,
    members: Range<usize>,
    client_of: HashMap<u64, usize>,
    last_conn: u64,
    last_socket_us: u64,
    agenda: BTreeMap<u64, Vec<Action>>,
    own_replies: Vec<(u64, Reply)>,
    pub(crate) event_us: u64,
    /// The connections whose clients are at PAUSE. `None` after the event.
    paused: Option<HashSet<u64>>,
    capacity_bytes: Option<u64>,
    delay: Delay,
}

impl World {
    /// Builds a crowd whose timers are due `event_ms` from now.
    pub(crate) fn new(crowd: Crowd, size: usize, event_ms: u64, bug: Option<Bug>) -> Self {
        // Members follow each other, so with a slow disk the last one would wait for minutes.
        let nodes = Nodes::new(if crowd.member.is_some() { 1000 } else { 10_000 }, bug);
        let (leader, _) = nodes.leader().expect("the cluster has started");
        let mut world = Self {
            crowd_node: NodeId(leader.0 % 3 + 1),
            event_us: nodes.now_us() + event_ms * 1000,
            nodes,
            crowd,
            clients: Vec::new(),
            members: 0..usize::MAX,
            client_of: HashMap::new(),
            last_conn: 0,
            last_socket_us: 0,
            agenda: BTreeMap::new(),
            own_replies: Vec::new(),
            paused: Some(HashSet::new()),
            capacity_bytes: None,
            delay: Delay::default(),
        };
        crowd.host.into_iter().for_each(|script| world.add_client(script, leader));
        world.run_for(100);
        crowd.item.into_iter().for_each(|item| world.create_items(item, size * ITEMS_PER_MEMBER));
        let first = world.clients.len();
        for script in crowd.member.iter().cycle().take(if crowd.fills_memory { size / 20 } else { size }) {
            world.add_client(script, world.crowd_node);
        }
        world.members = first..world.clients.len();
        for node in world.nodes.running() {
            BYSTANDERS.into_iter().for_each(|script| world.add_client(script, node));
        }
        world.run_for(500 + size as u64 / 5);
        world.capacity_bytes =
            world.used_bytes().filter(|_| crowd.fills_memory).map(|used| used - used / 100);
        world
    }

    fn add_client(&mut self, script: &'static str, node: NodeId) {
        self.plan_for_socket(Action::Connect(self.clients.len(), Some(node)));
        self.clients.push(Client::new(script, self.clients.len()));
    }

    fn create_items(&mut self, item: &str, count: usize) {
        let lines =
            (0..count).flat_map(|n| item.split("; ").map(move |line| line.replace('#', &n.to_string())));
        let conn = self.connect(self.crowd_node, OWN_CONNECTION);
        for batch in Vec::from_iter((1..).zip(lines)).chunks(1000) {
            let until_event_ms = self.until_event_ms().to_string();
            batch.iter().for_each(|(id, line)| {
                self.send(self.crowd_node, conn, *id, &line.replace('@', &until_event_ms))
            });
            assert!(
                self.run_until(10_000, |world| world.own_replies.len() == batch.len()),
                "no reply to {item}"
            );
            self.own_replies.drain(..).for_each(|(_, reply)| assert_eq!(reply.failure(), None, "{item}"));
        }
    }

    fn connect(&mut self, node: NodeId, mark: u64) -> u64 {
        self.last_conn += 2;
        let conn = self.last_conn | mark;
        self.nodes.post(node, Input::Connected { conn, ordered: false, user: None });
        conn
    }

    fn send(&mut self, node: NodeId, conn: u64, id: u64, line: &str) {
        let requests = vec![Request { id, kind: request_of(line).expect(line), client: None, after: None }];
        self.nodes.post(node, Input::Requests { conn, requests });
    }

    /// Sends a command on a connection of its own. Returns `None` if no reply comes.
    pub(crate) fn ask(&mut self, node: NodeId, line: &str) -> Option<Reply> {
        let conn = self.connect(node, OWN_CONNECTION);
        self.send(node, conn, 1, line);
        self.run_until(60_000, |world| world.own_replies.iter().any(|reply| reply.0 == conn));
        self.nodes.post(node, Input::Disconnected { conn });
        self.own_replies.drain(..).find(|reply| reply.0 == conn).map(|reply| reply.1)
    }

    pub(crate) fn until_event_ms(&self) -> u64 {
        (self.event_us.saturating_sub(self.nodes.now_us()) / 1000).max(1)
    }

    fn plan(&mut self, after_us: u64, action: Action) {
        self.agenda.entry(self.nodes.now_us() + after_us).or_default().push(action);
    }

    fn plan_for_socket(&mut self, action: Action) {
        self.last_socket_us = self.last_socket_us.max(self.nodes.now_us()) + SOCKET_US;
        self.agenda.entry(self.last_socket_us).or_default().push(action);
    }

    /// The old connection ends at once, unless the client has only given up on it.
    fn reconnect(&mut self, number: usize, close_after_us: u64) {
        let Some((node, conn)) = self.clients[number].lose_connection() else { return };
        self.client_of.remove(&conn);
        self.plan(close_after_us, Action::Close(node, conn));
        if self.members.contains(&number) {
            self.plan_for_socket(Action::Connect(number, None));
        } else {
            self.plan(0, Action::Connect(number, None));
        }
    }

    /// Each member sends its request again on a new connection, or begins its script anew.
    pub(crate) fn reconnect_members(&mut self, are_new_processes: bool) {
        for number in self.members.clone() {
            self.reconnect(number, if are_new_processes { 0 } else { 2_000_000 });
            if are_new_processes {
                self.clients[number].begin_again();
            }
        }
    }

    pub(crate) fn kill(&mut self, node: NodeId) {
        self.nodes.kill(node);
        for number in 0..self.clients.len() {
            if self.clients[number].conn.is_some_and(|conn| conn.0 == node) {
                if number < self.members.end {
                    self.reconnect(number, 0);
                } else {
                    // The clients of this node are no bystanders of its end.
                    self.client_of.retain(|_, client| *client != number);
                    self.clients[number].step_since_us = None;
                }
            }
        }
    }

    pub(crate) fn end_pause(&mut self) {
        let mut paused = Vec::from_iter(self.paused.take().into_iter().flatten());
        paused.sort_unstable();
        paused.into_iter().for_each(|conn| self.plan_for_socket(Action::Step(conn)));
    }

    fn take_step(&mut self, conn: u64) {
        let Some(&number) = self.client_of.get(&conn) else { return };
        let (now_us, until_event_ms) = (self.nodes.now_us(), self.until_event_ms());
        let client = &mut self.clients[number];
        match (client.step(), &mut self.paused) {
            (None | Some("PUSH"), _) => {}
            (Some("PAUSE"), Some(paused)) => _ = paused.insert(conn),
            (Some("PAUSE"), None) => {
                client.next_step();
                self.take_step(conn);
            }
            (Some("CRASH"), _) => {
                client.next_step();
                self.reconnect(number, 0);
            }
            (Some(_), _) => {
                let requests = vec![client.request(now_us, until_event_ms)];
                self.nodes.post(client.conn.expect("it is connected").0, Input::Requests { conn, requests });
            }
        }
    }

    fn deliver(&mut self, effect: Effect) {
        let (Effect::Reply { conn, .. } | Effect::Push { conn, .. } | Effect::Close { conn, .. }) = effect
        else {
            return;
        };
        match (effect, self.client_of.get(&conn).copied()) {
            (Effect::Reply { reply, .. }, Some(number)) => {
                self.note_delay(number);
                let pause_us = self.clients[number].receive(reply);
                self.plan(pause_us, Action::Step(conn));
            }
            (Effect::Reply { reply, .. }, None) if conn & OWN_CONNECTION > 0 => {
                self.own_replies.push((conn, reply))
            }
            (Effect::Push { .. }, Some(number)) if self.clients[number].receive_push() => {
                self.take_step(conn)
            }
            (Effect::Close { .. }, Some(number)) => self.reconnect(number, 0),
            _ => {}
        }
    }

    fn note_delay(&mut self, number: usize) {
        let client = &self.clients[number];
        if let (Some(step), Some(since_us)) = (client.step(), client.step_since_us)
            && number >= self.members.end
        {
            let due_us =
                since_us + if step.contains("BLOCK") || step.contains("WAIT") { TIMER_US } else { 0 };
            self.delay = self.delay.clone().max((self.nodes.now_us().saturating_sub(due_us), step.into()));
        }
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Connect(number, node) => {
                let running = self.nodes.running();
                let node = node.unwrap_or(running[number % running.len()]);
                let conn = self.connect(node, 0);
                self.clients[number].conn = Some((node, conn));
                self.client_of.insert(conn, number);
                self.take_step(conn);
            }
            Action::Close(node, conn) => self.nodes.post(node, Input::Disconnected { conn }),
            Action::Step(conn) => self.take_step(conn),
            Action::Deliver(effect) => self.deliver(*effect),
        }
    }

    fn used_bytes(&self) -> Option<u64> {
        self.nodes.counts_of_leader().map(|counts| messages(&counts) * JOB_MEMORY_BYTES + counts.store_bytes)
    }

    fn report_memory(&mut self) {
        let Some(capacity_bytes) = self.capacity_bytes else { return };
        let Some(used_bytes) = self.used_bytes() else { return };
        let free_bytes = capacity_bytes.saturating_sub(used_bytes);
        let excess_bytes = Added(Some(used_bytes.saturating_sub(capacity_bytes)));
        let memory = NodeMemory { capacity_bytes, free_bytes, excess_bytes, is_exhausted: false };
        self.nodes.running().into_iter().for_each(|node| self.nodes.post(node, Input::Memory(memory)));
    }

    pub(crate) fn run_for(&mut self, time_ms: u64) {
        self.run_until(time_ms, |_| false);
    }

    /// Tests the condition every 10 ms. Returns false if it does not hold within the time.
    pub(crate) fn run_until(&mut self, time_ms: u64, holds: impl Fn(&Self) -> bool) -> bool {
        (0..time_ms.div_ceil(10)).any(|_| {
            self.report_memory();
            let end_us = self.nodes.now_us() + 10_000;
            while self.nodes.now_us() < end_us {
                while let Some(due) = self.agenda.first_entry().filter(|it| *it.key() <= self.nodes.now_us())
                {
                    due.remove().into_iter().for_each(|action| self.act(action));
                }
                let (at_us, effects) =
                    self.nodes.step(self.agenda.keys().next().map_or(end_us, |at| end_us.min(*at)));
                effects
                    .into_iter()
                    .for_each(|it| self.agenda.entry(at_us).or_default().push(Action::Deliver(it.into())));
            }
            holds(self)
        })
    }

    /// Returns how much of the crowd is left: its items, and its members that still wait.
    pub(crate) fn left(&self) -> [u64; 2] {
        let items = self.nodes.counts_of_leader().map_or(u64::MAX, |counts| (self.crowd.left)(&counts));
        [items, self.clients.iter().filter(|client| !client.is_done()).count() as u64]
    }

    /// The bystanders have a few items of their own.
    pub(crate) fn is_crowd_gone(&self) -> bool {
        self.clients.iter().rev().all(Client::is_done)
            && self.left()[0] <= (self.clients.len() - self.members.end) as u64
    }

    pub(crate) fn stuck_client(&self) -> Option<&Client> {
        self.clients.iter().find(|client| !client.is_done())
    }

    /// Returns the work and the longest delay since the last call.
    pub(crate) fn take_figures(&mut self) -> (Work, Delay) {
        (self.members.end..self.clients.len()).for_each(|number| self.note_delay(number));
        (std::mem::take(&mut self.nodes.work), std::mem::take(&mut self.delay))
    }
}
