//! How much memory the replies of one connection may take.

use std::sync::atomic::{AtomicU64, Ordering};

/// The replies of one connection may take one part in this many of the free memory, and always the
/// second number of bytes.
const REPLY_FREE_PARTS: u64 = 16;
const REPLY_WINDOW_MIN_BYTES: usize = 128 << 10;

static FREE_BYTES: AtomicU64 = AtomicU64::new(u64::MAX);

pub(super) fn set_free_bytes(bytes: u64) {
    FREE_BYTES.store(bytes, Ordering::Relaxed);
}

/// Reduces a limit for the replies of a connection as the node fills. Otherwise a few long
/// pipelines would take the reserve that jobs need to end.
#[must_use]
pub fn reply_window_bytes(max_bytes: usize) -> usize {
    let bytes = FREE_BYTES.load(Ordering::Relaxed) / REPLY_FREE_PARTS;
    usize::try_from(bytes).unwrap_or(max_bytes).max(REPLY_WINDOW_MIN_BYTES).min(max_bytes)
}

/// Counts new buffers of a slow client before the next measurement does. Otherwise many pipelines
/// that begin together would each get the window of an empty node.
pub(super) fn reduce_reply_windows(bytes: usize) {
    let reduce = |free_bytes: u64| Some(free_bytes.saturating_sub(bytes as u64));
    let _ = FREE_BYTES.try_update(Ordering::Relaxed, Ordering::Relaxed, reduce);
}
