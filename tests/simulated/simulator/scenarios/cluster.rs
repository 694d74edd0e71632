//! The cluster of a scenario, which has no clients and no faults but those of the scenario.

use quorate_engine::consensus::Role;
use quorate_engine::effect::{Input, NodeCommand, NodeMemory, Request, RequestKind};
use quorate_harness::rng::Rng;
use quorate_protocol::id::{ClientId, ClientSeq, ShardId};
use quorate_protocol::op::{shard_of, shard_of_topic};
use quorate_protocol::peer::JobDelivery;
use quorate_protocol::reply::Reply;
use quorate_protocol::wire::Added;

use crate::check::violation::CheckResult;
use crate::history::message_of;
use crate::parts::event::Event;
use crate::parts::programs::{FIRST_PROGRAM_CONN, command};
use crate::replies::{elements, number};
use crate::run_plan::Plan;
use crate::world::World;

/// The default memory that `Cluster::small_node` has for data.
pub(super) const CAPACITY_BYTES: u64 = 1 << 20;
/// Within this time, all leaders know the memory of a node.
pub(super) const REPORT_US: u64 = 1_000_000;
/// After a restart, the nodes have a leader and their sessions within this time.
pub(super) const RECOVERY_US: u64 = 8_000_000;
pub(super) const STEP_US: u64 = 5000;
const TIMEOUT_US: u64 = 30_000_000;

pub(super) struct Cluster {
    pub world: World,
    pub rng: Rng,
    /// A node with `capacity_bytes`, and the bytes that it needs for other data than keys and
    /// histories.
    pub small_node: Option<(usize, u64)>,
    pub capacity_bytes: u64,
    /// Nodes, and the sizes of their disks.
    pub small_disks: Vec<(usize, u64)>,
    last_conn: u64,
    last_name: u64,
    keep: usize,
}

pub(super) struct Connection {
    pub at: usize,
    /// The client session in which the connection sends its requests, with their numbers.
    pub session: Option<ClientId>,
    conn: u64,
    last_request: u64,
}

impl Cluster {
    /// The nodes start when time first passes. Until then, the plan can change their settings.
    pub(super) fn new(plan: Plan, rng: Rng, keep: usize) -> Self {
        let mut world = World::new(plan, keep);
        world.load_stopped = true;
        Self {
            world,
            rng,
            small_node: None,
            capacity_bytes: CAPACITY_BYTES,
            small_disks: Vec::new(),
            last_conn: FIRST_PROGRAM_CONN,
            last_name: 0,
            keep,
        }
    }

    /// Replaces the cluster, before any time has passed.
    pub(super) fn replace_plan(&mut self, plan: Plan) {
        self.world = World::new(plan, self.keep);
        self.world.load_stopped = true;
    }

    /// Returns an unused name in a shard. Its tag also covers the names that begin with it.
    pub(super) fn new_name(&mut self, shard: ShardId) -> String {
        loop {
            self.last_name += 1;
            let name = format!("{{n{}}}", self.last_name);
            if shard_of(name.as_bytes(), self.world.plan.shards) == shard {
                return name;
            }
        }
    }

    /// Returns a new text of 16 to 256 bytes. Short ones are more frequent.
    pub(super) fn random_text(&mut self) -> String {
        let padding_max = self.rng.pick(&[8, 30, 240]);
        format!("{:016x}{}", self.rng.draw(), "x".repeat(self.rng.index(padding_max + 1)))
    }

    pub(super) fn leader(&self, shard: ShardId) -> Option<usize> {
        let leads =
            |at: &usize| self.world.reports_of(*at).any(|it| it.shard == shard && it.role == Role::Leader);
        (0..self.world.nodes.len()).find(leads)
    }

    /// Returns the last entry of a shard that a node has applied, or 0 if it is down.
    pub(super) fn applied(&self, at: usize, shard: ShardId) -> u64 {
        self.world.reports_of(at).find(|report| report.shard == shard).map_or(0, |report| report.applied)
    }

    /// Returns the running nodes with a replica of a shard.
    pub(super) fn holders(&self, shard: ShardId) -> Vec<usize> {
        let holds = |at: &usize| self.world.reports_of(*at).any(|it| it.shard == shard);
        (0..self.world.nodes.len()).filter(holds).collect()
    }

    pub(super) fn has_preferred_leaders(&self) -> bool {
        self.world.plan.voters().all(|(shard, voters)| self.leader(shard) == Some(voters[0]))
    }

    /// Lets a new cluster run until no leader moves any more, and all nodes have their links.
    pub(super) fn wait_for_preferred_leaders(&mut self) -> CheckResult {
        self.wait_until("the preferred nodes lead", TIMEOUT_US, Self::has_preferred_leaders)?;
        self.run_for(REPORT_US)
    }

    pub(super) fn wait_until(
        &mut self,
        what: &str,
        limit_us: u64,
        holds: impl Fn(&Self) -> bool,
    ) -> CheckResult {
        let deadline = self.world.time + limit_us;
        while !holds(self) {
            if self.world.time > deadline {
                return Err(format!("not within {limit_us} us: {what}"));
            }
            self.run_for(REPORT_US / 10)?;
        }
        Ok(())
    }

    pub(super) fn any_node(&mut self) -> usize {
        self.rng.index(self.world.nodes.len())
    }

    pub(super) fn running_node(&mut self) -> usize {
        let running = Vec::from_iter((0..self.world.nodes.len()).filter(|at| self.world.nodes[*at].is_up()));
        self.rng.pick(&running)
    }

    /// Returns the memory of the keys on a node, or 0 if it is down.
    pub(super) fn key_bytes(&self, at: usize) -> u64 {
        self.world.nodes[at].engine.as_ref().map_or(0, |engine| engine.metrics().store_bytes)
    }

    /// Returns the memory of the histories of all shards.
    pub(super) fn history_bytes(&self) -> u64 {
        self.world.checks.states().map(|state| state.history_size().memory_bytes).sum()
    }

    pub(super) fn node_with_most_keys(&self) -> usize {
        (0..self.world.nodes.len()).max_by_key(|at| self.key_bytes(*at)).expect("there are nodes")
    }

    pub(super) fn run_for(&mut self, time_us: u64) -> CheckResult {
        for _ in 0..time_us.div_ceil(STEP_US) {
            if let Some((at, other_bytes)) = self.small_node {
                let used_bytes = other_bytes + self.key_bytes(at) + self.history_bytes();
                let memory = NodeMemory {
                    capacity_bytes: self.capacity_bytes,
                    free_bytes: self.capacity_bytes.saturating_sub(used_bytes),
                    excess_bytes: Added(Some(used_bytes.saturating_sub(self.capacity_bytes))),
                    is_exhausted: false,
                };
                self.world.post(at, Input::Memory(memory));
            }
            for &(at, size_bytes) in &self.small_disks {
                let free_bytes = size_bytes.saturating_sub(self.world.nodes[at].disk.used_bytes());
                self.world.post(at, Input::DiskSpace(free_bytes));
            }
            if !self.world.run_until(self.world.time + STEP_US) {
                return Err("another check has failed".into());
            }
        }
        Ok(())
    }

    /// Crashes a node, which starts again within `down_max_us`.
    pub(super) fn restart(&mut self, at: usize, down_max_us: u64) {
        self.world.crash(at, self.rng.chance(500), false);
        self.world.schedule(self.world.time + self.rng.below(down_max_us), Event::Start { node: at });
    }

    /// Crashes all nodes for `down_us`, and waits until the cluster is calm again. Some nodes start
    /// from a new snapshot.
    pub(super) fn restart_all(&mut self, down_us: u64) -> CheckResult {
        for at in 0..self.world.nodes.len() {
            if self.rng.chance(500) {
                self.write_snapshots(at)?;
            }
        }
        for node in 0..self.world.nodes.len() {
            self.world.crash(node, self.rng.chance(500), false);
            self.world.schedule(self.world.time + down_us + self.rng.below(REPORT_US), Event::Start { node });
        }
        self.run_for(down_us + REPORT_US)?;
        self.wait_for_preferred_leaders()
    }

    /// Restarts the leader of a topic's shard, and waits until the cluster is calm again. After
    /// that, a reply does not get lost.
    pub(super) fn restart_leader_of(&mut self, topic: &str) -> CheckResult {
        let shard = shard_of_topic(topic.as_bytes(), self.world.plan.shards);
        let leader = self.leader(shard).ok_or("the topic has no leader")?;
        self.restart(leader, 2_000_000);
        self.run_for(RECOVERY_US)
    }

    /// Sends a command once. Returns `None` if the node is down, or replies with an error.
    pub(super) fn try_at(&mut self, at: usize, line: &str) -> Result<Option<Reply>, String> {
        if !self.world.nodes[at].is_up() {
            return self.run_for(STEP_US).map(|()| None);
        }
        let mut connection = self.connect(at);
        let reply = self.send(&mut connection, line)?;
        self.close(&connection);
        Ok(reply.failure().is_none().then_some(reply))
    }

    pub(super) fn connect(&mut self, at: usize) -> Connection {
        self.open(at, true)
    }

    pub(super) fn open(&mut self, at: usize, ordered: bool) -> Connection {
        self.last_conn += 1;
        self.world.post(at, Input::Connected { conn: self.last_conn, ordered, user: None });
        self.world.host.0.borrow_mut().open.insert(self.last_conn, (at, self.world.nodes[at].life));
        Connection { at, session: None, conn: self.last_conn, last_request: 0 }
    }

    /// Opens an ordered connection, a binary one, or one with a client session in this shard.
    pub(super) fn connect_in_any_way(&mut self, at: usize, shard: ShardId) -> Result<Connection, String> {
        let way = self.rng.below(3);
        let mut connection = self.open(at, way == 0);
        if way == 2 {
            let request = self.post_kind(&mut connection, RequestKind::OpenClient(shard));
            let reply = self.reply_within(request, TIMEOUT_US)?.unwrap_or(Reply::Nil);
            let id = elements(&reply).first().ok_or_else(|| format!("SESSION OPEN gets {reply:?}"))?;
            connection.session = Some(ClientId(number(id)));
        }
        Ok(connection)
    }

    /// Repeats the last request of a connection's client session at another node, until it
    /// succeeds.
    pub(super) fn repeat_in_session(&mut self, first: &Connection, at: usize, line: &str) -> CheckResult {
        let (client, deadline) = (first.session.ok_or("there is no session")?, self.world.time + TIMEOUT_US);
        while self.world.time < deadline {
            let mut connection = self.open(at, false);
            let resume = self.post_kind(&mut connection, RequestKind::ResumeClient(client));
            self.reply_within(resume, TIMEOUT_US)?;
            (connection.session, connection.last_request) = (Some(client), first.last_request - 1);
            if self.send(&mut connection, line)?.failure().is_none() {
                return Ok(());
            }
        }
        Err(format!("{line} fails for half a minute"))
    }

    /// Returns false if the node has closed the connection, or has ended.
    pub(super) fn is_open(&self, connection: &Connection) -> bool {
        self.world.host.0.borrow().open.get(&connection.conn).is_some_and(|node| self.world.still_runs(*node))
    }

    pub(super) fn close(&mut self, connection: &Connection) {
        self.world.post(connection.at, Input::Disconnected { conn: connection.conn });
    }

    /// Sends a command once, and returns its reply or error.
    pub(super) fn send(&mut self, connection: &mut Connection, line: &str) -> Result<Reply, String> {
        let request = self.post(connection, line);
        self.reply_within(request, TIMEOUT_US)?.ok_or_else(|| format!("{line} gets no reply"))
    }

    /// Sends a command, and returns the numbers of its connection and its request.
    pub(super) fn post(&mut self, connection: &mut Connection, line: &str) -> (u64, u64) {
        self.post_kind(connection, command(line))
    }

    pub(super) fn post_kind(&mut self, connection: &mut Connection, kind: RequestKind) -> (u64, u64) {
        let place = connection.session.map(|client| (client, connection.last_request + 1));
        self.post_at(connection, kind, place)
    }

    /// Like `post_kind`, with a client session and a sequence number that the caller chooses.
    pub(super) fn post_at(
        &mut self,
        connection: &mut Connection,
        kind: RequestKind,
        place: Option<(ClientId, u64)>,
    ) -> (u64, u64) {
        connection.last_request += 1;
        let (conn, id) = (connection.conn, connection.last_request);
        let client = place.map(|(client, seq)| ClientSeq { client, seq, lowest: seq });
        let requests = vec![Request { id, kind, client, after: None }];
        self.world.post(connection.at, Input::Requests { conn, requests });
        (conn, id)
    }

    pub(super) fn take_reply(&mut self, request: (u64, u64)) -> Option<Reply> {
        self.world.host.0.borrow_mut().replies.remove(&request)
    }

    pub(super) fn reply_within(
        &mut self,
        request: (u64, u64),
        time_us: u64,
    ) -> Result<Option<Reply>, String> {
        let deadline = self.world.time + time_us;
        while self.world.time < deadline {
            self.run_for(STEP_US)?;
            if let Some(reply) = self.take_reply(request) {
                return Ok(Some(reply));
            }
        }
        Ok(None)
    }

    /// Takes the removals of which a connection was told.
    pub(super) fn removals(&mut self, connection: &Connection) -> Vec<JobDelivery> {
        self.world.host.0.borrow_mut().removals.remove(&connection.conn).unwrap_or_default()
    }

    /// Repeats a command until it succeeds, at one node or else at random ones.
    pub(super) fn ask_at(&mut self, node: Option<usize>, line: &str) -> Result<Reply, String> {
        let deadline = self.world.time + TIMEOUT_US;
        while self.world.time < deadline {
            let at = node.unwrap_or_else(|| self.any_node());
            if let Some(reply) = self.try_at(at, line)? {
                return Ok(reply);
            }
        }
        Err(format!("{line} fails for half a minute"))
    }

    pub(super) fn ask(&mut self, line: &str) -> Result<Reply, String> {
        self.ask_at(None, line)
    }

    pub(super) fn expect(&mut self, line: &str, expected: &Reply) -> CheckResult {
        let reply = self.ask(line)?;
        if reply == *expected { Ok(()) } else { Err(format!("{line:.80} gets {reply:?}, not {expected:?}")) }
    }

    /// Returns the events on all pages of a QHISTORY.
    pub(super) fn events(&mut self, topic: &str, options: &str) -> Result<Vec<Reply>, String> {
        let mut cursor = "0".to_owned();
        let mut events = Vec::new();
        loop {
            let page = self.ask(&format!("QHISTORY {topic} CURSOR {cursor} {options}"))?;
            let [Reply::Bulk(next), found] = elements(&page) else {
                return Err(format!("QHISTORY gets {page:?}"));
            };
            events.extend_from_slice(elements(found));
            cursor = String::from_utf8_lossy(next).into_owned();
            if cursor == "0" {
                return Ok(events);
            }
        }
    }

    /// Waits for a job, and returns its `id@attempt`. No end of a connection ends this delivery.
    pub(super) fn next_delivery(&mut self, topic: &str, wait_ms: u64) -> Result<Option<String>, String> {
        let reply = self.ask(&format!("FETCH {topic} BLOCK {wait_ms} LEASE 3600000 DETACHED"))?;
        Ok(elements(&reply).first().and_then(message_of).map(|(id, attempt, _)| format!("{id}@{attempt}")))
    }

    /// Sends a command once, on a new connection, and returns its reply or error.
    pub(super) fn ask_once(&mut self, line: &str) -> Result<Reply, String> {
        let at = self.any_node();
        let mut connection = self.connect(at);
        self.send(&mut connection, line)
    }

    /// Sends a command once, and returns its reply. It must succeed.
    pub(super) fn succeed(&mut self, line: &str) -> Result<Reply, String> {
        self.pipeline(vec![line.into()]).map(|mut replies| replies.remove(0))
    }

    /// Sends SNAPSHOT to a node.
    pub(super) fn write_snapshots(&mut self, at: usize) -> CheckResult {
        let mut connection = self.connect(at);
        let request = self.post_kind(&mut connection, RequestKind::Node(NodeCommand::Snapshot));
        match self.reply_within(request, TIMEOUT_US)? {
            Some(reply) if reply.failure().is_none() => Ok(()),
            other => Err(format!("SNAPSHOT gets {other:?}")),
        }
    }

    /// Sends commands at once, on a new connection. Each must succeed.
    pub(super) fn pipeline(&mut self, lines: Vec<String>) -> Result<Vec<Reply>, String> {
        let at = self.any_node();
        self.pipeline_at(at, lines)
    }

    pub(super) fn pipeline_at(&mut self, at: usize, lines: Vec<String>) -> Result<Vec<Reply>, String> {
        let mut connection = self.connect(at);
        let requests = Vec::from_iter(lines.iter().map(|line| self.post(&mut connection, line)));
        let mut replies = Vec::new();
        for (request, line) in requests.into_iter().zip(lines) {
            let reply = self
                .take_reply(request)
                .map_or_else(|| self.reply_within(request, TIMEOUT_US), |it| Ok(Some(it)))?;
            match reply {
                Some(reply) if reply.failure().is_none() => replies.push(reply),
                other => return Err(format!("{line:.40} gets {other:?}")),
            }
        }
        Ok(replies)
    }

    /// Sends a command while the leader of a topic restarts, so that it may or may not take effect.
    pub(super) fn lose_reply(&mut self, topic: &str, line: &str) -> CheckResult {
        let at = self.any_node();
        let (mut connection, head_start_us) = (self.connect(at), self.rng.below(20_000));
        self.post(&mut connection, line);
        self.run_for(head_start_us)?;
        self.restart_leader_of(topic)
    }

    /// Writes new keys, whose values have about this size.
    pub(super) fn fill(&mut self, database: u8, keys: u64, bytes: u64) -> CheckResult {
        (0..keys).try_for_each(|_| {
            self.ask(&format!("/{database} SETRANGE k{} {bytes} x", self.last_conn)).map(drop)
        })
    }

    pub(super) fn count_keys(&mut self, database: u8) -> Result<u64, String> {
        self.ask(&format!("/{database} DBSIZE")).map(|reply| number(&reply))
    }
}
