//! Each reserve, margin and delay of the rules, with its reason. All of them are tuning.
//!
//! A name that ends in `_PARTS` is a divisor: `X_PARTS = 8` means an eighth.

use quorate_protocol::resources::{NodeMemory, ReserveShare};

// --- The reserves ---

/// The part of a memory limit that stays free for work in progress: requests, replies, log entries,
/// snapshots and scripts. The reserve of the disk is `Config::disk_reserve`.
#[must_use]
pub fn reserve_of_limit_bytes(limit_bytes: u64) -> u64 {
    reserve_bytes(limit_bytes, 0)
}

/// Nodes report only their capacity, which is the limit without the part for the reserve.
pub(super) fn memory_reserve_bytes(memory: NodeMemory) -> u64 {
    reserve_bytes(memory.capacity_bytes, 1)
}

fn reserve_bytes(bytes: u64, missing_parts: u64) -> u64 {
    (bytes / (4 - missing_parts)).min((256 << 20) + bytes / (16 - missing_parts))
}

pub(super) const RESERVE_PARTS: i64 = 32;

/// A command may use a reserve until this many of its `RESERVE_PARTS` are used.
pub(super) struct UsableParts {
    pub memory: i64,
    pub disk: i64,
}

/// The closer a command brings a job to its end, the more it may use. The other favored jobs may
/// fill their share and then wait, so a job surely ends only if the rest of the oldest's suffices.
pub(super) fn usable_parts(share: ReserveShare) -> UsableParts {
    match share {
        ReserveShare::None => UsableParts { memory: 0, disk: 0 },
        ReserveShare::NewJob => UsableParts { memory: 4, disk: 8 },
        ReserveShare::Lock => UsableParts { memory: 4, disk: 16 },
        ReserveShare::BegunJob => UsableParts { memory: 6, disk: 12 },
        ReserveShare::DeliveredJob => UsableParts { memory: 7, disk: 14 },
        ReserveShare::Result => UsableParts { memory: 8, disk: 16 },
        ReserveShare::FavoredJob => UsableParts { memory: 9, disk: 20 },
        ReserveShare::OldestJob => UsableParts { memory: 12, disk: 24 },
        ReserveShare::Bystander => UsableParts { memory: 16, disk: 28 },
        // A released lock returns its memory, but not the disk space of its entries.
        ReserveShare::SteadyLock => UsableParts { memory: RESERVE_PARTS, disk: 16 },
    }
}

/// Locks that take this part of the memory reserve are too few to keep a job from its end.
pub(super) const FEW_LOCKS_PARTS: u64 = 32;

/// The end of the disk reserve is for votes, deletions, and the snapshot that follows them.
pub(super) const DISK_FLOOR_PARTS: u64 = 16;

/// What a full disk must free to recover, so that its state does not change with every write. A
/// small disk may never have more than the node can free by deleting its `stored_bytes`.
pub(super) fn disk_recovery_bytes(reserve_bytes: u64, stored_bytes: u64) -> u64 {
    stored_bytes.clamp(reserve_bytes / DISK_FLOOR_PARTS, reserve_bytes / 5 * 2)
}

// --- The margins: data gives way when less than this is left before the reserve ---

pub(super) fn job_key_margin_bytes(memory: NodeMemory) -> u64 {
    key_margin_bytes(memory) / 2 * 3
}

/// Eviction and histories keep this much free for other data.
pub(super) fn key_margin_bytes(memory: NodeMemory) -> u64 {
    memory.capacity_bytes / 16
}

/// For the files whose removal loses no data.
pub(super) fn file_margin_bytes(disk_reserve_bytes: u64) -> u64 {
    disk_reserve_bytes
}

/// For the keys of finished jobs, and for histories.
pub(super) fn disk_margin_bytes(disk_reserve_bytes: u64) -> u64 {
    disk_reserve_bytes / 2
}

/// A cache gives up this part of its room: for the keys of finished jobs, and for a needed learner.
pub(super) const YIELDED_CACHE_PARTS: u64 = 4;

/// A shortage lasts until more than this part of a margin is free.
pub(super) const SHORTAGE_PARTS: u64 = 4;

// --- Message files ---

/// A file is nearly empty if only this part of it is live. Its compaction costs almost nothing.
pub(super) const NEARLY_EMPTY_PARTS: u64 = 16;
/// Deleted messages may always take this part of what the live ones take. That bounds the bytes
/// that compaction writes for each byte that it frees.
pub(super) const DELETED_MESSAGE_PARTS: u64 = 16;
/// Compaction stops this part of the reserve before it would fill the disk. On a disk that is full
/// already, it may use as much of the reserve.
pub(super) const COMPACTION_PARTS: u64 = 4;

// --- Admission ---

/// Beside their margin, histories leave this part of their size free, and of the size of the topic
/// that asks. The count that a refusal advises is lower by as much.
pub(super) const HISTORY_PARTS: u64 = 16;

/// Below this, the keys are far from their limit, and a write needs no exact size.
pub(super) fn ample_key_bytes(limit_bytes: i64) -> i64 {
    limit_bytes / 4 * 3
}

/// The same for a node, while the writes in progress take less than this part of its free memory.
pub(super) const AMPLE_MEMORY_PARTS: i64 = 8;
/// The worst case may exceed the limit of the keys by this part, if eviction would correct that or
/// a write seems to need nothing. Otherwise a full shard would take the writes of a key one by one.
pub(super) const KEY_TOLERANCE_PARTS: i64 = 64;
/// The memory of a node is not measured more exactly than this.
pub(super) const NODE_TOLERANCE_BYTES: i64 = 1 << 20;
/// A write up to this size that adds nothing pauses only for a node whose memory is exhausted.
pub(super) const SHORT_WRITE_BYTES: i64 = 4 << 10;
/// Nodes cache further keys only while this part of the memory is free, which is left to writes.
pub(super) const CACHING_FREE_PARTS: u64 = 32;
/// The unapplied entries of a follower may take this part of its free memory, or the minimum.
pub(super) const BACKLOG_PARTS: u64 = 8;
pub(super) const BACKLOG_MIN_BYTES: u64 = 12 << 20;
/// The pieces of fetched snapshots take this part of the capacity. The sender needs as much, and on
/// a full node that is half of the share of the reserve that LOCK has.
pub(super) const FETCH_WINDOW_PARTS: u64 = 48;
/// What a node with replicas needs beside their data: its cache, its log, and the messages that are
/// not in files. A new node has none of these yet.
pub(super) fn buffer_bytes(memory: NodeMemory) -> u64 {
    memory_reserve_bytes(memory) / 2
}

/// A new replica may leave its node this much less room than the voters have, because equal nodes
/// differ a little: a part of the capacity, and a part of the disk reserve.
pub(super) const EQUAL_MEMORY_PARTS: u64 = 32;
pub(super) const EQUAL_DISK_PARTS: u64 = 4;
/// A voter counts as working until it has been silent for this time. Otherwise each restart would
/// let a replica in that does not fit.
pub(super) const VOTER_LOST_US: u64 = 30_000_000;

// --- The pace of reclaiming: nodes measure late, so too much would go without it ---

/// Background eviction takes this part of the evictable keys in each `SLICE_US`.
pub(super) const SLICE_PARTS: u64 = 32;
/// Nodes measure freed memory within this time.
pub(super) const SLICE_US: u64 = 100_000;
/// The regular report of each node arrives within this time.
pub(super) const REPORTED_WITHIN_US: u64 = 500_000;
/// After this time, the report of a silent node no longer counts.
pub(crate) const REPORT_VALID_US: u64 = 2_000_000;
/// Writes wait this long for evicted memory, well below the timeouts of clients.
pub(super) const PAUSE_MAX_US: u64 = 2_000_000;
/// A refusal lets leaders evict for this time, which is enough for all slices.
pub(crate) const BACKGROUND_EVICTION_US: u64 = 5_000_000;
/// A snapshot follows this long after a large deletion, so that a long one causes few snapshots.
pub(super) const SHRINK_DELAY_US: u64 = 4_000_000;
/// Snapshots are not paced while only this part of the memory is free.
pub(super) const UNPACED_MEMORY_PARTS: u64 = 8;

// --- Warnings ---

/// A node warns when less than this part of the limit of the keys is left.
pub(crate) const KEY_WARNING_PARTS: u64 = 10;
/// The advice for waiting replicas adds this part of their size, because snapshots lag the data.
pub(super) const ADVISED_GROWTH_PARTS: u64 = 2;
/// A loss is shown for this time, because data goes in short bursts.
pub(crate) const LOSS_SHOWN_US: u64 = 60_000_000;

// --- Jobs ---

/// Jobs are held back when their steps could not double, but not while this part of the capacity is
/// free.
pub(super) const JOB_MARGIN_PARTS: u64 = 4;
/// When no job has moved for this time, each group gets up to `AFTER_STALL_MAX` new ones.
pub(super) const STALL_US: u64 = 2_000_000;
pub(super) const AFTER_STALL_MAX: u32 = 4;
/// The failed jobs of a group take this part of the reserve before it is slowed down. So locks and
/// results still fit after several groups have failed.
pub(super) const FAILED_JOB_PARTS: u64 = 64;
pub(super) const FAILED_JOBS_MIN: u32 = 8;
/// The memory of a failed job with a long reason.
pub(super) const FAILED_JOB_BYTES: u64 = 1300;
