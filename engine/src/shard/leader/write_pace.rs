//! Lets the writes of a full cache wait until evicted memory is really free.
//!
//! An eviction frees nothing while any replica writes a snapshot, which keeps the old values. And
//! nodes measure their memory late. Without a pause, large writes would use up a node's reserve
//! between two measurements, and evict far too much meanwhile.
//!
//! Invariant: a pause has a limited length. After it, no write waits here
//! until the nodes have room again.

use crate::shard::shortage::{ShardResources, results_reserve_bytes};

/// This is well below the time for which clients wait for a reply.
const PAUSE_MAX_US: u64 = 2_000_000;

#[derive(Debug, Default)]
pub(super) struct WritePace {
    /// The size of the writes that were accepted since the memory of the nodes was last updated.
    unmeasured_bytes: u64,
    paused_at_us: Option<u64>,
}

/// The free memory of the fullest node, with the part of its reserve that writes may borrow.
fn room_bytes(resources: &ShardResources) -> u64 {
    let memory = resources.memory;
    let room = memory.free_bytes.saturating_add(results_reserve_bytes(memory) / 2);
    if memory.is_exhausted { 0 } else { room.saturating_sub(memory.excess_bytes.unwrap_or(0)) }
}

impl WritePace {
    /// Returns true if a write of keys must wait.
    pub(super) fn delays(&mut self, now: u64, resources: &ShardResources) -> bool {
        resources.key_limit.evicts()
            && resources.eviction_helps
            && self.unmeasured_bytes >= room_bytes(resources)
            && now < *self.paused_at_us.get_or_insert(now) + PAUSE_MAX_US
    }

    /// Returns true if writes have had to wait, and the nodes have had no room since then.
    pub(super) fn is_paused(&self) -> bool {
        self.paused_at_us.is_some()
    }

    pub(super) fn note_accepted(&mut self, bytes: u64) {
        self.unmeasured_bytes = self.unmeasured_bytes.saturating_add(bytes);
    }

    pub(super) fn note_measured(&mut self, resources: &ShardResources) {
        self.unmeasured_bytes = 0;
        self.paused_at_us.take_if(|_| room_bytes(resources) > 0);
    }
}
