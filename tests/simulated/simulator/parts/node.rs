//! A simulated node: its engine, its caches, its disk and its clock.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use quorate_engine::effect::Input;
use quorate_engine::engine::Engine;
use quorate_engine::journal::{Io, Journal, Persist, Recovered};
use quorate_harness::rng::Rng;
use quorate_protocol::id::{NodeId, ShardId};
use quorate_server::cache::client_tracking::Tracking;
use quorate_server::cache::read_cache::ReadCache;

use super::background::Background;
use super::disk::Disk;
use super::mapped_files::MappedFiles;
use crate::check::journal::ExpectedJournal;
use crate::clock::Clock;

/// Why the journal writes to the disk.
pub enum Purpose {
    /// To store waiting log entries. After the write, all batches of entries up to this number are
    /// durable.
    Batches(u64),
    /// To write a frontier record, which confirms that the last commit was complete.
    Frontier,
    /// To repair and prepare the data directory of a starting node. After the write, the engine
    /// starts with the data that the node has read from this directory.
    Start(Box<Recovered>),
}

/// The simulated thread that writes a node's journal (its write-ahead log).
pub struct JournalThread {
    pub journal: Journal,
    pub waiting: Vec<Persist>,
    pub plan: Vec<Io>,
    pub remaining: VecDeque<Io>,
    pub purpose: Option<Purpose>,
    pub commits: u64,
}

/// The state of a node's process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProcessState {
    /// The process does not run.
    Down,
    /// The process reads and prepares its data directory.
    Starting,
    /// The engine runs and takes inputs.
    Up,
    /// The data directory is so damaged that the node cannot start.
    Damaged(String),
}

/// A node of the cluster, with its disk and clock.
pub struct Node {
    /// The node's ID.
    pub id: NodeId,
    /// A number that rises with each start and each crash of the node. Events contain it: an event
    /// with a lower number was meant for an earlier process of the node, and has no effect.
    pub life: u64,
    /// The state of the process.
    pub state: ProcessState,
    /// The engine. `None` while the process does not run.
    pub engine: Option<Engine>,
    /// The cached keys whose values the node can return to clients without asking the engine.
    pub read_cache: ReadCache,
    /// The table that records which keys each client caches (CLIENT TRACKING). When such a key
    /// changes, the node sends an invalidation to the client.
    pub tracking: Tracking,
    /// Keys that the read cache has evicted to free memory. The engine learns of them in the next
    /// turn.
    pub evicted: Vec<(ShardId, Bytes)>,
    /// The node's clock.
    pub clock: Clock,
    /// The node's disk.
    pub disk: Disk,
    /// The disk work that runs beside the commits of the journal, such as writing snapshots.
    pub background: Background,
    /// The files with queue messages that the node has mapped into memory.
    pub mapped_files: MappedFiles,
    pub journal_thread: Option<JournalThread>,
    pub urgent: Vec<Input>,
    pub work: Vec<Input>,
    pub turn_at: Option<u64>,
    /// How many turns the engine has taken since the beginning of the run. In each turn, it handles
    /// all waiting inputs.
    pub turns: u64,
    pub next_tick: u64,
    /// How many earlier members of the cluster had the same node ID. The node needs this number to
    /// create its data directory. `None` while the node is not a member.
    pub member: Option<u32>,
    /// How many data directories this node had before the present one. The number makes the
    /// identity of each new directory unique.
    pub directories: u64,
    /// Until this time the process is frozen: it handles no inputs and sends nothing.
    pub paused_until: u64,
    /// A load of pages from message files takes this much longer than other reads.
    pub page_load_us: u64,
    /// The bytes of snapshots that other nodes have sent to this one.
    pub fetched_bytes: u64,
    /// Until this time the disk is slow: each sync takes long.
    pub slow_until: u64,
    /// The time that a sync takes while the disk is slow.
    pub slow_sync_us: Range<u64>,
    /// The node's own volume, while the node runs without it.
    pub missing_volume: Option<Volume>,
    /// The number of client connections that the node has accepted since its start.
    pub accepted: u64,
    /// The open client connections. Maps the number that this node gave to a connection to the
    /// number of the connection in `World::conns`.
    pub conns: BTreeMap<u64, u64>,
    pub rng: Rng,
}

impl Node {
    /// Returns a node that does not run and has an empty disk.
    #[must_use]
    pub fn new(id: NodeId, seed: u64, member: Option<u32>) -> Self {
        let mut rng = Rng::new(seed, 100 + id.0);
        Self {
            id,
            life: 0,
            state: ProcessState::Down,
            engine: None,
            read_cache: ReadCache::new(0, 0),
            tracking: Tracking::new(0, 0),
            evicted: Vec::new(),
            clock: Clock::new(&mut rng),
            disk: Disk::new(Rng::new(seed, 200 + id.0)),
            background: Background::new(Rng::new(seed, 300 + id.0)),
            mapped_files: MappedFiles::default(),
            journal_thread: None,
            urgent: Vec::new(),
            work: Vec::new(),
            turn_at: None,
            turns: 0,
            next_tick: 0,
            member,
            directories: 0,
            paused_until: 0,
            page_load_us: 0,
            fetched_bytes: 0,
            slow_until: 0,
            slow_sync_us: 0..1,
            missing_volume: None,
            accepted: 0,
            conns: BTreeMap::new(),
            rng,
        }
    }

    /// Returns true if the engine runs.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.state == ProcessState::Up
    }

    /// Returns true if the journal waits for a sync. `None` if the node is down.
    #[must_use]
    pub fn is_writing(&self) -> Option<bool> {
        self.journal_thread.as_ref().map(|thread| !thread.remaining.is_empty())
    }

    /// Returns a random duration for the next sync. It is longer while the disk is slow.
    pub fn sync_latency(&mut self, time: u64) -> u64 {
        let rng = &mut self.rng;
        if time < self.slow_until {
            rng.between(self.slow_sync_us.clone())
        } else if rng.chance(10) {
            rng.between(1_000..20_000)
        } else {
            rng.between(60..400)
        }
    }
}

/// A volume that is not mounted, and what the checks expect of it.
pub struct Volume {
    pub disk: Disk,
    pub expected: ExpectedJournal,
}
