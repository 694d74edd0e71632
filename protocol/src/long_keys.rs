//! The rules for keys whose names exceed `NAME_MAX`. All functions take qualified keys.
//!
//! Invariant: no rule affects a shorter key. So stored logs from before long keys give the same
//! results without a check of their level.

use bytes::Bytes;

use crate::database::split;
use crate::limits::{NAME_MAX, WATCH_MAX};

/// The maximum total length of the names that a connection watches, or that a script uses. They
/// come from many requests, but must fit into one log entry.
pub const WATCHED_BYTES_MAX: usize = 4 << 20;
const _: () = assert!(WATCH_MAX * NAME_MAX <= WATCHED_BYTES_MAX, "short keys do not reach the limit");

/// Returns true if the name of a key exceeds `NAME_MAX`.
#[inline]
#[must_use]
pub fn is_long(key: &[u8]) -> bool {
    key.len() > NAME_MAX && split(key).1.len() > NAME_MAX
}

/// What a key counts in a budget of keys: 1 for each `NAME_MAX` bytes or part of them. So the
/// budget also limits memory and time.
#[inline]
#[must_use]
pub fn units(key: &[u8]) -> usize {
    if is_long(key) { split(key).1.len().div_ceil(NAME_MAX) } else { 1 }
}

/// The total length of the names of keys.
pub fn name_bytes<'a>(keys: impl IntoIterator<Item = &'a Bytes>) -> usize {
    keys.into_iter().map(|key| split(key).1.len()).sum()
}
