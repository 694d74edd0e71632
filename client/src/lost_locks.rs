//! The messages about lost locks, for programs that send LOCK with [`Client::call`].

use bytes::Bytes;
use tokio::sync::broadcast::{self, error::RecvError};

use crate::client::Client;

/// A lock that has ended without UNLOCK.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LostLock {
    /// The name of the lock.
    pub name: Bytes,
    /// The fencing token with which it was held.
    pub token: u64,
}

/// The locks that a client loses. [`Client::lost_locks`] returns it.
#[derive(Debug)]
pub struct LostLocks(broadcast::Receiver<(Bytes, u64)>);

impl Client {
    /// Reports the locks that this client loses from now on, if they were requested with
    /// [`Client::lock`] or with the option NOTIFY.
    ///
    /// A report may come twice. It is missing if the connection fails, or if 4,096 newer reports
    /// are unread. To learn of every loss, use [`KeptLock::lost`](crate::KeptLock::lost).
    #[must_use]
    pub fn lost_locks(&self) -> LostLocks {
        LostLocks(self.transport().subscribers.lost_locks.watch_all())
    }
}

impl LostLocks {
    /// Waits for the next report. Returns `None` when the client is closed and all reports are
    /// read. If the future is dropped, no report is lost.
    pub async fn next(&mut self) -> Option<LostLock> {
        loop {
            match self.0.recv().await {
                Ok((name, token)) => return Some(LostLock { name, token }),
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return None,
            }
        }
    }
}
