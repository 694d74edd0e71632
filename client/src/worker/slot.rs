//! The slot of a running job, and its right to run in this process.

use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard, oneshot};
use tokio_util::sync::DropGuard;

/// The running jobs of all apps share it. A suspect that waits for it keeps new jobs from starting.
pub(super) static PROCESS: RwLock<()> = RwLock::const_new(());

/// The right of a job to run in this process.
#[allow(dead_code, reason = "the guards act when they are dropped")]
pub(super) enum Pass {
    Shared(RwLockReadGuard<'static, ()>),
    /// It also has the timer that ends the isolation.
    Alone(RwLockWriteGuard<'static, ()>, DropGuard),
}

/// What a job tells its run about its slot.
pub(super) enum Change {
    Freed,
    Lent,
    /// The job goes on when the sender is dropped.
    Wanted(oneshot::Sender<()>),
}

/// The room for one running job. Dropping it frees the room.
pub(super) struct Slot {
    pub(super) number: u64,
    /// `None` once the slot is free.
    pub(super) changes: Option<UnboundedSender<(u64, Change)>>,
    /// It stays while a result is pending, so that no suspect can crash that commit.
    pub(super) pass: Option<Pass>,
}

impl Slot {
    pub(super) fn tell(&self, change: Change) {
        if let Some(changes) = &self.changes {
            _ = changes.send((self.number, change));
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.tell(Change::Freed);
    }
}
