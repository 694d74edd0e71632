//! The regular work of a tick: timers, reports to other nodes, and the placement of replicas.

use alloc::collections::BTreeSet;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::health::{Impairment, WarningCause};
use quorate_protocol::id::ShardId;
use quorate_protocol::members::MemberStanding;

use super::balancer::{Candidates, TRANSFER_TICKS, are_all_in_place, balance, forget_drained_members};
use super::health::{DIGEST_TICKS, Fitness, Observed};
use super::peer_reports::REPORT_TICKS;
use super::resources::RESOURCE_REPORT_TICKS;
use super::{Engine, Phase, warning};
use crate::consensus::{HEARTBEAT_TICKS, Role};
use crate::deliberate_bugs::Bug;
use crate::effect::{Effect, Effects, Level};
use crate::sentinel::Surroundings;
use crate::timing::{ELECTION_TIMEOUT, Timing};

const REFUSED_LATELY: &str = "; it has refused writes with -OOM in the last minute";

impl Engine {
    pub(super) fn tick(&mut self, now: u64, fx: &mut Effects) {
        self.ticks += 1;
        let warnings = [self.wall_clocks.tick(now), self.founding_check.tick(now)];
        fx.extend(warnings.into_iter().flatten().map(warning));
        let timing = self.choose_timing(now, fx);
        let is_heartbeat_due = self.ticks.is_multiple_of(HEARTBEAT_TICKS as u64);
        let reached = self.health.reached_nodes(self.meta.boot);
        for (_, shard) in self.shards.iter_mut() {
            let consensus = shard.consensus();
            if consensus.role() == Role::Candidate && self.health.needs_slow_vote(&consensus.conf().voters) {
                shard.await_slow_votes();
            }
            shard.tick(now, is_heartbeat_due, timing);
            shard.log_unreached(now, &reached);
        }
        // All shards must check their deadlines.
        self.shards.wake_all(self.shards.ids());
        self.snapshot_scheduler.request_check();
        self.watch_resources(now, fx);
        self.health.set_timing(timing);
        self.health.tick(now, self.writes.oldest_start(), &self.led_shards, &mut self.notices);
        if self.health.disk_speed.needs_test(now) {
            self.members.write_again();
        }
        if self.ticks.is_multiple_of(REPORT_TICKS) {
            self.check_health(now, fx);
            self.manage_replicas(now, timing, fx);
        }
        self.members.announce_move(now, &mut self.router);
        self.announce_level(fx);
        self.update_level_check();
        if self.ticks.is_multiple_of(DIGEST_TICKS) {
            self.health.divergence.send_digests(self.meta.node, &self.shards, fx);
        }
        self.sessions.tick(now, self.wall_clocks.offset(false).unwrap_or(0), &mut self.router, fx);
        self.router.set_timing(timing);
        self.router.tick(now);
        self.live.tick(now, &mut self.router);
        self.watch_live_messages(now, fx);
    }

    /// Runs the Sentinel, and closes the subscribers that may have missed a message.
    fn watch_live_messages(&mut self, now: u64, fx: &mut Effects) {
        let around = self.surroundings();
        for node in self.live.take_unconfirmed(&around.other_members) {
            self.gaps.add(now, node);
        }
        self.gaps.retain_members(&around.other_members);
        let hears_all = around.other_members.iter().all(|node| around.reached.contains(node));
        self.gaps.set_cut_off(!around.is_ready && !hears_all);
        if let Some(sentinel) = &mut self.sentinel {
            self.live.publish_events(sentinel.tick(now, &around, fx));
        }
        let sentinel = self.sentinel.as_ref().map(|sentinel| (sentinel.view(), around.availability()));
        self.sentinel_reports.send(now, sentinel, self.gaps.iter().collect(), &around.other_members, fx);
        if self.gaps.take_miss(now) {
            self.live.close_subscribers(fx);
        }
    }

    fn surroundings(&self) -> Surroundings {
        let me = self.meta.node;
        let members = self.members.list().members.iter().map(|member| member.node);
        Surroundings {
            is_ready: (self.has_sessions() && self.health.reaches_leader())
                || self.bug.is(Bug::CutOffSentinelServes),
            is_stopping: self.phase == Phase::Resigning,
            is_draining: self.standing_of(me).is_some_and(|standing| standing != MemberStanding::Active),
            leader: self.router.leader(ShardId::FIRST),
            voters: match self.shards.get(ShardId::FIRST) {
                Some(shard) => shard.consensus().conf().voters.iter().map(|voter| voter.node).collect(),
                None => self.peer_reports.holders(ShardId::FIRST, &self.shards),
            },
            other_members: members.filter(|node| *node != me).collect(),
            reached: self.health.reporting_nodes().chain([me]).collect(),
        }
    }

    fn choose_timing(&mut self, now: u64, fx: &mut Effects) -> Timing {
        fx.extend(self.round_trips.tick(now).map(|line| Effect::Log(Level::Info, line)));
        let election_timeout_us = self.round_trips.election_timeout_us();
        // The stored manifest of a lower level has no place for a lockout.
        let promised_lockout_us = if self.levels.observed().has(LevelChange::TimesFollowNetwork) {
            self.lockout.promise(now, election_timeout_us, &mut self.writes)
        } else {
            ELECTION_TIMEOUT
        };
        Timing { round_trip_us: self.round_trips.longest_us(), election_timeout_us, promised_lockout_us }
    }

    fn watch_resources(&mut self, now: u64, fx: &mut Effects) {
        let oldest_write = self.writes.oldest_start();
        self.resources.watch_catch_up(now, !self.health.is_caught_up(), &self.shards);
        self.resources.update(now, self.members.settings(), &mut self.shards, fx);
        self.resources.log_memory_shortage(now, fx);
        self.resources.make_room(now, &self.meta, &mut self.shards, fx);
        let is_report_due = self.ticks.is_multiple_of(RESOURCE_REPORT_TICKS);
        if is_report_due {
            self.capacity_warnings.update(now, &self.resources, &self.shards, self.meta.shards, fx);
            self.share_warnings(now, fx);
            self.resources.disk_mut().renew_credit(&self.shards, oldest_write.is_some());
        }
        if is_report_due || self.resources.has_news() {
            self.resources.send_report(&self.shards, self.members.list(), fx);
        }
    }

    fn share_warnings(&mut self, now: u64, fx: &mut Effects) {
        let led = self.led_shards.iter().filter_map(|(id, _)| self.shards.get(id));
        let refusals = BTreeSet::from_iter(led.filter_map(|shard| shard.describe_shortage()));
        let refusals = refusals.into_iter().map(|why| (WarningCause::RefusedWrites, why));
        let has_slow_disk = self.health.disk_speed.is_slow();
        let slow_disk =
            has_slow_disk.then(|| (WarningCause::SlowDisk, Impairment::SlowDisk.predicate().into()));
        let refused = if self.capacity_warnings.has_refused(now) { REFUSED_LATELY } else { "" };
        let describe_memory = || self.usage.describe_memory(self.resources.free_memory_bytes()) + refused;
        let low_memory = self.lacks_memory().then(|| (WarningCause::LowMemory, describe_memory()));
        let warnings = self.capacity_warnings.shared().chain(refusals).chain(slow_disk).chain(low_memory);
        self.node_warnings.update(now, self.meta.node, warnings.collect());
        self.node_warnings.send(self.meta.node, self.levels.known(), self.router.linked_nodes(), fx);
    }

    fn check_health(&mut self, now: u64, fx: &mut Effects) {
        if self.founding_check.is_refused() {
            // The node has logged why it has no contact and no leaders.
            return;
        }
        let node = Observed {
            is_stopping: self.phase == Phase::Resigning,
            is_disk_full: self.resources.disk().is_full(),
            shards: &self.shards,
            led_shards: &self.led_shards,
            members: &self.members,
            peers: &self.peer_reports,
        };
        self.health.check(now, &node, fx);
        self.health.send_report(self.router.linked_nodes(), fx);
    }

    fn manage_replicas(&mut self, now: u64, timing: Timing, fx: &mut Effects) {
        let (fitness, leads_first_shard) = (self.fitness(), self.leads_first_shard());
        let Self { meta, shards, members, peer_reports, router, .. } = self;
        let may_transfer = self.ticks.is_multiple_of(TRANSFER_TICKS);
        if may_transfer {
            if leads_first_shard {
                forget_drained_members(now, meta, shards, members, peer_reports, router);
            }
            self.notices.extend(self.lost_majorities.update(shards, members, peer_reports).map(warning));
        }
        if self.replicas.needs_new_life()
            && let Some(life) = self.sessions.renounce(now, router)
        {
            self.replicas.begin_life(life);
        }
        if let Some(work) = members.announcement() {
            self.sessions.announce(now, work, router);
        }
        if leads_first_shard
            && let Some(work) = members.unstored_plan(|| are_all_in_place(now, shards, members, peer_reports))
        {
            self.sessions.announce(now, work, router);
        }
        let knows_other_disks = self.health.disk_speed.can_compare(now, timing);
        let candidates = Candidates {
            me: meta.node,
            fitness,
            knows_other_disks,
            reports: peer_reports,
            health: &self.health,
        };
        balance(now, may_transfer, shards, members, &candidates, fx);
    }

    pub(super) fn fitness(&self) -> Fitness {
        match self.health.fitness(self.phase == Phase::Resigning, self.resources.disk().is_full()) {
            Fitness::StalledDisk if self.bug.is(Bug::StalledLeaderAlwaysResigns) => Fitness::Unfit,
            fitness => fitness,
        }
    }
}
