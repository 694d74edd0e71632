//! Decides how much a leader evicts, and for how long writes wait until that memory is free.
//! `eviction.rs` chooses the keys.
//!
//! | cause | what is evicted |
//! |---|---|
//! | a node has little memory or disk space left | `spare_keys.rs`, then `history_eviction.rs` |
//! | a write exceeds `store-max-memory` | the excess |
//! | a write has the verdict `Evict` | twice what it adds, so that the shortage ends |
//! | a full node has refused a command, or writes pause | a slice of the keys in each `SLICE_US` |
//!
//! Nodes measure their memory late, and a running snapshot keeps what is evicted. Without slices
//! and pauses, far too many keys would be gone before a node reports that it has room.
//!
//! Invariant: a pause lasts at most `PAUSE_MAX_US`. The next one begins only after the nodes have
//! had room again.

use quorate_protocol::resources::ReserveShare;

use super::context::Context;
use super::growth::Growth;
use super::history_eviction::HistoryEviction;
use crate::shard::room::{Room, margin_bytes, signed};
use crate::shard::shortage::ShardResources;

/// The keys that are evictable at the beginning are divided into this many slices of equal size.
const SLICES: u64 = 32;
const SLICE_US: u64 = 100_000;
/// This is well below the time for which clients wait for a reply.
const PAUSE_MAX_US: u64 = 2_000_000;

#[derive(Debug)]
struct Slices {
    slice_bytes: u64,
    /// The memory that the evictable keys may have after the present slice.
    target_bytes: u64,
    next_us: u64,
}

#[derive(Debug, Default)]
pub(super) struct EvictionController {
    pub history: HistoryEviction,
    /// The limit for the keys while a write evicts for a node. It is below the configured one.
    lowered_limit_bytes: Option<i64>,
    slices: Option<Slices>,
    /// The size of the writes that were accepted since the memory of the nodes was last updated.
    unmeasured_bytes: i64,
    paused_at_us: Option<u64>,
}

/// The memory that eviction keeps free on the fullest node.
pub(super) fn kept_free_bytes(resources: &ShardResources) -> i64 {
    if resources.key_limit.evicts() { signed(margin_bytes(resources.memory)) } else { 0 }
}

/// A lower bound for the memory of the keys that may not be evicted, after the pending writes.
pub(super) fn durable_bytes(cx: &Context<'_>, pending: Growth) -> i64 {
    let bytes = cx.applied.state.keys.bytes_outside(cx.resources.key_limit.evictable);
    (signed(bytes) + pending.least().min(0)).max(0)
}

/// Writes pause when they have taken as much of the reserve as locks may.
fn unpaused_bytes(resources: &ShardResources) -> i64 {
    Room::of_memory(resources.memory).bytes_for(ReserveShare::Lock)
}

impl EvictionController {
    pub(super) fn limit_bytes(&self, cx: &Context<'_>) -> i64 {
        self.lowered_limit_bytes.unwrap_or(signed(cx.resources.key_limit.max))
    }

    pub(super) fn has_lowered_limit(&self) -> bool {
        self.lowered_limit_bytes.is_some()
    }

    /// The limit under which a write of `bytes` evicts twice that, if there are enough other keys.
    pub(super) fn limit_for_write(&self, cx: &Context<'_>, pending: Growth, bytes: i64) -> Option<i64> {
        let claimed_bytes = cx.key_bytes() + if pending.estimates == 0 { pending.most } else { 0 };
        let limit_bytes = claimed_bytes.min(self.limit_bytes(cx)) - bytes;
        let has_keys = limit_bytes >= durable_bytes(cx, pending) + bytes;
        (bytes > 0 && cx.resources.can_evict() && has_keys).then_some(limit_bytes)
    }

    pub(super) fn set_lowered_limit(&mut self, limit_bytes: Option<i64>) {
        self.lowered_limit_bytes = limit_bytes;
    }

    /// Returns true if a write of keys must wait until evicted memory is free.
    pub(super) fn pauses(&mut self, cx: &Context<'_>) -> bool {
        cx.resources.can_evict()
            && self.unmeasured_bytes >= unpaused_bytes(cx.resources)
            && cx.now < *self.paused_at_us.get_or_insert(cx.now) + PAUSE_MAX_US
    }

    /// Returns true if writes have had to wait, and the nodes have had no room since then.
    pub(super) fn has_paused(&self) -> bool {
        self.paused_at_us.is_some()
    }

    pub(super) fn note_accepted(&mut self, bytes: i64) {
        self.unmeasured_bytes = self.unmeasured_bytes.saturating_add(bytes);
    }

    pub(super) fn note_measured(&mut self, resources: &ShardResources) {
        self.unmeasured_bytes = 0;
        self.paused_at_us.take_if(|_| unpaused_bytes(resources) > 0);
    }

    /// Returns the least by which the keys exceed the limit after a write of `needed_bytes`.
    pub(super) fn excess_bytes(&self, cx: &Context<'_>, pending: Growth, needed_bytes: i64) -> u64 {
        let bytes = (cx.key_bytes() + pending.least()).max(0) + needed_bytes;
        u64::try_from(bytes - self.limit_bytes(cx)).unwrap_or(0)
    }

    /// Returns the bytes to evict now. `waiting` is what the first waiting write needs.
    pub(super) fn bytes_to_evict(&mut self, cx: &Context<'_>, pending: Growth, waiting: Option<i64>) -> u64 {
        if !cx.resources.key_limit.evicts() || cx.resources.awaits_settings {
            return 0;
        }
        // After a start with a lower limit, the durable keys alone may exceed it.
        let can_reach_limit = durable_bytes(cx, pending) <= self.limit_bytes(cx);
        let for_limit =
            if can_reach_limit { self.excess_bytes(cx, pending, waiting.unwrap_or(0)) } else { 0 };
        let has_paused_writes = self.has_paused() && waiting.is_some();
        let is_wanted = (cx.resources.wants_background_eviction || has_paused_writes)
            && !self.history.makes_room(cx, pending, 0);
        if !(is_wanted && cx.resources.eviction_helps && cx.resources.lacks_room()) {
            self.slices = None;
        } else if waiting.is_none() || has_paused_writes {
            return for_limit.max(self.rest_of_slice(cx).saturating_add_signed(pending.least().min(0)));
        }
        for_limit
    }

    fn rest_of_slice(&mut self, cx: &Context<'_>) -> u64 {
        let keys = &cx.applied.state.keys;
        let (bytes, next_us) =
            (keys.bytes() - keys.bytes_outside(cx.resources.key_limit.evictable), cx.now + SLICE_US);
        let slices = self.slices.get_or_insert(Slices {
            slice_bytes: bytes.div_ceil(SLICES),
            target_bytes: bytes,
            next_us,
        });
        if bytes > slices.target_bytes || cx.is_writing_snapshot {
            slices.next_us = next_us;
        } else if cx.now >= slices.next_us {
            slices.target_bytes = bytes.saturating_sub(slices.slice_bytes);
        }
        bytes.saturating_sub(slices.target_bytes)
    }
}
