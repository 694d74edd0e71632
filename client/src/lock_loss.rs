//! Tells the holder of a kept lock, and its membership, that the lock is lost.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::clock::{now, wall_time};

/// Until when the client relies on a lease.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaseEnd {
    pub(crate) at: Instant,
    /// `Instant` stands still while the machine is suspended, and the lease does not.
    wall: SystemTime,
}

impl LeaseEnd {
    pub(crate) fn after(duration: Duration) -> Self {
        Self { at: now() + duration, wall: wall_time() + duration }
    }

    pub(crate) fn has_passed(&self) -> bool {
        self.at <= now() || self.wall <= wall_time()
    }
}

/// Says whether a kept lock is lost.
#[derive(Debug, Clone)]
pub(crate) struct Loss {
    /// `None` while the lock is held.
    pub(crate) reason: watch::Receiver<Option<&'static str>>,
    /// A paused process or a blocked runtime reports no loss, so the clock counts too.
    pub(crate) valid_until: Arc<Mutex<LeaseEnd>>,
}

impl Loss {
    pub(crate) fn has_happened(&self) -> bool {
        self.reason.borrow().is_some() || self.valid_until.lock().has_passed()
    }

    pub(crate) async fn wait(&mut self) -> &'static str {
        let reason = self.reason.wait_for(Option::is_some).await;
        reason.ok().and_then(|reason| *reason).unwrap_or("its renewal has ended")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_is_lost_after_a_long_suspension_of_the_machine() {
        let (hour, (_report, reason)) = (Duration::from_secs(3600), watch::channel(None));
        let loss = Loss { reason, valid_until: Arc::new(Mutex::new(LeaseEnd::after(hour))) };
        loss.valid_until.lock().wall -= hour / 2;
        assert!(!loss.has_happened());
        loss.valid_until.lock().wall -= hour;
        assert!(loss.has_happened());
    }
}
