//! Copies small values out of log entries, so that they can be stored for a long time.
//!
//! A value arrives as a slice of the memory of its log entry. A small value is copied, because it
//! would keep the whole entry in memory. A large value takes up most of its entry, so it is shared.

use bytes::Bytes;
use quorate_protocol::limits::{ENTRY_TARGET, SNAPSHOT_SLICE};

pub(crate) const COPY_BELOW_BYTES: usize = 16 << 10;
/// A value up to this length is stored in one allocation with the name of its key. With a longer
/// one, the rounding of the allocator would cost more than a second allocation.
pub const INLINE_VALUE_MAX: usize = 512;

/// Like `compact_bytes`, for the value of a key. It may outlive all other values of its entry, so
/// it is shared only if it is at least half of the entry. A short value is left as it is, because
/// its row copies it.
#[must_use]
pub(crate) fn compact_value(bytes: Bytes) -> Bytes {
    if (INLINE_VALUE_MAX + 1..ENTRY_TARGET).contains(&bytes.len()) {
        Bytes::copy_from_slice(&bytes)
    } else {
        bytes
    }
}

/// Like `compact_value`, for a value in a snapshot. It is shared only if the other rows of its
/// chunk are a small part of it.
#[must_use]
pub(crate) fn compact_loaded_value(bytes: Bytes) -> Bytes {
    if (INLINE_VALUE_MAX + 1..16 * SNAPSHOT_SLICE).contains(&bytes.len()) {
        Bytes::copy_from_slice(&bytes)
    } else {
        bytes
    }
}

/// Returns the same bytes, but copies a small value, so that it does not keep its whole log entry
/// in memory.
#[must_use]
pub(crate) fn compact_bytes(bytes: Bytes) -> Bytes {
    if bytes.len() < COPY_BELOW_BYTES { Bytes::copy_from_slice(&bytes) } else { bytes }
}
