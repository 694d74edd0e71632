//! The methods of `Client` for locks, such as `lock` and `renew`.

use std::future::pending;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::reply::Reply;

use crate::arguments::{flag, millis, option, option_bytes};
use crate::client::Client;
use crate::decode::{Fields, boolean, bytes, int, list, number, optional, text};
use crate::error::Error;
use crate::mistakes;
use crate::transport::{Request, RetryPolicy};

/// Options of [`Client::lock`].
#[derive(Debug, Clone)]
pub struct Lock {
    owner: Option<Bytes>,
    shared: bool,
    slots: Option<u32>,
    ttl: Option<Duration>,
    wait: Duration,
}

impl Lock {
    /// Requests a lock for a named owner. The lock survives a lost connection. A repeated request
    /// of the same owner returns the same token, so two tasks with the same owner name would both
    /// hold the lock. Give each critical section its own owner name.
    #[must_use]
    pub fn owned_by(owner: impl Into<Bytes>) -> Self {
        Self { owner: Some(owner.into()), shared: false, slots: None, ttl: None, wait: Duration::ZERO }
    }

    /// Requests a lock for the connection. The lock is released when the connection breaks, even if
    /// the holder is still working. The client reconnects automatically, so watch
    /// [`Client::connections`]. Prefer [`Lock::owned_by`].
    #[must_use]
    pub fn owned_by_connection() -> Self {
        Self { owner: None, shared: false, slots: None, ttl: None, wait: Duration::ZERO }
    }

    /// Requests a shared lock, which several owners can hold at the same time.
    #[must_use]
    pub fn shared(mut self) -> Self {
        self.shared = true;
        self
    }

    /// Requests one of `slots` slots: the lock is a semaphore, which this number of owners can hold
    /// at the same time.
    #[must_use]
    pub fn slots(mut self, slots: u32) -> Self {
        self.slots = Some(slots);
        self
    }

    /// Sets the lease: the time after which the lock is released, counted from the grant. To hold
    /// the lock for longer, renew the lease in time ([`HeldLock::renew`]). Default: 30 s.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Sets how long to wait for the lock. Default: no waiting.
    #[must_use]
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    pub(crate) fn request(&self, name: Bytes) -> Request {
        // LOCK is not sent in the client session, because it may wait for a long time. A session
        // allows only `CLIENT_WINDOW` requests after its oldest pending one, so later writes would
        // have to wait for the LOCK.
        let retry_policy = if self.owner.is_some() { RetryPolicy::Repeatable } else { RetryPolicy::Never };
        Request { wait: self.wait, ..Request::new("LOCK", self.args(name), retry_policy) }
    }

    /// Decodes the reply to `request`.
    pub(crate) fn held(&self, client: &Client, name: Bytes, reply: Reply) -> Result<Option<HeldLock>, Error> {
        let (client, owner) = (client.clone(), self.owner.clone());
        optional(reply, |token| Ok(HeldLock { client, name, owner, token: number(token)? }))
    }

    pub(crate) fn args(&self, name: Bytes) -> Vec<Bytes> {
        let mut args = vec![name];
        flag(&mut args, "SHARED", self.shared);
        option(&mut args, "SLOTS", self.slots.map(u64::from));
        option_bytes(&mut args, "OWNER", self.owner.clone());
        option(&mut args, "TTL", self.ttl.map(millis));
        option(&mut args, "WAIT", (!self.wait.is_zero()).then(|| millis(self.wait)));
        // With NOTIFY, the cluster sends a message if the lock is lost. `HeldLock::keep` waits for
        // it.
        flag(&mut args, "NOTIFY", true);
        args
    }
}

/// Returns the arguments with which RENEW and UNLOCK identify a held lock: name, owner and token.
pub(crate) fn token_args(name: Bytes, owner: Option<Bytes>, token: u64) -> Vec<Bytes> {
    let mut args = vec![name];
    option_bytes(&mut args, "OWNER", owner);
    option(&mut args, "TOKEN", Some(token));
    args
}

/// A lock that this client holds.
///
/// Dropping this value does not release the lock; the lock ends with its lease. Call
/// [`HeldLock::unlock`].
#[derive(Debug)]
#[must_use = "the lock remains held until its lease or its connection ends; call unlock()"]
pub struct HeldLock {
    client: Client,
    name: Bytes,
    owner: Option<Bytes>,
    token: u64,
}

impl HeldLock {
    /// Returns the fencing token. It is higher than all earlier tokens of this lock. Send it with
    /// each write to the resource that the lock protects; the resource must reject lower tokens.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns the name of the lock.
    #[must_use]
    pub fn name(&self) -> &Bytes {
        &self.name
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    fn args(&self) -> Vec<Bytes> {
        token_args(self.name.clone(), self.owner.clone(), self.token)
    }

    fn retry_policy(&self) -> RetryPolicy {
        if self.owner.is_some() { RetryPolicy::InSession } else { RetryPolicy::Never }
    }

    /// Extends the lease to `ttl` from now. Returns the remaining time, or `None` if the lock is
    /// lost.
    ///
    /// A lock that belongs to the connection normally has no lease. After this call it has one, and
    /// ends with the lease even if the connection is still open. Only the longest `ttl`, 30 days,
    /// means that the lock has no lease.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn renew(&self, ttl: Duration) -> Result<Option<Duration>, Error> {
        let mut args = self.args();
        option(&mut args, "TTL", Some(millis(ttl)));
        let reply = self.client.send("RENEW", args, self.retry_policy()).await?;
        optional(reply, |left| number(left).map(Duration::from_millis))
    }

    /// Releases the lock. Returns false if the lock was already lost.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn unlock(self) -> Result<bool, Error> {
        self.release().await
    }

    pub(crate) async fn release(&self) -> Result<bool, Error> {
        mistakes::note_release(&self.name, self.token);
        boolean(self.client.send("UNLOCK", self.args(), self.retry_policy()).await?)
    }
}

/// The holders and waiters of a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockInfo {
    /// The holders.
    pub holders: Vec<Holder>,
    /// The waiters, in the order of their requests.
    pub waiters: Vec<Waiter>,
}

/// A holder of a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holder {
    /// The name of the owner, or a description of the connection if the connection is the owner.
    pub owner: Bytes,
    /// True if the lock is held in shared mode, so that other shared holders are allowed.
    pub shared: bool,
    /// The fencing token.
    pub token: u64,
    /// The time until the lock is released, unless the holder renews it. `None`: the lock is held
    /// until its connection ends.
    pub ttl: Option<Duration>,
}

/// A waiter for a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Waiter {
    /// The name of the owner that waits, or a description of the connection if the connection
    /// waits.
    pub owner: Bytes,
    /// True if the waiter requests a shared lock.
    pub shared: bool,
    /// How long the waiter still waits.
    pub wait: Duration,
}

impl Client {
    /// LOCK: acquires a lock. Returns `None` if the lock was not granted within the waiting time.
    ///
    /// If the future is dropped, the wait ends. But a lock that was granted first stays held, as it
    /// may after a timeout: the client cannot know whether the owner still uses it. A new request
    /// of the same owner returns this lock. [`Client::lock_until`] ends a wait without this doubt.
    ///
    /// # Errors
    /// `DEADLOCK` if the request would complete a cycle of waiting owners; the text names the
    /// cycle. `Lost` if the lock was requested for the connection and the connection broke.
    pub async fn lock(&self, name: impl Into<Bytes>, options: Lock) -> Result<Option<HeldLock>, Error> {
        self.lock_until(name, options, pending::<()>()).await
    }

    /// Acquires a lock like [`Client::lock`], and ends the wait when `stop` completes. It then
    /// returns `None`, or the lock if that was granted first.
    ///
    /// # Errors
    /// As [`Client::lock`].
    pub async fn lock_until(
        &self,
        name: impl Into<Bytes>,
        options: Lock,
        stop: impl Future,
    ) -> Result<Option<HeldLock>, Error> {
        let name = name.into();
        let reply = self.send_until(options.request(name.clone()), stop).await?;
        let held = options.held(self, name, reply)?;
        // A semaphore admits several writers, so no update relies on it.
        if options.slots.is_none_or(|slots| slots == 1) {
            held.iter().for_each(|held| mistakes::note_grant(&held.name, held.token));
        }
        Ok(held)
    }

    /// UNLOCK: releases a lock by its owner and token, without a [`HeldLock`]. Returns false if the
    /// lock is not held with this token.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn unlock(
        &self,
        name: impl Into<Bytes>,
        owner: impl Into<Bytes>,
        token: u64,
    ) -> Result<bool, Error> {
        let held = HeldLock { client: self.clone(), name: name.into(), owner: Some(owner.into()), token };
        held.unlock().await
    }

    /// RENEW: extends a lease by owner and token, without a [`HeldLock`]; see [`HeldLock::renew`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn renew(
        &self,
        name: impl Into<Bytes>,
        owner: impl Into<Bytes>,
        token: u64,
        ttl: Duration,
    ) -> Result<Option<Duration>, Error> {
        let held = HeldLock { client: self.clone(), name: name.into(), owner: Some(owner.into()), token };
        held.renew(ttl).await
    }

    /// KEEPALIVE: extends the leases of all locks that these owners hold to at least `ttl` from
    /// now. Returns the number of these locks.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn keep_alive(
        &self,
        ttl: Duration,
        owners: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<u64, Error> {
        let mut args = vec![millis(ttl).to_string().into()];
        args.extend(owners.into_iter().map(Into::into));
        number(self.send("KEEPALIVE", args, RetryPolicy::Repeatable).await?)
    }

    /// LOCKFORCE: takes a lock away from all its holders, whose fencing tokens become stale. The
    /// next waiter gets the lock. Returns the number of holders that lost it.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn force_unlock(&self, name: impl Into<Bytes>) -> Result<u64, Error> {
        number(self.send("LOCKFORCE", vec![name.into()], RetryPolicy::InSession).await?)
    }

    /// FENCE: returns whether a lock is still held with this token.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn is_held(&self, name: impl Into<Bytes>, token: u64) -> Result<bool, Error> {
        boolean(self.send("FENCE", vec![name.into(), token.to_string().into()], RetryPolicy::Read).await?)
    }

    /// LOCKINFO: returns the holders and waiters of a lock.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn lock_info(&self, name: impl Into<Bytes>) -> Result<LockInfo, Error> {
        let mut fields = Fields::of(self.send("LOCKINFO", vec![name.into()], RetryPolicy::Read).await?)?;
        Ok(LockInfo {
            holders: list(fields.take("holders"), holder)?,
            waiters: list(fields.take("waiters"), waiter)?,
        })
    }
}

pub(crate) fn holder(reply: Reply) -> Result<Holder, Error> {
    let mut fields = Fields::of(reply)?;
    Ok(Holder {
        owner: bytes(fields.take("owner"))?,
        shared: text(fields.take("mode"))? == "shared",
        token: number(fields.take("token"))?,
        ttl: u64::try_from(int(fields.take("ttl"))?).ok().map(Duration::from_millis),
    })
}

fn waiter(reply: Reply) -> Result<Waiter, Error> {
    let mut fields = Fields::of(reply)?;
    Ok(Waiter {
        owner: bytes(fields.take("owner"))?,
        shared: text(fields.take("mode"))? == "shared",
        wait: Duration::from_millis(number(fields.take("wait"))?),
    })
}
