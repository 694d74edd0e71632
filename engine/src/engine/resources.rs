//! The disk space and the memory of this node and of the other replicas of its shards.
//!
//! The server measures both, and replicas report them to each other. From the reports, this module
//! computes what each shard may admit (`shard/room.rs`).
//!
//! Invariants:
//! - A follower with a full disk stores no commands while its shard commits without it. Otherwise
//!   it uses its reserve, and the leader admits only commands that need little. `may_store`
//!   has the exact rule.
//! - A node that does not report any more, or catches up, limits its shards by its capacity alone
//!   (`reported_memory.rs`). So a node that fails during a shortage does not prolong it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use core::cmp::Reverse;

use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::id::{NodeId, Replica, ShardId};
use quorate_protocol::live_messages::LiveCommand;
use quorate_protocol::members::MemberList;
use quorate_protocol::peer::{HistorySize, LinkFrame, RaftMessage};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::resources::{
    EvictionReport, HistoryDiskReport, NodeMemory, ResourceReport, RoomReport,
};
use quorate_protocol::wire::Added;

use super::config::Config;
use super::disk_space::{DiskSpace, gain_of_fetch, ignores_entries};
use super::eviction_outlook::{EvictionOutlook, eviction_helps};
use super::fetch_memory::lacks_room_for_two_states;
use super::local_shards::{LocalShards, nodes_of};
use super::peer_reports::PeerReports;
use super::reported_memory::{ReportedMemory, after_growth, expected_bytes, is_capacity_alone, with_use};
use super::shared_settings::MemberSettings;
use super::upkeep_rules::log_max_bytes;
use crate::consensus::SNAPSHOT;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::effect::{Effect, Effects, Level, Side};
use crate::journal::Meta;
use crate::shard::{HistoryRoom, Room, Shard, ShardResources, Shortage, margin_bytes, signed};

/// A node repeats its report after this number of ticks.
pub(super) const RESOURCE_REPORT_TICKS: u64 = 24;
const REPORT_VALID_US: u64 = 2_000_000;
/// After the first report, those of all other running nodes arrive within this time.
const REPORTS_DUE_US: u64 = 1_000_000;
/// A follower may hold this many bytes of log entries, unless its memory is exhausted.
const BACKLOG_MIN_BYTES: u64 = 12 << 20;
/// A node logs that its memory has room again when this has been so for this time.
const MEMORY_CALM_US: u64 = 10_000_000;

/// What is known of the resources of one node.
#[derive(Debug, Clone, Copy)]
struct NodeState {
    memory: NodeMemory,
    eviction: EvictionReport,
    /// Whether the disk is full, and `DiskSpace::spare_bytes`. `None` if the node does not report.
    disk: Option<(bool, i64)>,
    history_bytes: u64,
    history_disk: HistoryDiskReport,
    /// See `ignores_entries`.
    ignores_entries: bool,
}

impl NodeState {
    /// `None` if the node does not report.
    fn history_room(&self, reserve_bytes: u64) -> Option<HistoryRoom> {
        let HistoryDiskReport { expected_bytes, growth_bytes, history_bytes } = self.history_disk;
        let room =
            HistoryRoom::of_disk(self.disk?.1.saturating_add(expected_bytes), reserve_bytes, history_bytes);
        Some(HistoryRoom { growth_bytes: signed(growth_bytes), ..room })
    }
}

/// Sums over the replicas on this node.
#[derive(Debug, Default)]
struct Totals {
    step_bytes: u64,
    histories: HistorySize,
    stored_bytes: u64,
    snapshot_bytes: u64,
    /// See `HistoryDiskReport::expected_bytes`.
    expected_disk_bytes: i64,
}

/// The resources of this node, and the reports of other nodes.
#[derive(Debug)]
pub(super) struct Resources {
    me: NodeId,
    disk: DiskSpace,
    memory: NodeMemory,
    reported_memory: ReportedMemory,
    /// If the log says that the memory is full: the last time at which it was.
    memory_full_at_us: Option<u64>,
    outlook: EvictionOutlook,
    totals: Totals,
    log_floor_bytes: u64,
    bug: ActiveBug,
    /// What this node has reported last.
    reported: Option<NodeState>,
    /// The newest report of each node, with the time of its arrival.
    reports: BTreeMap<NodeId, (u64, ResourceReport)>,
    /// Set while this node has no valid report, as after a start or a partition, and shortly after.
    /// Until then, a silent node may well have space, so a full disk keeps its reserve.
    reports_due_us: Option<u64>,
}

impl Resources {
    pub(super) fn new(me: NodeId, config: &Config) -> Self {
        Self {
            me,
            disk: DiskSpace::new(config.disk_reserve),
            memory: NodeMemory::UNLIMITED,
            reported_memory: ReportedMemory::new(config.bug),
            memory_full_at_us: None,
            outlook: EvictionOutlook::default(),
            totals: Totals::default(),
            log_floor_bytes: config.log_floor,
            bug: config.bug,
            reported: None,
            reports: BTreeMap::new(),
            reports_due_us: None,
        }
    }

    pub(super) fn disk(&self) -> &DiskSpace {
        &self.disk
    }

    pub(super) fn disk_mut(&mut self) -> &mut DiskSpace {
        &mut self.disk
    }

    pub(super) fn memory(&self) -> NodeMemory {
        self.memory
    }

    pub(super) fn free_memory_bytes(&self) -> u64 {
        self.memory.free_bytes
    }

    pub(super) fn set_memory(&mut self, now: u64, memory: NodeMemory, bug: ActiveBug) {
        self.memory = memory;
        self.outlook.note_measurement(now, memory);
        if bug.is(Bug::FutileEviction) {
            self.memory.excess_bytes.0 = Some(0);
        } else if bug.is(Bug::EvictionWithheld) {
            self.memory.excess_bytes.0 = Some(memory.capacity_bytes);
        }
    }

    pub(super) fn receive(&mut self, now: u64, peer: NodeId, report: ResourceReport) {
        self.reports.insert(peer, (now, report));
    }

    fn own_state(&self) -> NodeState {
        let disk = Some((self.disk.is_full(), self.disk.spare_bytes()));
        NodeState {
            memory: self.memory,
            eviction: self.outlook.report(),
            disk,
            history_bytes: self.totals.histories.memory_bytes,
            history_disk: self.history_disk(),
            ignores_entries: self.ignores_entries(),
        }
    }

    fn ignores_entries(&self) -> bool {
        let history_bytes = self.totals.histories.disk_bytes;
        ignores_entries(
            self.disk.is_full(),
            self.disk.spare_bytes(),
            self.disk.reserve_bytes(),
            history_bytes,
        )
    }

    fn history_disk(&self) -> HistoryDiskReport {
        HistoryDiskReport {
            expected_bytes: self.totals.expected_disk_bytes,
            growth_bytes: self
                .disk
                .growth_until_snapshot(log_max_bytes(self.log_floor_bytes, self.totals.snapshot_bytes)),
            history_bytes: self.totals.histories.disk_bytes,
        }
    }

    /// What a report does not say about eviction and histories is assumed to be as on this node.
    fn state_of(&self, report: &ResourceReport, age_us: u64, shards: &LocalShards) -> NodeState {
        let valid = Some(report).filter(|_| age_us < REPORT_VALID_US);
        let spare_bytes = match (*report.room, report.is_disk_full, *report.has_space_for_jobs) {
            (Some(room), ..) => room.disk_spare_bytes,
            (None, false, _) => i64::MAX,
            (None, true, Some(true)) => 0,
            (None, true, _) => -signed(self.disk.reserve_bytes()),
        };
        let measured = valid.filter(|report| !is_capacity_alone(report.memory));
        NodeState {
            memory: self.memory_of(report, valid.is_some(), shards),
            eviction: measured.and_then(|report| *report.eviction).unwrap_or(self.outlook.report()),
            disk: valid.map(|report| (report.is_disk_full, spare_bytes)),
            history_bytes: measured
                .and_then(|report| *report.room)
                .map_or(self.totals.histories.memory_bytes, |room| room.history_bytes),
            history_disk: report.history_disk.unwrap_or(self.history_disk()),
            ignores_entries: valid.is_some_and(|report| {
                let history_bytes = report.history_disk.map_or(0, |disk| disk.history_bytes);
                ignores_entries(report.is_disk_full, spare_bytes, self.disk.reserve_bytes(), history_bytes)
            }),
        }
    }

    /// Returns the memory that another node will have when it has applied what this node has.
    fn memory_of(&self, report: &ResourceReport, is_valid: bool, shards: &LocalShards) -> NodeMemory {
        let (mut then, mut now) = (0u64, 0u64);
        for (id, bytes) in &report.replica_bytes {
            then = then.saturating_add(*bytes);
            now = now.saturating_add(shards.get(*id).map_or(*bytes, |own| own.footprint().memory_bytes));
        }
        let measured = Some(report.memory).filter(|memory| !is_capacity_alone(*memory));
        let measured = measured.map(|memory| after_growth(memory, now.saturating_sub(then)));
        if is_valid && let Some(memory) = measured {
            return memory;
        }
        let own_bytes = shards.values().map(|shard| shard.footprint().memory_bytes).sum();
        let expected = with_use(report.memory.capacity_bytes, expected_bytes(now, self.memory, own_bytes));
        match measured {
            Some(last) if last.free_bytes > expected.free_bytes => {
                with_use(last.capacity_bytes, last.capacity_bytes.saturating_sub(last.free_bytes))
            }
            _ => expected,
        }
    }

    /// Returns true if the other nodes must not wait for the next regular report.
    pub(super) fn has_news(&self) -> bool {
        let Some(NodeState { memory, eviction, disk: Some((was_full, spare_bytes)), .. }) = self.reported
        else {
            return true;
        };
        was_full != self.disk.is_full()
            || spare_bytes.abs_diff(self.disk.spare_bytes())
                > spare_bytes.max(0).unsigned_abs() / 8 + self.disk.reserve_bytes() / 32
            || eviction.wants_background_eviction != self.outlook.report().wants_background_eviction
            || memory.is_exhausted != self.memory.is_exhausted
            || memory.free_bytes.abs_diff(self.memory.free_bytes) > memory.free_bytes / 8
            || memory.excess_bytes.unwrap_or(0).abs_diff(self.memory.excess_bytes.unwrap_or(0))
                > margin_bytes(memory) / 16
    }

    /// Returns true if a follower gets entries faster than it stores and applies them, and has no
    /// memory for more. The leader sends ignored entries again.
    fn has_long_backlog(&self, shard: &Shard) -> bool {
        let consensus = shard.consensus();
        let max =
            if self.memory.is_exhausted { 0 } else { (self.memory.free_bytes / 8).max(BACKLOG_MIN_BYTES) };
        consensus.log_bytes() as u64 > max && (!consensus.is_synced() || shard.is_applying())
    }

    /// Returns true if the local replica may process this message of its leader.
    pub(super) fn may_store(&mut self, shard: &Shard, message: &RaftMessage) -> bool {
        if !shard.would_write(message) {
            return true;
        }
        if !self.disk.is_full() {
            return !self.has_long_backlog(shard);
        }
        let is_informed = self.reports_due_us.is_none() || self.bug.is(Bug::ReportsNotAwaited);
        let is_needed = is_informed && shard.resources().needs_full_replicas;
        // The leader's snapshot may be much smaller than the files that it replaces.
        let is_useful = message.kind == SNAPSHOT || is_needed || !self.ignores_entries();
        is_useful && self.disk.take_credit(message.weight() as u64)
    }

    /// Returns an error for SUBSCRIBE and related commands if this node has no memory for them.
    pub(super) fn subscription_refusal(&self, command: &LiveCommand) -> Option<Reply> {
        let is_subscription =
            matches!(command, LiveCommand::Subscribe(_) | LiveCommand::SubscribeToEvents(_));
        (self.memory.is_exhausted && is_subscription)
            .then(|| Reply::error(Code::Oom, format!("{}; use another node", Shortage::Memory(self.me))))
    }

    /// `is_behind` is true while a replica of this node catches up, or is still missing.
    pub(super) fn watch_catch_up(&mut self, now: u64, is_behind: bool, shards: &LocalShards) {
        self.reported_memory.update(now, self.memory, is_behind, shards);
    }

    /// Tells each shard what it may admit.
    pub(super) fn update(
        &mut self,
        now: u64,
        level: FeatureLevel,
        peers: &PeerReports,
        settings: &MemberSettings,
        shards: &mut LocalShards,
        fx: &mut Effects,
    ) {
        self.reports_due_us = if self.reports.values().any(|(at_us, _)| now - at_us < REPORT_VALID_US) {
            self.reports_due_us.filter(|due_us| now < *due_us)
        } else {
            level.has(LevelChange::ResourcesReported).then_some(now + REPORTS_DUE_US)
        };
        self.disk.update(now, shards, fx);
        self.outlook.update(now, shards, settings.key_limit().evictable);
        self.totals = Totals { expected_disk_bytes: signed(self.disk.kept_log_bytes()), ..Totals::default() };
        for shard in shards.values() {
            let size = shard.history_size();
            self.totals.step_bytes += shard.step_bytes();
            self.totals.histories.memory_bytes += size.memory_bytes;
            self.totals.histories.disk_bytes += size.disk_bytes;
            let footprint = shard.footprint();
            self.totals.snapshot_bytes += shard.snapshot_size();
            self.totals.stored_bytes += footprint.stored_bytes;
            self.totals.expected_disk_bytes += signed(footprint.deleted_bytes());
            if shard.awaits_snapshot() {
                self.totals.expected_disk_bytes += gain_of_fetch(
                    shard.unfetched_message_bytes(),
                    footprint.stored_bytes,
                    self.disk.reserve_bytes(),
                );
            }
        }
        let others = self
            .reports
            .iter()
            .map(|(&node, (at_us, report))| (node, self.state_of(report, now - at_us, shards)));
        let states: BTreeMap<NodeId, NodeState> = others.chain([(self.me, self.own_state())]).collect();
        for (_, shard) in shards.iter_mut() {
            shard.set_resources(self.resources_of(level, peers, settings, shard, &states));
        }
    }

    fn resources_of(
        &self,
        level: FeatureLevel,
        peers: &PeerReports,
        settings: &MemberSettings,
        shard: &Shard,
        states: &BTreeMap<NodeId, NodeState>,
    ) -> ShardResources {
        let (conf, leader) = (shard.consensus().conf(), shard.consensus().leader());
        let nodes =
            || conf.voters.iter().chain(&conf.outgoing).chain(&conf.learners).map(|replica| replica.node);
        let known = || nodes().filter_map(|node| Some((node, *states.get(&node)?)));
        let disk_of = |node: NodeId| states.get(&node)?.disk;
        let is_full = |node: &NodeId| disk_of(*node).is_some_and(|(is_full, _)| is_full);
        let voter_sets = || [&conf.voters, &conf.outgoing].into_iter().filter(|voters| !voters.is_empty());
        let needs_full_replicas = if level.has(LevelChange::ResourcesReported) {
            let has_space = |voter: &&Replica| disk_of(voter.node).is_some_and(|(is_full, _)| !is_full);
            voter_sets().any(|voters| 2 * voters.iter().filter(has_space).count() <= voters.len())
        } else {
            // A leader with a full disk keeps its role only if no other node can take it.
            leader.is_some_and(|leader| peers.avoids_leadership(leader))
        };
        let full_replica = nodes().find(is_full);
        let full_disk = leader.filter(is_full).or(full_replica.filter(|_| needs_full_replicas));
        let of_majority = |voters: &Vec<Replica>| {
            let mut spare: Vec<i64> =
                voters.iter().filter_map(|voter| Some(disk_of(voter.node)?.1)).collect();
            spare.sort_unstable();
            spare.get(spare.len().saturating_sub(voters.len() / 2 + 1)).copied()
        };
        let spare_bytes = voter_sets().filter_map(of_majority).fold(self.disk.spare_bytes(), i64::min);
        // A disk stays full until it has a margin.
        let spare_bytes = if full_disk.is_some() { spare_bytes.min(0) } else { spare_bytes.max(1) };
        let fullest = known().min_by_key(|(_, NodeState { memory, .. })| {
            (!memory.is_exhausted, memory.free_bytes, Reverse(memory.excess_bytes.unwrap_or(u64::MAX)))
        });
        let (fullest_node, fullest) = fullest.unwrap_or((self.me, self.own_state()));
        ShardResources {
            full_disk,
            needs_snapshot_for_room: known().any(|(_, it)| it.ignores_entries),
            has_room_for_log: self.disk.has_room_for_log(self.totals.stored_bytes)
                || self.bug.is(Bug::MissedLogUnlimited),
            needs_full_replicas,
            disk: Room::of_disk(spare_bytes, self.disk.reserve_bytes(), !self.disk.has_space_for(0)),
            fullest_node,
            memory: fullest.memory,
            evictable_bytes: fullest.eviction.evictable_bytes,
            eviction_helps: known().all(|(_, it)| eviction_helps(it.memory, it.eviction.evictable_bytes)),
            wants_background_eviction: states.values().any(|it| it.eviction.wants_background_eviction),
            key_limit: settings.key_limit(),
            awaits_settings: settings.are_awaited(level, &conf.voters),
            step_bytes: [shard.resources().step_bytes[1], shard.step_bytes()],
            node_step_bytes: self.totals.step_bytes,
            key_bytes: [shard.resources().key_bytes[1], shard.store().bytes()],
            history_memory_bytes: fullest.history_bytes,
            history_disk: self.history_room(shard, spare_bytes, known().map(|(_, state)| state)),
        }
    }

    /// The disk for which the histories of a shard give way. Its commits have `spare_bytes`.
    fn history_room(
        &self,
        shard: &Shard,
        spare_bytes: i64,
        replicas: impl Iterator<Item = NodeState>,
    ) -> HistoryRoom {
        let (reserve_bytes, own) = (self.disk.reserve_bytes(), self.history_disk());
        let needed = HistoryRoom::of_disk(
            spare_bytes.saturating_add(own.expected_bytes.max(0)),
            reserve_bytes,
            own.history_bytes,
        );
        let rooms = replicas.filter_map(|state| state.history_room(reserve_bytes)).map(|room| HistoryRoom {
            // A new replica has no events yet, but will get those of this one.
            history_bytes: room.history_bytes.max(shard.history_size().disk_bytes),
            spare_bytes: if self.bug.is(Bug::FutileEventDrops) {
                room.spare_bytes.max(0)
            } else {
                room.spare_bytes
            },
            ..room
        });
        needed.or_fuller(rooms.filter(|_| !self.bug.is(Bug::HistoryFillsMinority)))
    }

    pub(super) fn log_memory_shortage(&mut self, now: u64, fx: &mut Effects) {
        if self.memory.free_bytes > 0 {
            if self.memory_full_at_us.take_if(|at_us| now > *at_us + MEMORY_CALM_US).is_some() {
                fx.push(Effect::Log(Level::Info, "this node has free memory again".into()));
            }
        } else if self.memory_full_at_us.replace(now).is_none() {
            let line = "the memory of this node is full: its shards refuse new data with -OOM; delete data, or \
                        give the node more memory";
            fx.push(Effect::Log(Level::Warn, line.into()));
        }
    }

    /// Ends the work on snapshots for which the node has no disk space or no memory.
    pub(super) fn make_room(&self, now: u64, meta: &Meta, shards: &mut LocalShards, fx: &mut Effects) {
        let Self { disk, memory, .. } = self;
        for (id, shard) in shards.iter_mut() {
            let mut warn = |what| fx.push(postponement_warning(what, id));
            if shard.is_writing() && disk.is_critical() {
                shard.postpone_writing(now, Some(Shortage::Disk(self.me)));
                warn("disk space to write");
            }
            // A snapshot keeps replaced values, and no leader can refuse committed writes.
            if shard.is_writing() && memory.is_exhausted && shard.applied() < shard.consensus().commit() {
                shard.postpone_writing(now, Some(Shortage::Memory(self.me)));
                warn("memory to write");
            }
            if !shard.fetches() {
                continue;
            }
            if !disk.has_space_for(0) {
                shard.postpone_fetching(now);
                warn("disk space to fetch");
            } else if lacks_room_for_two_states(*memory) {
                shard.drop_state(meta);
                if self.reported_memory.stays_exhausted() {
                    shard.postpone_fetching(now);
                    warn("memory to load");
                }
            }
        }
    }

    /// Reports the resources of this node to the nodes with which it shares a shard.
    pub(super) fn send_report(
        &mut self,
        level: FeatureLevel,
        shards: &LocalShards,
        members: &MemberList,
        fx: &mut Effects,
    ) {
        let (memory, replica_bytes) = self.reported_memory.report(self.memory, shards);
        self.reported = Some(self.own_state());
        let (is_measured, disk_spare_bytes) =
            (level.has(LevelChange::ShortagesMeasured), self.disk.spare_bytes());
        let report = ResourceReport {
            eviction: Added(is_measured.then_some(self.outlook.report())),
            has_space_for_jobs: Added(
                is_measured.then_some(disk_spare_bytes >= -signed(self.disk.reserve_bytes() / 2)),
            ),
            room: Added(level.has(LevelChange::JobsWaitForRoom).then_some(RoomReport {
                disk_spare_bytes,
                history_bytes: self.totals.histories.memory_bytes,
            })),
            history_disk: Added(level.has(LevelChange::HistoryDisksReported).then(|| self.history_disk())),
            is_disk_full: self.disk.is_full(),
            memory: NodeMemory { excess_bytes: Added(memory.excess_bytes.filter(|_| is_measured)), ..memory },
            replica_bytes,
        };
        self.reports.retain(|node, _| members.get(*node).is_some());
        // A new replica learns of the others only from its snapshot, but it knows its leader.
        let nodes = shards.values().flat_map(|shard| nodes_of(shard).chain(shard.consensus().leader()));
        for peer in nodes.filter(|node| *node != self.me).collect::<BTreeSet<_>>() {
            fx.push(Effect::Link { peer, side: Side::Opener, frame: LinkFrame::Resources(report.clone()) });
        }
    }
}

/// Returns the warning that a snapshot was given up. `what` names the resource and the work.
pub(super) fn postponement_warning(what: &str, shard: ShardId) -> Effect {
    let line =
        format!("this node has too little {what} a snapshot of shard {}; it tries again later", shard.0);
    Effect::Log(Level::Warn, line)
}
