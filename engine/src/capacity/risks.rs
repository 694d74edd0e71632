//! Decides when a node warns that data will go, or that writes will be refused.

use super::thresholds::{HISTORY_WARNING_PARTS, KEY_WARNING_PARTS};
use super::usage::{HistoryRoom, signed};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HistoryRisk {
    /// Events will go early when the node has used this many more bytes.
    Soon(u64),
    Now,
}

/// `limits_writes` is false for a disk that the shards can do without. No event goes for it, unless
/// that helps.
pub(crate) fn history_risk(room: HistoryRoom, limits_writes: bool) -> Option<HistoryRisk> {
    let warning_bytes = room.margin_bytes + signed(room.history_bytes / HISTORY_WARNING_PARTS);
    if room.history_bytes == 0 || !(limits_writes || room.can_fit(0)) {
        None
    } else if room.dropped_bytes(0) > 0 || room.stops_growth() {
        Some(HistoryRisk::Now)
    } else if room.free_bytes() < warning_bytes {
        Some(HistoryRisk::Soon(room.free_bytes().max(0).unsigned_abs()))
    } else {
        None
    }
}

/// `kept_bytes` are the keys of a shard that do not give way.
pub(crate) fn is_near_key_limit(kept_bytes: u64, limit_bytes: u64) -> bool {
    kept_bytes > limit_bytes - limit_bytes / KEY_WARNING_PARTS
}
