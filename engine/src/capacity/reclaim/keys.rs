//! Decides how many evictable keys go, and for how long writes wait until that memory is free.
//!
//! | cause | what is evicted |
//! |---|---|
//! | a write exceeds `store-max-memory` | the excess |
//! | a write leaves a node too little | twice what it adds, so that the shortage ends |
//! | a full node has refused a command, or writes pause | a slice of the keys in each `SLICE_US` |
//!
//! Nodes measure their memory late, and a running snapshot keeps what is evicted. Without slices
//! and pauses, far too many keys would be gone before a node reports that it has room.
//!
//! Invariant: a pause lasts at most `PAUSE_MAX_US`. The next one begins only after the nodes have
//! had room again.

use quorate_protocol::resources::{NodeMemory, ReserveShare};

use crate::capacity::thresholds::{PAUSE_MAX_US, SLICE_PARTS, SLICE_US, key_margin_bytes};
use crate::capacity::usage::{Growth, Room, ShardResources, ShardUsage, signed};

/// Returns true if a node would have its margin without its evictable keys. A node that is full of
/// messages or locks would otherwise lose all its keys, and still be full.
pub(crate) fn eviction_helps(memory: NodeMemory, evictable_bytes: u64) -> bool {
    Room::of_memory(memory).spare_bytes.saturating_add(signed(evictable_bytes))
        >= signed(key_margin_bytes(memory))
}

/// Writes pause when they have taken as much of the reserve as locks may.
fn unpaused_bytes(nodes: &ShardResources) -> i64 {
    Room::of_memory(nodes.memory).bytes_for(ReserveShare::Lock)
}

#[derive(Debug)]
struct Slices {
    slice_bytes: u64,
    /// The memory that the evictable keys may have after the present slice.
    target_bytes: u64,
    next_us: u64,
}

#[derive(Debug, Default)]
pub(crate) struct KeyEviction {
    /// The limit for the keys while a write evicts for a node. It is below the configured one.
    lowered_limit_bytes: Option<i64>,
    slices: Option<Slices>,
    /// The size of the writes that were accepted since the memory of the nodes was last updated.
    unmeasured_bytes: i64,
    paused_at_us: Option<u64>,
}

impl KeyEviction {
    pub(crate) fn limit_bytes(&self, nodes: &ShardResources) -> i64 {
        self.lowered_limit_bytes.unwrap_or(signed(nodes.key_limit.max))
    }

    pub(crate) fn has_lowered_limit(&self) -> bool {
        self.lowered_limit_bytes.is_some()
    }

    /// The limit under which a write of `bytes` evicts twice that, if there are enough other keys.
    pub(crate) fn limit_for_write(&self, usage: &ShardUsage<'_>, bytes: i64) -> Option<i64> {
        let pending_bytes = if usage.pending.estimates == 0 { usage.pending.most } else { 0 };
        let limit_bytes =
            (signed(usage.key_bytes) + pending_bytes).min(self.limit_bytes(usage.nodes)) - bytes;
        let has_keys = limit_bytes >= usage.least_durable_bytes() + bytes;
        (bytes > 0 && usage.nodes.can_evict() && has_keys).then_some(limit_bytes)
    }

    pub(crate) fn lower_limit(&mut self, usage: &ShardUsage<'_>, bytes: i64) {
        self.lowered_limit_bytes = self.limit_for_write(usage, bytes);
    }

    /// Returns true if a write of keys must wait until evicted memory is free.
    pub(crate) fn must_pause(&self, usage: &ShardUsage<'_>) -> bool {
        usage.nodes.can_evict()
            && self.unmeasured_bytes >= unpaused_bytes(usage.nodes)
            && self.paused_at_us.is_none_or(|at_us| usage.now < at_us + PAUSE_MAX_US)
    }

    pub(crate) fn note_paused(&mut self, now: u64) {
        self.paused_at_us.get_or_insert(now);
    }

    /// Returns true if writes have had to wait, and the nodes have had no room since then.
    pub(crate) fn has_paused(&self) -> bool {
        self.paused_at_us.is_some()
    }

    pub(crate) fn note_accepted(&mut self, bytes: i64) {
        self.unmeasured_bytes = self.unmeasured_bytes.saturating_add(bytes);
    }

    /// The keys get their configured limit again if the nodes have room, or no write waits.
    pub(crate) fn note_measured(&mut self, nodes: &ShardResources, pending: Growth, has_waiting_write: bool) {
        self.unmeasured_bytes = 0;
        if unpaused_bytes(nodes) > 0 {
            self.paused_at_us = None;
        }
        let spare_bytes = Room::of_memory(nodes.memory).after(pending.certain_bytes()).spare_bytes;
        if spare_bytes > nodes.kept_free_bytes() || !has_waiting_write {
            self.lowered_limit_bytes = None;
        }
    }

    /// Returns the least by which the keys exceed the limit after a write of `needed_bytes`.
    pub(crate) fn excess_bytes(&self, usage: &ShardUsage<'_>, needed_bytes: i64) -> u64 {
        let bytes = (signed(usage.key_bytes) + usage.pending.least()).max(0) + needed_bytes;
        u64::try_from(bytes - self.limit_bytes(usage.nodes)).unwrap_or(0)
    }

    /// `waiting_bytes` is the need of the first write that waits.
    pub(crate) fn bytes_to_evict(&mut self, usage: &ShardUsage<'_>, waiting_bytes: Option<i64>) -> u64 {
        let nodes = usage.nodes;
        if !nodes.key_limit.evicts() || nodes.awaits_settings {
            return 0;
        }
        // After a start with a lower limit, the durable keys alone may exceed it.
        let can_reach_limit = usage.least_durable_bytes() <= self.limit_bytes(nodes);
        let for_limit =
            if can_reach_limit { self.excess_bytes(usage, waiting_bytes.unwrap_or(0)) } else { 0 };
        let has_paused_writes = self.has_paused() && waiting_bytes.is_some();
        let is_wanted = nodes.wants_background_eviction || has_paused_writes;
        let is_useful = nodes.eviction_helps && nodes.lacks_room();
        if !is_wanted || !is_useful {
            self.slices = None;
        } else if waiting_bytes.is_none() || has_paused_writes {
            let released_bytes = usage.pending.least().min(0);
            return for_limit.max(self.rest_of_slice(usage).saturating_add_signed(released_bytes));
        }
        for_limit
    }

    fn rest_of_slice(&mut self, usage: &ShardUsage<'_>) -> u64 {
        let bytes = usage.key_bytes - usage.durable_key_bytes;
        let next_us = usage.now + SLICE_US;
        let first = Slices { slice_bytes: bytes.div_ceil(SLICE_PARTS), target_bytes: bytes, next_us };
        let slices = self.slices.get_or_insert(first);
        if bytes > slices.target_bytes || usage.is_writing_snapshot {
            slices.next_us = next_us;
        } else if usage.now >= slices.next_us {
            slices.target_bytes = bytes.saturating_sub(slices.slice_bytes);
        }
        bytes.saturating_sub(slices.target_bytes)
    }
}
