//! The memory that this node reports to the leaders of its shards.
//!
//! The measurements of a node that catches up would include an old state, a half-loaded one and a
//! log. So it reports all of its capacity as free (`capacity/usage/peer_memory.rs`).
//!
//! The capacity says too little in two cases:
//! - Much of the memory has other uses, for example in other processes. The node then reports its
//!   measurements. During a load it repeats the one from before, or the loaded part would count
//!   twice.
//! - The node stays exhausted, although its fetches pause. It then says so.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use quorate_protocol::id::ShardId;
use quorate_protocol::resources::NodeMemory;

use super::local_shards::LocalShards;
use crate::capacity::usage::peer_memory::{
    MemoryWithData, after_growth, allocated_bytes, has_few_other_uses, with_use,
};
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::shard::Shard;

/// The server needs up to this time to notice that a replaced state is freed.
const MEASUREMENT_DELAY_US: u64 = 1_000_000;
/// A node that catches up may be exhausted for this time, in which it frees what it has dropped.
const EXHAUSTION_MAX_US: u64 = 3_000_000;

/// The memory of the node, and the sizes that its replicas had at that time.
type Measurement = (NodeMemory, Vec<(ShardId, u64)>);

#[derive(Debug)]
pub(super) struct ReportedMemory {
    before_load: NodeMemory,
    /// The size of each replica at the time of `before_load`.
    replica_bytes: BTreeMap<ShardId, u64>,
    loads_until_us: u64,
    catches_up_until_us: u64,
    /// True if the node catches up, and one measurement in this time has shown few other uses.
    reports_capacity: bool,
    exhausted_since_us: Option<u64>,
    stays_exhausted: bool,
    bug: ActiveBug,
}

impl ReportedMemory {
    pub(super) fn new(bug: ActiveBug) -> Self {
        Self {
            before_load: NodeMemory::UNLIMITED,
            replica_bytes: BTreeMap::new(),
            loads_until_us: 0,
            catches_up_until_us: 0,
            reports_capacity: false,
            exhausted_since_us: None,
            stays_exhausted: false,
            bug,
        }
    }

    pub(super) fn update(&mut self, now: u64, measured: NodeMemory, is_behind: bool, shards: &LocalShards) {
        let frees_old_state = now < self.loads_until_us && shards.has_garbage();
        if frees_old_state || shards.values().any(Shard::awaits_snapshot) {
            self.loads_until_us = now + MEASUREMENT_DELAY_US;
        }
        if now >= self.loads_until_us || measured.capacity_bytes != self.before_load.capacity_bytes {
            self.before_load = measured;
            self.replica_bytes.retain(|id, _| shards.get(*id).is_some());
            self.replica_bytes.extend(present_bytes(shards));
        }
        if is_behind {
            self.catches_up_until_us = now + MEASUREMENT_DELAY_US;
        }
        let has_few_other_uses = has_few_other_uses(self.before_load, self.replica_bytes.values().sum());
        self.reports_capacity = self.catches_up(now) && (self.reports_capacity || has_few_other_uses);
        self.exhausted_since_us = measured.is_exhausted.then(|| self.exhausted_since_us.unwrap_or(now));
        self.stays_exhausted =
            self.exhausted_since_us.is_some_and(|since_us| now >= since_us + EXHAUSTION_MAX_US);
    }

    pub(super) fn catches_up(&self, now: u64) -> bool {
        now < self.catches_up_until_us.max(self.loads_until_us)
    }

    /// Returns true if the node has been exhausted for so long that no load can succeed.
    pub(super) fn stays_exhausted(&self) -> bool {
        self.stays_exhausted
    }

    /// The memory of this node without the snapshots that it is loading.
    pub(super) fn without_loads(&self, shards: &LocalShards) -> MemoryWithData {
        let estimated_bytes: u64 = present_bytes(shards).map(|(_, bytes)| bytes).sum();
        let growth_bytes = estimated_bytes.saturating_sub(self.replica_bytes.values().sum());
        MemoryWithData { memory: after_growth(self.before_load, growth_bytes), estimated_bytes }
    }

    pub(super) fn report(&self, measured: NodeMemory, shards: &LocalShards) -> Measurement {
        let present = (measured, present_bytes(shards).collect());
        if self.reports_capacity && !self.stays_exhausted && !self.bug.is(Bug::CatchUpReportsMemory) {
            return (with_use(measured.capacity_bytes, 0), present.1);
        }
        let earlier_bytes = |(id, _)| (id, self.replica_bytes.get(&id).copied().unwrap_or(0));
        let earlier = (self.before_load, shards.iter().map(earlier_bytes).collect());
        if measured.is_exhausted || room_bytes(&present) >= room_bytes(&earlier) { present } else { earlier }
    }
}

/// Returns the memory that the replicas have, plus what they may still get.
fn room_bytes((memory, replicas): &Measurement) -> u64 {
    let used_bytes = allocated_bytes(replicas.iter().map(|(_, bytes)| bytes).sum());
    used_bytes.saturating_add(memory.free_bytes).saturating_sub(memory.excess_bytes.unwrap_or(0))
}

fn present_bytes(shards: &LocalShards) -> impl Iterator<Item = (ShardId, u64)> {
    shards.iter().map(|(id, shard)| (id, shard.footprint().memory_bytes))
}
