//! A lock whose lease the client renews in the background.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_protocol::limits::DURATION_MAX;
use quorate_protocol::reply::Code;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, sleep_until};

use crate::error::Error;
use crate::lock_loss::{LeaseEnd, Loss};
use crate::locks::HeldLock;
use crate::membership::Membership;
use crate::mistakes;

/// The pause before a failed renewal is retried.
const RENEWAL_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Until when the client relies on a lease that it requests now. This is 10 % early, because the
/// clock of this machine may run slower than the clocks of the cluster, and the holder needs time
/// to wake up.
fn lease_end(ttl: Duration) -> LeaseEnd {
    LeaseEnd::after(ttl.min(Duration::from_millis(DURATION_MAX)).mul_f64(0.9))
}

/// A lock that is renewed in the background until it is released or lost. See [`HeldLock::keep`].
///
/// The lock is released when this value is dropped. [`KeptLock::unlock`] also waits until the lock
/// is released, and says whether it was still held.
#[derive(Debug)]
#[must_use = "the lock is released when this value is dropped"]
pub struct KeptLock {
    held: Arc<HeldLock>,
    releases_on_drop: bool,
    loss: Loss,
    renewal: JoinHandle<()>,
    /// Only for the lock that `Client::join` returns.
    pub(crate) membership: Option<Arc<Membership>>,
}

impl HeldLock {
    /// Renews the lock in the background, so that its lease never ends while the client can reach
    /// the cluster. Each renewal extends the lease to `ttl`. So if this client fails, other owners
    /// can get the lock when `ttl` is over. Returns `None` if the lock is lost already.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use quorate_client::{Error, HeldLock};
    /// # async fn example(held: HeldLock, work: impl Future<Output = ()>) -> Result<(), Error> {
    /// let kept = held.keep(Duration::from_secs(10)).await?;
    /// let Some(mut kept) = kept else { return Ok(()) };
    /// tokio::select! {
    ///     () = work => {}
    ///     reason = kept.lost() => println!("the lock is lost: {reason}"),
    /// }
    /// kept.unlock().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn keep(self, ttl: Duration) -> Result<Option<KeptLock>, Error> {
        let lost_locks = &self.client().transport().subscribers.lost_locks;
        let mut loss_watch = lost_locks.watch(self.name().clone(), self.token());
        // The time counts from before the renewal is sent, so it ends before the cluster's lease.
        let (valid_until, renewed_on) = (Arc::new(Mutex::new(lease_end(ttl))), self.client().connections());
        if renew(&self, ttl).await?.is_some() {
            return Ok(None);
        }
        let held = Arc::new(self);
        let (report, reason) = watch::channel(None);
        let (renewed, until) = (Arc::clone(&held), Arc::clone(&valid_until));
        let renewal = held.client().transport().clean_up(async move {
            tokio::select! {
                () = loss_watch.lost() => {
                    report.send_replace(Some("its lease expired, or LOCKFORCE released it"));
                }
                reason = keep_renewed(&renewed, ttl, &until, renewed_on) => {
                    report.send_replace(Some(reason));
                }
                () = renewed.client().transport().shutting_down() => {
                    report.send_replace(Some("the client has shut down"));
                    _ = renewed.release().await;
                }
            }
        });
        let loss = Loss { reason, valid_until };
        Ok(Some(KeptLock { held, releases_on_drop: true, loss, renewal, membership: None }))
    }
}

impl KeptLock {
    /// Returns the fencing token. Send it with each write to the resource that the lock protects.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.held.token()
    }

    /// Returns true if the lock is lost. Another owner may hold it then.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.loss.has_happened()
    }

    /// Waits until the lock is lost, and returns the reason. The owner must then stop its work.
    ///
    /// Usually the cluster reports the loss at once. There is no report if the connection breaks,
    /// or if another client releases the lock with UNLOCK. In these cases, this client learns of
    /// the loss when it next renews the lock.
    pub async fn lost(&mut self) -> &'static str {
        self.loss.wait().await
    }

    /// Releases the lock. Returns false if the lock was already lost.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn unlock(mut self) -> Result<bool, Error> {
        if let Some(membership) = &self.membership {
            membership.leave().await;
        }
        self.renewal.abort();
        let was_held = self.held.release().await;
        // Not earlier, because this future may be dropped before it has sent anything.
        self.releases_on_drop = false;
        was_held
    }

    pub(crate) fn held(&self) -> &Arc<HeldLock> {
        &self.held
    }

    pub(crate) fn loss(&self) -> Loss {
        self.loss.clone()
    }

    /// From now on, dropping this value only ends the renewals.
    pub(crate) fn leave_release_to_caller(&mut self) -> Arc<HeldLock> {
        self.releases_on_drop = false;
        Arc::clone(&self.held)
    }
}

impl Drop for KeptLock {
    fn drop(&mut self) {
        if let Some(membership) = &self.membership {
            membership.begin_to_leave();
        }
        if self.releases_on_drop {
            let held = Arc::clone(&self.held);
            mistakes::note_release(held.name(), held.token());
            // After an error, the lock ends with its lease.
            Arc::clone(held.client().transport()).clean_up(async move { _ = held.release().await });
        }
        // Last, so that a shutdown always finds one of the two tasks to wait for.
        self.renewal.abort();
    }
}

/// Renews the lock again and again, until the lock is lost or its lease ends. Returns the reason.
///
/// The cluster reports the loss of the lock to the connection that renewed it last, which has the
/// number `renewed_on`. So after a reconnect, the lock is renewed at once, on the new connection.
async fn keep_renewed(
    held: &HeldLock,
    ttl: Duration,
    valid_until: &Mutex<LeaseEnd>,
    mut renewed_on: u64,
) -> &'static str {
    const RAN_OUT: &str = "no node replied before its lease expired";
    let mut pause = ttl / 3;
    loop {
        let end = *valid_until.lock();
        tokio::select! {
            () = sleep_until(end.at) => return RAN_OUT,
            () = sleep(pause) => {}
            _ = held.client().transport().state.reconnected(renewed_on) => {}
        }
        if end.has_passed() {
            return RAN_OUT;
        }
        let fresh = lease_end(ttl);
        renewed_on = held.client().connections();
        let renewed = tokio::select! {
            () = sleep_until(end.at) => return RAN_OUT,
            renewed = renew(held, ttl) => renewed,
        };
        let mut until = valid_until.lock();
        match renewed {
            // `is_lost` may have returned true already.
            Ok(None) if until.has_passed() => return RAN_OUT,
            Ok(None) => (*until, pause) = (fresh, ttl / 3),
            Ok(Some(reason)) => return reason,
            Err(_) => pause = RENEWAL_RETRY_PAUSE.min(ttl / 3),
        }
    }
}

/// Renews the lock once. If the lock is lost, returns the reason.
async fn renew(held: &HeldLock, ttl: Duration) -> Result<Option<&'static str>, Error> {
    match held.renew(ttl).await {
        Ok(Some(_)) => Ok(None),
        Ok(None) => Ok(Some("it was released, or its lease had expired")),
        Err(error) if error.code() == Some(Code::NotOwner) => Ok(Some("another owner holds it")),
        Err(error) => Err(error),
    }
}
