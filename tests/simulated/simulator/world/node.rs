//! Runs the engines of the nodes, and does the work that the server does around them.
//!
//! Inputs for the engine wait in a queue; urgent ones come first. In each turn, the engine gets all
//! waiting inputs, a tick if one is due, and `EndOfTurn`. It returns effects, such as frames to
//! send and log entries to write, which `World::perform` performs in order. If several batches of
//! log entries wait for the journal, one commit writes them all. This file also starts and crashes
//! nodes.
//!
//! Invariant: an event of a node has no effect after the node has crashed or restarted. To ensure
//! this, each event contains the value that `Node::life` had when the event was scheduled.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_engine::effect::{Input, TICK};
use quorate_engine::engine::Engine;
use quorate_engine::journal::{File, Io, Persist, Recovered, found, read_meta, recover};
use quorate_protocol::id::{Index, ShardId};
use quorate_protocol::limits::TRACKED_MAX;
use quorate_server::cache::client_tracking::{Invalidations, Tracking};
use quorate_server::cache::read_cache::ReadCache;

use super::World;
use crate::parts::event::Event;
use crate::parts::node::{JournalThread, ProcessState, Purpose};
use crate::parts::users::ServedUsers;

/// If the journal is idle for this time after a commit, it writes a frontier record, which confirms
/// that the commit was complete. The server does the same.
const IDLE_TIME_US: u64 = 10_000;

impl World {
    /// Adds an input to the queue of a node's engine. If the node does not run, the input is lost.
    pub fn post(&mut self, at: usize, input: Input) {
        let time = self.time;
        let node = &mut self.nodes[at];
        if !node.is_up() {
            return;
        }
        if matches!(
            input,
            Input::Greeted { .. } | Input::Raft { .. } | Input::Persisted(_) | Input::BackgroundDone(_)
        ) {
            node.urgent.push(input);
        } else {
            node.work.push(input);
        }
        let busy = if node.rng.chance(20) { 3_000 } else { 80 };
        let wake = time + 1 + node.rng.below(busy);
        self.schedule_turn(at, wake);
    }

    fn schedule_turn(&mut self, at: usize, wake: u64) {
        let node = &mut self.nodes[at];
        let wake = wake.max(node.paused_until);
        if node.turn_at.is_none_or(|other| wake < other) {
            node.turn_at = Some(wake);
            let life = node.life;
            self.schedule(wake, Event::Turn { node: at, life });
        }
    }

    /// Runs a turn of a node's engine, in which the engine handles all waiting inputs. Does nothing
    /// if the node has restarted since the turn was scheduled, or if an earlier turn has replaced
    /// this one.
    pub fn turn(&mut self, at: usize, life: u64) {
        let time = self.time;
        let node = &mut self.nodes[at];
        if node.life != life || !node.is_up() || node.turn_at != Some(time) {
            return;
        }
        node.turn_at = None;
        if time < node.paused_until {
            let until = node.paused_until;
            return self.schedule_turn(at, until);
        }
        node.turns += 1;
        let now = node.clock.read(time);
        let mut inputs = Vec::new();
        if !node.evicted.is_empty() {
            inputs.push(Input::Evicted(std::mem::take(&mut node.evicted)));
        }
        inputs.append(&mut node.urgent);
        inputs.append(&mut node.work);
        let mut pushes = Invalidations::new();
        if now.mono >= node.next_tick {
            node.tracking.tick(now.mono, &mut pushes);
            node.next_tick = (node.next_tick + TICK).max(now.mono);
            inputs.push(Input::CacheReads(node.read_cache.take_read_shards()));
            inputs.push(Input::Tick);
        }
        inputs.push(Input::EndOfTurn);
        self.send_invalidations(at, pushes);
        if let Some(effects) = self.step(at, now, inputs) {
            self.perform(at, effects);
            self.observe(at);
        }
        if self.nodes[at].life == life && self.nodes[at].is_up() {
            self.end_tracking_turn(at);
            let node = &self.nodes[at];
            let has_more = node.engine.as_ref().is_some_and(Engine::has_deferred_work);
            let deadline = node.engine.as_ref().and_then(Engine::deadline).unwrap_or(u64::MAX);
            let wake = node.clock.when(deadline.min(node.next_tick));
            self.schedule_turn(at, if has_more { time + 1 } else { wake.max(time + 1) });
        }
    }

    /// Passes a batch of log entries from the engine to the thread that writes the journal.
    pub fn submit(&mut self, at: usize, batch: Persist) {
        let journal_thread = self.nodes[at].journal_thread.as_mut().expect("a running node has a journal");
        journal_thread.waiting.push(batch);
        if journal_thread.purpose.is_none() {
            self.begin_commit(at);
        }
    }

    fn begin_commit(&mut self, at: usize) {
        let journal_thread = self.nodes[at].journal_thread.as_mut().expect("a running node has a journal");
        let batches = std::mem::take(&mut journal_thread.waiting);
        let last = batches.last().expect("the caller has checked that a batch waits").seq;
        let mut plan = Vec::new();
        journal_thread.journal.plan(&batches, &mut plan);
        self.begin_plan(at, plan, Purpose::Batches(last));
    }

    fn begin_plan(&mut self, at: usize, plan: Vec<Io>, purpose: Purpose) {
        let journal_thread = self.nodes[at].journal_thread.as_mut().expect("a running node has a journal");
        journal_thread.remaining = plan.iter().cloned().collect();
        journal_thread.plan = plan;
        journal_thread.purpose = Some(purpose);
        self.advance_disk(at);
    }

    /// Executes the next disk operations of the journal, up to the next sync. The sync takes time.
    /// When it is complete, `disk_done` continues.
    fn advance_disk(&mut self, at: usize) {
        let time = self.time;
        let node = &mut self.nodes[at];
        let journal_thread = node.journal_thread.as_mut().expect("a running node has a journal");
        while let Some(io) = journal_thread.remaining.front() {
            if matches!(io, Io::Sync { .. }) {
                let done = time + node.sync_latency(time);
                let life = node.life;
                return self.schedule(done, Event::Disk { node: at, life });
            }
            node.disk.perform(io);
            journal_thread.remaining.pop_front();
        }
        self.plan_done(at);
    }

    /// Called when a sync of the journal is complete: continues with the next disk operations.
    pub fn disk_done(&mut self, at: usize, life: u64) {
        let time = self.time;
        let node = &mut self.nodes[at];
        if node.life != life {
            return;
        }
        if time < node.paused_until {
            // The sync is complete, but the process is frozen and notices this later.
            let until = node.paused_until;
            return self.schedule(until, Event::Disk { node: at, life });
        }
        let journal_thread = node.journal_thread.as_mut().expect("a node of this life has a journal");
        if let Some(io) = journal_thread.remaining.pop_front() {
            node.disk.perform(&io);
        }
        self.advance_disk(at);
    }

    fn plan_done(&mut self, at: usize) {
        let time = self.time;
        let node = &mut self.nodes[at];
        let life = node.life;
        let journal_thread = node.journal_thread.as_mut().expect("a running node has a journal");
        journal_thread.journal.done();
        match journal_thread.purpose.take().expect("a plan has a purpose") {
            Purpose::Batches(seq) => {
                node.disk.note_commit(&journal_thread.plan);
                self.checks.durable(at, seq);
                self.post(at, Input::Persisted(seq));
            }
            Purpose::Frontier => node.disk.note_confirmed(),
            Purpose::Start(recovered) => {
                node.disk.note_confirmed();
                return self.started(at, *recovered);
            }
        }
        let journal_thread = self.nodes[at].journal_thread.as_mut().expect("the journal was used above");
        journal_thread.commits += 1;
        if let Some(size) = journal_thread.journal.take_size() {
            self.post(at, Input::JournalSize(size));
        }
        let journal_thread = self.nodes[at].journal_thread.as_mut().expect("the journal was used above");
        if !journal_thread.waiting.is_empty() {
            self.begin_commit(at);
        } else if journal_thread.journal.has_news() {
            let commit = journal_thread.commits;
            self.schedule(time + IDLE_TIME_US, Event::Idle { node: at, life, commit });
        }
    }

    /// If the journal has written nothing since commit number `commit`, writes a frontier record,
    /// which confirms that this commit was complete.
    pub fn idle(&mut self, at: usize, life: u64, commit: u64) {
        let node = &mut self.nodes[at];
        if node.life != life {
            return;
        }
        let journal_thread = node.journal_thread.as_mut().expect("a node of this life has a journal");
        if journal_thread.commits != commit || journal_thread.purpose.is_some() {
            return;
        }
        let mut plan = Vec::new();
        journal_thread.journal.idle(&mut plan);
        if !plan.is_empty() {
            self.begin_plan(at, plan, Purpose::Frontier);
        }
    }

    /// Starts to read log entries from the journal, because a follower needs them and the leader no
    /// longer has them in memory. `complete_log_read` reads them after a delay.
    pub fn request_log_read(&mut self, at: usize, shard: ShardId, from: Index) {
        let life = self.nodes[at].life;
        let done = self.time + self.nodes[at].background.latency();
        self.schedule(done, Event::LogRead { node: at, life, shard, from });
    }

    /// Reads the requested log entries from the journal and passes them to the engine, which sends
    /// them to a follower.
    pub fn complete_log_read(&mut self, at: usize, life: u64, shard: ShardId, from: Index) {
        let node = &self.nodes[at];
        if node.life != life {
            return;
        }
        let journal = &node.journal_thread.as_ref().expect("a running node has a journal").journal;
        let entries = journal.locate(shard, from).map(|place| {
            let segment = node.disk.bytes(place.file()).expect("the journal keeps segments that it needs");
            let written = place.open_end.and_then(|end| segment.get(..usize::try_from(end).ok()?));
            place.read(&Bytes::copy_from_slice(written.unwrap_or(segment)))
        });
        let count = entries.as_ref().map_or(0, Vec::len) as u64;
        self.note(at, &[10, u64::from(shard.0), from, count], || {
            format!("reads {count} entries of {}:{from} from its journal", shard.0)
        });
        self.checks.log_reads += count;
        self.post(at, Input::LogRead { shard, from, entries });
    }

    /// Starts the process of a node: creates the data directory if there is none, reads it, and
    /// begins to repair what a crash has left incomplete. After the repair, `started` starts the
    /// engine.
    pub fn start(&mut self, at: usize) {
        if self.nodes[at].state != ProcessState::Down {
            return;
        }
        let Some(life) = self.nodes[at].member else { return };
        let options = self.plan.journal_options();
        let founding = self.plan.meta(self.nodes[at].id, self.nodes[at].directories);
        let node = &mut self.nodes[at];
        node.life += 1;
        let mut contents = node.disk.contents();
        if matches!(read_meta(&contents), Ok(None)) {
            // The data directory has no metadata: it is new, or the node crashed before it had
            // synced the metadata. So the node creates the directory now.
            let mut plan = Vec::new();
            found(&founding, life, &mut plan);
            plan.iter().for_each(|io| node.disk.perform(io));
            contents = node.disk.contents();
        }
        match recover(&contents, &options) {
            Ok((recovered, journal, plan)) => {
                node.state = ProcessState::Starting;
                node.journal_thread = Some(JournalThread {
                    journal,
                    waiting: Vec::new(),
                    plan: Vec::new(),
                    remaining: VecDeque::new(),
                    purpose: None,
                    commits: 0,
                });
                if !recovered.damage.is_empty() {
                    let damage: Vec<String> = recovered.damage.iter().map(ToString::to_string).collect();
                    self.report_damage(at, &damage.join("; "));
                }
                self.checks.recovered(self.time, at, &recovered);
                self.begin_plan(at, plan, Purpose::Start(Box::new(recovered)));
            }
            Err(damage) => {
                self.report_damage(at, &damage.to_string());
                self.nodes[at].state = ProcessState::Damaged(damage.to_string());
            }
        }
    }

    /// Records that a starting node has found damage in its data directory. If the simulator has
    /// not damaged this disk, this is a violation.
    fn report_damage(&mut self, at: usize, damage: &str) {
        self.note(at, &[30], || format!("finds damage: {damage}"));
        if !self.checks.may_be_damaged(at) {
            self.fail(
                "journal recovery",
                format!("node {} reports damage in an intact directory: {damage}", at + 1),
            );
        }
    }

    fn started(&mut self, at: usize, mut recovered: Recovered) {
        let boot = recovered.meta.boot.0;
        self.checks.started(self.time, at, &recovered);
        let now = self.nodes[at].clock.read(self.time);
        let mut config = self.upgrades.configure(at, self.plan.config(self.nodes[at].id));
        config.zone = self.zones.setting(at, !self.load_stopped).filter(|_| self.plan.zones);
        let read_cache = ReadCache::new(recovered.meta.shards, self.plan.cache_memory);
        let tracking = Tracking::new(recovered.meta.shards, TRACKED_MAX).with_turn_work(config.turn_work);
        self.nodes[at].mapped_files.map_recovered(&mut recovered);
        let engine = self.catch_panic(at, || Engine::new(now, config, recovered));
        let node = &mut self.nodes[at];
        node.read_cache = read_cache;
        node.tracking = tracking;
        node.evicted.clear();
        node.engine = engine;
        node.state = ProcessState::Up;
        node.next_tick = now.mono;
        node.turn_at = None;
        node.accepted = 0;
        self.admin.copies[at] = ServedUsers::default();
        self.note(at, &[31, boot], || format!("starts, boot {boot}"));
        if let Some(engine) = &self.nodes[at].engine {
            let (level, refusal) =
                (engine.feature_level(), engine.directory_refusal().map(ToString::to_string));
            self.set_known_level(at, level);
            refusal
                .into_iter()
                .for_each(|refusal| self.fail("journal recovery", format!("node {}: {refusal}", at + 1)));
        }
        self.schedule_turn(at, self.time + 1);
        self.dial_all(at);
    }

    /// Ends the process of a node at once. If `power` is true, the machine also loses power, and
    /// unsynced writes may be lost. If `flip` is true too, a bit on the disk flips, and the
    /// function returns the file and the offset of this bit.
    pub fn crash(&mut self, at: usize, power: bool, flip: bool) -> Option<(File, usize)> {
        let time = self.time;
        let node = &mut self.nodes[at];
        if !matches!(node.state, ProcessState::Up | ProcessState::Starting) {
            return None;
        }
        node.life += 1;
        node.state = ProcessState::Down;
        node.engine = None;
        node.journal_thread = None;
        node.background.stop();
        node.mapped_files.clear();
        node.urgent.clear();
        node.work.clear();
        node.turn_at = None;
        node.paused_until = 0;
        let mut flipped = None;
        if power {
            node.disk.lose_power();
            node.clock.reboot(time, &mut node.rng);
            flipped = if flip { node.disk.flip_bit() } else { None };
        }
        self.note(at, &[32, u64::from(power)], || {
            let how = if power { "loses power" } else { "is killed" };
            flipped.map_or(how.into(), |(file, at)| {
                format!("{how}, a bit of {} flips at offset {at}", file.path())
            })
        });
        self.disconnect_node(at, power);
        flipped
    }
}
