//! Orders the moves of a plan: a node that both loses and gains replicas loses first, because it
//! may have no room for both. If moves wait for each other in a cycle, the lowest shard starts.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use quorate_protocol::id::{NodeId, ShardId};

/// What a shard still has to do.
pub(crate) struct Move {
    pub(crate) shard: ShardId,
    /// The nodes that have no replica yet, not even a learner.
    pub(crate) to: Vec<NodeId>,
    pub(crate) from: Vec<NodeId>,
}

pub(crate) fn must_wait(own: &Move, all: &[Move]) -> bool {
    let mut awaited = BTreeSet::new();
    let mut unvisited = Vec::from([own]);
    while let Some(waiting) = unvisited.pop() {
        let making_room = all.iter().filter(|other| other.from.iter().any(|node| waiting.to.contains(node)));
        unvisited.extend(making_room.filter(|other| awaited.insert(other.shard)));
    }
    awaited.first().is_some_and(|lowest| *lowest != own.shard)
}
