//! The jobs that the libraries return after their `lock_wait`. Such a job waits for a lock,
//! although no request does.
//!
//! The libraries delay the job for as long as the holder has had the lock, up to about a minute.

/// With this delay, the lock counts as stuck.
const STUCK_DELAY_MS: u64 = 30_000;

/// A NACK KEEP whose reason names a busy lock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LockReturn {
    pub first_id: u64,
    pub delay_ms: u64,
    /// The shard time at which the delay ends.
    pub due_ms: u64,
}

impl LockReturn {
    pub(crate) fn has_reason(reason: &[u8]) -> bool {
        reason.starts_with(b"the lock ") && reason.ends_with(b" is busy")
    }

    pub(super) fn is_from_stuck_lock(self) -> bool {
        self.delay_ms >= STUCK_DELAY_MS
    }
}
