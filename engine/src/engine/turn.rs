//! The end of a turn.
//!
//! At the end of a turn, every shard with work proposes log entries and applies committed ones
//! until it has no more work. A shard with many entries to apply, for example after a restart,
//! applies `APPLY_BYTES` in this turn and continues in the next one.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use quorate_protocol::id::ShardId;
use quorate_protocol::peer::{LedShard, LinkFrame, RaftFrame};

use super::Engine;
use super::local_shards::{incarnation_of, nodes_of};
use super::outgoing_messages::{send_live_messages, send_raft_messages};
use crate::collections::shard_set::ShardSet;
use crate::consensus::{APPLY_BYTES, SNAPSHOT};
use crate::deliberate_bugs::Bug;
use crate::effect::{Effect, Effects, Side};
use crate::shard::Shard;

/// What a round has done in a shard.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ShardRun {
    Idle,
    /// The shard has made progress, and has no more work without a new input.
    Settled,
    /// The progress may have given the shard more work.
    Unsettled,
}

impl Engine {
    pub(super) fn end_turn(&mut self, now: u64, fx: &mut Effects) {
        self.shards.begin_turn(now);
        self.background.begin_turn();
        self.snapshot_scheduler.begin_turn(now, &self.shards);
        self.live.begin_turn();
        self.router.begin_turn();
        self.read_budget.begin_turn();
        let mut applied_bytes = BTreeMap::new();
        loop {
            self.router.end_turn(now);
            while self.run_round(now, &mut applied_bytes, fx) {}
            self.replicas.flush(&mut self.writes);
            self.run_snapshots(now, fx);
            fx.append(&mut self.notices);
            self.send_messages(now, fx);
            let members = self.members.take_unwritten();
            let level = if self.bug.is(Bug::FloorMarksManifest) {
                self.levels.known()
            } else {
                self.levels.observed()
            };
            let Some(seq) = self.writes.submit(now, level, members, self.bug, fx) else {
                break;
            };
            // The shards that have waited for a sync have more work in this turn.
            self.confirm_writes(seq, fx);
        }
        if let Some(damage) = self.shards.end_turn() {
            self.fail(damage, fx);
        }
    }

    /// Passes requests to the shards, lets the shards work, and passes their replies back. Returns
    /// true if this may have caused more work. Most turns need only one round.
    fn run_round(
        &mut self,
        now: u64,
        applied_bytes: &mut BTreeMap<ShardId, usize>,
        fx: &mut Effects,
    ) -> bool {
        self.forward_requests(now, fx);
        let ready = self.shards.take_ready();
        let mut is_busy = false;
        let mut has_changed = false;
        for id in ready.iter() {
            let run = self.run_shard(now, id, applied_bytes.entry(id).or_default());
            has_changed |= run != ShardRun::Idle;
            is_busy |= run == ShardRun::Unsettled;
        }
        has_changed |=
            self.outgoing.deliver(now, self.meta.node, self.shards.take_outputs(ready), &mut self.router, fx);
        self.update_routes(now, ready);
        if let Some(list) = self.shards.get_mut(ShardId::FIRST).and_then(Shard::take_members) {
            self.update_members(list, fx);
            is_busy = true;
        }
        is_busy |= self.announce_level(fx);
        if let Some(first) = self.shards.get(ShardId::FIRST)
            && let Some(version) = self.user_notices.send(now, self.meta.node, first, fx)
        {
            self.sessions.users_mut().note_version(version);
        }
        is_busy |= self.close_abandoned_waits(now, fx);
        is_busy |= self.sessions.run(now, &mut self.router, fx);
        is_busy |= self.live.run(now, &mut self.router, fx);
        send_live_messages(&mut self.live, fx);
        self.router.end_turn(now);
        is_busy |= has_changed && self.router.has_requests();
        is_busy |= self.deliver_cache_messages(now, ready);
        if is_busy {
            self.shards.wake_all(ready);
        }
        is_busy
    }

    fn forward_requests(&mut self, now: u64, fx: &mut Effects) {
        // If a client of this node writes a key, the server must drop the cached value before the
        // write leaves. Otherwise a client could still read the old value after the write.
        self.router.cache_mut().take_effects(fx);
        for (to, forward) in self.router.take_forwards() {
            if to == self.meta.node {
                self.accept(now, forward);
            } else {
                fx.push(Effect::Link { peer: to, side: Side::Opener, frame: LinkFrame::Forward(forward) });
            }
        }
    }

    /// Lets a shard propose and apply entries. `applied_bytes` is what it has applied in this turn.
    fn run_shard(&mut self, now: u64, id: ShardId, applied_bytes: &mut usize) -> ShardRun {
        let Some(shard) = self.shards.get_mut(id) else { return ShardRun::Idle };
        if *applied_bytes >= APPLY_BYTES {
            if shard.has_work() {
                self.shards.defer(id);
            }
            return ShardRun::Idle;
        }
        let leading = shard.leading();
        shard.set_wall(self.wall_clocks.offset(shard.has_transfer_targets()));
        shard.compare_clocks(|me, conf| self.wall_clocks.range(me, conf));
        shard.flush(now, self.levels.for_entries(id, shard, self.members.list()));
        let mut has_progress = false;
        while *applied_bytes < APPLY_BYTES
            && let Some(mut progress) =
                shard.progress(now, |requester| self.router.is_unanswered(requester.conn, requester.request))
        {
            has_progress = true;
            *applied_bytes += progress.applied_bytes;
            for offer in progress.messages.iter_mut().chain(&mut progress.after_persist) {
                if offer.kind == SNAPSHOT {
                    self.resources.describe_offer(shard, offer);
                }
            }
            for message in progress.messages.drain(..) {
                self.outgoing.add_raft_message(now, shard, message);
            }
            if progress.skipped {
                self.router.skipped(id);
            }
            self.snapshot_scheduler.note_entries(shard, &progress.entries);
            self.writes.add_progress(id, incarnation_of(shard), progress);
        }
        if shard.leading() != leading {
            shard.log_unreached(now, &self.health.reached_nodes(self.meta.boot));
        }
        self.levels.observe(shard.log_level());
        let has_new_reads = shard.resume_waiting_reads(now, &mut self.read_budget);
        let alarm_us = shard.alarm_us();
        let run = if !has_progress && !has_new_reads {
            ShardRun::Idle
        } else if *applied_bytes < APPLY_BYTES
            && shard.leading() == leading
            && alarm_us.is_none_or(|at_us| at_us > now)
            && shard.is_settled(now)
        {
            ShardRun::Settled
        } else {
            ShardRun::Unsettled
        };
        if let Some(at_us) = alarm_us.filter(|at_us| *at_us > now) {
            self.shards.wake_at(id, at_us);
        }
        run
    }

    fn update_routes(&mut self, now: u64, ids: ShardSet) {
        for id in ids.iter() {
            let Some(shard) = self.shards.get(id) else { continue };
            self.led_shards.set(self.ticks, id, shard.leading());
            let consensus = shard.consensus();
            let leader =
                if consensus.leads() { shard.leading().map(|_| self.meta.node) } else { consensus.leader() };
            self.router.set_route(now, id, leader, consensus.term());
            self.router.set_applied(id, shard.applied_term(), shard.reports_outcomes());
        }
    }

    /// If the feature level has risen, tells the server and returns true. The shards then have
    /// work: their leaders log the new level.
    pub(super) fn announce_level(&mut self, fx: &mut Effects) -> bool {
        let has_risen = self.levels.announce(fx);
        if has_risen {
            self.sessions.set_level(self.levels.reported());
            self.update_level_check();
            self.shards.wake_all(self.shards.ids());
        }
        has_risen
    }

    /// Returns true if a message was for this node itself, because it may have caused more work.
    fn deliver_cache_messages(&mut self, now: u64, ids: ShardSet) -> bool {
        let mut messages = Vec::new();
        for id in ids.iter() {
            if let Some(shard) = self.shards.get_mut(id) {
                messages.append(&mut shard.take_cache_messages());
            }
        }
        messages.append(&mut self.router.cache_mut().take_messages());
        let mut has_local_message = false;
        for (to, message) in messages {
            if to == self.meta.node {
                has_local_message = true;
                self.receive_cache_message(now, to, message);
            } else {
                self.outgoing.add_cache_message(to, message);
            }
        }
        has_local_message
    }

    fn run_snapshots(&mut self, now: u64, fx: &mut Effects) {
        let Self { shards, router, .. } = self;
        let disk = self.resources.disk();
        self.snapshot_commands.accept(now, shards, router, fx);
        self.snapshot_commands.answer(now, shards, disk, &self.writes, router, self.bug);
        let memory = self.resources.memory();
        self.snapshot_scheduler.run(now, shards, disk, memory, &self.snapshot_commands);
        if self.background.run(now, shards, disk, memory, self.snapshot_scheduler.pace(), fx) {
            self.snapshot_scheduler.request_check();
        }
    }

    fn send_messages(&mut self, now: u64, fx: &mut Effects) {
        self.outgoing.send_answers(fx);
        // The server must change its cache first. It checks the cache when it processes a reply,
        // and a key must be gone before the confirmation of its invalidation leaves.
        self.router.cache_mut().take_effects(fx);
        self.router.take_effects(fx);
        self.outgoing.send_cache_messages(fx);
        if self.led_shards.begin_report(self.ticks, fx) {
            self.send_report(fx);
        }
        send_raft_messages(self.outgoing.take_raft_messages(now), self.wall_clocks.own_unix_ms(), fx);
    }

    /// Reports to all other nodes which shards this node leads, and which of its replicas have lost
    /// data.
    fn send_report(&self, fx: &mut Effects) {
        let led = |(shard, term)| {
            let replica = self.shards.get(shard)?;
            let conf = replica.consensus().conf();
            let required =
                self.health.required(shard).map_or_else(|| nodes_of(replica).collect(), <[_]>::to_vec);
            Some(LedShard { shard, term, next: conf.next, replicas: conf.replicas(), required })
        };
        let frame = RaftFrame {
            leading: self.led_shards.iter().filter_map(led).collect(),
            lost: self.replicas.lost().collect(),
            avoids_leadership: self.fitness().avoids_leadership(),
            unix_ms: self.wall_clocks.own_unix_ms(),
            members_version: Some(self.members.list().version),
            ..RaftFrame::default()
        };
        fx.extend(self.members.peers().map(|to| Effect::Raft { to, frame: frame.clone() }));
    }
}
