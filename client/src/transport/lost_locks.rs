//! The cluster sends a message when a lock is lost (LOCK NOTIFY). This file passes the message to
//! the tasks that wait for it.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{broadcast, watch};

/// The most reports that wait for one receiver of `watch_all`.
const UNREAD_MAX: usize = 4096;

/// The locks whose loss a task waits for, by name and fencing token. When a lock is lost, its
/// sender is dropped, which wakes all tasks that hold a receiver.
#[derive(Debug, Default, Clone)]
pub(crate) struct LostLocks(Arc<Mutex<Senders>>);

#[derive(Debug, Default)]
struct Senders {
    of_lock: HashMap<(Bytes, u64), watch::Sender<()>>,
    /// The first receiver creates it, because the channel allocates all its places at once.
    of_all: Option<broadcast::Sender<(Bytes, u64)>>,
    reports: u64,
    is_closed: bool,
}

impl LostLocks {
    /// Begins to watch a lock. If `reports` has risen since the lock was requested, the caller must
    /// then renew it, because its loss may have been reported already.
    pub(crate) fn watch(&self, name: Bytes, token: u64) -> LossWatch {
        let key = (name, token);
        let loss = self.0.lock().of_lock.entry(key.clone()).or_default().subscribe();
        LossWatch { locks: self.clone(), key, loss: Some(loss) }
    }

    /// Returns the number of all reports so far.
    pub(crate) fn reports(&self) -> u64 {
        self.0.lock().reports
    }

    /// Returns a receiver of all later reports.
    pub(crate) fn watch_all(&self) -> broadcast::Receiver<(Bytes, u64)> {
        let mut senders = self.0.lock();
        if senders.is_closed {
            return broadcast::channel(1).1;
        }
        senders.of_all.get_or_insert_with(|| broadcast::Sender::new(UNREAD_MAX)).subscribe()
    }

    pub(super) fn report(&self, name: Bytes, token: u64) {
        let (mut senders, lock) = (self.0.lock(), (name, token));
        senders.reports += 1;
        senders.of_lock.remove(&lock);
        if let Some(all) = &senders.of_all {
            // Sending fails if all receivers are dropped.
            let _ = all.send(lock);
        }
    }

    pub(super) fn close(&self) {
        let mut senders = self.0.lock();
        (senders.of_all, senders.is_closed) = (None, true);
    }
}

/// Waits for the message of the cluster that a certain lock is lost.
#[derive(Debug)]
pub(crate) struct LossWatch {
    locks: LostLocks,
    key: (Bytes, u64),
    /// Only `drop` sets this to `None`.
    loss: Option<watch::Receiver<()>>,
}

impl LossWatch {
    /// Waits until the cluster reports that the lock is lost. No message comes if the lock was
    /// released by UNLOCK, or if the connection broke before.
    pub(crate) async fn lost(&mut self) {
        if let Some(loss) = &mut self.loss {
            while loss.changed().await.is_ok() {}
        }
    }
}

impl Drop for LossWatch {
    fn drop(&mut self) {
        let locks = &mut self.locks.0.lock().of_lock;
        self.loss = None;
        if locks.get(&self.key).is_some_and(|lock| lock.receiver_count() == 0) {
            locks.remove(&self.key);
        }
    }
}
