//! The cluster sends a message when a lock is lost (LOCK NOTIFY). This file passes the message to
//! the tasks that wait for it.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The locks whose loss a task waits for, by name and fencing token. When a lock is lost, its
/// sender is dropped, which wakes all tasks that hold a receiver.
#[derive(Debug, Default, Clone)]
pub(crate) struct LostLocks(Arc<Mutex<Senders>>);

type Senders = HashMap<(Bytes, u64), watch::Sender<()>>;

impl LostLocks {
    /// Begins to watch a lock. The caller must then renew the lock: if the lock was lost before,
    /// the renewal fails, and if it is lost later, the cluster sends a message.
    pub(crate) fn watch(&self, name: Bytes, token: u64) -> LossWatch {
        let key = (name, token);
        let loss = self.0.lock().entry(key.clone()).or_default().subscribe();
        LossWatch { locks: self.clone(), key, loss: Some(loss) }
    }

    pub(super) fn report(&self, name: Bytes, token: u64) {
        self.0.lock().remove(&(name, token));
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
        let mut locks = self.locks.0.lock();
        self.loss = None;
        if locks.get(&self.key).is_some_and(|lock| lock.receiver_count() == 0) {
            locks.remove(&self.key);
        }
    }
}
