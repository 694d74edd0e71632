//! Counters of a shard, for metrics only.

use crate::state::activity::Activity;

/// What a write waits for, when memory or disk space is short.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteWait {
    /// Other writes, whose effect decides whether it fits.
    OtherWrites,
    /// The deletion of keys of finished jobs.
    JobKeys,
    /// The eviction of keys.
    Eviction,
    /// The memory of evicted keys, which a running snapshot still holds.
    EvictedMemory,
}

impl WriteWait {
    /// The labels in the metrics, in the order of the variants.
    pub const LABELS: [&str; 4] = ["other_writes", "job_keys", "eviction", "evicted_memory"];
}

/// Counters since the node started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ShardCounters {
    /// How often this node has become the leader of the shard.
    pub led: u64,
    /// The number of requests that were rejected with -BUSY: too many others were in progress, or
    /// the disk was full.
    pub refused_busy: u64,
    /// The number of writes that were rejected because the memory limit was reached.
    pub refused_for_room: u64,
    /// The number of writes that have waited for each `WriteWait`.
    pub write_waits: [u64; WriteWait::LABELS.len()],
    /// The keys of finished jobs that this leader has evicted, or has not stored.
    pub job_keys_dropped: u64,
    /// The number of invalidations that were sent to other nodes, because a key changed that they
    /// had cached.
    pub invalidations: u64,
    /// The number of requests that had to wait until other nodes had dropped a cached key, or until
    /// there was memory, and then continued.
    pub continued: u64,
    /// The number of keys that were examined to find the least recently used ones, which are
    /// evicted.
    pub examined: u64,
    /// The number of messages that the event loop has read from cold pages of their files.
    pub cold_reads: u64,
    /// The locks and queues, as of the last tick.
    pub activity: Activity,
}

impl ShardCounters {
    /// Takes the present amounts of `recent`, and adds its counters.
    pub(super) fn update_activity(&mut self, mut recent: Activity) {
        recent.add_counters(&self.activity);
        self.activity = recent;
    }
}
