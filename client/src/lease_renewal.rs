//! Renews the lease of a lock in the background, and reports its loss.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_protocol::limits::DURATION_MAX;
use quorate_protocol::reply::Code;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep_until;
use tracing::warn;

use crate::client::Client;
use crate::clock::now;
use crate::error::Error;
use crate::held_lock::HeldLock;
use crate::lock_loss::{LeaseEnd, Loss};

/// The pause before a failed renewal is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A lease that the client is about to request. Its times count from before the request, so they
/// end before those of the cluster.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Lease {
    ttl: Duration,
    /// This is 10 % early, because the clock of this machine may run slower than the clocks of the
    /// cluster, and the holder needs time to wake up.
    end: LeaseEnd,
    renewal_due: LeaseEnd,
    /// The cluster reports a loss to the connection that has sent the last request for the lock.
    connection: u64,
    reported_losses: u64,
}

impl Lease {
    pub(crate) fn begin(client: &Client, ttl: Duration) -> Self {
        let length = ttl.min(Duration::from_millis(DURATION_MAX));
        Self {
            ttl,
            end: LeaseEnd::after(length.mul_f64(0.9)),
            renewal_due: LeaseEnd::after(length / 3),
            connection: client.connections(),
            reported_losses: client.transport().subscribers.lost_locks.reports(),
        }
    }
}

/// The task that renews one lock.
#[derive(Debug)]
pub(crate) struct Renewal {
    task: Option<JoinHandle<()>>,
    report: watch::Sender<Option<&'static str>>,
    pub(crate) loss: Loss,
}

impl Renewal {
    /// Takes the lease with which the lock was requested. Returns `None` if the lock is lost
    /// already.
    pub(crate) async fn start(held: &Arc<HeldLock>, lease: Lease) -> Result<Option<Self>, Error> {
        let (report, reason) = watch::channel(None);
        let loss = Loss { reason, valid_until: Arc::new(Mutex::new(lease.end)) };
        let mut renewal = Self { task: None, report, loss };
        Ok(renewal.spawn(held, lease.ttl, Some(lease)).await?.then_some(renewal))
    }

    /// Renews the lock now and from now on with another `ttl`. Returns false if it is lost.
    pub(crate) async fn restart(&mut self, held: &Arc<HeldLock>, ttl: Duration) -> Result<bool, Error> {
        if let Some(task) = self.task.take() {
            task.abort();
            // A renewal with the former time must not follow the new one.
            _ = task.await;
        }
        Ok(!self.loss.has_happened() && self.spawn(held, ttl, None).await?)
    }

    pub(crate) fn stop(&self) {
        self.task.iter().for_each(JoinHandle::abort);
    }

    async fn spawn(
        &mut self,
        held: &Arc<HeldLock>,
        ttl: Duration,
        granted: Option<Lease>,
    ) -> Result<bool, Error> {
        let transport = held.client.transport();
        let lost_locks = &transport.subscribers.lost_locks;
        let mut loss_watch = lost_locks.watch(held.name.clone(), held.token);
        // A report that came before the watch may have been about this lock.
        let is_sure =
            |lease: &Lease| !lease.renewal_due.has_passed() && lease.reported_losses == lost_locks.reports();
        let granted = granted.filter(is_sure);
        let lease = granted.unwrap_or_else(|| Lease::begin(&held.client, ttl));
        if granted.is_none() && renew(held, ttl).await?.is_some() {
            return Ok(false);
        }
        *self.loss.valid_until.lock() = lease.end;
        let (held, report) = (Arc::clone(held), self.report.clone());
        let valid_until = Arc::clone(&self.loss.valid_until);
        self.task = Some(transport.clean_up(async move {
            let reason = tokio::select! {
                () = loss_watch.lost() => "its lease expired, or LOCKFORCE released it",
                reason = keep_renewed(&held, lease, &valid_until) => reason,
                () = held.client.transport().shutting_down() => {
                    report.send_replace(Some("the client has shut down"));
                    _ = held.release().await;
                    return;
                }
            };
            report.send_replace(Some(reason));
            warn!(token = held.token, reason, "lost the lock \"{}\"", held.name.escape_ascii());
        }));
        Ok(true)
    }
}

/// Renews the lock again and again, until the lock is lost or its lease ends. Returns the reason.
/// After a reconnect, it renews at once, so that the new connection gets the report of a loss.
async fn keep_renewed(held: &HeldLock, mut lease: Lease, valid_until: &Mutex<LeaseEnd>) -> &'static str {
    const RAN_OUT: &str = "no node replied before its lease expired";
    let mut renew_at = lease.renewal_due.at;
    loop {
        let end = *valid_until.lock();
        tokio::select! {
            () = sleep_until(end.at) => return RAN_OUT,
            () = sleep_until(renew_at) => {}
            _ = held.client.transport().state.reconnected(lease.connection) => {}
        }
        if end.has_passed() {
            return RAN_OUT;
        }
        lease = Lease::begin(&held.client, lease.ttl);
        let renewed = tokio::select! {
            () = sleep_until(end.at) => return RAN_OUT,
            renewed = renew(held, lease.ttl) => renewed,
        };
        let mut until = valid_until.lock();
        match renewed {
            // `is_lost` may have returned true already.
            Ok(None) if until.has_passed() => return RAN_OUT,
            Ok(None) => (*until, renew_at) = (lease.end, lease.renewal_due.at),
            Ok(Some(reason)) => return reason,
            Err(_) => renew_at = now() + RETRY_PAUSE.min(lease.ttl / 3),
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
