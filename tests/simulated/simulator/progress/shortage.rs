//! How large the jobs of a run are, and how far their backlog exceeds the memory.

use crate::parts::programs::Host;

pub(super) const CAPACITY_BYTES: u64 = 1 << 20;
/// See docs/internals/full-node.md for the parts of it that each command may use.
pub(super) const RESERVE_BYTES: u64 = CAPACITY_BYTES / 3;
/// An eighth of the reserve, less room for the commands in progress.
const EXCESS_FOR_LOCKS_BYTES: u64 = RESERVE_BYTES / 11;
/// All results together can exceed their part of the reserve.
pub(super) const RESULT_MAX_BYTES: u64 = 4500;
/// A job whose body is in memory frees more than its result takes.
const LARGE_JOB_BYTES: u64 = 5000;
/// A job whose body is in a file frees less than any result takes, so the node stays full.
const SMALL_JOB_BYTES: u64 = 50;
const RESULT_TTL_MS: u64 = 5000;

/// How the backlog of a run fills the memory.
#[derive(Clone, Copy)]
pub(super) struct Shortage {
    pub job_bytes: u64,
    /// How far the backlog exceeds the capacity at most.
    pub excess_bytes: u64,
}

impl Shortage {
    pub(super) fn choose(host: &Host) -> Self {
        let (job_bytes, excess_max_bytes) =
            host.pick(&[(LARGE_JOB_BYTES, CAPACITY_BYTES / 16), (SMALL_JOB_BYTES, EXCESS_FOR_LOCKS_BYTES)]);
        Self { job_bytes, excess_bytes: host.random_below(excess_max_bytes) }
    }

    pub(super) fn has_small_jobs(self) -> bool {
        self.job_bytes == SMALL_JOB_BYTES
    }

    /// A backlog of small jobs drains only as fast as their results expire
    /// (docs/operating/full-node.md).
    pub(super) fn result_ttl_ms(self) -> Option<u64> {
        self.has_small_jobs().then_some(RESULT_TTL_MS)
    }

    /// Returns true if the backlog leaves a part of the reserve for locks and first steps.
    pub(super) fn has_room_for_locks(self) -> bool {
        self.excess_bytes < EXCESS_FOR_LOCKS_BYTES
    }
}
