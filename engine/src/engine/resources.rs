//! The disk space and the memory of this node and of the other replicas of its shards.
//!
//! The server measures both, and replicas report them to each other. From the reports, this module
//! computes what each shard may admit (`shard/shortage.rs`).
//!
//! Invariants:
//! - The disk counts as full while it has space only for the next snapshot and for the reserve. So
//!   a node that fills its own disk can still delete data, compact its log, and make a backup.
//! - A follower with a full disk stores no commands while its shard commits without it. Otherwise
//!   it uses its reserve, and the leader admits only commands that need little.
//! - A node that does not report any more limits its shards by its capacity alone. So a node that
//!   fails during a shortage does not prolong it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;

use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::id::{NodeId, Replica, ShardId};
use quorate_protocol::live_messages::LiveCommand;
use quorate_protocol::peer::{LinkFrame, RaftMessage};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::resources::{NodeMemory, ResourceReport};

use super::Engine;
use crate::consensus::SNAPSHOT;
use crate::effect::{Effect, Effects, Level, RequestKind, Side};
use crate::shard::{Shard, ShardResources, Shortage};

/// The default of `Config::disk_reserve`.
pub(super) const DISK_RESERVE_BYTES: u64 = 80 << 20;
/// A node repeats its report after this number of ticks.
const REPORT_TICKS: u64 = 24;
/// A report is valid for this time.
const REPORT_VALID_US: u64 = 2_000_000;
/// A follower may hold this many bytes of log entries, unless its memory is exhausted.
const BACKLOG_MIN_BYTES: u64 = 12 << 20;
/// A node logs that its memory has room again when this has been so for this time.
const MEMORY_CALM_US: u64 = 10_000_000;

/// The space on the disk of this node.
#[derive(Debug)]
pub(super) struct DiskSpace {
    free_bytes: u64,
    reserve_bytes: u64,
    is_full: bool,
    /// The bytes that the node may still take from its leaders: pieces of snapshots, and entries
    /// while the disk is full. They arrive faster than the server measures the disk.
    credit_bytes: u64,
}

impl DiskSpace {
    pub(super) fn is_full(&self) -> bool {
        self.is_full
    }

    /// The last part of the reserve is for votes, for commands that free space, and for the
    /// snapshot that follows them.
    fn floor_bytes(&self) -> u64 {
        self.reserve_bytes / 16
    }

    /// Returns true if data of this size leaves the last part of the reserve free.
    pub(super) fn has_space_for(&self, bytes: u64) -> bool {
        self.free_bytes >= bytes.saturating_add(self.floor_bytes())
    }

    /// Takes space for data of another node. Returns false if there is too little.
    pub(super) fn take_credit(&mut self, bytes: u64) -> bool {
        self.credit_bytes.checked_sub(bytes).map(|rest| self.credit_bytes = rest).is_some()
    }

    /// Returns true if a new snapshot of the shard probably fits.
    pub(super) fn has_space_for_snapshot(&self, shard: &Shard) -> bool {
        self.free_bytes >= shard.footprint().snapshot_bytes + self.floor_bytes() / 2
    }
}

/// The resources of this node, and the reports of other nodes.
#[derive(Debug)]
pub(super) struct Resources {
    pub(super) disk: DiskSpace,
    pub(super) memory: NodeMemory,
    /// If the log says that the memory is full: the last time at which it was.
    memory_full_at_us: Option<u64>,
    /// What this node has reported last: whether its disk is full, and its memory.
    reported: (bool, NodeMemory),
    /// The newest report of each node, with the time of its arrival.
    reports: BTreeMap<NodeId, (u64, ResourceReport)>,
}

impl Resources {
    pub(super) fn new(disk_reserve_bytes: u64) -> Self {
        Self {
            disk: DiskSpace {
                free_bytes: u64::MAX,
                reserve_bytes: disk_reserve_bytes,
                is_full: false,
                credit_bytes: u64::MAX,
            },
            memory: NodeMemory::UNLIMITED,
            memory_full_at_us: None,
            reported: (false, NodeMemory::UNLIMITED),
            reports: BTreeMap::new(),
        }
    }

    pub(super) fn receive(&mut self, mono: u64, peer: NodeId, report: ResourceReport) {
        self.reports.insert(peer, (mono, report));
    }

    /// Returns true if the other nodes must not wait for the next regular report.
    fn has_news(&self) -> bool {
        let ((was_full, old), new) = (self.reported, self.memory);
        was_full != self.disk.is_full
            || old.is_exhausted != new.is_exhausted
            || old.free_bytes.abs_diff(new.free_bytes) > old.free_bytes / 8
    }

    /// Returns true if a follower gets entries faster than it stores and applies them, and has no
    /// memory for more. The leader sends ignored entries again.
    fn has_long_backlog(&self, shard: &Shard) -> bool {
        let consensus = shard.consensus();
        let max =
            if self.memory.is_exhausted { 0 } else { (self.memory.free_bytes / 8).max(BACKLOG_MIN_BYTES) };
        consensus.log_bytes() as u64 > max && (!consensus.is_synced() || shard.applied() < consensus.commit())
    }

    /// Returns true if the local replica may process this message of its leader.
    pub(super) fn may_store(&mut self, shard: &Shard, message: &RaftMessage) -> bool {
        if !shard.would_write(message) {
            return true;
        }
        if !self.disk.is_full {
            return !self.has_long_backlog(shard);
        }
        // The leader's snapshot may be much smaller than the files that it replaces.
        let is_useful = message.kind == SNAPSHOT || shard.resources().needs_full_replicas;
        is_useful && self.disk.take_credit(message.weight() as u64)
    }
}

impl Engine {
    /// Called when the server has measured the free space of the disk.
    pub(super) fn set_disk_space(&mut self, mono: u64, free_bytes: u64, fx: &mut Effects) {
        self.resources.disk.free_bytes = free_bytes;
        self.update_resources(mono, fx);
        self.renew_credit();
    }

    /// Sets the credit to the free space. It rises only when the data that has used it is written.
    fn renew_credit(&mut self) {
        let disk = &mut self.resources.disk;
        let is_writing =
            self.shards.values().any(Shard::fetches) || (disk.is_full && !self.awaiting_sync.is_empty());
        let free_bytes = disk.free_bytes.saturating_sub(disk.floor_bytes());
        disk.credit_bytes = if is_writing { disk.credit_bytes.min(free_bytes) } else { free_bytes };
    }

    /// Called at each tick.
    pub(super) fn watch_resources(&mut self, mono: u64, fx: &mut Effects) {
        self.update_resources(mono, fx);
        self.log_memory_shortage(mono, fx);
        self.make_room(mono, fx);
        if self.ticks.is_multiple_of(REPORT_TICKS) {
            self.renew_credit();
        }
        if self.ticks.is_multiple_of(REPORT_TICKS) || self.resources.has_news() {
            self.report_resources(fx);
        }
    }

    /// Why a shard with a replica on this node refuses writes, if one does.
    #[must_use]
    pub fn shortage(&self) -> Option<Shortage> {
        self.shards.values().find_map(|shard| shard.resources().shortage())
    }

    /// Returns an error for SUBSCRIBE and related commands if this node has no memory for them.
    pub(super) fn subscription_refusal(&self, want: &RequestKind) -> Option<Reply> {
        let is_subscription = matches!(want, RequestKind::Live(LiveCommand::Subscribe(_)));
        (self.resources.memory.is_exhausted && is_subscription)
            .then(|| Reply::error(Code::Oom, format!("{}; use another node", Shortage::Memory(self.me))))
    }

    fn update_resources(&mut self, mono: u64, fx: &mut Effects) {
        self.update_disk(fx);
        let reports = self.resources.reports.iter();
        let memory = reports.map(|(&node, (at, report))| (node, self.memory_of(report, mono - at)));
        let memory: BTreeMap<NodeId, NodeMemory> = memory.chain([(self.me, self.resources.memory)]).collect();
        let all: Vec<_> = self.shards.values().map(|shard| self.resources_of(mono, shard, &memory)).collect();
        self.shards.values_mut().zip(all).for_each(|(shard, resources)| shard.set_resources(resources));
    }

    fn update_disk(&mut self, fx: &mut Effects) {
        let snapshot = self.shards.values().map(Shard::unwritten_snapshot_bytes).max().unwrap_or(0);
        let accepted: u64 = self.shards.values().map(Shard::accepted_bytes).sum();
        let disk = &mut self.resources.disk;
        let margin = if disk.is_full { disk.reserve_bytes / 5 * 2 } else { 0 };
        let needed = disk.reserve_bytes + margin + snapshot + accepted;
        let is_full = disk.free_bytes < needed;
        match (core::mem::replace(&mut disk.is_full, is_full), is_full) {
            (false, true) => {
                let line = format!(
                    "the disk is full: {} MiB are free, and this node needs {} MiB for its next snapshot and its \
                     reserve. It stores no new data and tries to transfer its leadership; delete data, or free \
                     some space",
                    disk.free_bytes >> 20,
                    needed >> 20
                );
                fx.push(Effect::Log(Level::Warn, line));
            }
            (true, false) => fx.push(Effect::Log(Level::Info, "the disk has free space again".into())),
            _ => {}
        }
    }

    fn log_memory_shortage(&mut self, mono: u64, fx: &mut Effects) {
        let Resources { memory, memory_full_at_us, .. } = &mut self.resources;
        if memory.free_bytes > 0 {
            if memory_full_at_us.take_if(|at_us| mono > *at_us + MEMORY_CALM_US).is_some() {
                fx.push(Effect::Log(Level::Info, "this node has free memory again".into()));
            }
        } else if memory_full_at_us.replace(mono).is_none() {
            let line = "the memory of this node is full: its shards refuse new data with -OOM; delete data, or \
                        give the node more memory";
            fx.push(Effect::Log(Level::Warn, line.into()));
        }
    }

    /// Returns the memory that another node will have when it has applied what this node has.
    fn memory_of(&self, report: &ResourceReport, age_us: u64) -> NodeMemory {
        let (mut then, mut now) = (0u64, 0u64);
        for (id, bytes) in &report.replica_bytes {
            then = then.saturating_add(*bytes);
            now = now.saturating_add(self.shards.get(id).map_or(*bytes, |own| own.footprint().memory_bytes));
        }
        // An allocator may round each size up by a quarter.
        let [then, now] = [then, now].map(|bytes| bytes.saturating_add(bytes / 4));
        let memory = report.memory;
        let free_bytes = memory.free_bytes.saturating_sub(now.saturating_sub(then));
        if age_us < REPORT_VALID_US {
            return NodeMemory { free_bytes, ..memory };
        }
        let free_bytes = free_bytes.max(memory.capacity_bytes.saturating_sub(now));
        NodeMemory { free_bytes, is_exhausted: false, ..memory }
    }

    /// Returns whether the disk of a node is full. `None` if the node does not report.
    fn is_disk_full(&self, mono: u64, node: NodeId) -> Option<bool> {
        if node == self.me {
            return Some(self.resources.disk.is_full);
        }
        let (at, report) = self.resources.reports.get(&node)?;
        (mono < at + REPORT_VALID_US).then_some(report.is_disk_full)
    }

    fn resources_of(
        &self,
        mono: u64,
        shard: &Shard,
        memory: &BTreeMap<NodeId, NodeMemory>,
    ) -> ShardResources {
        let (conf, leader) = (shard.consensus().conf(), shard.consensus().leader());
        let nodes =
            || conf.voters.iter().chain(&conf.outgoing).chain(&conf.learners).map(|replica| replica.node);
        let is_full = |node: &NodeId| self.is_disk_full(mono, *node) == Some(true);
        let lacks_majority = |voters: &[Replica]| {
            let with_space = voters.iter().filter(|voter| self.is_disk_full(mono, voter.node) == Some(false));
            !voters.is_empty() && 2 * with_space.count() <= voters.len()
        };
        let full_replica = nodes().find(is_full);
        let has_reports = self.levels.known().has(LevelChange::ResourcesReported);
        let needs_full_replicas = if has_reports {
            lacks_majority(&conf.voters) || lacks_majority(&conf.outgoing)
        } else {
            // A leader with a full disk keeps its role only if no other node can take it.
            leader.is_some_and(|leader| self.replicas.avoids_leadership(leader))
        };
        let known = nodes().filter_map(|node| Some((node, *memory.get(&node)?)));
        let tightest = known.min_by_key(|(_, memory)| (!memory.is_exhausted, memory.free_bytes));
        ShardResources {
            full_disk: leader.filter(is_full).or(full_replica.filter(|_| needs_full_replicas)),
            has_full_replica: full_replica.is_some(),
            needs_full_replicas,
            is_disk_exhausted: !self.resources.disk.has_space_for(0),
            tightest: tightest.unwrap_or((self.me, self.resources.memory)),
        }
    }

    /// Ends the work on snapshots for which the node has no disk space or no memory.
    fn make_room(&mut self, mono: u64, fx: &mut Effects) {
        let Resources { disk, memory, .. } = &self.resources;
        for (id, shard) in &mut self.shards {
            let mut warn = |what| fx.push(postponement_line(what, *id));
            if shard.is_writing() && disk.free_bytes < disk.floor_bytes() / 4 {
                shard.postpone_writing(mono);
                warn("disk space to write");
            }
            // A snapshot keeps replaced values, and no leader can refuse committed writes.
            if shard.is_writing() && memory.is_exhausted && shard.applied() < shard.consensus().commit() {
                shard.postpone_writing(mono);
                warn("memory to write");
            }
            if !shard.fetches() {
                continue;
            }
            if !disk.has_space_for(0) {
                shard.postpone_fetching(mono);
                warn("disk space to fetch");
            } else if memory.free_bytes == 0 && !shard.drop_state(&self.meta) && memory.is_exhausted {
                shard.postpone_fetching(mono);
                warn("memory to load");
            }
        }
    }

    fn report_resources(&mut self, fx: &mut Effects) {
        if !self.levels.known().has(LevelChange::ResourcesReported) {
            return;
        }
        let Resources { disk, memory, .. } = &self.resources;
        let bytes = |(&id, shard): (&ShardId, &Shard)| (id, shard.footprint().memory_bytes);
        let replica_bytes = self.shards.iter().map(bytes).collect();
        let report = ResourceReport { is_disk_full: disk.is_full, memory: *memory, replica_bytes };
        self.resources.reported = (report.is_disk_full, report.memory);
        // A new replica learns of the others only from its snapshot, but it knows its leader.
        let others = |(&id, shard): (&ShardId, &Shard)| {
            self.replicas_of(id).into_iter().chain(shard.consensus().leader())
        };
        let peers: BTreeSet<NodeId> =
            self.shards.iter().flat_map(others).filter(|node| *node != self.me).collect();
        self.resources.reports.retain(|node, _| self.members.get(*node).is_some());
        for peer in peers {
            fx.push(Effect::Link { peer, side: Side::Opener, frame: LinkFrame::Resources(report.clone()) });
        }
    }
}

/// Returns the warning that a snapshot was given up. `what` names the resource and the work.
pub(super) fn postponement_line(what: &str, shard: ShardId) -> Effect {
    let line =
        format!("this node has too little {what} a snapshot of shard {}; it tries again later", shard.0);
    Effect::Log(Level::Warn, line)
}
