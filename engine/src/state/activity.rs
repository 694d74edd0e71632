//! What the locks and queues of a shard hold and do, for metrics. It is not replicated.

/// The upper bounds of the buckets of `Activity::lock_waits`. A last bucket takes longer waits.
pub const LOCK_WAIT_BOUNDS_MS: [u64; 10] = [0, 5, 25, 100, 500, 1000, 5000, 15_000, 60_000, 300_000];

/// A node counts only the shards that it leads, so the sum over all nodes counts everything once.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Activity {
    // Present amounts.
    pub locks_held: u64,
    pub lock_waiters: u64,
    /// The time for which the oldest waiting LOCK has waited.
    pub longest_lock_wait_ms: u64,
    /// A message counts once for each group that has not settled it. Dead letters do not count.
    pub messages_ready: u64,
    pub messages_delayed: u64,
    pub messages_leased: u64,
    pub messages_dead: u64,
    /// The time for which the oldest ready message has waited. Dead letters do not count.
    pub oldest_ready_ms: u64,
    /// Keys of the led shards, and those of them that expire.
    pub keys: u64,
    pub expiring_keys: u64,

    // Counters since the start of the node.
    pub lock_grants: u64,
    pub lock_expirations: u64,
    pub deadlocks: u64,
    /// The number of grants in each bucket of `LOCK_WAIT_BOUNDS_MS`; not cumulative.
    pub lock_waits: [u64; LOCK_WAIT_BOUNDS_MS.len() + 1],
    pub lock_wait_sum_ms: u64,
    pub published: u64,
    pub acknowledged: u64,
    pub redelivered: u64,
    pub dead_letters: u64,
    pub expired_keys: u64,
}
