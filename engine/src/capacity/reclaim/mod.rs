//! What gives way when room is short, in which order, and how much.
//!
//! Each node first frees the space that holds no data (`files.rs`, `compaction.rs`). Then the
//! leaders drop data, in the order of `Kind`. An earlier kind has a larger margin
//! (`thresholds.rs`), so the same order holds when no write waits.
//!
//! Invariant: data goes for a write only if that lets the write fit.

pub(crate) mod compaction;
pub(crate) mod files;
mod job_keys;
mod keys;

use job_keys::JobKeyEviction;
pub(crate) use job_keys::job_key_bytes_max;
use keys::KeyEviction;
pub(crate) use keys::eviction_helps;

/// Data that a leader may drop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The results and the progress of finished jobs (`state/job_keys.rs`).
    JobKeys,
    /// The least recently used keys of the evictable databases.
    Keys,
}

/// What the leader of one shard is reclaiming.
#[derive(Debug, Default)]
pub(crate) struct Reclaiming {
    pub job_keys: JobKeyEviction,
    pub keys: KeyEviction,
}
