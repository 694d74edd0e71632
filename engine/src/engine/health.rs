//! Watches the health of this node and of its cluster: for the log, for health checks and metrics,
//! and for the question whether a node can stop.
//!
//! Subtlety: a node that was frozen has heard from nobody, and must not blame the others. So
//! silence is measured in *awake time*, which leaves out the node's own pauses. Only the permission
//! to stop ends by the real clock.

mod alarm;
mod contacts;
mod disk_speed;
mod divergence;
mod figures;
mod impaired_nodes;
mod lag_log;
mod leaders;
mod reach;
mod replicas;
mod stalled_peers;
mod stop_risk;
mod zone_risk;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use quorate_protocol::health::{HealthReport, Impairment, ReplicaHealth};
use quorate_protocol::id::{Boot, NodeId, Replica, ShardId};
use quorate_protocol::members::MemberList;
use quorate_protocol::peer::{LedShard, LinkFrame, RaftFrame};

use super::catch_up::CatchUp;
use super::led_shards::LedShards;
use super::local_shards::LocalShards;
use super::members::Members;
use super::peer_reports::PeerReports;
use crate::consensus::{is_heartbeat_answer, is_of_leader};
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::effect::{Effect, Effects, Side, TICK};
use crate::journal::Meta;
use crate::shard::{ReachedNodes, Shard};
use crate::timing::Timing;
use contacts::{Contacts, Fault};
use disk_speed::DiskSpeed;
pub(super) use divergence::DIGEST_TICKS;
use divergence::Divergence;
pub use figures::{Health, ShardHealth};
use impaired_nodes::ImpairedNodes;
use lag_log::LagLog;
use leaders::Leaders;
pub(super) use reach::Reach;
use reach::{CurrentReports, ReachComparison};
use replicas::{CommitHistory, Evidence};
use stalled_peers::StalledPeers;
use stop_risk::StopCheck;
pub use stop_risk::StopRisk;
use zone_risk::ZoneCheck;
pub use zone_risk::ZoneRisk;

/// A longer time between two ticks is a pause of this node.
const PAUSE_US: u64 = 5 * TICK;

/// How well this node can lead.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fitness {
    Fit,
    /// On a slow disk, an election costs more than a preferred leader is worth.
    SlowDisk,
    /// The node avoids leadership. But it keeps a shard whose writes would need a stalled disk
    /// under any leader.
    StalledDisk,
    /// The node avoids leadership: it is about to stop, or its disk is full or hangs.
    Unfit,
}

impl Fitness {
    pub(super) fn avoids_leadership(self) -> bool {
        matches!(self, Self::StalledDisk | Self::Unfit)
    }
}

/// The parts of the engine that a check of the health reads.
pub(super) struct Observed<'a> {
    pub(super) is_stopping: bool,
    pub(super) is_disk_full: bool,
    pub(super) shards: &'a LocalShards,
    pub(super) led_shards: &'a LedShards,
    pub(super) members: &'a Members,
    pub(super) peers: &'a PeerReports,
}

pub(super) struct HealthWatch {
    me: NodeId,
    bug: ActiveBug,
    last_tick_us: u64,
    awake_us: u64,
    /// The last awake time at which this node could send requests to the leader of shard 0.
    linked_us: u64,
    is_caught_up: bool,
    /// True once this process has been in contact with all running members. It stays true, so that
    /// the fault of another node does not fail the probes of this one.
    has_reached_all: bool,

    pub(super) disk_speed: DiskSpeed,
    pub(super) divergence: Divergence,
    contacts: Contacts,
    reach: ReachComparison,
    leaders: Leaders,
    history: CommitHistory,
    lag_log: LagLog,
    impaired_nodes: ImpairedNodes,
    stalled_peers: StalledPeers,
    stop_check: StopCheck,
    /// `None` in a cluster without zones.
    pub(super) survives_zone_loss: Option<Result<(), ZoneRisk>>,

    /// The newest reports of this node, and of those that have a link to it.
    reports: BTreeMap<NodeId, HealthReport>,
    /// True if a linked node lacks the newest report of this one.
    has_news: bool,
}

/// Inputs.
impl HealthWatch {
    pub(super) fn new(now: u64, meta: &Meta, bug: ActiveBug) -> Self {
        Self {
            me: meta.node,
            bug,
            last_tick_us: now,
            awake_us: 0,
            linked_us: 0,
            is_caught_up: false,
            has_reached_all: false,
            disk_speed: DiskSpeed::default(),
            divergence: Divergence::default(),
            contacts: Contacts::default(),
            reach: ReachComparison::default(),
            leaders: Leaders::new(meta.shards),
            history: CommitHistory::default(),
            lag_log: LagLog::default(),
            impaired_nodes: ImpairedNodes::default(),
            stalled_peers: StalledPeers::default(),
            stop_check: StopCheck::new(meta.shards),
            survives_zone_loss: None,
            reports: BTreeMap::new(),
            has_news: false,
        }
    }

    pub(super) fn set_timing(&mut self, timing: Timing) {
        self.contacts.timing = timing;
        self.reach.timing = timing;
        self.leaders.timing = timing;
        self.stop_check.timing = timing;
    }

    pub(super) fn note_frame(&mut self, from: NodeId, frame: &RaftFrame) {
        self.contacts.note_frame(self.awake_us, from);
        // The regular report of a leader may wait behind many entries.
        for message in frame.messages.iter().filter(|message| is_of_leader(message.kind)) {
            self.leaders.note(self.awake_us, message.shard, from, message.term);
        }
        for answer in frame.messages.iter().filter(|message| is_heartbeat_answer(message.kind)) {
            self.contacts.note_heartbeat_answer(from, answer.shard, answer.sent);
        }
    }

    /// Notes the newest report of a shard's leader.
    pub(super) fn receive_led(&mut self, now: u64, from: NodeId, led: &LedShard) {
        self.leaders.note(self.awake_us, led.shard, from, led.term);
        self.stop_check.set_required(now, led.shard, from, led.required.clone());
    }

    pub(super) fn receive_report(&mut self, now: u64, from: NodeId, report: HealthReport) {
        self.stalled_peers.note(now, from, report.impairment == Some(Impairment::SlowDisk));
        self.reports.insert(from, report);
    }

    pub(super) fn set_link(&mut self, now: u64, peer: NodeId, side: Side, is_open: bool) {
        // After a power cut, the new link can come before the end of the old one is noticed.
        if side == Side::Opener && (!is_open || self.contacts.is_linked(peer)) {
            self.stop_check.note_disconnect(now, peer);
        }
        self.contacts.set_link(now, peer, side, is_open);
        match side {
            Side::Reached => drop(self.reports.remove(&peer)),
            Side::Opener => self.has_news |= is_open,
        }
    }

    pub(super) fn note_greeting(&mut self, from: NodeId, boot: Boot) {
        self.contacts.note_greeting(from, boot);
    }

    pub(super) fn note_clone(&mut self, node: NodeId) {
        self.contacts.note_clone(self.awake_us, node);
    }
}

/// The regular work.
impl HealthWatch {
    /// Processes a tick. `oldest_write` is the time at which the oldest unfinished write began.
    pub(super) fn tick(&mut self, now: u64, oldest_write: Option<u64>, led: &LedShards, fx: &mut Effects) {
        self.awake_us += (now - core::mem::replace(&mut self.last_tick_us, now)).min(PAUSE_US);
        for (id, term) in led.iter() {
            self.leaders.note(self.awake_us, id, self.me, term);
        }
        let leader = self.leaders.leader(self.awake_us, ShardId::FIRST);
        if leader.is_some_and(|leader| leader == self.me || self.contacts.is_linked(leader)) {
            self.linked_us = self.awake_us;
        }
        fx.extend(self.disk_speed.tick(now, oldest_write).map(|(level, text)| Effect::Log(level, text)));
    }

    /// Judges the replicas, and logs what has changed. The engine calls this every `REPORT_TICKS`.
    pub(super) fn check(&mut self, now: u64, node: &Observed<'_>, fx: &mut Effects) {
        let before = self.reports.insert(self.me, self.describe_node(node));
        let led = self.judge_led_shards(now, node);
        self.history.note(now, node.shards);
        let own = self.reports.entry(self.me).or_default();
        own.led = led;
        self.has_news |= before.as_ref() != Some(own);
        self.contacts.check(self.awake_us, self.me, node.members.list(), fx);
        self.leaders.check(self.awake_us, &own.silent, fx);
        self.lag_log.check(self.awake_us, self.me, own, fx);
        let worst = impaired_nodes::worst(self.leaders.ids().flat_map(|id| self.replicas(id)));
        self.impaired_nodes.update(self.awake_us, &worst);
        self.is_caught_up = self.holds_current_replicas(node);
        self.judge_cluster(node);
    }

    /// Draws conclusions from the reports of all nodes.
    fn judge_cluster(&mut self, node: &Observed<'_>) {
        let members = || node.members.list().members.iter().map(|member| member.node);
        let heard = members().filter(|member| self.hears(*member)).chain([self.me]);
        let all = &self.reports;
        let reports = CurrentReports(heard.filter_map(|member| Some((member, all.get(&member)?))).collect());
        let zones = ZoneCheck { members: node.members, reports: &reports, bug: self.bug };
        self.survives_zone_loss = zones.run(self.leaders.ids().map(|id| (id, self.replicas(id))));
        self.reach.update(self.awake_us, self.me, &reports);
        self.has_reached_all = self.has_reached_all
            || self.is_caught_up
                && self.reaches_leader()
                && members().all(|member| reports.is_reached_or_down(self.me, member));
        self.is_caught_up &= self.has_reached_all;
    }

    /// Returns the report of this node, without the shards that it leads.
    fn describe_node(&self, node: &Observed<'_>) -> HealthReport {
        let impairments = [
            (node.is_stopping, Impairment::Stopping),
            (node.is_disk_full, Impairment::FullDisk),
            (self.disk_speed.is_stalled(), Impairment::SlowDisk),
        ];
        let behind = node.shards.iter().filter(|(id, shard)| self.history.is_behind(*id, shard));
        let members = node.members.list().members.iter().map(|member| member.node);
        // The requests and the report of a member need its link, even if other frames arrive.
        let is_served = |member| self.hears(member) && self.contacts.has_link_from(member);
        HealthReport {
            impairment: impairments.into_iter().find_map(|(holds, impairment)| holds.then_some(impairment)),
            slow_write_us: self.disk_speed.slow_write_us(),
            behind: behind.map(|(id, _)| id).collect(),
            silent: members.filter(|member| *member != self.me && !is_served(*member)).collect(),
            led: Vec::new(),
        }
    }

    fn judge_led_shards(&mut self, now: u64, node: &Observed<'_>) -> Vec<(ShardId, Vec<ReplicaHealth>)> {
        let evidence = Evidence {
            now,
            history: &self.history,
            reports: &self.reports,
            contacts: &self.contacts,
            peers: node.peers,
            bug: self.bug,
        };
        let is_reliable = |replica: &&ReplicaHealth| match replica.impairment {
            None => true,
            Some(Impairment::Silent) => false,
            Some(_) => self.bug.is(Bug::StopReliesOnHeartbeats),
        };
        let mut led = Vec::new();
        for (id, shard) in node.led_shards.iter().filter_map(|(id, _)| Some((id, node.shards.get(id)?))) {
            let replicas = evidence.judge(id, shard);
            let reliable: Vec<NodeId> =
                replicas.iter().filter(is_reliable).map(|replica| replica.node).collect();
            self.stop_check.set_required(now, id, self.me, evidence.required_nodes(shard, &reliable));
            led.push((id, replicas));
        }
        led
    }

    fn holds_current_replicas(&self, node: &Observed<'_>) -> bool {
        let is_current = |id: ShardId| {
            let Some(shard) = node.shards.get(id).filter(|shard| shard.consensus().is_voter()) else {
                return false;
            };
            let is_confirmed =
                self.replicas(id).iter().any(|replica| replica.node == self.me && replica.is_caught_up);
            is_confirmed && !self.history.is_behind(id, shard)
        };
        let list = node.members.list();
        let mut wanted =
            self.leaders.ids().filter(|id| node.members.placement().voters(*id).contains(&self.me));
        list.version > 0 && list.get(self.me).is_some() && wanted.all(is_current)
    }

    /// Sends the report of this node, if it has changed or a link is new.
    pub(super) fn send_report(&mut self, linked: impl Iterator<Item = NodeId>, fx: &mut Effects) {
        if let Some(own) = self.reports.get(&self.me).filter(|_| self.has_news) {
            let frame = || LinkFrame::Health(own.clone());
            fx.extend(linked.map(|peer| Effect::Link { peer, side: Side::Opener, frame: frame() }));
            self.has_news = false;
        }
    }
}

/// Results.
impl HealthWatch {
    pub(super) fn fitness(&self, is_stopping: bool, is_disk_full: bool) -> Fitness {
        if is_stopping || is_disk_full || self.disk_speed.hangs() {
            Fitness::Unfit
        } else if self.disk_speed.is_stalled() {
            Fitness::StalledDisk
        } else if self.disk_speed.is_slow() {
            Fitness::SlowDisk
        } else {
            Fitness::Fit
        }
    }

    /// Returns true if the disk of another node has stalled repeatedly, and not long ago.
    pub(super) fn may_stall_again(&self, node: NodeId) -> bool {
        self.stalled_peers.may_stall_again(self.last_tick_us, node) && !self.bug.is(Bug::StallsForgotten)
    }

    /// Returns true if the disk of this node is fast, but an election among these voters needs a
    /// stalled one.
    pub(super) fn needs_slow_vote(&self, voters: &[Replica]) -> bool {
        let reports = || voters.iter().filter_map(|voter| self.reports.get(&voter.node));
        let stalled = reports().filter(|report| report.impairment == Some(Impairment::SlowDisk)).count();
        stalled > 0 && 2 * (reports().count() - stalled) <= voters.len() && !self.disk_speed.is_stalled()
    }

    /// Returns true if this node has recently heard from a leader of shard 0, and can reach it.
    pub(super) fn reaches_leader(&self) -> bool {
        self.leaders.leader(self.awake_us, ShardId::FIRST).is_some()
            && self.awake_us < self.linked_us + self.leaders.leaderless_us()
    }

    /// Returns true if this node holds the replicas that it should, all have caught up, and the
    /// running members have reached it since its start.
    pub(super) fn is_caught_up(&self) -> bool {
        self.is_caught_up
    }

    pub(super) fn hears(&self, node: NodeId) -> bool {
        node == self.me || self.contacts.is_heard(self.awake_us, node)
    }

    /// The other nodes that this one hears, and that have a link to it.
    pub(super) fn reporting_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.contacts.served(self.awake_us).map(|(node, _)| node)
    }

    pub(super) fn reached_nodes(&self, own_boot: Boot) -> ReachedNodes {
        let is_deaf =
            |node: NodeId| self.reports.get(&node).is_some_and(|report| report.silent.contains(&self.me));
        self.contacts
            .served(self.awake_us)
            .filter(|(node, _)| !is_deaf(*node))
            .chain([(self.me, own_boot)])
            .collect()
    }

    pub(super) fn reach(&self, node: NodeId) -> Reach {
        if self.bug.is(Bug::ReachIgnored) { Reach::Same } else { self.reach.of(self.awake_us, node) }
    }

    pub(super) fn fault(&self, node: NodeId) -> Option<&'static str> {
        self.contacts.fault(self.awake_us, self.me, node).map(Fault::name)
    }

    /// Returns why a leader has not relied on a replica of this node for a while.
    pub(super) fn impairment(&self, node: NodeId) -> Option<Impairment> {
        self.impaired_nodes.get(node)
    }

    /// Returns the replicas of a shard as its leader has last reported them, or none.
    pub(super) fn replicas(&self, id: ShardId) -> &[ReplicaHealth] {
        let report = self.leaders.leader(self.awake_us, id).and_then(|leader| self.reports.get(&leader));
        report.and_then(|report| report.replicas(id)).unwrap_or_default()
    }

    /// Returns the progress of a local replica, if it is behind.
    pub(super) fn catch_up(&self, id: ShardId, shard: &Shard) -> Option<CatchUp> {
        let late = self.replicas(id).iter().find(|replica| replica.node == self.me && !replica.is_caught_up);
        let progress = CatchUp::of(shard, late.map_or(0, |replica| replica.lag_entries));
        let is_behind = late.is_some() || self.history.is_behind(id, shard);
        (is_behind && progress != CatchUp::default()).then_some(progress)
    }

    /// Returns the nodes that a shard cannot do without. `None` if no leader has judged it lately.
    pub(super) fn required(&self, id: ShardId) -> Option<&[NodeId]> {
        self.stop_check.required(self.last_tick_us, id)
    }

    /// Returns `None` if a member can stop.
    pub(super) fn stop_risk(&self, now: u64, node: NodeId) -> Option<StopRisk> {
        let diverged = self.divergence.replicas().find(|(_, other)| node == self.me || node == *other);
        diverged
            .map(|(id, other)| StopRisk::Diverged(id, other))
            .or_else(|| self.stop_check.risk(now, node, |id| self.replicas(id)))
    }

    /// Like `stop_risk`, for this node at its last tick.
    pub(super) fn own_stop_risk(&self) -> Option<StopRisk> {
        self.stop_risk(self.last_tick_us, self.me)
    }

    /// Returns the figures of the shards and the peers.
    pub(super) fn figures(&self, members: &MemberList) -> Health {
        let mut shards: Vec<ShardHealth> =
            self.leaders.ids().map(|id| self.leaders.figures(self.awake_us, id)).collect();
        for (id, replicas) in self.reports.get(&self.me).iter().flat_map(|own| &own.led) {
            shards[id.slot()].lag_entries = replicas.iter().map(|replica| replica.lag_entries).max();
        }
        let others = members.members.iter().map(|member| member.node).filter(|node| *node != self.me);
        Health {
            shards,
            peers: others.map(|node| (node, self.hears(node))).collect(),
            survives_zone_loss: self.survives_zone_loss.clone(),
            ..Health::default()
        }
    }
}
