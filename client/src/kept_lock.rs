//! The guard of a lock.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::reply::Code;
use tokio::sync::OwnedMutexGuard;

use crate::error::Error;
use crate::held_lock::HeldLock;
use crate::lease_renewal::{Lease, Renewal};
use crate::lock_loss::Loss;
use crate::locks::Lock;
use crate::membership::Membership;
use crate::mistakes::Grant;

/// The guard of a lock, from [`Client::lock`](crate::Client::lock). The client renews the lock in
/// the background until it is released or lost.
///
/// The lock is released when this value is dropped. [`KeptLock::unlock`] also waits until the lock
/// is released, and says whether it was still held.
#[derive(Debug)]
#[must_use = "the lock is released when this value is dropped"]
pub struct KeptLock {
    held: Arc<HeldLock>,
    releases_on_drop: bool,
    renewal: Renewal,
    /// The locks through which this one was requested, the outermost first.
    pub(crate) outer: Vec<Grant>,
    /// Only with a named owner. See `OwnerTurns`.
    pub(crate) turn_of_caller: Option<OwnedMutexGuard<()>>,
    pub(crate) turn_at_cluster: Option<OwnedMutexGuard<()>>,
    /// Only for the lock that `Client::join` returns.
    pub(crate) membership: Option<Arc<Membership>>,
}

impl KeptLock {
    /// Returns `None` if the lock is lost already.
    pub(crate) async fn start(held: HeldLock, lease: Lease) -> Result<Option<Self>, Error> {
        let held = Arc::new(held);
        Ok(Renewal::start(&held, lease).await?.map(|renewal| Self {
            held,
            releases_on_drop: true,
            renewal,
            outer: Vec::new(),
            turn_of_caller: None,
            turn_at_cluster: None,
            membership: None,
        }))
    }

    /// Returns the name of the lock.
    #[must_use]
    pub fn name(&self) -> &Bytes {
        &self.held.name
    }

    /// Returns the fencing token. It is higher than all earlier tokens of this lock. Send it with
    /// each write to the resource that the lock protects; the resource must reject lower tokens.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.held.token
    }

    /// Returns true if the lock is lost. Another owner may hold it then.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.renewal.loss.has_happened()
    }

    /// Waits until the lock is lost, and returns the reason. The owner must then stop its work.
    ///
    /// Usually the cluster reports the loss at once. There is no report if the connection breaks,
    /// or if another client releases the lock with UNLOCK. In these cases, this client learns of
    /// the loss when it next renews the lock.
    pub async fn lost(&self) -> &'static str {
        self.loss().wait().await
    }

    /// Acquires a further lock like [`Client::lock`](crate::Client::lock), and tells the cluster
    /// that this lock, and those through which it was acquired, stay held during the wait. So two
    /// tasks that nest locks in opposite orders do not wait for each other: one gets an error.
    ///
    /// The new lock has its own owner, so parallel tasks under one guard still exclude each other.
    /// With several shards, the cluster finds a deadlock only among locks with the same `{tag}`.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use quorate_client::{Client, Error, Lock};
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let options = Lock::default().wait(Duration::from_secs(10));
    /// let Some(from) = client.lock("{bank}ada", options.clone()).await? else { return Ok(()) };
    /// let Some(to) = from.lock("{bank}bob", options).await? else { return Ok(()) };
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `DEADLOCK` if the wait would complete a cycle. Drop the guards, and start again.
    pub async fn lock(&self, name: impl Into<Bytes>, options: Lock) -> Result<Option<Self>, Error> {
        let outer = self.outer.iter().cloned().chain([(self.name().clone(), self.token())]);
        self.held.client.lock(name, options.within(outer)).await
    }

    /// Changes the lease to `ttl`, now and for all later renewals. Returns `None` if the lock is
    /// lost.
    ///
    /// # Errors
    /// See [`Error`]. The lock is then released.
    pub async fn keep(mut self, ttl: Duration) -> Result<Option<Self>, Error> {
        Ok(self.renewal.restart(&self.held, ttl).await?.then_some(self))
    }

    /// Releases the lock. Returns false if the lock was already lost.
    ///
    /// # Errors
    /// See [`Error`]. The client then goes on trying in the background.
    pub async fn unlock(mut self) -> Result<bool, Error> {
        if let Some(membership) = &self.membership {
            membership.leave().await;
        }
        self.renewal.stop();
        let was_held = self.held.release().await?;
        // Not earlier, because this future may be dropped before it has sent anything.
        self.releases_on_drop = false;
        Ok(was_held)
    }

    /// Renews the lease now, for the command line, which must know when it ends. Returns false if
    /// the lock is lost.
    #[doc(hidden)]
    pub async fn renew_once(&self, ttl: Duration) -> Result<bool, Error> {
        match self.held.renew(ttl).await {
            Err(error) if error.code() == Some(Code::NotOwner) => Ok(false),
            renewed => renewed.map(|left| left.is_some()),
        }
    }

    pub(crate) fn held(&self) -> &Arc<HeldLock> {
        &self.held
    }

    pub(crate) fn loss(&self) -> Loss {
        self.renewal.loss.clone()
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
            Arc::clone(&self.held).release_in_background(self.turn_at_cluster.take());
        }
        // Last, so that a shutdown always finds one of the two tasks to wait for.
        self.renewal.stop();
    }
}
