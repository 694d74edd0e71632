//! The options of a lock that ends with its job.

use std::time::Duration;

use bytes::Bytes;

use crate::locks::Lock;

/// Options of [`Job::lock_with`](crate::Job::lock_with).
#[derive(Debug, Clone, Copy, Default)]
pub struct JobLock {
    pub(super) mode: Mode,
    pub(super) ttl: Option<Duration>,
    pub(super) wait: Option<Duration>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Mode {
    shared: bool,
    slots: Option<u32>,
}

impl JobLock {
    /// As [`Lock::shared`].
    #[must_use]
    pub fn shared(self) -> Self {
        Self { mode: Mode { shared: true, ..self.mode }, ..self }
    }

    /// As [`Lock::slots`].
    #[must_use]
    pub fn slots(self, slots: u32) -> Self {
        Self { mode: Mode { slots: Some(slots), ..self.mode }, ..self }
    }

    /// Sets the lease, which the client renews. Default: the worker's
    /// [`lease`](crate::Worker::lease).
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl: Some(ttl), ..self }
    }

    /// Sets how long to wait for the lock. Default: for ever, or the `lock_wait` of an app.
    #[must_use]
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait: Some(wait), ..self }
    }
}

impl Mode {
    pub(super) fn for_owner(self, owner: Bytes) -> Lock {
        let lock = if self.shared { Lock::owned_by(owner).shared() } else { Lock::owned_by(owner) };
        self.slots.into_iter().fold(lock, Lock::slots)
    }
}
