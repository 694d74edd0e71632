//! The state of a simulation: nodes, network, clients and faults, and the queue of future events.
//!
//! `World` handles the events in the order of their times, and performs the effects that the
//! engines return. Each file in this folder adds the events or the checks of one subject.
//!
//! Invariant: the result depends only on the seed and the settings. There are no threads, no real
//! clock, and no iteration in the order of a hash table.

pub mod backup_and_restore;
pub mod client;
pub mod client_tracking;
pub mod faults;
pub mod final_audit;
pub mod full_disks;
pub mod live_messages;
pub mod mapped_files;
pub mod membership_changes;
pub mod missing_volumes;
pub mod network;
pub mod node;
pub mod observers;
pub mod permitted_stops;
pub mod programs;
pub mod slow_elections;
pub mod slow_links;
pub mod snapshot_client;
pub mod snapshot_files;
pub mod subscriptions;
pub mod upgrades;
pub mod users;
mod zones;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_engine::effect::{Effect, Effects, Input, Now};
use quorate_engine::journal::{Entry, Persist};
use quorate_harness::rng::Rng;
use quorate_protocol::id::NodeId;
use quorate_protocol::peer::LinkFrame;
use quorate_protocol::wire::Wire;

use crate::check::verdicts::Verdict;
use crate::check::{Checks, durable_terms, wall_clock};
use crate::parts::background::PieceReceiver;
use crate::parts::backup::{Backup, BackupClient, FIRST_CONN};
use crate::parts::client::{Client, Conn};
use crate::parts::event::{Event, EventQueue};
use crate::parts::network::Network;
use crate::parts::node::Node;
use crate::parts::observers::{FIRST_OBSERVER_CONN, Observers};
use crate::parts::operator::{Operator, founder_life};
use crate::parts::programs::{Attempts, FIRST_PROGRAM_CONN, Host, Program};
use crate::parts::releases::{Release, Upgrades};
use crate::parts::users::{Admin, FIRST_ADMIN_CONN};
use crate::parts::zones::Zones;
use crate::run_plan::Plan;
use crate::trace::{Trace, hash_bytes};

/// The whole state of a simulation.
pub struct World {
    /// The simulated time, in microseconds since the beginning.
    pub time: u64,
    /// The nodes, clients and kinds of faults that the seed has selected.
    pub plan: Plan,
    /// The nodes.
    pub nodes: Vec<Node>,
    /// The network between the nodes.
    pub network: Network,
    /// The clients.
    pub clients: Vec<Client>,
    /// All connections between clients and nodes, by their numbers.
    pub conns: BTreeMap<u64, Conn>,
    /// The checks of the safety properties, and the data that they have collected.
    pub checks: Checks,
    /// A hash of all events so far, and the last events as text.
    pub trace: Trace,
    /// Random numbers for the faults.
    pub fault_rng: Rng,
    /// Random numbers for the clients.
    pub client_rng: Rng,
    /// The simulated operator, who adds and removes nodes.
    pub operator: Operator,
    pub zones: Zones,
    /// The releases of the nodes.
    pub upgrades: Upgrades,
    /// The simulated administrator, who changes users.
    pub admin: Admin,
    /// The clients that follow keys and locks.
    pub observers: Observers,
    /// The client that asks nodes to take snapshots (SNAPSHOT).
    pub backup_client: BackupClient,
    /// The backup of this cluster, in progress or complete. `None` before it begins.
    pub backup: Option<Backup>,
    /// True when clients send no new requests and no more faults happen, because the final audit of
    /// the data has begun.
    pub load_stopped: bool,
    /// The running programs, by the properties that they check.
    programs: BTreeMap<&'static str, Program>,
    /// How often each program has ended in either way.
    pub attempts: BTreeMap<&'static str, Attempts>,
    /// The connections of the programs, and their replies.
    pub host: Host,
    events: EventQueue,
}

impl World {
    /// Returns a simulation at time 0. It stores the last `keep` events as text.
    #[must_use]
    pub fn new(plan: Plan, keep: usize) -> Self {
        let seed = plan.seed;
        let count = usize::try_from(plan.nodes + plan.spares).expect("the number of nodes fits in usize");
        let mut world = Self {
            time: 0,
            nodes: (1..=plan.nodes + plan.spares)
                .map(|id| Node::new(NodeId(id), seed, founder_life(NodeId(id), plan.nodes)))
                .collect(),
            network: Network::new(count, seed, plan.slow_links),
            clients: Vec::new(),
            conns: BTreeMap::new(),
            zones: Zones::new(seed),
            checks: Checks::new(count, &plan),
            trace: Trace::new(keep),
            fault_rng: Rng::new(seed, 4),
            client_rng: Rng::new(seed, 5),
            operator: Operator::new(0),
            upgrades: Upgrades::new(&plan, count),
            admin: Admin::new(Rng::new(seed, 17), count),
            observers: Observers::new(Rng::new(seed, 31)),
            backup_client: BackupClient::new(Rng::new(seed, 6)),
            programs: BTreeMap::new(),
            attempts: BTreeMap::new(),
            host: Host::new(Rng::new(seed, 81)),
            backup: None,
            load_stopped: false,
            events: EventQueue::default(),
            plan,
        };
        for node in 0..count {
            if world.plan.wrong_clock.is_some() {
                world.nodes[node].clock.set_right();
            }
            let at = world.fault_rng.below(300_000);
            world.schedule(at, Event::Start { node });
        }
        world.add_clients();
        world.operator = Operator::new(world.add_auditor());
        world.schedule_operator();
        world.schedule_upgrade();
        world.schedule_snapshot_requests();
        world.schedule_backup();
        world.schedule_faults();
        world.ping();
        world.schedule_admin();
        world.schedule_observers();
        world.schedule_programs();
        world
    }

    /// Schedules an event. If `time` has passed already, the event happens now.
    pub fn schedule(&mut self, time: u64, event: Event) {
        self.events.push(time.max(self.time), event);
    }

    /// Runs the simulation until the time `end`. Returns false if a check fails.
    pub fn run_until(&mut self, end: u64) -> bool {
        while self.checks.violation.is_none() {
            let Some((time, event)) = self.events.pop_until(end) else {
                self.time = end;
                return true;
            };
            self.time = time;
            self.handle(event);
        }
        false
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Turn { node, life } => self.turn(node, life),
            Event::Disk { node, life } => self.disk_done(node, life),
            Event::Idle { node, life, commit } => self.idle(node, life, commit),
            Event::Start { node } => self.start(node),
            Event::Raft { from, to, frame } => self.receive_raft(from, to, *frame),
            Event::Snapshot { from, to, frame } => self.receive_snapshot(from, to, *frame),
            Event::Background { node, life } => self.continue_background(node, life),
            Event::Piece { node, life, to, parts } => self.piece_read(node, life, to, &parts),
            Event::Map { node, life, file } => self.complete_map(node, life, file),
            Event::PagesLoaded { node, life, load } => self.complete_page_load(node, life, *load),
            Event::LogRead { node, life, shard, from } => self.complete_log_read(node, life, shard, from),
            Event::LinkArrive { link, end } => self.link_arrives(link, end),
            Event::LinkSend { link, end } => self.continue_link(link, end),
            Event::Ping => self.ping(),
            Event::LinkEnd { link, end } => self.close_end(link, end),
            Event::Dial { from, to, life } => self.dial(from, to, life),
            Event::LinkOpened { link, life } => self.link_opened(link, life),
            Event::ToServer { conn, message } => self.deliver_to_server(conn, message),
            Event::ToClient { conn, message } => self.deliver_to_client(conn, message),
            Event::ClientStep { client } => self.client_step(client),
            Event::Fault(fault) => self.fault(fault),
            Event::Operator => self.operate(),
            Event::Upgrade => self.upgrade_step(),
            Event::Refused { node } => self.restart_with(node, Release::New),
            Event::RequestSnapshot => self.snapshot_step(),
            Event::Backup => self.backup_step(),
            Event::Admin => self.admin_step(),
            Event::Observer => self.observer_step(),
            Event::Programs => self.programs_step(),
        }
    }

    /// Adds an event of node `at` to the trace. `words` are numbers that describe the event. They
    /// go into the hash of all events. `text` describes the event for people.
    pub fn note(&mut self, at: usize, words: &[u64], text: impl FnOnce() -> String) {
        self.trace.count(self.time, &[at as u64]);
        self.trace.note(self.time, words, || format!("node {}: {}", at + 1, text()));
    }

    /// Records a violation of a safety property, which ends the run.
    pub fn fail(&mut self, property: &'static str, text: String) {
        self.checks.fail(property, self.time, text);
    }

    /// Records the result of a check that runs once in a run. Returns false after a violation.
    pub fn record_verdict(&mut self, property: &'static str, verdict: Verdict) -> bool {
        self.checks.record_verdict(property, self.time, verdict);
        self.checks.violation.is_none()
    }

    /// Runs code of the engine. If the code panics, for example because an assertion fails, this is
    /// reported as a violation.
    pub fn catch_panic<R>(&mut self, at: usize, work: impl FnOnce() -> R) -> Option<R> {
        match catch_unwind(AssertUnwindSafe(work)) {
            Ok(result) => Some(result),
            Err(panic) => {
                let text = panic.downcast_ref::<String>().cloned();
                let text = text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string));
                let text = text.unwrap_or_default();
                self.fail("engine assertions hold", format!("node {} panicked: {text}", at + 1));
                None
            }
        }
    }

    /// Passes inputs to a node's engine, and returns the effects that the node must perform, such
    /// as frames to send. Returns `None` if the engine has panicked.
    pub fn step(&mut self, at: usize, now: Now, inputs: Vec<Input>) -> Option<Effects> {
        let mut engine = self.nodes[at].engine.take().expect("a running node has an engine");
        let effects = self.catch_panic(at, || {
            let mut effects = Effects::new();
            for input in inputs {
                engine.step(now, input, &mut effects);
            }
            effects
        });
        self.nodes[at].engine = Some(engine);
        effects
    }

    /// Performs the effects that the engine of node `at` has returned, in their order.
    pub fn perform(&mut self, at: usize, effects: Effects) {
        for effect in effects {
            match effect {
                Effect::Persist(batch) => self.persist(at, batch),
                Effect::Background { number, ios } => self.submit_background(at, number, ios),
                Effect::SendPiece { to, at: place, parts } => {
                    self.read_piece(at, PieceReceiver::Node(node_index(to), place), parts);
                }
                Effect::ReadPiece { conn, request, parts } => {
                    self.read_piece(at, PieceReceiver::Client(conn, request), parts);
                }
                Effect::Map(file) => self.request_map(at, file),
                Effect::LoadPages(load) => self.request_page_load(at, load),
                // This effect changes only the speed.
                Effect::BypassCache(_) => {}
                Effect::ReadLog { shard, from } => self.request_log_read(at, shard, from),
                Effect::Stop(why) => self.engine_stopped(at, &why),
                Effect::Snapshot { to, frame } => {
                    self.trace.count(self.time, &[5, at as u64, to.0, hash_bytes(5, &frame.to_wire())]);
                    if let Some(decoded) = self.encode_and_decode(frame) {
                        self.send_snapshot(at, node_index(to), decoded);
                    }
                }
                Effect::Raft { to, frame } => {
                    self.trace.count(self.time, &[2, at as u64, to.0, hash_bytes(2, &frame.to_wire())]);
                    let verdict = durable_terms::check(&frame.messages, &self.checks.journal[at]);
                    self.checks.record_result("terms are durable", self.time, verdict);
                    if let Some(decoded) = self.encode_and_decode(frame) {
                        self.send_raft(at, node_index(to), decoded);
                    }
                }
                Effect::Link { peer, side, frame } => {
                    let words = [3, peer.0, hash_bytes(3, &frame.to_wire())];
                    self.note(at, &words, || format!("to {} ({side:?}): {frame:?}", peer.0));
                    if let Some(decoded) = self.encode_and_decode::<LinkFrame>(frame) {
                        self.send_link(at, node_index(peer), side, decoded);
                    }
                }
                Effect::Reply { conn, request, reply } => match conn {
                    FIRST_CONN.. => self.check_snapshot_reply(at, conn, &reply),
                    FIRST_ADMIN_CONN.. => self.check_admin_reply(at, conn, &reply),
                    FIRST_OBSERVER_CONN.. => self.check_observer_reply(at, conn, &reply),
                    FIRST_PROGRAM_CONN.. => self.reply_to_program(at, conn, request, reply),
                    _ => self.send_reply(at, conn, request, reply),
                },
                Effect::Push { conn: conn @ FIRST_PROGRAM_CONN.., push } => {
                    self.push_to_program(at, conn, push)
                }
                Effect::Push { conn, push } => self.send_push(at, conn, push),
                Effect::Close { conn, reason } => self.close_connection(at, conn, reason),
                Effect::Sentinel(view) => self.set_sentinel_view(at, &view),
                Effect::MessagesMissed(conns) => self.close_subscribers(at, conns),
                Effect::Members(_) => {}
                Effect::Users(users) => self.set_users(at, &users),
                Effect::UsersValidUntil(until) => self.set_users_valid_until(at, until),
                Effect::FeatureLevel(level) => self.set_known_level(at, level),
                Effect::Cache(effect) => {
                    self.note(at, &[6], || format!("{effect:?}"));
                    self.cache_effect(at, effect);
                }
                Effect::Track(effect) => {
                    self.note(at, &[8], || format!("{effect:?}"));
                    self.track_effect(at, effect);
                }
                Effect::LogEvent(level, event) => self.note(at, &[4], || format!("{level:?}: {event}")),
                Effect::Log(level, line) => {
                    self.note(at, &[4, line.len() as u64], || format!("{level:?}: {line}"))
                }
            }
        }
        let node = &mut self.nodes[at];
        node.read_cache.retain_absent(&mut node.evicted);
    }

    /// Checks a batch of changes, and passes it to the node's journal.
    fn persist(&mut self, at: usize, batch: Persist) {
        self.note(at, &[1, batch.seq, batch.entries.len() as u64], || {
            let of = |entry: &Entry| format!("{}:{}@{}", entry.shard.0, entry.index, entry.term);
            let entries: Vec<String> = batch.entries.iter().map(of).collect();
            format!("writes batch {} {:?} {}", batch.seq, batch.records, entries.join(" "))
        });
        self.check_written_levels(at, &batch);
        if self.plan.wrong_clock.is_some() {
            self.checks.record_result("one wrong clock", self.time, wall_clock::check(self.time, &batch));
        }
        self.checks.submitted(self.time, at, &batch);
        self.submit(at, batch);
    }

    /// Encodes and decodes a frame, as the real network does. If the decoded frame differs from the
    /// original, this is a violation.
    fn encode_and_decode<T: Wire + PartialEq + std::fmt::Debug>(&mut self, frame: T) -> Option<T> {
        match T::from_wire(frame.to_wire()) {
            Ok(decoded) if decoded == frame => return Some(decoded),
            other => {
                self.fail("frames decode to what was encoded", format!("{frame:?} is decoded as {other:?}"))
            }
        }
        None
    }

    /// Passes the current state of a node's replicas to the checks.
    pub fn observe(&mut self, at: usize) {
        let Some(engine) = &self.nodes[at].engine else { return };
        let reports = engine.report();
        let divergences = engine.divergences();
        let clock = self.nodes[at].clock.clone();
        self.checks.observe(self.time, at, &reports, |mono| clock.when(mono));
        if divergences > 0 {
            self.fail("equal digests", format!("node {} reports that a replica differs", at + 1));
        }
    }

    /// Closes all connections of a node whose process has ended, to other nodes and to clients.
    pub fn disconnect_node(&mut self, at: usize, power: bool) {
        self.close_links(at);
        self.close_connections(at, power);
    }
}

/// Returns the index of a node in `World::nodes`.
fn node_index(node: NodeId) -> usize {
    usize::try_from(node.0 - 1).expect("a node ID fits in usize")
}
