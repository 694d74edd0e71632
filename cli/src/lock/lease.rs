//! Decides when a program must stop, so that it has ended before the lease of its lock does.
//!
//! ```text
//! last confirmed renewal          SIGTERM           SIGKILL   end of the lease
//! 0 s ─────────────────────────── 18 s ──────────── 27 s ──── 30 s
//! ```
//!
//! The last tenth is a margin for clocks that run at different rates. The library renews the lease
//! after a third of it. Here it is renewed more often, so that nearly all the time before SIGTERM
//! is left for an outage.

use std::sync::Arc;
use std::time::Duration;

use quorate_client::KeptLock;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::program::STOP_TIMEOUT;

const RENEWALS_PER_LEASE: u32 = 30;
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
const UNCONFIRMED: &str = "no node replied in time to renew its lease";

#[expect(clippy::disallowed_methods, reason = "the clock of the server is not available to clients")]
fn now() -> Instant {
    Instant::now()
}

/// A lock with its renewals. They run in a task of their own, because the start of a program and
/// the list of processes block the thread of the caller.
pub(super) struct Lease {
    kept: Arc<KeptLock>,
    grace: Duration,
    renewals: JoinSet<(&'static str, Instant)>,
}

impl Lease {
    /// Renews the lock, because the time of its grant is unknown. Returns `None` if it is lost.
    pub(super) async fn begin(kept: KeptLock, ttl: Duration) -> Option<Self> {
        let kept = Arc::new(kept);
        let mut renewer = Renewer { kept: Arc::clone(&kept), ttl, renewed_at: now() };
        renewer.renew().await.ok()?;
        let mut lease = Self { kept, grace: renewer.grace(), renewals: JoinSet::new() };
        lease.renewals.spawn(renewer.run());
        Some(lease)
    }

    pub(super) fn token(&self) -> u64 {
        self.kept.token()
    }

    /// The time between SIGTERM and SIGKILL.
    pub(super) fn grace(&self) -> Duration {
        self.grace
    }

    /// Waits until the program must stop. Returns the reason, and the time for SIGKILL.
    pub(super) async fn end(&mut self) -> (&'static str, Instant) {
        self.renewals.join_next().await.and_then(Result::ok).unwrap_or((UNCONFIRMED, now()))
    }

    /// Releases the lock. If this fails, the lock is released when its lease ends. Returns true if
    /// it was lost before, which the next renewal would have shown.
    pub(super) async fn release(mut self) -> bool {
        self.renewals.shutdown().await;
        let is_known_lost = self.kept.is_lost();
        let Some(kept) = Arc::into_inner(self.kept) else { return is_known_lost };
        match timeout(RELEASE_TIMEOUT, kept.unlock()).await {
            Ok(Ok(was_held)) => !was_held,
            _ => is_known_lost,
        }
    }
}

struct Renewer {
    kept: Arc<KeptLock>,
    ttl: Duration,
    /// When the last renewal that the cluster has confirmed was sent.
    renewed_at: Instant,
}

impl Renewer {
    fn grace(&self) -> Duration {
        self.ttl.mul_f64(0.3).min(STOP_TIMEOUT)
    }

    fn kill_at(&self) -> Instant {
        self.renewed_at + self.ttl.mul_f64(0.9)
    }

    /// Returns the result of `Lease::end`.
    async fn run(mut self) -> (&'static str, Instant) {
        let kept = Arc::clone(&self.kept);
        let renewals = async {
            loop {
                sleep_until(self.renewed_at + self.ttl / RENEWALS_PER_LEASE).await;
                if let Err(reason) = self.renew().await {
                    return reason;
                }
            }
        };
        let reason = tokio::select! {
            reason = kept.lost() => reason,
            reason = renewals => reason,
        };
        (reason, self.kill_at().min(now() + self.grace()))
    }

    async fn renew(&mut self) -> Result<(), &'static str> {
        // After a pause of this process, one attempt may still save the lock.
        let stop_at = (self.kill_at() - self.grace()).max(now() + self.grace() / 2).min(self.kill_at());
        while now() < stop_at {
            let sent_at = now();
            match timeout_at(stop_at, self.kept.renew_once(self.ttl)).await {
                Ok(Ok(true)) => {
                    self.renewed_at = sent_at;
                    return Ok(());
                }
                Ok(Ok(false)) => return Err("it was released, or its lease had expired"),
                Ok(Err(_)) | Err(_) => {
                    sleep_until(stop_at.min(sent_at + self.ttl / RENEWALS_PER_LEASE)).await
                }
            }
        }
        Err(UNCONFIRMED)
    }
}
