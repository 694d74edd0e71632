//! Decides which of the nodes with a replica limits a shard.
//!
//! | resource | limited by | reason |
//! |---|---|---|
//! | memory | the fullest node | a follower cannot refuse a committed command |
//! | disk, for writes | the leader, and a majority | a full follower can ignore entries |
//! | disk, for histories | a majority | a full leader hands over |
//!
//! A learner counts only once its node reports it (`admission/offers.rs`).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;

use quorate_protocol::id::{NodeId, Replica, ShardId};
use quorate_protocol::limits::REPLICAS;
use quorate_protocol::resources::VoterRoom;

use super::reclaim::eviction_helps;
use super::thresholds::VOTER_LOST_US;
use super::usage::{Disk, DiskRoom, NodeState, Room, signed};
use crate::persistent_types::Configuration;

/// The replicas of one shard.
#[derive(Clone, Copy)]
pub(crate) struct Replicas<'a> {
    pub shard: ShardId,
    pub conf: &'a Configuration,
    pub leader: Option<NodeId>,
    /// This node, and all that have ever reported to it.
    pub states: &'a BTreeMap<NodeId, NodeState>,
}

impl Replicas<'_> {
    fn nodes(self) -> impl Iterator<Item = NodeId> {
        let Configuration { voters, outgoing, learners, .. } = self.conf;
        let is_reported = move |learner: &&Replica| {
            self.states.get(&learner.node).is_some_and(|node| node.shards.contains(self.shard))
        };
        voters.iter().chain(outgoing).chain(learners.iter().filter(is_reported)).map(|replica| replica.node)
    }

    fn known(self) -> impl Iterator<Item = (NodeId, NodeState)> {
        self.nodes().filter_map(move |node| Some((node, *self.states.get(&node)?)))
    }

    /// During a change of the voters, the old and the new ones each need a majority.
    fn voter_sets(&self) -> impl Iterator<Item = &Vec<Replica>> {
        [&self.conf.voters, &self.conf.outgoing].into_iter().filter(|voters| !voters.is_empty())
    }

    fn disk_of(self, node: NodeId) -> Option<DiskRoom> {
        self.states.get(&node)?.disk
    }

    pub(crate) fn with_least_memory(self) -> Option<(NodeId, NodeState)> {
        self.known().min_by_key(|(_, NodeState { memory, .. })| {
            (!memory.is_exhausted, memory.free_bytes, Reverse(memory.excess_bytes.unwrap_or(u64::MAX)))
        })
    }

    fn voters(self) -> impl Iterator<Item = Option<NodeState>> {
        self.conf.voters.iter().map(move |voter| self.states.get(&voter.node).copied())
    }

    /// Returns true if too few voters work. A node without a report has been silent for the
    /// `uptime_us` of this one.
    pub(crate) fn needs_learners(self, uptime_us: u64) -> bool {
        let working =
            self.voters().filter(|node| node.map_or(uptime_us, |node| node.silent_us) < VOTER_LOST_US);
        working.count() < REPLICAS
    }

    pub(crate) fn voter_room(self) -> Option<VoterRoom> {
        let memory = self
            .voters()
            .flatten()
            .map(|node| signed(node.memory.capacity_bytes) - signed(node.estimated_bytes));
        let disks = self.voters().flatten().filter_map(|node| Some(node.disk?.spare_bytes));
        Some(VoterRoom { memory_bytes: memory.min()?, disk_bytes: disks.min()? })
    }

    pub(crate) fn eviction_helps_all(self) -> bool {
        self.known().all(|(_, node)| eviction_helps(node.memory, node.eviction.evictable_bytes))
    }

    pub(crate) fn has_full_disk(self) -> bool {
        self.known().any(|(_, node)| node.disk.is_some_and(|disk| disk.is_full))
    }

    /// Returns true if the shard can commit without the nodes that are full or silent.
    pub(crate) fn has_majority_with_space(self) -> bool {
        let has_space = |voter: &&Replica| self.disk_of(voter.node).is_some_and(|disk| !disk.is_full);
        self.voter_sets().all(|voters| 2 * voters.iter().filter(has_space).count() > voters.len())
    }

    /// A node with a full disk, if the shard cannot commit without it.
    pub(crate) fn full_disk(self, needs_full_replicas: bool) -> Option<NodeId> {
        let is_full = |node: &NodeId| self.disk_of(*node).is_some_and(|disk| disk.is_full);
        let full_replica = if needs_full_replicas { self.nodes().find(is_full) } else { None };
        self.leader.filter(is_full).or(full_replica)
    }

    /// The highest `bytes` that a majority of the voters have. Silent ones do not count.
    fn of_majority(self, bytes: impl Fn(&NodeState) -> Option<i64>) -> Option<i64> {
        let of_voters = |voters: &Vec<Replica>| {
            let mut all = Vec::from_iter(voters.iter().filter_map(|it| bytes(self.states.get(&it.node)?)));
            all.sort_unstable();
            all.get(all.len().saturating_sub(voters.len() / 2 + 1)).copied()
        };
        self.voter_sets().filter_map(of_voters).min()
    }

    /// The space that the `own` disk and a majority have. `is_full` is true with a `full_disk`.
    pub(crate) fn disk_for_writes(self, own: Disk, is_full: bool) -> Room {
        let of_majority = self.of_majority(|node| Some(node.disk?.spare_bytes));
        let spare_bytes = own.room.spare_bytes.min(of_majority.unwrap_or(i64::MAX));
        // A disk stays full until it has a margin.
        let spare_bytes = if is_full { spare_bytes.min(0) } else { spare_bytes.max(1) };
        Room::of_disk(spare_bytes, own.reserve_bytes, !own.has_space_for(0))
    }

    /// Returns `Histories::disk_spare_bytes`.
    pub(crate) fn disk_for_histories(self) -> i64 {
        self.of_majority(|node| Some(node.disk?.spare_bytes.saturating_add(node.history_disk.expected_bytes)))
            .unwrap_or(i64::MAX)
    }
}
