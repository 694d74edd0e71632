//! Asks `capacity/admission/` about the entries and snapshots that this node stores or offers.

use alloc::vec::Vec;

use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::peer::RaftMessage;
use quorate_protocol::resources::SnapshotNeeds;
use quorate_protocol::wire::{Added, Wire};

use super::Resources;
use crate::capacity::admission::offers::{Receiver, lack_for};
use crate::capacity::admission::storage::{SnapshotWork, backlog_max_bytes, while_fetching, while_writing};
use crate::capacity::reclaim::files::growth_until_snapshot;
use crate::capacity::usage::Shortage;
use crate::capacity::usage::peer_memory::expected_bytes;
use crate::consensus::SNAPSHOT;
use crate::deliberate_bugs::Bug;
use crate::effect::Effects;
use crate::engine::disk_space::postponement_warning;
use crate::engine::local_shards::LocalShards;
use crate::engine::snapshot_offers::Offer;
use crate::engine::upkeep_rules::log_max_bytes;
use crate::journal::Meta;
use crate::shard::Shard;

impl Resources {
    /// On the leader: adds to the offer of a snapshot what its receiver needs.
    pub(in crate::engine) fn describe_offer(&self, shard: &Shard, offer: &mut RaftMessage) {
        let is_learner = shard.consensus().conf().learners.contains(&offer.to);
        let estimated_bytes = shard.footprint().memory_bytes;
        let may_wait = is_learner
            && if shard.resources().needs_learners {
                !self.bug.is(Bug::NeededLearnerLimits)
            } else {
                !self.bug.is(Bug::SmallLearnerLimits)
            };
        let needs = SnapshotNeeds {
            disk_bytes: shard.snapshot_report().map_or(0, |report| report.bytes),
            file_bytes: shard.snapshot_size(),
            estimated_bytes,
            memory_bytes: expected_bytes(estimated_bytes, self.memory, self.totals.memory_bytes),
            histories: Added(shard.level().has(LevelChange::EventsKept).then(|| shard.history_size())),
            voters: shard.resources().voter_room.filter(|_| may_wait),
            least_bytes: Added(
                (may_wait && shard.resources().needs_learners).then(|| shard.least_memory_bytes()),
            ),
        };
        let mut context = Vec::new();
        needs.put(&mut context);
        offer.context = context.into();
    }

    /// Returns false if the replica must wait for room.
    fn takes_offer(&mut self, now: u64, shards: &LocalShards, shard: &Shard, offer: &RaftMessage) -> bool {
        let Ok(needs) = SnapshotNeeds::take(&mut offer.context.clone()) else { return true };
        if offer.index <= shard.applied() || offer.term < shard.consensus().term() {
            return true;
        }
        let disk = self.disk.get();
        let log_bytes =
            log_max_bytes(self.log_floor_bytes, self.totals.snapshot_bytes.saturating_add(needs.file_bytes));
        let receiver = Receiver {
            own: self.reported_memory.without_loads(shards),
            least_bytes: self.offers.least_memory_bytes(shards),
            disk,
            growth_bytes: growth_until_snapshot(
                self.disk.own_log_bytes(),
                log_bytes,
                self.log_floor_bytes,
                disk.reserve_bytes,
            ),
            next_snapshot_bytes: shards.values().map(Shard::unwritten_snapshot_bytes).max().unwrap_or(0),
            fetching: self.offers.fetching(shards),
            bug: self.bug,
        };
        // A learner with a state has its place already, and a running fetch has its room.
        let needs = if shard.applied() == 0 {
            needs
        } else {
            SnapshotNeeds { voters: None, least_bytes: Added(None), ..needs }
        };
        let lack = if shard.has_fetch() { None } else { lack_for(needs, &receiver) };
        self.offers.insert(offer.shard, Offer { at_us: now, index: offer.index, needs, lack });
        lack.is_none()
    }

    /// Returns true if a follower gets entries faster than it stores and applies them, and has no
    /// memory for more. The leader sends ignored entries again.
    fn has_long_backlog(&self, shard: &Shard) -> bool {
        let consensus = shard.consensus();
        consensus.log_bytes() as u64 > backlog_max_bytes(self.memory)
            && (!consensus.is_synced() || shard.is_applying())
    }

    /// Returns true if the local replica may process this message of its leader.
    pub(in crate::engine) fn may_store(
        &mut self,
        now: u64,
        shards: &LocalShards,
        message: &RaftMessage,
    ) -> bool {
        let Some(shard) = shards.get(message.shard) else { return false };
        if message.kind == SNAPSHOT && !self.takes_offer(now, shards, shard, message) {
            return false;
        }
        if !shard.would_write(message) {
            return true;
        }
        if !self.disk.is_full() {
            return !self.has_long_backlog(shard);
        }
        let is_informed = self.reports_due_us.is_none() || self.bug.is(Bug::ReportsNotAwaited);
        let is_needed = is_informed && shard.resources().needs_full_replicas;
        // The leader's snapshot may be much smaller than the files that it replaces.
        let is_useful = message.kind == SNAPSHOT || is_needed;
        is_useful && self.disk.take_credit(message.weight() as u64)
    }

    /// Ends the work on snapshots for which the node has no disk space or no memory.
    pub(in crate::engine) fn make_room(
        &self,
        now: u64,
        meta: &Meta,
        shards: &mut LocalShards,
        fx: &mut Effects,
    ) {
        for (id, shard) in shards.iter_mut() {
            let mut warn = |what| fx.push(postponement_warning(what, id));
            if shard.is_writing() {
                match while_writing(
                    self.disk.get(),
                    self.memory,
                    shard.applied() < shard.consensus().commit(),
                ) {
                    SnapshotWork::Continue | SnapshotWork::DropOldState => {}
                    SnapshotWork::StopForDisk => {
                        shard.postpone_writing(now, Some(Shortage::Disk(self.me)));
                        warn("disk space to write");
                    }
                    SnapshotWork::StopForMemory => {
                        shard.postpone_writing(now, Some(Shortage::Memory(self.me)));
                        warn("memory to write");
                    }
                }
            }
            if shard.fetches() {
                match while_fetching(self.disk.get(), self.memory, self.reported_memory.stays_exhausted()) {
                    SnapshotWork::Continue => {}
                    SnapshotWork::DropOldState => shard.drop_state(meta),
                    SnapshotWork::StopForDisk => {
                        shard.postpone_fetching(now);
                        warn("disk space to fetch");
                    }
                    SnapshotWork::StopForMemory => {
                        shard.drop_state(meta);
                        shard.postpone_fetching(now);
                        warn("memory to load");
                    }
                }
            }
        }
    }
}
