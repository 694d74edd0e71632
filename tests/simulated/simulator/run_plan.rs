//! The plan of a simulation run: the nodes, clients and kinds of faults, which the seed selects.
//!
//! No run has every kind of fault. Runs with only a few kinds find more bugs than runs that mix all
//! of them (Groce et al., "Swarm testing", ISSTA 2012).

use quorate_engine::deliberate_bugs::{ActiveBug, Bug};
use quorate_engine::engine::{Config, InitialQuorum};
use quorate_engine::journal::{Meta, Options};
use quorate_engine::placement::Ring;
use quorate_engine::sentinel::SentinelConfig;
use quorate_harness::rng::Rng;
use quorate_protocol::id::{Boot, ClusterId, Identity, NodeId, ShardId};
use quorate_protocol::sentinel::AnnouncedNode;

use super::clock::ClockRates;
use super::workload::profile::Profile;

/// The settings of a simulation run.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// The number of nodes; by default the seed decides.
    pub nodes: Option<u64>,
    /// For how many simulated seconds clients send requests and faults happen. After that, the
    /// simulator checks the data that is left.
    pub seconds: u64,
    /// A bug that the run enables in the engine on purpose, to show that the checks find it.
    pub bug: Option<Bug>,
    /// True if the run has the faults and the clients for `bug`, but not the bug itself.
    pub without_bug: bool,
    /// True if nearly all faults are bits that flip in files with queue messages, which nodes have
    /// mapped into memory.
    pub rot: bool,
    /// How many of the last events the report describes, with one line of text for each.
    pub keep: usize,
    /// True if the run has no clients and no faults, to measure the speed of the simulator.
    pub idle: bool,
    /// True if the run consists only of the checks of `progress/`.
    pub only_progress: bool,
    /// If set, the run consists only of those `scenarios/` whose property contains this text.
    pub only_scenario: Option<String>,
}

/// The properties of the cluster, its clients and its faults in one simulation run.
#[derive(Debug, Default, Clone)]
pub struct Plan {
    /// The seed, which decides all random events of the run.
    pub seed: u64,
    /// The number of nodes that the cluster has at first.
    pub nodes: u64,
    /// The number of shards.
    pub shards: u16,
    /// The time at which faults and client requests end, in microseconds.
    pub end: u64,
    /// The mean time between the beginnings of two faults, in microseconds. If it is 0, there are
    /// no faults.
    pub fault_interval_us: u64,
    /// If true, nodes crash: their process is killed, or their machine loses power.
    pub crashes: bool,
    /// If true, the crash of a single node waits until its journal writes.
    pub crashes_in_writes: bool,
    /// If true, bits flip on the disk of a machine that has lost power.
    pub bit_flips: bool,
    /// If true, processes of nodes freeze for a while and then continue.
    pub pauses: bool,
    /// If true, there are network partitions: some nodes cannot send frames to others for a while.
    pub partitions: bool,
    /// If true, links (connections on which nodes forward client requests to each other) are closed
    /// at random times.
    pub link_cuts: bool,
    /// If true, the network loses, duplicates and delays Raft messages and parts of snapshots.
    pub lossy: bool,
    /// If true, links have a distance and a bandwidth, which change (`slow_links.rs`).
    pub slow_links: bool,
    /// If true, disks are slow for a while.
    pub slow_disks: bool,
    /// If true, client connections end at random times.
    pub disconnects: bool,
    /// The number of nodes that do not belong to the cluster at first but may join later.
    pub spares: u64,
    /// If true, an operator adds, drains and removes members.
    pub membership: bool,
    /// If true, nodes lose their whole disk, and return with an empty one.
    pub disk_losses: bool,
    /// If true, the disk or the memory of nodes is full for a while.
    pub full_disks: bool,
    /// If true, an operator shuts nodes down. Before it stops, each node transfers its leadership
    /// to other nodes.
    pub node_stops: bool,
    /// If true, bits flip in files with queue messages that nodes have mapped into memory.
    pub mapped_bit_flips: bool,
    /// If true, at least half of all faults are bits that flip in files with queue messages, which
    /// nodes have mapped into memory.
    pub mostly_mapped_bit_flips: bool,
    /// If true, a client asks nodes to take snapshots (SNAPSHOT).
    pub snapshot_requests: bool,
    /// The time at which a backup of the cluster begins, if the run has one. At the end of the run,
    /// a second cluster is restored from this backup, to check it.
    pub backup: Option<u64>,
    /// If true, nodes begin with the previous release, and an operator upgrades them.
    pub upgrade: bool,
    /// If true, one more client returns dead letters (`workload/redrives.rs`).
    pub redrives: bool,
    /// If true, an administrator changes users (`users.rs`).
    pub users: bool,
    /// If true, observers follow keys and locks with waiting reads (`observers.rs`).
    pub observers: bool,
    /// If true, the nodes have zones, and the operator chooses leaders (`zones.rs`).
    pub zones: bool,
    /// If true, the clients of `programs/` run.
    pub programs: bool,
    /// If true, `programs/deleter.rs` runs, and `check/deletions` examines each command of the run.
    pub deletions: bool,
    /// If true, the run ends with `floods.rs`.
    pub floods: bool,
    /// If true, the run ends with `scenarios/`.
    pub scenarios: bool,
    /// If true, the run ends with `progress/`.
    pub progress: bool,
    /// If true, `progress/` includes `progress/flows/`.
    pub flows: bool,
    /// The nodes that lack `--store-evict-databases`, and so would evict from all databases.
    pub evicting_everywhere: Vec<NodeId>,
    /// If true, the run ends with a restart of all nodes on slow disks (`slow_elections.rs`).
    pub slow_elections: bool,
    /// If true, nodes start without their data directories for a while (`missing_volumes.rs`).
    pub missing_volumes: bool,
    /// If true, the cluster forms without the founders that do not run.
    pub absent_founders: bool,
    /// If set, all wall clocks are right, except that of this node, which steps. Otherwise all are
    /// wrong.
    pub wrong_clock: Option<usize>,
    /// If true, the monotonic clock of a frozen node stands still, and no read relies on a lease.
    pub stopping_clocks: bool,
    /// Says if the clocks of the nodes change their rates, by up to 8.4 %.
    pub rates: ClockRates,
    /// If true, the nodes answer as Redis Sentinels.
    pub sentinels: bool,
    /// The number of clients.
    pub clients: usize,
    /// If true, clients that hold a lock also write keys with its fencing token.
    pub fenced: bool,
    /// If set, all clients send this kind of operations.
    pub only_profile: Option<Profile>,
    /// The number of clients that mostly read keys, even if `only_profile` is set.
    pub readers: usize,
    /// If true, clients also publish live messages (PUBLISH) and subscribe to them.
    pub live_messages: bool,
    /// The maximum number of requests that a client sends before it gets replies.
    pub pipeline: usize,
    /// The size of a node's read cache, in bytes.
    pub cache_memory: usize,
    /// The memory limit for the keys of a shard, in bytes. `None` means that there is no limit.
    pub store_max: Option<u64>,
    /// True if a shard evicts keys when it has reached its memory limit. Otherwise it rejects
    /// writes.
    pub store_evicts: bool,
    /// The size of each file of a node's journal (its write-ahead log), in bytes.
    segment: u64,
    /// A shard takes a new snapshot when the journal has grown by this many bytes, plus half the
    /// size of all snapshots, since the shard's oldest log entry was written.
    log_floor: u64,
    /// How many bytes of applied log entries a node keeps in memory for each shard. The node reads
    /// older entries from disk if a follower needs them.
    log_memory: usize,
    /// The memory limit for the queue messages of a shard, in bytes. Above this limit, the messages
    /// are moved to a file.
    pub message_memory: usize,
    /// If set, replaces the disk space that nodes keep free.
    pub disk_reserve: Option<u64>,
    /// If set, a shard answers `-BUSY` when more commands than this are in progress. The limit is
    /// low, so that clients often get this reply.
    small_in_flight: Option<usize>,
    /// The deliberate bug for which the faults and the clients are chosen.
    pub bug: Option<Bug>,
    /// The same bug, unless `Settings::without_bug` is set.
    pub active_bug: ActiveBug,
}

impl Plan {
    /// Returns the plan of the run with this seed and these settings.
    #[must_use]
    pub fn new(seed: u64, settings: &Settings) -> Self {
        let mut rng = Rng::new(seed, 1);
        let bug = settings.bug;
        let nodes = rng.pick(&[3, 3, 3, 3, 3, 3, 3, 1, 5, 3]);
        let nodes = settings.nodes.unwrap_or(if bug.is_some() { 3 } else { nodes });
        let shards = rng.pick(&[1, 1, 1, 4, 4, 16]);
        let fault_interval_us = rng.pick(&[150_000, 400_000, 1_000_000, 1_000_000, 3_000_000]);
        let mut plan = Self {
            seed,
            nodes,
            shards: if settings.idle { 16 } else { shards },
            end: settings.seconds * 1_000_000,
            fault_interval_us: if settings.idle { 0 } else { fault_interval_us },
            crashes: rng.chance(700),
            crashes_in_writes: bug.is_none() && seed.is_multiple_of(3),
            bit_flips: rng.chance(300),
            pauses: rng.chance(400),
            partitions: rng.chance(500) && nodes > 1,
            link_cuts: rng.chance(400),
            lossy: rng.chance(500),
            slow_disks: rng.chance(300),
            disconnects: rng.chance(600),
            clients: if settings.idle { 0 } else { rng.index(10) + 4 },
            pipeline: rng.pick(&[1, 2, 4, 8]),
            cache_memory: rng.pick(&[0, 64 * 400, 1 << 20, 1 << 20]),
            segment: rng.pick(&[16 << 10, 64 << 10, 256 << 10]),
            log_floor: 64 << 20,
            log_memory: 64 << 20,
            message_memory: 200,
            small_in_flight: rng.chance(300).then(|| rng.index(10) + 1),
            bug,
            active_bug: ActiveBug(bug.filter(|_| !settings.without_bug)),
            ..Self::default()
        };
        if !settings.idle {
            plan.choose_long_term_features(&mut rng);
        }
        plan.choose_independent_features(settings);
        if !settings.idle && !settings.rot && bug.is_none() {
            plan.choose_surroundings();
        }
        plan.choose_reliability();
        if settings.rot {
            plan.focus_on_mapped_bit_flips();
        }
        if let Some(bug) = bug {
            plan.provoke(bug);
        }
        plan
    }

    /// Makes the decisions that have random number generators of their own. So a new one does not
    /// change the other decisions of a seed.
    fn choose_independent_features(&mut self, settings: &Settings) {
        let mut rng = Rng::new(self.seed, 7);
        if !settings.idle && self.bug.is_none() && rng.chance(600) {
            self.fenced = true;
        }
        self.map(&mut Rng::new(self.seed, 8), settings.idle);
        let mut rng = Rng::new(self.seed, 9);
        if !settings.idle && self.bug.is_none() && rng.chance(500) {
            self.backup = Some(rng.between(self.end / 5..self.end));
        }
        if settings.nodes.is_none() && self.nodes == 5 && Rng::new(self.seed, 10).chance(500) {
            // Shard 0 has five replicas. So two of the seven nodes have no replica of shard 0,
            // which is a case that the simulator must test too.
            self.nodes = 7;
        }
        let may_grow = settings.nodes.is_none() && !settings.idle && self.bug.is_none() && self.nodes == 3;
        if may_grow && self.shards > 1 && Rng::new(self.seed, 19).chance(300) {
            // Two of the five nodes have no replica of each further shard.
            self.nodes = 5;
        }
        self.live_messages = !settings.idle && self.bug.is_none() && Rng::new(self.seed, 11).chance(500);
        let (mut rng, is_ordinary) = (Rng::new(self.seed, 13), !settings.idle && self.bug.is_none());
        (self.upgrade, self.redrives) = (is_ordinary && rng.chance(400), is_ordinary && rng.chance(500));
        self.users = is_ordinary && Rng::new(self.seed, 16).chance(500);
        self.observers = is_ordinary && Rng::new(self.seed, 30).chance(500);
        self.zones = is_ordinary && Rng::new(self.seed, 70).chance(if self.nodes > 3 { 600 } else { 200 });
        self.programs = is_ordinary && Rng::new(self.seed, 80).chance(500);
        let mut rng = Rng::new(self.seed, 82);
        (self.deletions, self.floods) = (is_ordinary && rng.chance(400), is_ordinary && rng.chance(100));
        self.progress = is_ordinary && !settings.rot;
        self.scenarios = is_ordinary && rng.chance(300);
        self.flows = is_ordinary && rng.chance(400);
    }

    /// Chooses the faults of volumes, clocks and small clusters.
    fn choose_surroundings(&mut self) {
        let mut rng = Rng::new(self.seed, 15);
        self.slow_links = Rng::new(self.seed, 61).chance(350);
        self.slow_elections = rng.chance(200);
        self.wrong_clock = (rng.chance(500) && self.nodes >= 3).then(|| rng.index(3));
        match rng.below(8) {
            0 if self.nodes == 3 => self.focus_on_missing_volumes(),
            1 => self.focus_on_stopping_clocks(),
            2..=5 if self.nodes == 1 => self.focus_on_sole_voter(),
            _ => {}
        }
        if self.wrong_clock.is_none() && !self.stopping_clocks && Rng::new(self.seed, 63).chance(500) {
            // A node with a slow clock relies on its session for too long, and so on its copy of
            // the users.
            (self.rates.are_slewed, self.users) = (true, false);
        }
    }

    /// Changes the plan: up to two of three nodes start without their data directories.
    pub fn focus_on_missing_volumes(&mut self) {
        self.missing_volumes = true;
        (self.membership, self.spares, self.disk_losses, self.upgrade) = (false, 0, false, false);
        (self.bit_flips, self.mapped_bit_flips) = (false, false);
    }

    /// Changes the plan: nodes freeze together with their clocks, as virtual machines can.
    pub fn focus_on_stopping_clocks(&mut self) {
        (self.stopping_clocks, self.pauses, self.cache_memory, self.upgrade) = (true, true, 0, false);
        // Such a node relies on its session for too long, and so on its copy of the users.
        self.users = false;
    }

    /// Changes the plan: a single node crashes while others join it.
    pub fn focus_on_sole_voter(&mut self) {
        (self.nodes, self.spares, self.membership, self.crashes) = (1, 2, true, true);
        (self.disk_losses, self.bit_flips, self.mapped_bit_flips, self.upgrade) =
            (false, false, false, false);
        self.fault_interval_us = self.fault_interval_us.min(400_000);
    }

    /// Disables all faults in some runs. Some properties are guaranteed, and checked, only while no
    /// node or link fails.
    fn choose_reliability(&mut self) {
        if self.bug.is_none() && Rng::new(self.seed, 12).chance(150) {
            self.disable_faults();
        }
    }

    /// Chooses how much memory queue messages may use before nodes move them to files, which they
    /// map into memory. Also chooses if bits flip in these files.
    fn map(&mut self, rng: &mut Rng, idle: bool) {
        self.mapped_bit_flips = !idle && self.nodes > 2 && rng.chance(400);
        self.message_memory = rng.pick(&[200, 1000, 5000, 1 << 30]);
    }

    /// Chooses settings that have an effect only after some time: for snapshots, changes of
    /// members, full disks and memory limits.
    fn choose_long_term_features(&mut self, rng: &mut Rng) {
        self.log_floor = rng.pick(&[8 << 10, 32 << 10, 200 << 10, 64 << 20]);
        self.log_memory = rng.pick(&[0, 1 << 10, 16 << 10, 64 << 20]);
        let several = self.nodes >= 3;
        self.membership = several && rng.chance(350);
        self.spares = if self.membership { rng.between(1..3) } else { 0 };
        self.disk_losses = several && rng.chance(250);
        self.full_disks = rng.chance(250);
        self.node_stops = rng.chance(300);
        self.snapshot_requests = rng.chance(400);
        self.store_max = rng.chance(350).then(|| rng.between(300..2000));
        self.store_evicts = rng.chance(500);
    }

    /// Changes the plan: many keys expire while leaders are cut off from the other nodes.
    pub fn focus_on_expiry(&mut self) {
        self.only_profile = Some(Profile::Expiring);
        (self.clients, self.shards, self.nodes) = (14, 1, 3);
        // A leader that is cut off from the other nodes still answers reads for a while. Its clock
        // says that keys have expired, but it cannot write the new time to the log. If it wrongly
        // answers that such a key is gone, the next leader may still return the key. The checks
        // must find this bug.
        (self.crashes, self.partitions) = (false, true);
        self.fault_interval_us = 200_000;
    }

    /// Changes the plan: clients send many requests at once and often lose their connections.
    pub fn focus_on_disconnects(&mut self, shards: u16) {
        // The nodes cache the keys that the readers read. So writes of these keys wait for
        // invalidations, and the requests after them wait, too.
        (self.only_profile, self.readers) = (Some(Profile::Mixed), 6);
        (self.clients, self.shards, self.pipeline) = (12, shards, 8);
        (self.crashes, self.pauses, self.partitions, self.link_cuts) = (false, false, false, false);
        (self.disconnects, self.lossy) = (true, true);
        self.fault_interval_us = 1_500;
    }

    /// Returns the plan of a second cluster, which is restored from a backup of the first one at
    /// the end of the run. The second cluster has no faults. Its only clients are those with which
    /// the checks read the restored data.
    #[must_use]
    pub fn for_restored_cluster(&self) -> Self {
        let mut plan = Self { seed: self.seed ^ (1 << 63), ..self.clone() };
        plan.disable_faults();
        (plan.clients, plan.redrives, plan.snapshot_requests, plan.backup) = (0, false, false, None);
        (plan.store_max, plan.small_in_flight, plan.wrong_clock) = (None, None, None);
        plan.rates = ClockRates::default();
        (plan.users, plan.observers, plan.programs, plan.deletions) = (false, false, false, false);
        plan
    }

    /// Returns the plan of a second cluster, whose nodes keep `reserve_bytes` of small disks free.
    #[must_use]
    pub fn for_small_disks(&self, reserve_bytes: u64) -> Self {
        Self {
            shards: self.shards.min(4),
            segment: 64 << 10,
            log_floor: 128 << 10,
            message_memory: self.message_memory.max(64 << 10),
            disk_reserve: Some(reserve_bytes),
            ..self.for_restored_cluster()
        }
    }

    /// Returns the plan of a second cluster for `scenarios/`, which evicts keys.
    #[must_use]
    pub fn for_scenario(&self) -> Self {
        Self {
            nodes: self.nodes.clamp(3, 5),
            shards: self.shards.min(4),
            store_evicts: true,
            deletions: true,
            missing_volumes: false,
            ..self.for_restored_cluster()
        }
    }

    /// Changes the plan of a scenario that checks by itself what is deleted.
    #[must_use]
    pub fn without_deletions(&self) -> Self {
        Self { deletions: false, ..self.clone() }
    }

    /// Changes the plan of a scenario: two of five nodes have no replica of each further shard.
    #[must_use]
    pub fn for_handovers(&self) -> Self {
        Self { nodes: 5, shards: 4, deletions: false, segment: 1 << 20, ..self.clone() }
    }

    /// Changes the plan of a scenario: one shard, which writes a snapshot only on request.
    #[must_use]
    pub fn for_catch_up(&self) -> Self {
        Self { shards: 1, store_evicts: false, ..self.for_slow_disks() }
    }

    /// Changes the plan of a scenario: no snapshot and no new segment adds syncs to a write.
    #[must_use]
    pub fn for_slow_disks(&self) -> Self {
        Self { nodes: 3, deletions: false, segment: 4 << 20, log_floor: 64 << 20, ..self.clone() }
    }

    /// Changes the plan of a scenario: a MiB is much data, and most of it is in message files.
    #[must_use]
    pub fn for_large_data(&self) -> Self {
        Self {
            nodes: 3,
            shards: 2,
            deletions: false,
            segment: 64 << 10,
            log_floor: 64 << 10,
            log_memory: self.log_memory.min(32 << 10),
            message_memory: 32 << 10,
            ..self.clone()
        }
    }

    /// Changes the plan of a scenario: one shard, whose data decides when a snapshot is due.
    #[must_use]
    pub fn for_paced_snapshots(&self) -> Self {
        Self { segment: 256 << 10, log_floor: 64 << 10, ..self.for_catch_up() }
    }

    /// Returns the plan of a second cluster for `progress/`, which has the same kinds of faults
    /// until `end`. Most wall clocks are right, or no absolute deadline would have a known time.
    #[must_use]
    pub fn for_progress(&self, end: u64) -> Self {
        Self {
            end,
            nodes: self.nodes.clamp(3, 5),
            shards: self.shards.min(4),
            fault_interval_us: self.fault_interval_us,
            slow_links: self.slow_links,
            membership: self.membership,
            spares: self.spares,
            wrong_clock: self.wrong_clock.or(Some(0)),
            ..self.for_restored_cluster()
        }
    }

    /// Returns the plan of a third cluster for `progress/flows/`, which tells the nodes their
    /// resources itself. With `disk_reserve`, it has no faults, because a replica that must fetch
    /// a snapshot would need more space than that.
    #[must_use]
    pub fn for_flows(&self, end: u64, disk_reserve: Option<u64>) -> Self {
        let mut plan = Self { full_disks: false, disk_reserve, ..self.for_progress(end) };
        if disk_reserve.is_some() {
            plan.disable_faults();
        }
        plan
    }

    /// Changes the plan: machines often lose power, and nodes often take snapshots. If `bit_flips`
    /// is true, bits on the disks of these machines flip too.
    pub fn focus_on_data_loss(&mut self, bit_flips: bool) {
        self.crashes = true;
        self.bit_flips = bit_flips;
        self.disk_losses = false;
        self.fault_interval_us = self.fault_interval_us.min(300_000);
        self.log_floor = 8 << 10;
    }

    /// Changes the plan: nearly all faults are bits that flip in queue messages, in files that
    /// nodes have mapped into memory.
    pub fn focus_on_mapped_bit_flips(&mut self) {
        self.only_profile = Some(Profile::Queues);
        (self.clients, self.shards) = (8, 1);
        (self.membership, self.spares, self.disk_losses, self.bit_flips) = (false, 0, false, false);
        (self.mapped_bit_flips, self.mostly_mapped_bit_flips) = (true, true);
        (self.crashes, self.pauses, self.node_stops, self.full_disks) = (false, false, false, false);
        self.upgrade = false;
        (self.partitions, self.link_cuts, self.lossy, self.disconnects) = (false, false, false, false);
        self.fault_interval_us = 60_000;
        self.log_floor = 2 << 10;
        self.message_memory = 200;
    }

    /// Changes the plan: nodes often join and leave the cluster.
    pub fn focus_on_membership(&mut self) {
        self.membership = true;
        self.crashes = true;
        self.spares = 2;
        self.disk_losses = false;
        self.fault_interval_us = self.fault_interval_us.min(1_000_000);
        self.log_floor = 8 << 10;
    }

    /// Disables faults, upgrades and changes of members.
    pub fn disable_faults(&mut self) {
        (self.fault_interval_us, self.slow_links) = (0, false);
        (self.membership, self.spares, self.upgrade, self.slow_elections) = (false, 0, false, false);
        self.zones = false;
    }

    /// Changes the plan: many clients compete for few locks. The holders write keys with the
    /// fencing tokens of their locks.
    pub fn focus_on_fencing(&mut self) {
        self.fenced = true;
        self.only_profile = Some(Profile::Locks);
        self.clients = 16;
        self.pipeline = 4;
        self.shards = 2;
    }

    /// Changes the plan: many clients on all nodes read the same few keys.
    pub fn focus_on_reads(&mut self) {
        self.only_profile = Some(Profile::Readers);
        self.clients = 12;
        self.pipeline = 1;
        self.shards = 1;
        self.cache_memory = 1 << 20;
    }

    /// Removes the limits for keys and for commands in progress. Returns false if there were none.
    pub fn lift_limits(&mut self) -> bool {
        (self.store_max.take(), self.small_in_flight.take()) != (None, None)
    }

    /// Limits the number of commands in progress, so that shards often answer `-BUSY`.
    pub fn limit_in_flight(&mut self, in_flight: usize) {
        self.small_in_flight = Some(in_flight);
    }

    /// Returns the options with which a starting node opens its journal (its write-ahead log). If
    /// this run has a deliberate bug, the options enable it.
    #[must_use]
    pub fn journal_options(&self) -> Options {
        Options { bug: self.active_bug, ..Options::new(self.segment) }
    }

    /// Returns the configuration of a node's engine. If this run has a deliberate bug, the
    /// configuration enables it.
    #[must_use]
    pub fn config(&self, node: NodeId) -> Config {
        let mut config = Config::new(self.seed, format!("client-{}", node.0));
        config.log_floor = self.log_floor;
        config.log_memory = self.log_memory;
        config.message_memory = self.message_memory;
        if let Some(max) = self.store_max {
            config.store_memory = max * u64::from(self.shards);
        }
        config.store_evicts = self.store_evicts;
        if !self.evicting_everywhere.contains(&node) {
            config.store_evictable = "0,2,4".parse().expect("a list of databases");
        }
        config.in_flight_max = self.small_in_flight.unwrap_or(config.in_flight_max);
        let has_short_turns = self.bug.is_none() && Rng::new(self.seed, 35).chance(500);
        if has_short_turns || self.bug == Some(Bug::InterruptedMessageRepeated) {
            // So little that even the small fan-outs of a run need several turns.
            config.turn_work = 3;
        }
        if self.bug.is_none() && self.fault_interval_us > 0 && Rng::new(self.seed, 62).chance(400) {
            // So little that the small requests of a run fill the windows.
            config.window_bytes = 512;
        }
        config.quorum_reads = self.stopping_clocks;
        if self.absent_founders || self.membership {
            // An operator may remove a founder before another one has first reached it.
            config.initial_quorum = InitialQuorum::Majority;
        }
        config.disk_reserve = self.disk_reserve.unwrap_or(config.disk_reserve);
        config.sentinel = self.sentinels.then(|| SentinelConfig {
            master_name: "master".into(),
            announced: AnnouncedNode { node, host: config.client_address.clone(), port: 1 },
        });
        config.bug = self.active_bug;
        config
    }

    /// Changes the plan: leaders keep no applied log entries in memory, and followers often lag
    /// behind. So leaders must read old entries from disk.
    pub fn focus_on_old_log_entries(&mut self) {
        self.log_memory = 0;
        self.log_floor = 8 << 10;
        self.crashes = true;
        self.partitions = true;
    }

    /// Returns the metadata for a new data directory of a node. `directory` is the number of data
    /// directories that the node had before. It makes the identity of the new directory unique.
    #[must_use]
    pub fn meta(&self, node: NodeId, directory: u64) -> Meta {
        Meta {
            cluster: ClusterId(self.seed),
            node,
            identity: Identity(u128::from(self.seed) << 64 | u128::from(directory << 16 | node.0)),
            boot: Boot(0),
            shards: self.shards,
            founders: (1..=self.nodes).map(|id| (NodeId(id), format!("peer-{id}"))).collect(),
        }
    }

    /// Returns, for each shard, the nodes that vote in it when the cluster is founded. The numbers
    /// are indexes in `World::nodes`.
    pub fn voters(&self) -> impl Iterator<Item = (ShardId, Vec<usize>)> {
        let ring = Ring::new((1..=self.nodes).map(NodeId));
        (0..self.shards).map(ShardId).map(move |shard| {
            let place = |node: NodeId| usize::try_from(node.0 - 1).expect("a node ID fits in usize");
            (shard, ring.voters(shard).into_iter().map(place).collect())
        })
    }
}
