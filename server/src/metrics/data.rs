//! The metrics about locks, queues, keys and the cache.
//!
//! Only the leader of a shard reports its locks and queues. So the sum over all nodes counts each
//! of them once.

use quorate_engine::engine::Counts;
use quorate_engine::state::activity::{Activity, DropCause, LOCK_WAIT_BOUNDS_MS};

use super::family::{Family, Value};
use crate::cache::read_cache::ReadCache;

pub(super) fn locks(activity: &Activity) -> Vec<Family> {
    let waits = Value::durations(&LOCK_WAIT_BOUNDS_MS, &activity.lock_waits, activity.lock_wait_sum_ms, 1e3);
    vec![
        Family::gauge("locks_held", "Held locks in shards led by this node, once for each holder")
            .of(activity.locks_held),
        Family::gauge("lock_waiters", "LOCK commands that wait, in shards led by this node")
            .of(activity.lock_waiters),
        Family::gauge(
            "lock_longest_wait_seconds",
            "Time for which the oldest of them without STANDBY has waited",
        )
        .of(Value::from_ms(activity.longest_lock_wait_ms)),
        Family::counter(
            "lock_stuck_jobs",
            "Jobs that a busy lock delayed by 30 s or more, after their lock_wait",
        )
        .of(activity.stuck_lock_returns),
        Family::counter("lock_grants", "Locks that this node granted as a leader").of(activity.lock_grants),
        Family::histogram("lock_wait_duration_seconds", "Times that these locks were waited for").of(waits),
        Family::counter("lock_expirations", "Locks whose lease expired while this node led their shard")
            .of(activity.lock_expirations),
        Family::counter("deadlocks", "Deadlocks that this node found as a leader").of(activity.deadlocks),
    ]
}

pub(super) fn queues(counts: &Counts) -> Vec<Family> {
    let activity = &counts.activity;
    let states = [
        ("ready", activity.messages_ready),
        ("delayed", activity.messages_delayed),
        ("leased", activity.messages_leased),
        ("dead", activity.messages_dead),
    ];
    vec![
        Family::gauge("queue_messages", "Queue messages in shards led by this node, once for each group")
            .by("state", states),
        Family::gauge("queue_oldest_ready_seconds", "Time for which the oldest ready message has waited")
            .of(Value::from_ms(activity.oldest_ready_ms)),
        Family::counter("queue_published", "Messages published while this node led their shard")
            .of(activity.published),
        Family::counter("queue_acknowledged", "Messages acknowledged while this node led their shard")
            .of(activity.acknowledged),
        Family::counter("queue_redelivered", "Messages delivered again while this node led their shard")
            .of(activity.redelivered),
        Family::counter(
            "queue_dead_letters",
            "Messages that became dead letters while this node led their shard",
        )
        .of(activity.dead_letters),
        Family::counter("queue_ended_unread", "Inbox messages whose job ended without receiving them")
            .of(activity.ended_unread),
        Family::gauge("queue_step_entries", "Steps, signals and children of jobs in shards led by this node")
            .of(activity.step_entries),
        Family::gauge("queue_memory_bytes", "Queue messages in memory, without those in files, in bytes")
            .of(counts.message_bytes),
    ]
}

pub(super) fn dropped(activity: &Activity) -> Vec<Family> {
    let causes = DropCause::LABELS.map(|(cause, label)| (label, activity.dropped[cause as usize]));
    vec![
        Family::counter("dropped", "Items dropped without a command while this node led their shard")
            .by("cause", causes),
    ]
}

pub(super) fn keys(counts: &Counts) -> Vec<Family> {
    let [fill_leads, fill_waiters] = counts.fills;
    vec![
        Family::gauge("keys", "Keys in shards led by this node").of(counts.activity.keys),
        Family::gauge("keys_expiring", "Those of these keys that have a deadline")
            .of(counts.activity.expiring_keys),
        Family::counter("key_expirations", "Keys that expired while this node led their shard")
            .of(counts.activity.expired_keys),
        Family::gauge("store_keys", "Keys in all replicas on this node").of(counts.store_keys),
        Family::gauge("store_bytes", "Memory of these keys, in bytes").of(counts.store_bytes),
        Family::gauge("store_max_bytes", "Limit of store_bytes (store-max-memory)").of(counts.store_max),
        Family::counter("store_evictions", "Keys evicted from replicas on this node").of(counts.evicted),
        Family::gauge("fill_leads", "Keys that a GETV FILL client has to write, in shards led by this node")
            .of(fill_leads),
        Family::gauge("fill_waiters", "GETV FILL requests that wait for these keys").of(fill_waiters),
        Family::gauge("waiting_reads", "GETV and LOCKINFO requests that wait for a change")
            .of(counts.waiting_reads),
    ]
}

pub(super) fn cache(read_cache: &ReadCache, counts: &Counts) -> Vec<Family> {
    let cache = read_cache.counts();
    vec![
        Family::counter("cache_hits", "GET requests answered from the cache of this node").of(cache.hits),
        Family::counter("cache_misses", "GET requests that the cache of this node could not answer")
            .of(cache.misses),
        Family::counter("cache_evictions", "Keys evicted from the cache of this node").of(cache.evictions),
        Family::gauge("cache_entries", "Keys in the cache of this node, valid or not").of(cache.keys),
        Family::gauge("cache_bytes", "Memory of these keys, in bytes").of(cache.bytes),
        Family::gauge("cache_max_bytes", "Limit of cache_bytes (cache-max-memory)").of(read_cache.max()),
        Family::gauge("cache_lines", "Cached keys under valid leases, by state")
            .by("state", ["M", "E", "S"].into_iter().zip(counts.cached_keys)),
        Family::gauge("cache_directory_keys", "Keys of shards led by this node that some node may cache")
            .of(counts.directory),
        Family::counter(
            "cache_invalidations_sent",
            "Invalidations that this node sent as the leader of keys",
        )
        .of(counts.invalidations_sent),
        Family::counter(
            "cache_invalidations_received",
            "Invalidations that this node received for its cache",
        )
        .of(counts.invalidations_received),
    ]
}
