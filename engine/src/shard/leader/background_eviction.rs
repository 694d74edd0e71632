//! Evicts keys until a full node has memory again.
//!
//! A write of a key evicts what it needs itself. But a node can also fill up without one, for
//! example with messages, or with freed memory that longer values cannot use. A cache would then
//! keep out all locks and messages for ever.
//!
//! `engine/eviction_outlook.rs` decides whether this happens. Nodes report their memory late. So
//! keys are evicted in slices with pauses between them, or far too many would be gone before the
//! first report.

use super::context::Context;

/// The keys that are evictable at the beginning are divided into this many slices of equal size.
const SLICES: u64 = 32;
const SLICE_US: u64 = 100_000;

#[derive(Debug)]
pub(super) struct BackgroundEviction {
    step_bytes: u64,
    /// The memory that the evictable keys may have after the present slice.
    target_bytes: u64,
    next_slice_us: u64,
}

fn evictable_bytes(cx: &Context<'_>) -> u64 {
    let keys = &cx.applied.state.keys;
    keys.bytes() - keys.bytes_outside(cx.resources.key_limit.evictable)
}

impl BackgroundEviction {
    pub(super) fn begin(cx: &Context<'_>) -> Self {
        let bytes = evictable_bytes(cx);
        Self { step_bytes: bytes.div_ceil(SLICES), target_bytes: bytes, next_slice_us: cx.now + SLICE_US }
    }

    /// Returns the bytes that the present slice must still evict.
    pub(super) fn excess_bytes(&mut self, cx: &Context<'_>) -> u64 {
        let bytes = evictable_bytes(cx);
        // A snapshot keeps the evicted keys in memory.
        if bytes > self.target_bytes || cx.is_writing_snapshot {
            self.next_slice_us = cx.now + SLICE_US;
        } else if cx.now >= self.next_slice_us {
            self.target_bytes = bytes.saturating_sub(self.step_bytes);
        }
        bytes.saturating_sub(self.target_bytes)
    }
}
