//! What the locks and queues of a shard hold and do, for metrics. It is not replicated.

/// The upper bounds of the buckets of `Activity::lock_waits`. A last bucket takes longer waits.
pub const LOCK_WAIT_BOUNDS_MS: [u64; 10] = [0, 5, 25, 100, 500, 1000, 5000, 15_000, 60_000, 300_000];

/// Why a shard has dropped something although no client asked for it (docs/concepts/deletions.md).
/// Expired keys, evicted keys and expired locks have counters of their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DropCause {
    MessageTtl,
    NoGroup,
    Duplicate,
    DedupWindow,
    ReasonLimit,
    IdleTopic,
    LockDisconnect,
    ScriptLimit,
    SessionTimeout,
    SessionLimit,
    ReplyLimit,
    HistoryLimit,
    /// An event was not written. Below `LevelChange::EventsKept`, an old one has given way.
    HistoryRoom,
    DeadTtl,
}

impl DropCause {
    /// Each cause with its label in the metrics.
    pub const LABELS: [(Self, &str); 14] = [
        (Self::MessageTtl, "message_ttl"),
        (Self::NoGroup, "no_group"),
        (Self::Duplicate, "duplicate"),
        (Self::DedupWindow, "dedup_window"),
        (Self::ReasonLimit, "reason_limit"),
        (Self::IdleTopic, "idle_topic"),
        (Self::LockDisconnect, "lock_disconnect"),
        (Self::ScriptLimit, "script_limit"),
        (Self::SessionTimeout, "session_timeout"),
        (Self::SessionLimit, "session_limit"),
        (Self::ReplyLimit, "reply_limit"),
        (Self::HistoryLimit, "history_limit"),
        (Self::HistoryRoom, "history_room"),
        (Self::DeadTtl, "dead_ttl"),
    ];
}

/// A node counts only the shards that it leads, so the sum over all nodes counts everything once.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Activity {
    // Present amounts.
    /// A lock counts once for each holder.
    pub locks_held: u64,
    pub lock_waiters: u64,
    /// The time for which the oldest waiting LOCK has waited.
    pub longest_lock_wait_ms: u64,
    /// A message counts once for each group that has not settled it. Dead letters do not count.
    pub messages_ready: u64,
    pub messages_delayed: u64,
    pub messages_leased: u64,
    pub messages_dead: u64,
    /// The steps, signals and children of all jobs.
    pub step_entries: u64,
    /// The events of all histories.
    pub events: u64,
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
    /// Messages of inboxes whose jobs have ended without receiving them.
    pub ended_unread: u64,
    /// Jobs that have given up their wait for a lock that was held long.
    pub stuck_lock_returns: u64,
    pub expired_keys: u64,
    /// The count for each `DropCause`.
    pub dropped: [u64; DropCause::LABELS.len()],
}

impl Activity {
    /// Adds the activity of another shard.
    pub(crate) fn add(&mut self, other: &Self) {
        self.locks_held += other.locks_held;
        self.lock_waiters += other.lock_waiters;
        self.longest_lock_wait_ms = self.longest_lock_wait_ms.max(other.longest_lock_wait_ms);
        self.messages_ready += other.messages_ready;
        self.step_entries += other.step_entries;
        self.events += other.events;
        self.messages_delayed += other.messages_delayed;
        self.messages_leased += other.messages_leased;
        self.messages_dead += other.messages_dead;
        self.oldest_ready_ms = self.oldest_ready_ms.max(other.oldest_ready_ms);
        self.keys += other.keys;
        self.expiring_keys += other.expiring_keys;
        self.add_counters(other);
    }

    /// Like `add`, without the present amounts.
    pub(crate) fn add_counters(&mut self, other: &Self) {
        self.lock_grants += other.lock_grants;
        self.lock_expirations += other.lock_expirations;
        self.deadlocks += other.deadlocks;
        for (sum, grants) in self.lock_waits.iter_mut().zip(other.lock_waits) {
            *sum += grants;
        }
        self.lock_wait_sum_ms += other.lock_wait_sum_ms;
        self.published += other.published;
        self.acknowledged += other.acknowledged;
        self.redelivered += other.redelivered;
        self.dead_letters += other.dead_letters;
        self.ended_unread += other.ended_unread;
        self.stuck_lock_returns += other.stuck_lock_returns;
        self.expired_keys += other.expired_keys;
        for (sum, count) in self.dropped.iter_mut().zip(other.dropped) {
            *sum += count;
        }
    }

    pub(crate) fn count_grant(&mut self, waited_ms: u64) {
        self.lock_grants += 1;
        self.lock_waits[LOCK_WAIT_BOUNDS_MS.partition_point(|bound| *bound < waited_ms)] += 1;
        self.lock_wait_sum_ms += waited_ms;
    }
}

/// What a part of the state has counted since the last tick.
#[derive(Debug, Default)]
pub(crate) struct ActivityCounter {
    /// See `State::set_counting`.
    pub is_counting: bool,
    counted: Activity,
}

impl ActivityCounter {
    /// Returns `None` if this replica does not count the present entry.
    pub(crate) fn counters(&mut self) -> Option<&mut Activity> {
        self.is_counting.then_some(&mut self.counted)
    }

    pub(crate) fn count(&mut self, count: impl FnOnce(&mut Activity)) {
        if let Some(counters) = self.counters() {
            count(counters);
        }
    }

    pub(crate) fn count_drop(&mut self, cause: DropCause) {
        self.count(|counters| counters.dropped[cause as usize] += 1);
    }

    pub(crate) fn take(&mut self) -> Activity {
        core::mem::take(&mut self.counted)
    }
}
