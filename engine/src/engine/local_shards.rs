//! The running replicas of this node, and which of them have work.
//!
//! A turn visits only the shards that have work, so idle shards cost no time.
//!
//! Invariant: a shard with work is in `ready`, `deferred` or `in_background`. So a caller that
//! gives a shard work gets it with `wake`, not with `get_mut`.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_protocol::id::{NodeId, ShardId};

use crate::collections::deferred_drop::DeferredDrop;
use crate::collections::shard_set::ShardSet;
use crate::journal::{File, ReplicaRecord};
use crate::shard::{Shard, ShardOutput};
use crate::state::activity::Activity;

/// What a replica leaves on the disk when it stops.
pub(super) struct StoppedReplica {
    pub(super) record: ReplicaRecord,
    pub(super) message_files: Vec<File>,
}

pub(super) struct LocalShards {
    /// A shard is large. Without the box, an insertion overflows the stack of a debug build.
    running: BTreeMap<ShardId, Box<Shard>>,
    /// Shards that still have work in this turn.
    ready: ShardSet,
    /// Shards whose remaining work does not fit into this turn. The next turn starts at once.
    deferred: ShardSet,
    /// Shards that had work in this turn.
    touched: ShardSet,
    /// Shards that write, load or verify a snapshot, or write queue messages to a file. They
    /// continue in every turn, even without new inputs.
    in_background: ShardSet,
    /// The last outputs of stopped replicas, such as rejections of the requests that waited there.
    final_outputs: Vec<ShardOutput>,
    /// The earliest time for which a shard has asked for a turn, and all shards that have asked.
    alarm: Option<(u64, ShardSet)>,
    garbage: DeferredDrop,
    /// What stopped replicas have counted. Without it, the counters of the node would fall.
    pub(super) past_activity: Activity,
}

impl LocalShards {
    pub(super) fn new(running: BTreeMap<ShardId, Box<Shard>>, shard_count: u16) -> Self {
        let all = (0..shard_count).map(ShardId).collect();
        Self {
            running,
            ready: all,
            deferred: ShardSet::default(),
            touched: ShardSet::default(),
            in_background: all,
            final_outputs: Vec::new(),
            alarm: None,
            garbage: DeferredDrop::default(),
            past_activity: Activity::default(),
        }
    }

    pub(super) fn get(&self, id: ShardId) -> Option<&Shard> {
        self.running.get(&id).map(Box::as_ref)
    }

    pub(super) fn get_mut(&mut self, id: ShardId) -> Option<&mut Shard> {
        self.running.get_mut(&id).map(Box::as_mut)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ShardId, &Shard)> {
        self.running.iter().map(|(&id, shard)| (id, &**shard))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (ShardId, &mut Shard)> {
        self.running.iter_mut().map(|(&id, shard)| (id, &mut **shard))
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &Shard> {
        self.running.values().map(Box::as_ref)
    }

    pub(super) fn ids(&self) -> ShardSet {
        self.running.keys().copied().collect()
    }

    pub(super) fn insert(&mut self, id: ShardId, shard: Shard) {
        self.running.insert(id, Box::new(shard));
    }

    pub(super) fn remove(&mut self, id: ShardId) -> Option<StoppedReplica> {
        let mut shard = self.running.remove(&id)?;
        self.final_outputs.append(&mut shard.give_up_all());
        self.past_activity.add_counters(&shard.counters().activity);
        let message_files = shard.all_message_files();
        Some(StoppedReplica { record: shard.into_record(&mut self.garbage), message_files })
    }

    /// Returns a shard for an input that gives it work.
    pub(super) fn wake(&mut self, id: ShardId) -> Option<&mut Shard> {
        self.running.get_mut(&id).map(Box::as_mut).inspect(|_| self.ready.insert(id))
    }

    /// Like `wake`, for the result of a disk operation. The replica that began the operation may
    /// have been replaced since.
    pub(super) fn wake_replica(&mut self, id: ShardId, incarnation: u32) -> Option<&mut Shard> {
        let shard = self.running.get_mut(&id).map(Box::as_mut);
        shard.filter(|shard| incarnation_of(shard) == incarnation).inspect(|_| self.ready.insert(id))
    }

    pub(super) fn wake_all(&mut self, ids: ShardSet) {
        self.ready.extend(ids);
    }

    pub(super) fn defer(&mut self, id: ShardId) {
        self.deferred.insert(id);
    }

    pub(super) fn run_in_background(&mut self, ids: ShardSet) {
        self.in_background.extend(ids);
    }

    pub(super) fn has_background_work(&self) -> bool {
        !self.in_background.is_empty()
    }

    pub(super) fn wake_at(&mut self, id: ShardId, at_us: u64) {
        let (first_us, ids) = self.alarm.get_or_insert((at_us, ShardSet::default()));
        *first_us = at_us.min(*first_us);
        ids.insert(id);
    }

    pub(super) fn alarm_us(&self) -> Option<u64> {
        self.alarm.map(|(at_us, _)| at_us)
    }

    pub(super) fn begin_turn(&mut self, now: u64) {
        if let Some((_, ids)) = self.alarm.take_if(|(at_us, _)| now >= *at_us) {
            self.ready.extend(ids);
        }
        self.ready.extend(core::mem::take(&mut self.deferred));
    }

    pub(super) fn take_ready(&mut self) -> ShardSet {
        self.touched.extend(self.ready);
        core::mem::take(&mut self.ready)
    }

    /// Returns the shards that had work in this turn, or work in the background.
    pub(super) fn active(&self) -> ShardSet {
        let mut active = self.touched;
        active.extend(self.in_background);
        active
    }

    /// Takes the outputs of stopped replicas, and then those of the shards `ids`.
    pub(super) fn take_outputs(&mut self, ids: ShardSet) -> impl Iterator<Item = ShardOutput> {
        let of_running = ids.iter().filter_map(|id| self.running.get_mut(&id).map(|it| it.take_outputs()));
        self.final_outputs.drain(..).chain(of_running.flatten())
    }

    /// Decides which shards continue in the next turn. Returns a text for the operator if the disk
    /// has returned wrong data to a shard.
    pub(super) fn end_turn(&mut self) -> Option<String> {
        let mut damage = None;
        for id in self.active().iter() {
            let Some(shard) = self.running.get_mut(&id) else {
                self.in_background.set(id, false);
                continue;
            };
            if shard.has_deferred_work() {
                self.deferred.insert(id);
            }
            shard.end_turn(&mut self.garbage);
            self.in_background.set(id, shard.is_writing() || shard.fetches() || shard.has_files_to_write());
            damage = damage.or_else(|| shard.take_damage());
        }
        self.touched = ShardSet::default();
        self.garbage.drop_some();
        damage
    }

    /// Returns true while deleted data waits to be freed.
    pub(super) fn has_garbage(&self) -> bool {
        !self.garbage.is_empty()
    }

    /// Returns true if the last turn has left work that needs no further input.
    pub(super) fn has_deferred_work(&self) -> bool {
        let continues = |shard: &Shard| shard.has_rows_to_load() || shard.checks_messages();
        !self.deferred.is_empty()
            || self.has_garbage()
            || self.in_background.iter().filter_map(|id| self.get(id)).any(continues)
    }
}

pub(super) fn incarnation_of(shard: &Shard) -> u32 {
    shard.consensus().me().incarnation
}

/// Returns the nodes that hold a replica of a shard, according to the local one.
pub(super) fn nodes_of(shard: &Shard) -> impl Iterator<Item = NodeId> + use<> {
    shard.consensus().conf().replicas().into_iter().map(|replica| replica.node)
}
