//! Which node limits a shard.

use alloc::collections::BTreeMap;

use quorate_protocol::id::{Replica, ShardId};
use quorate_protocol::resources::{EvictionReport, HistoryDiskReport, VoterRoom};

use super::*;
use crate::capacity::replicas::Replicas;
use crate::capacity::usage::NodeState;
use crate::collections::shard_set::ShardSet;
use crate::persistent_types::Configuration;

/// Node 1 leads, nodes 2 and 3 vote, and node 4 learns.
struct Cluster {
    conf: Configuration,
    states: BTreeMap<NodeId, NodeState>,
}

impl Cluster {
    fn new(nodes: impl IntoIterator<Item = NodeState>) -> Self {
        let replica = |id| Replica { node: NodeId(id), incarnation: 0 };
        let conf = Configuration::founding([1, 2, 3].map(replica).into(), [replica(4)].into());
        Self { conf, states: (1..).map(NodeId).zip(nodes).collect() }
    }

    fn replicas(&self) -> Replicas<'_> {
        Replicas { shard: ShardId::FIRST, conf: &self.conf, leader: Some(NodeId(1)), states: &self.states }
    }
}

fn node(memory: NodeMemory, disk_spare: Option<i64>) -> NodeState {
    NodeState {
        memory,
        shards: ShardId::FIRST.into(),
        estimated_bytes: size(MIB),
        silent_us: 0,
        eviction: EvictionReport::default(),
        disk: disk_spare.map(|spare| disk(spare).room),
        history_disk: HistoryDiskReport::default(),
    }
}

#[test]
fn writes_need_the_disks_of_the_leader_and_of_a_majority() {
    for large in DISKS {
        for (own, others, expected) in [
            (large, [Some(MIB), Some(-1)], (None, MIB)),
            (MIB, [Some(large), Some(large)], (None, MIB)),
            (large, [Some(-1), Some(-2)], (Some(NodeId(2)), -1)),
            (large, [None, Some(-2)], (Some(NodeId(3)), -2)),
            (-3, [Some(large), Some(large)], (Some(NodeId(1)), -3)),
        ] {
            let cluster = Cluster::new(
                [Some(own)].into_iter().chain(others).map(|spare| node(NodeMemory::UNLIMITED, spare)),
            );
            let replicas = cluster.replicas();
            let full = replicas.full_disk(!replicas.has_majority_with_space());
            assert_eq!((full, replicas.disk_for_writes(disk(own), full.is_some()).spare_bytes), expected);
        }
    }
}

#[test]
fn a_learner_limits_its_shard_only_once_it_is_reported() {
    for machine in MACHINES {
        for (shards, fullest) in [(ShardSet::default(), 2), (ShardId::FIRST.into(), 4)] {
            let mut nodes = [4, 2, 3, 1].map(|mib| node(machine.memory(mib * MIB), Some(mib * MIB)));
            nodes[3].shards = shards;
            let cluster = Cluster::new(nodes);
            let replicas = cluster.replicas();
            assert_eq!(replicas.with_least_memory().unwrap().0, NodeId(fullest));
        }
    }
}

#[test]
fn a_shard_needs_its_learner_when_a_voter_has_been_silent_for_30_seconds() {
    let [small, medium, large] = MACHINES.map(|machine| node(machine.memory(0), Some(GIB)));
    let least = Some(VoterRoom { memory_bytes: 47 * MIB, disk_bytes: GIB });
    for (silent_us, expected) in [(29_999_999, false), (30_000_000, true)] {
        let silent = NodeState { silent_us, disk: None, ..medium };
        assert_eq!(Cluster::new([large, small, silent]).replicas().needs_learners(u64::MAX), expected);
        assert_eq!(Cluster::new([large, small]).replicas().needs_learners(silent_us), expected);
        assert_eq!(Cluster::new([large, small, silent]).replicas().voter_room(), least);
    }
}

#[test]
fn histories_have_the_disks_of_a_majority_even_without_the_leader() {
    for (spare, expected) in [
        ([Some(-MIB), Some(GIB), Some(2 * GIB)], GIB),
        ([Some(GIB), Some(-MIB), Some(2 * GIB)], GIB),
        ([Some(GIB), Some(MIB), None], MIB),
    ] {
        let cluster = Cluster::new(spare.map(|spare| node(NodeMemory::UNLIMITED, spare)));
        assert_eq!(cluster.replicas().disk_for_histories(), expected, "{spare:?}");
    }
}
