//! Decides how many jobs run while memory or disk space is short.
//!
//! A job with steps keeps its memory until it ends, and nobody knows how much more it will need. So
//! near the limit, jobs that have begun come before new ones, and a group gets only as many at a
//! time as there is room for. When there is none, only a few favored jobs run.
//!
//! Invariant: no job waits for ever. When none has moved for `STALL_US`, each group gets one.

use quorate_protocol::resources::ReserveShare;

use super::thresholds::{
    AFTER_STALL_MAX, FAILED_JOB_BYTES, FAILED_JOB_PARTS, FAILED_JOBS_MIN, RESERVE_PARTS, STALL_US,
    memory_reserve_bytes,
};
use super::usage::{Room, ShardResources, ShardUsage, signed};

/// What the jobs with steps of a shard are doing.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Jobs {
    /// The size of a usual one.
    pub job_bytes: u64,
    pub running: u32,
    /// True if one that has begun waits for a worker, or for its turn.
    pub has_ready: bool,
    /// True if a favored one will soon go on without help.
    pub has_due: bool,
    /// The time since their steps have last changed.
    pub unmoved_us: u64,
}

/// How many jobs may be leased in each group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct JobLimits {
    pub begun_max: u32,
    pub new_max: u32,
    /// The new jobs for which there is room, if no begun job had to come first.
    pub fitting_new: u32,
}

/// The room for the steps of jobs, which need both memory and disk space.
#[derive(Debug, Clone, Copy)]
pub(crate) struct JobRoom {
    memory: Room,
    disk: Room,
    margin_bytes: i64,
}

impl JobRoom {
    pub(crate) fn of(usage: &ShardUsage<'_>) -> Self {
        let nodes = usage.nodes;
        // A refused step makes the leaders evict keys.
        let evictable_bytes = if nodes.can_evict() { nodes.evictable_bytes } else { 0 };
        Self {
            memory: usage.memory_room().after(-signed(evictable_bytes)),
            disk: usage.disk_room(),
            margin_bytes: nodes.job_margin_bytes(),
        }
    }

    /// A step takes disk space twice: in the log, and in the next snapshot.
    pub(crate) fn bytes_for(self, share: ReserveShare) -> i64 {
        self.memory.bytes_for(share).min(self.disk.bytes_for(share) / 2)
    }

    /// A hold ends only with a quarter more room, or it would end with each job.
    pub(crate) fn needs_hold(self, has_hold: bool) -> bool {
        let margin_bytes = if has_hold { self.margin_bytes / 4 * 5 } else { self.margin_bytes };
        self.bytes_for(ReserveShare::None) <= margin_bytes
    }

    /// The number of jobs that could double in this share. It is a power of two, so that the hold
    /// seldom changes.
    pub(crate) fn fitting_jobs(self, share: ReserveShare, job_bytes: u64) -> u32 {
        let jobs = self.bytes_for(share).unsigned_abs() / (2 * job_bytes).max(1);
        jobs.checked_ilog2().map_or(0, |bits| 1 << bits.min(16))
    }

    pub(crate) fn limits(self, jobs: Jobs) -> JobLimits {
        let is_stalled = jobs.unmoved_us >= STALL_US && !jobs.has_due;
        let begun_max = self.fitting_jobs(ReserveShare::BegunJob, jobs.job_bytes).max(is_stalled.into());
        let fitting_new = self.fitting_jobs(ReserveShare::NewJob, jobs.job_bytes);
        // A new job may need no room at all, or send the signal for which the others wait.
        let new_max = match (jobs.has_ready, is_stalled) {
            (true, false) => 0,
            (true, true) => fitting_new.clamp(1, AFTER_STALL_MAX),
            (false, _) if jobs.running < fitting_new / 2 => fitting_new,
            (false, _) => u32::from(is_stalled || jobs.running == 0 || jobs.running < fitting_new),
        };
        JobLimits { begun_max, new_max, fitting_new }
    }
}

/// Other jobs may pass a favored one that waits, until the steps have grown by this much.
pub(crate) fn passing_bytes(nodes: &ShardResources) -> u64 {
    (signed(memory_reserve_bytes(nodes.memory)).min(nodes.disk.reserve_bytes) / RESERVE_PARTS).unsigned_abs()
}

/// Returns `Nack::returns_max`: the failures in a row after which a group is slowed down.
pub(crate) fn failures_max(nodes: &ShardResources) -> Option<u32> {
    let jobs = memory_reserve_bytes(nodes.memory) / FAILED_JOB_PARTS / FAILED_JOB_BYTES;
    nodes.lacks_room().then(|| u32::try_from(jobs).unwrap_or(u32::MAX).max(FAILED_JOBS_MIN))
}
