//! The jobs of one run that wait for a lock. A stop does not spend its grace on these alone.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The end of each wait, or `None` if it has no limit. A job has one wait at a time.
#[derive(Debug, Default)]
pub(super) struct LockWaiters(Mutex<Vec<Option<Instant>>>);

/// A wait counts until this value is dropped.
pub(super) struct Waiter<'a> {
    waiters: &'a LockWaiters,
    ends_at: Option<Instant>,
}

impl LockWaiters {
    pub(super) fn add(&self, begun_at: Instant, wait: Option<Duration>) -> Waiter<'_> {
        let ends_at = wait.and_then(|wait| begun_at.checked_add(wait));
        self.0.lock().push(ends_at);
        Waiter { waiters: self, ends_at }
    }

    /// Counts the waits that would last until the end of the grace, which `None` never reaches.
    pub(super) fn count_outlasting(&self, grace_ends_at: Option<Instant>) -> usize {
        let outlasts = |ends_at: Instant| grace_ends_at.is_some_and(|grace_end| ends_at >= grace_end);
        self.0.lock().iter().filter(|ends_at| ends_at.is_none_or(outlasts)).count()
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut waits = self.waiters.0.lock();
        if let Some(index) = waits.iter().position(|ends_at| *ends_at == self.ends_at) {
            waits.swap_remove(index);
        }
    }
}
