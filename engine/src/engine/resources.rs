//! The disk space and the memory of this node and of the other replicas of its shards.
//!
//! The server measures both, and replicas report them to each other. This module collects the
//! figures, and tells each shard what `capacity/` concludes from them.

mod storage;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;

use quorate_protocol::id::{NodeId, ShardId};
use quorate_protocol::live_messages::LiveCommand;
use quorate_protocol::members::MemberList;
use quorate_protocol::peer::{HistorySize, LinkFrame};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::resources::{HistoryDiskReport, NodeMemory, ResourceReport, RoomReport, SnapshotNeeds};
use quorate_protocol::wire::Added;

use super::config::Config;
use super::disk_space::DiskSpace;
use super::eviction_outlook::EvictionOutlook;
use super::local_shards::{LocalShards, nodes_of};
use super::reported_memory::ReportedMemory;
use super::shared_settings::MemberSettings;
use super::snapshot_offers::SnapshotOffers;
use super::upkeep_rules::log_max_bytes;
use crate::capacity::admission::locks::steady_lock_bytes;
use crate::capacity::admission::offers::Lack;
use crate::capacity::reclaim::compaction::{compactable_bytes, compaction_room};
use crate::capacity::reclaim::files::growth_until_snapshot;
use crate::capacity::replicas::Replicas;
use crate::capacity::thresholds::REPORT_VALID_US;
use crate::capacity::usage::peer_memory::{MemoryWithData, expected_memory, is_capacity_alone};
use crate::capacity::usage::{DiskRoom, Histories, NodeState, ShardResources, Shortage, signed};
use crate::collections::shard_set::ShardSet;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::effect::{Effect, Effects, Level, Side};
use crate::shard::Shard;
use crate::usage::Space;

/// A node repeats its report after this number of ticks.
pub(super) const RESOURCE_REPORT_TICKS: u64 = 24;
/// After the first report, those of all other running nodes arrive within this time.
const REPORTS_DUE_US: u64 = 1_000_000;
/// A node logs that its memory has room again when this has been so for this time.
const MEMORY_CALM_US: u64 = 10_000_000;

/// Sums over the replicas on this node.
#[derive(Debug, Default)]
struct Totals {
    /// The shards for which this node sets memory aside.
    shards: ShardSet,
    replicas: u64,
    memory_bytes: u64,
    step_bytes: u64,
    histories: HistorySize,
    /// See `Histories`.
    events: Space,
    owed: Space,
    stored_bytes: u64,
    snapshot_bytes: u64,
    /// See `HistoryDiskReport::expected_bytes`.
    expected_disk_bytes: i64,
}

/// The resources of this node, and the reports of other nodes.
#[derive(Debug)]
pub(super) struct Resources {
    me: NodeId,
    started_us: u64,
    disk: DiskSpace,
    memory: NodeMemory,
    reported_memory: ReportedMemory,
    /// If the log says that the memory is full: the last time at which it was.
    memory_full_at_us: Option<u64>,
    outlook: EvictionOutlook,
    offers: SnapshotOffers,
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
    pub(super) fn new(now: u64, me: NodeId, config: &Config) -> Self {
        Self {
            me,
            started_us: now,
            disk: DiskSpace::new(config.disk_reserve),
            memory: NodeMemory::UNLIMITED,
            reported_memory: ReportedMemory::new(config.bug),
            memory_full_at_us: None,
            outlook: EvictionOutlook::default(),
            offers: SnapshotOffers::default(),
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

    /// The memory that is free, or that eviction can free.
    pub(super) fn memory_room_bytes(&self) -> u64 {
        self.memory.free_bytes.saturating_add(self.outlook.report().evictable_bytes)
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
        NodeState {
            memory: self.memory,
            shards: self.totals.shards,
            estimated_bytes: self.totals.memory_bytes,
            silent_us: 0,
            eviction: self.outlook.report(),
            disk: Some(self.disk.get().room),
            history_disk: self.history_disk(),
        }
    }

    fn history_disk(&self) -> HistoryDiskReport {
        let log_max_bytes = log_max_bytes(self.log_floor_bytes, self.totals.snapshot_bytes);
        HistoryDiskReport {
            expected_bytes: self.totals.expected_disk_bytes,
            growth_bytes: growth_until_snapshot(
                self.disk.own_log_bytes(),
                log_max_bytes,
                self.log_floor_bytes,
                self.disk.get().reserve_bytes,
            ),
            history_bytes: self.totals.histories.disk_bytes,
        }
    }

    /// What a report does not say about eviction and histories is assumed to be as on this node.
    fn state_of(&self, report: &ResourceReport, age_us: u64, shards: &LocalShards) -> NodeState {
        let valid = (age_us < REPORT_VALID_US).then_some(report);
        let spare_bytes = match (*report.room, report.is_disk_full, *report.has_space_for_jobs) {
            (Some(room), ..) => room.disk_spare_bytes,
            (None, false, _) => i64::MAX,
            (None, true, Some(true)) => 0,
            (None, true, _) => -signed(self.disk.get().reserve_bytes),
        };
        let disk = valid.map(|report| DiskRoom { is_full: report.is_disk_full, spare_bytes });
        let measured = valid.filter(|report| !is_capacity_alone(report.memory));
        NodeState {
            memory: self.memory_of(report, valid.is_some(), shards),
            shards: report
                .replica_bytes
                .iter()
                .map(|(id, _)| *id)
                .filter(|id| shards.get(*id).is_some())
                .collect(),
            estimated_bytes: report.replica_bytes.iter().fold(0, |sum, (_, bytes)| bytes.saturating_add(sum)),
            silent_us: age_us,
            eviction: measured.and_then(|report| *report.eviction).unwrap_or(self.outlook.report()),
            disk,
            history_disk: report.history_disk.unwrap_or(self.history_disk()),
        }
    }

    /// Returns the memory that another node will have when it has applied what this node has.
    fn memory_of(&self, report: &ResourceReport, is_valid: bool, shards: &LocalShards) -> NodeMemory {
        let (mut then, mut now) = (0u64, 0u64);
        for (id, bytes) in &report.replica_bytes {
            then = then.saturating_add(*bytes);
            now = now.saturating_add(shards.get(*id).map_or(*bytes, |own| own.footprint().memory_bytes));
        }
        let reported = MemoryWithData { memory: report.memory, estimated_bytes: then };
        let own = MemoryWithData { memory: self.memory, estimated_bytes: self.totals.memory_bytes };
        expected_memory(reported, is_valid, now, own)
    }

    /// Returns true if the other nodes must not wait for the next regular report.
    pub(super) fn has_news(&self) -> bool {
        self.reported
            .is_none_or(|reported| self.own_state().differs_much(&reported, self.disk.get().reserve_bytes))
    }

    /// A peer with a new link may have restarted. If it led without a report, it would assume room
    /// on this node, and end the hold on jobs.
    pub(super) fn repeat_report(&mut self) {
        self.reported = None;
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
        settings: &MemberSettings,
        shards: &mut LocalShards,
        fx: &mut Effects,
    ) {
        self.reports_due_us = if self.reports.values().any(|(at_us, _)| now - at_us < REPORT_VALID_US) {
            self.reports_due_us.filter(|due_us| now < *due_us)
        } else {
            Some(now + REPORTS_DUE_US)
        };
        self.disk.update(now, shards, fx);
        self.outlook.update(now, shards, settings.key_limit().evictable);
        self.offers.forget_old(now, shards);
        self.totals = self.sum_up(shards);
        let others = self
            .reports
            .iter()
            .map(|(&node, (at_us, report))| (node, self.state_of(report, now - at_us, shards)));
        let states: BTreeMap<NodeId, NodeState> = others.chain([(self.me, self.own_state())]).collect();
        for (id, shard) in shards.iter_mut() {
            let consensus = shard.consensus();
            let replicas =
                Replicas { shard: id, conf: consensus.conf(), leader: consensus.leader(), states: &states };
            shard.set_resources(self.resources_of(now, settings, shard, replicas));
        }
    }

    fn sum_up(&self, shards: &LocalShards) -> Totals {
        let mut totals =
            Totals { expected_disk_bytes: signed(self.disk.kept_log_bytes()), ..Totals::default() };
        for (id, shard) in shards.iter() {
            let has_state = shard.applied() > 0 || shard.awaits_snapshot();
            totals.shards.set(id, has_state || self.offers.is_binding(id));
            totals.replicas += 1;
            let size = shard.history_size();
            totals.step_bytes += shard.step_bytes();
            totals.histories.memory_bytes += size.memory_bytes;
            totals.histories.disk_bytes += size.disk_bytes;
            let (events, owed) = shard.history_space();
            (totals.events, totals.owed) = (totals.events + events, totals.owed + owed);
            let footprint = shard.footprint();
            totals.memory_bytes += footprint.memory_bytes;
            totals.snapshot_bytes += shard.snapshot_size();
            totals.stored_bytes += footprint.stored_bytes;
            let compactable_bytes = compactable_bytes(footprint.files, shard.resources().compaction);
            totals.expected_disk_bytes += signed(footprint.deleted_bytes() + compactable_bytes);
        }
        totals
    }

    fn resources_of(
        &self,
        now: u64,
        settings: &MemberSettings,
        shard: &Shard,
        replicas: Replicas<'_>,
    ) -> ShardResources {
        let Replicas { conf, states, .. } = replicas;
        let needs_full_replicas = !replicas.has_majority_with_space();
        let full_disk = replicas.full_disk(needs_full_replicas);
        let disk = replicas.disk_for_writes(self.disk.get(), full_disk.is_some());
        let own = self.own_state();
        let (fullest_node, fullest) = replicas.with_least_memory().unwrap_or((self.me, own));
        let is_behind = replicas.leader != Some(self.me) && self.reported_memory.catches_up(now);
        ShardResources {
            full_disk,
            needs_snapshot_for_room: replicas.has_full_disk(),
            has_room_for_log: self.disk.has_room_for_log(self.totals.stored_bytes)
                || self.bug.is(Bug::MissedLogUnlimited),
            needs_full_replicas,
            compaction: compaction_room(self.disk.get(), own.history_disk.growth_bytes),
            disk,
            voter_room: replicas.voter_room(),
            needs_learners: replicas.needs_learners(now.saturating_sub(self.started_us)),
            fullest_node,
            memory: fullest.memory,
            evictable_bytes: fullest.eviction.evictable_bytes,
            eviction_helps: replicas.eviction_helps_all(),
            wants_background_eviction: states.values().any(|it| it.eviction.wants_background_eviction),
            key_limit: settings.key_limit(),
            awaits_settings: settings.are_awaited(&conf.voters),
            step_bytes: [shard.resources().step_bytes[1], shard.step_bytes()],
            node_step_bytes: self.totals.step_bytes,
            key_bytes: [shard.resources().key_bytes[1], shard.store().bytes()],
            steady_lock_bytes: steady_lock_bytes(shard.resources(), shard.footprint().lock_bytes, is_behind),
            node_replicas: self.totals.replicas,
            histories: Histories {
                events: self.totals.events,
                owed: self.totals.owed,
                stored: Space::new(self.totals.memory_bytes, self.totals.stored_bytes),
                disk_spare_bytes: if self.bug.is(Bug::MinorityRefusesJobs) {
                    states.values().filter_map(|node| Some(node.disk?.spare_bytes)).min().unwrap_or(i64::MAX)
                } else {
                    replicas.disk_for_histories()
                },
                disk_growth_bytes: own.history_disk.growth_bytes,
            },
        }
    }

    pub(super) fn waiting_replicas(&self) -> impl Iterator<Item = (ShardId, (SnapshotNeeds, Lack))> {
        self.offers.waiting()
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

    /// Reports the resources of this node to the nodes with which it shares a shard.
    pub(super) fn send_report(&mut self, shards: &LocalShards, members: &MemberList, fx: &mut Effects) {
        let (memory, mut replica_bytes) = self.reported_memory.report(self.memory, shards);
        replica_bytes.retain(|(id, _)| self.totals.shards.contains(*id));
        self.reported = Some(self.own_state());
        let disk_spare_bytes = self.disk.get().room.spare_bytes;
        let report = ResourceReport {
            eviction: Added(Some(self.outlook.report())),
            has_space_for_jobs: Added(Some(disk_spare_bytes >= -signed(self.disk.get().reserve_bytes / 2))),
            room: Added(Some(RoomReport {
                disk_spare_bytes,
                history_bytes: self.totals.histories.memory_bytes,
            })),
            history_disk: Added(Some(self.history_disk())),
            is_disk_full: self.disk.is_full(),
            memory,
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
