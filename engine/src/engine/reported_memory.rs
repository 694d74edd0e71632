//! The memory that this node reports to the leaders of its shards, and what they conclude from it.
//!
//! Rule: a node that is down or catches up limits its shards by its capacity alone. Its replicas
//! are expected to take as much memory as they take on the leader. Its own measurements would
//! include an old state, a half-loaded one and a log, so it reports all of its capacity as free.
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
use quorate_protocol::wire::Added;

use super::local_shards::LocalShards;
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
        let catches_up = now < self.catches_up_until_us.max(self.loads_until_us);
        let has_few_other_uses = has_few_other_uses(self.before_load, self.replica_bytes.values().sum());
        self.reports_capacity = catches_up && (self.reports_capacity || has_few_other_uses);
        self.exhausted_since_us = measured.is_exhausted.then(|| self.exhausted_since_us.unwrap_or(now));
        self.stays_exhausted =
            self.exhausted_since_us.is_some_and(|since_us| now >= since_us + EXHAUSTION_MAX_US);
    }

    /// Returns true if the node has been exhausted for so long that no load can succeed.
    pub(super) fn stays_exhausted(&self) -> bool {
        self.stays_exhausted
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

/// Returns true if a report has the capacity alone. A process always uses some memory.
pub(super) fn is_capacity_alone(reported: NodeMemory) -> bool {
    used_bytes(reported) == Some(0)
}

/// Returns the memory that a node will have when its replicas have grown by an estimated size.
pub(super) fn after_growth(reported: NodeMemory, estimated_bytes: u64) -> NodeMemory {
    let growth_bytes = allocated_bytes(estimated_bytes);
    let beyond_free = growth_bytes.saturating_sub(reported.free_bytes);
    let excess_bytes = Added(reported.excess_bytes.map(|bytes| bytes.saturating_add(beyond_free)));
    NodeMemory { free_bytes: reported.free_bytes.saturating_sub(growth_bytes), excess_bytes, ..reported }
}

/// Returns the memory that a state of an estimated size takes, judged by this node: it has `own`
/// with replicas whose estimate is `own_estimated_bytes`.
pub(super) fn expected_bytes(estimated_bytes: u64, own: NodeMemory, own_estimated_bytes: u64) -> u64 {
    let as_here = used_bytes(own).filter(|bytes| *bytes > 0).and_then(|own_bytes| {
        let bytes =
            (u128::from(own_bytes) * u128::from(estimated_bytes)).checked_div(own_estimated_bytes.into())?;
        u64::try_from(bytes).ok()
    });
    allocated_bytes(estimated_bytes).min(as_here.unwrap_or(u64::MAX))
}

/// Returns the memory of a node that uses this many bytes.
pub(super) fn with_use(capacity_bytes: u64, used_bytes: u64) -> NodeMemory {
    NodeMemory {
        capacity_bytes,
        free_bytes: capacity_bytes.saturating_sub(used_bytes),
        excess_bytes: Added(Some(used_bytes.saturating_sub(capacity_bytes))),
        is_exhausted: false,
    }
}

/// `None` if the node knows no limit, and so measures nothing.
fn used_bytes(memory: NodeMemory) -> Option<u64> {
    let used_bytes = memory.capacity_bytes.saturating_sub(memory.free_bytes);
    (memory.capacity_bytes < u64::MAX).then(|| used_bytes.saturating_add(memory.excess_bytes.unwrap_or(0)))
}

/// Returns true if replicas of this estimated size explain all but a third of the capacity.
fn has_few_other_uses(memory: NodeMemory, estimated_bytes: u64) -> bool {
    let explained_bytes = allocated_bytes(estimated_bytes).saturating_add(memory.capacity_bytes / 3);
    used_bytes(memory).is_some_and(|bytes| bytes <= explained_bytes)
}

/// Returns the memory that a state of this estimated size may take. An allocator may round each
/// size up by a quarter.
fn allocated_bytes(estimated_bytes: u64) -> u64 {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_is_expected_to_take_what_it_takes_here() {
        let full = with_use(1000, 1010);
        assert_eq!(expected_bytes(900, full, 900), 1010, "an equal node is as full as this one");
        assert_eq!(expected_bytes(450, full, 900), 505, "a node with half of the shards");
        assert_eq!(expected_bytes(100, full, 100), 125, "other uses of this node do not count");
        assert_eq!(expected_bytes(100, full, 0), 125);
        assert_eq!(expected_bytes(100, NodeMemory::UNLIMITED, 100), 125);
    }

    #[test]
    fn growth_takes_the_free_memory_and_then_the_reserve() {
        assert_eq!(after_growth(with_use(1000, 800), 80), with_use(1000, 900));
        assert_eq!(after_growth(with_use(1000, 800), 240), with_use(1000, 1100));
    }

    #[test]
    fn the_capacity_counts_alone_only_beside_few_other_uses() {
        assert_eq!([800, 801].map(|used| has_few_other_uses(with_use(900, used), 400)), [true, false]);
        assert!(!has_few_other_uses(NodeMemory::UNLIMITED, 400));
        assert_eq!([0, 1].map(|used| is_capacity_alone(with_use(900, used))), [true, false]);
    }
}
