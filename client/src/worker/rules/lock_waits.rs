//! How long the jobs of an app wait for a lock, and when they return.
//!
//! A lock is *busy* from a time-out until a job of the app gets it. Jobs try a busy lock without
//! waiting, or each would hold a slot for its whole `lock_wait`. They would never get a lock that
//! always has a line, so now and then one job waits, for as long as others have kept getting the
//! lock.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

/// Without `lock_wait`, a wait of this length counts toward a warning.
pub(crate) const LONG_WAIT: Duration = Duration::from_secs(10);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
const DELAY_MIN: Duration = Duration::from_secs(1);
const DELAY_MAX: Duration = Duration::from_secs(60);
/// Each job that was returned has come back by then.
const FORGET_AFTER: Duration = Duration::from_secs(120);
const BUSY_LOCKS_MAX: usize = 4096;

struct BusyLock {
    since: Instant,
    next_wait_at: Instant,
    /// Of the oldest holder, or 0 if none is known.
    token: u64,
    /// From `since` to the last time at which the lock had a new holder.
    passed_on_for: Duration,
}

impl BusyLock {
    fn delay(&self, now: Instant) -> Duration {
        (now - self.since).clamp(DELAY_MIN, DELAY_MAX)
    }
}

#[derive(Default)]
pub(crate) struct LockWaits {
    busy: HashMap<Vec<u8>, BusyLock>,
    long_waits: usize,
    warned_at: Option<Instant>,
}

impl LockWaits {
    /// Returns how long a job may wait now.
    pub(crate) fn begin_wait(&mut self, lock: &[u8], lock_wait: Duration, now: Instant) -> Duration {
        let Some(busy) = self.busy.get_mut(lock) else { return lock_wait };
        if now < busy.next_wait_at {
            return Duration::ZERO;
        }
        if now - busy.next_wait_at > FORGET_AFTER {
            self.busy.remove(lock);
            return lock_wait;
        }
        let wait = lock_wait.max(busy.passed_on_for);
        busy.next_wait_at = now + wait + wait.max(busy.delay(now));
        wait
    }

    pub(crate) fn note_grant(&mut self, lock: &[u8]) {
        self.busy.remove(lock);
    }

    /// Returns the delay of the job. `token` is that of the oldest holder, or 0. `random` is
    /// between 0 and 1.
    pub(crate) fn note_refusal(
        &mut self,
        lock: &[u8],
        waited: Duration,
        token: u64,
        now: Instant,
        random: f64,
    ) -> Duration {
        if self.busy.len() >= BUSY_LOCKS_MAX && !self.busy.contains_key(lock) {
            self.busy.clear();
        }
        let busy = self.busy.entry(lock.to_vec()).or_insert_with(|| BusyLock {
            since: now,
            next_wait_at: now + waited.max(DELAY_MIN),
            token,
            passed_on_for: Duration::ZERO,
        });
        if token > busy.token {
            if busy.token != 0 {
                busy.passed_on_for = now - busy.since;
            }
            busy.token = token;
        }
        busy.delay(now).mul_f64(1.0 + random / 4.0)
    }

    /// Counts a job without `lock_wait` that has waited for [`LONG_WAIT`]. Returns whether to warn.
    /// Half of the slots suffice, because the holders may have the others.
    pub(crate) fn begin_long_wait(&mut self, slots: usize, is_full: bool, now: Instant) -> bool {
        self.long_waits += 1;
        let has_warned = self.warned_at.is_some_and(|time| now - time < WARNING_INTERVAL);
        if !is_full || self.long_waits * 2 < slots || has_warned {
            return false;
        }
        self.warned_at = Some(now);
        true
    }

    pub(crate) fn end_long_wait(&mut self) {
        self.long_waits = self.long_waits.saturating_sub(1);
    }
}
