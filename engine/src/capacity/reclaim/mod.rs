//! What gives way when room is short, in which order, and how much.
//!
//! Each node first frees the space that holds no data (`files.rs`, `compaction.rs`). Then the
//! leaders drop data, in the order of `ORDER`. An earlier kind has a larger margin
//! (`thresholds.rs`), so the same order holds when no write waits.
//!
//! Invariant: data goes for a write only if that lets the write fit.

pub(crate) mod compaction;
mod events;
pub(crate) mod files;
mod job_keys;
mod keys;

use super::usage::ShardUsage;
use events::EventLimits;
use job_keys::JobKeyEviction;
pub(crate) use job_keys::job_key_bytes_max;
use keys::KeyEviction;
pub(crate) use keys::eviction_helps;

/// Data that a leader may drop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The results and the progress of finished jobs (`state/job_keys.rs`).
    JobKeys,
    /// The oldest events of the longest histories.
    Events,
    /// The least recently used keys of the evictable databases.
    Keys,
}

pub(super) const ORDER: [Kind; 3] = [Kind::JobKeys, Kind::Events, Kind::Keys];

/// What the leader of one shard is reclaiming.
#[derive(Debug, Default)]
pub(crate) struct Reclaiming {
    pub job_keys: JobKeyEviction,
    pub events: EventLimits,
    pub keys: KeyEviction,
}

impl Reclaiming {
    /// The bytes of `Kind::Keys` to evict now. `waiting_bytes` is the need of the first write.
    pub(crate) fn key_bytes_to_evict(&mut self, usage: &ShardUsage<'_>, waiting_bytes: Option<i64>) -> u64 {
        let events_go_first = usage.history_memory().dropped_bytes(0) > 0;
        self.keys.bytes_to_evict(usage, waiting_bytes, events_go_first)
    }
}
