//! The options of a lock, and the methods of `Client` that need no guard. `locking` acquires locks.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::limits::LOCK_WITHIN_MAX;
use quorate_protocol::reply::Reply;

use crate::arguments::{flag, millis, option, option_bytes};
use crate::client::Client;
use crate::decode::{Fields, boolean, bytes, int, list, number, text};
use crate::error::Error;
use crate::held_lock::HeldLock;
use crate::mistakes::Grant;
use crate::transport::{Request, RetryPolicy};

pub(crate) fn random_digits() -> String {
    // The keys of a `RandomState` come from the operating system, but a fork copies them.
    let random = || RandomState::new().hash_one(std::process::id());
    format!("{:016x}{:016x}", random(), random())
}

/// Options of [`Client::lock`]. Default: an exclusive lock with a random owner and a lease of 30 s,
/// and no waiting.
#[derive(Debug, Clone)]
pub struct Lock {
    /// `None` until `with_owner`, so that each use of these options gets its own.
    pub(crate) owner: Option<Bytes>,
    shared: bool,
    pub(crate) slots: Option<u32>,
    pub(crate) ttl: Duration,
    pub(crate) wait: Duration,
    /// The locks that stay held while this request waits, the outermost first.
    pub(crate) outer: Vec<Grant>,
}

impl Default for Lock {
    fn default() -> Self {
        let ttl = Duration::from_secs(30);
        Self { owner: None, shared: false, slots: None, ttl, wait: Duration::ZERO, outer: Vec::new() }
    }
}

impl Lock {
    /// Requests a lock for a named owner. The calls of one client that name the same owner take
    /// turns. But different clients with the same owner share the lock and its token, so prefer
    /// [`Lock::default`].
    #[must_use]
    pub fn owned_by(owner: impl Into<Bytes>) -> Self {
        Self { owner: Some(owner.into()), ..Self::default() }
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

    /// Sets the lease, which the client renews. If this process dies, other owners get the lock
    /// after at most this time. Default: 30 s.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Sets how long to wait for the lock, at most 30 days. Default: no waiting.
    #[must_use]
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    pub(crate) fn with_owner(mut self) -> Self {
        self.owner.get_or_insert_with(|| random_digits().into());
        self
    }

    /// Replaces the outer locks by the innermost of these.
    pub(crate) fn within(mut self, outer: impl IntoIterator<Item = Grant>) -> Self {
        self.outer = outer.into_iter().collect();
        self.outer.drain(..self.outer.len().saturating_sub(LOCK_WITHIN_MAX));
        self
    }

    pub(crate) fn request(&self, name: Bytes) -> Request {
        let mut args = vec![name];
        flag(&mut args, "SHARED", self.shared);
        option(&mut args, "SLOTS", self.slots.map(u64::from));
        option_bytes(&mut args, "OWNER", self.owner.clone());
        option(&mut args, "TTL", Some(millis(self.ttl)));
        if !self.wait.is_zero() {
            option(&mut args, "WAIT", Some(millis(self.wait)));
            for (lock, token) in &self.outer {
                args.extend(["WITHIN".into(), lock.clone(), token.to_string().into()]);
            }
        }
        // With NOTIFY, the cluster sends a message if the lock is lost.
        flag(&mut args, "NOTIFY", true);
        // LOCK is not sent in the client session, because it may wait for a long time. A session
        // allows only `CLIENT_WINDOW` requests after its oldest pending one, so later writes would
        // have to wait for the LOCK.
        Request { wait: self.wait, ..Request::new("LOCK", args, RetryPolicy::Repeatable) }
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
    /// UNLOCK: releases a lock by its owner and token, without a guard. Returns false if the lock
    /// is not held with this token.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn unlock(
        &self,
        name: impl Into<Bytes>,
        owner: impl Into<Bytes>,
        token: u64,
    ) -> Result<bool, Error> {
        HeldLock { client: self.clone(), name: name.into(), owner: owner.into(), token }.release().await
    }

    /// RENEW: extends a lease to `ttl` from now, for a lock that has no guard, such as one from
    /// [`Client::call`]. Returns the remaining time, or `None` if the lock is lost.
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
        HeldLock { client: self.clone(), name: name.into(), owner: owner.into(), token }.renew(ttl).await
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
