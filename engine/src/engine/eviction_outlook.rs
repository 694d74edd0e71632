//! Measures what leaders must know to evict keys for a full node. All shards share the memory of a
//! node, so no leader can decide this from its own keys.
//!
//! Invariant: without a write that waits for memory, keys are evicted only after a refusal.

use quorate_protocol::database::DatabaseSet;
use quorate_protocol::resources::{EvictionReport, NodeMemory};

use super::local_shards::LocalShards;
use crate::capacity::thresholds::BACKGROUND_EVICTION_US;
use crate::shard::Shard;

/// The server reports each change of the memory within this time.
const MEASUREMENT_US: u64 = 1_000_000;

#[derive(Debug, Default)]
pub(super) struct EvictionOutlook {
    report: EvictionReport,
    /// The memory of the evictable keys at the last update.
    evictable_bytes: u64,
    /// `evictable_bytes` at the last measurement of the node's memory, if the node was full then.
    measured_bytes: Option<u64>,
    measured_at_us: u64,
    /// The number of writes that the local replicas have refused with -OOM.
    refusals: u64,
    background_until_us: u64,
}

impl EvictionOutlook {
    pub(super) fn report(&self) -> EvictionReport {
        self.report
    }

    /// Notes how many bytes are evictable when the memory is measured. Keys that arrive later, as
    /// in the replay after a restart, must not count. The measurement does not include them, so
    /// their eviction would seem to end a shortage that in fact stays.
    pub(super) fn note_measurement(&mut self, now: u64, memory: NodeMemory) {
        self.measured_at_us = now;
        self.measured_bytes = (memory.free_bytes == 0).then_some(self.evictable_bytes);
    }

    pub(super) fn update(&mut self, now: u64, shards: &LocalShards, evictable: DatabaseSet) {
        let refusals = shards.values().map(|shard| shard.counters().refused_for_room).sum();
        let has_refused = core::mem::replace(&mut self.refusals, refusals) < refusals;
        if !shards.values().any(|shard| shard.resources().lacks_room()) {
            self.background_until_us = 0;
        } else if has_refused {
            self.background_until_us = now + BACKGROUND_EVICTION_US;
        }
        let bytes = |shard: &Shard| shard.store().bytes() - shard.durable_key_bytes(evictable);
        self.evictable_bytes = shards.values().map(bytes).sum();
        self.measured_bytes.take_if(|_| now > self.measured_at_us + MEASUREMENT_US);
        self.report = EvictionReport {
            evictable_bytes: self.evictable_bytes.min(self.measured_bytes.unwrap_or(u64::MAX)),
            wants_background_eviction: now < self.background_until_us,
        };
    }
}
