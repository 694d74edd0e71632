//! The memory that this node reports to the leaders of its shards.
//!
//! A leader subtracts from the free memory what the node's replicas still lack. The loaded part of
//! a snapshot takes memory before it belongs to a replica, so it would count twice. Therefore a
//! node that loads a snapshot repeats its measurement from before, if that leaves more room. An
//! exhausted node always says so.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use quorate_protocol::id::ShardId;
use quorate_protocol::resources::NodeMemory;

use super::local_shards::LocalShards;
use crate::shard::Shard;

/// The server needs up to this time to notice that a replaced state is freed.
const MEASUREMENT_DELAY_US: u64 = 1_000_000;

/// The memory of the node, and the sizes that its replicas had at that time.
type Measurement = (NodeMemory, Vec<(ShardId, u64)>);

#[derive(Debug)]
pub(super) struct ReportedMemory {
    before_load: NodeMemory,
    /// The size of each replica at the time of `before_load`.
    replica_bytes: BTreeMap<ShardId, u64>,
    loads_until_us: u64,
}

impl ReportedMemory {
    pub(super) fn new() -> Self {
        Self { before_load: NodeMemory::UNLIMITED, replica_bytes: BTreeMap::new(), loads_until_us: 0 }
    }

    pub(super) fn update(&mut self, now: u64, measured: NodeMemory, shards: &LocalShards) {
        let frees_old_state = now < self.loads_until_us && shards.has_garbage();
        if frees_old_state || shards.values().any(Shard::has_second_state) {
            self.loads_until_us = now + MEASUREMENT_DELAY_US;
        }
        if now >= self.loads_until_us || measured.capacity_bytes != self.before_load.capacity_bytes {
            self.before_load = measured;
            self.replica_bytes.retain(|id, _| shards.get(*id).is_some());
            self.replica_bytes.extend(present_bytes(shards));
        }
    }

    pub(super) fn report(&self, measured: NodeMemory, shards: &LocalShards) -> Measurement {
        let earlier_bytes = |(id, _)| (id, self.replica_bytes.get(&id).copied().unwrap_or(0));
        let earlier = (self.before_load, shards.iter().map(earlier_bytes).collect());
        let present = (measured, present_bytes(shards).collect());
        if measured.is_exhausted || room_bytes(&present) >= room_bytes(&earlier) { present } else { earlier }
    }
}

/// Returns the memory that a state of this estimated size may take. An allocator may round each
/// size up by a quarter.
pub(super) fn allocated_bytes(estimated_bytes: u64) -> u64 {
    estimated_bytes.saturating_add(estimated_bytes / 4)
}

/// Returns the memory that the replicas have, plus what they may still get.
fn room_bytes((memory, replicas): &Measurement) -> u64 {
    let used_bytes = allocated_bytes(replicas.iter().map(|(_, bytes)| bytes).sum());
    used_bytes.saturating_add(memory.free_bytes).saturating_sub(memory.excess_bytes.unwrap_or(0))
}

fn present_bytes(shards: &LocalShards) -> impl Iterator<Item = (ShardId, u64)> {
    shards.iter().map(|(id, shard)| (id, shard.footprint().memory_bytes))
}
