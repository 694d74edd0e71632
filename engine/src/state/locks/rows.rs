//! The rows of the tables of locks: holders and waiting requests.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use core::num::NonZeroU64;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::id::ConnId;
use quorate_protocol::limits::{DURATION_MAX, LOCK_TTL};
use quorate_protocol::op::LockMode;
use quorate_protocol::wire::{Malformed, Wire};
use quorate_protocol::wire_enum;

use super::name::Name;
use crate::state::outcome::{Ctx, Requester};

/// The key of a row: (lock name, fencing token) for a holder, and (lock name, queue position) for a
/// waiting request.
pub(super) type Key = (Name, u64);

wire_enum! {
    /// An owner of locks.
    #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Owner {
        /// The name that the client has given in the option OWNER.
        Named(name: Name) = 1,
        /// The connection that sent the request, if the request names no owner.
        Conn(conn: Box<ConnId>) = 2,
    }
}

/// The deadline of a lease that never expires.
pub(super) const NO_DEADLINE: u64 = u64::MAX;

impl Owner {
    pub(super) fn of_conn(conn: ConnId) -> Self {
        Self::Conn(Box::new(conn))
    }

    /// The duration of the lease after a LOCK without TTL. If a connection owns the lock, then the
    /// lease needs no deadline (`DURATION_MAX`), because the lock is released when the connection
    /// closes.
    pub(super) fn default_ttl(&self) -> u64 {
        if matches!(self, Self::Conn(_)) { DURATION_MAX } else { LOCK_TTL }
    }

    /// The value of `Terms::ttl` for a lease of this duration.
    pub(super) fn stored_ttl(&self, ctx: &Ctx, ttl: u64) -> Option<NonZeroU64> {
        NonZeroU64::new(ttl)
            .filter(|_| ttl != self.default_ttl() && ctx.level.has(LevelChange::OwnLeasesRenewed))
    }

    /// Computes the shard time at which a lease ends if it begins at `time`. If the owner is a
    /// connection and the request has no TTL (`ttl` is `DURATION_MAX`), then the lease has no
    /// deadline: it ends with the connection.
    pub(super) fn lease_end(&self, time: u64, ttl: u64) -> u64 {
        let endless = matches!(self, Self::Conn(_)) && ttl == DURATION_MAX;
        if endless { NO_DEADLINE } else { time.saturating_add(ttl) }
    }
}

impl core::fmt::Display for Owner {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Named(name) => write!(f, "{}", name.escape_ascii()),
            Self::Conn(conn) => write!(f, "conn:{}.{}.{}", conn.node.0, conn.boot().0, conn.number()),
        }
    }
}

/// A lock that an owner holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Hold {
    pub owner: Owner,
    /// The shard time at which the lease ends.
    pub deadline: u64,
    /// Holders with equal terms share one copy, which saves memory.
    pub terms: Arc<Terms>,
}

const _: () = assert!(size_of::<Hold>() == 32, "a held lock takes little memory");

/// The mode in which an owner holds a lock, and the connections that have to do with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Terms {
    /// Exclusive, shared, or a semaphore with a number of slots.
    pub mode: LockMode,
    /// The connection that gets a message if the holder loses the lock; `None` without the option
    /// NOTIFY.
    pub notify: Option<ConnId>,
    /// The connection whose request got the lock. `None` if it is the owner, and before
    /// `LevelChange::Ages`.
    pub requester: Option<ConnId>,
    /// The number of the LOCK WAIT that got the lock, as long as the owner can know of the lock
    /// only from its reply. `None` if the owner held the lock before, or has asked for it again.
    pub request: Option<NonZeroU64>,
    /// The duration of the lease in milliseconds. `None` if it is the owner's default, and before
    /// `LevelChange::OwnLeasesRenewed`.
    pub ttl: Option<NonZeroU64>,
}

impl Hold {
    /// The row for a grant to a request of the connection `conn`. `request` is its number, if it
    /// can be withdrawn.
    pub(super) fn new(
        ctx: &Ctx,
        owner: Owner,
        conn: ConnId,
        ttl: u64,
        mode: LockMode,
        notify: bool,
        request: Option<u64>,
    ) -> Self {
        let is_recorded = matches!(owner, Owner::Named(_)) && ctx.level.has(LevelChange::Ages);
        let request =
            request.filter(|_| ctx.level.has(LevelChange::FailedWaitsWithdrawn)).and_then(NonZeroU64::new);
        let (notify, requester) = (notify.then_some(conn), is_recorded.then_some(conn));
        let terms = Terms { mode, notify, requester, request, ttl: owner.stored_ttl(ctx, ttl) };
        Self { deadline: owner.lease_end(ctx.time, ttl), owner, terms: Arc::new(terms) }
    }

    /// The lock's own lease, in milliseconds.
    pub(super) fn ttl(&self) -> u64 {
        self.terms.ttl.map_or_else(|| self.owner.default_ttl(), NonZeroU64::get)
    }

    /// The connection whose request got the lock, if it is known.
    pub(super) fn requester(&self) -> Option<ConnId> {
        if let Owner::Conn(conn) = &self.owner { Some(**conn) } else { self.terms.requester }
    }
}

impl Wire for Hold {
    fn put(&self, out: &mut Vec<u8>) {
        let Terms { mode, notify, requester, request, ttl } = &*self.terms;
        self.owner.put(out);
        mode.put(out);
        self.deadline.put(out);
        [notify.is_some(), requester.is_some(), request.is_some(), ttl.is_some()].put(out);
        for conn in notify.iter().chain(requester) {
            conn.put(out);
        }
        for number in request.iter().chain(ttl) {
            number.get().put(out);
        }
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let (owner, mode, deadline) = (Owner::take(input)?, LockMode::take(input)?, u64::take(input)?);
        let [has_notify, has_requester, has_request, has_ttl] = <[bool; 4]>::take(input)?;
        let (notify, requester) = (take_if(has_notify, input)?, take_if(has_requester, input)?);
        let request = take_if(has_request, input)?.and_then(NonZeroU64::new);
        let ttl = take_if(has_ttl, input)?.and_then(NonZeroU64::new);
        Ok(Self { owner, deadline, terms: Arc::new(Terms { mode, notify, requester, request, ttl }) })
    }
}

/// A LOCK request that waits for the lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LockWait {
    pub owner: Owner,
    pub requester: Requester,
    /// Exclusive, shared, or a semaphore with a number of slots.
    pub mode: LockMode,
    /// The duration of the lease after the grant, in milliseconds.
    pub ttl: u64,
    /// The shard time at which the request stops waiting and gets the reply nil.
    pub deadline: u64,
    /// True if the owner wants a message when it loses the lock (NOTIFY).
    pub notify: bool,
    /// True if the wait is expected to be long (STANDBY).
    pub standby: bool,
    /// The shard time at which the owner began to wait. `None` before `LevelChange::Ages`.
    pub since: Option<u64>,
    /// The holders that will not release their locks while the request waits (WITHIN). Each has
    /// held its lock when the request began to wait.
    pub within: Vec<Key>,
}

impl Wire for LockWait {
    fn put(&self, out: &mut Vec<u8>) {
        self.owner.put(out);
        self.requester.put(out);
        self.mode.put(out);
        (self.ttl, self.deadline).put(out);
        [self.notify, self.since.is_some(), self.standby, !self.within.is_empty()].put(out);
        if let Some(since) = &self.since {
            since.put(out);
        }
        if !self.within.is_empty() {
            self.within.put(out);
        }
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let (owner, requester, mode) = (Owner::take(input)?, Requester::take(input)?, LockMode::take(input)?);
        let ((ttl, deadline), [notify, has_since, standby, is_nested]) =
            (<(u64, u64)>::take(input)?, <[bool; 4]>::take(input)?);
        let (since, within) = (take_if(has_since, input)?, take_if(is_nested, input)?.unwrap_or_default());
        Ok(Self { owner, requester, mode, ttl, deadline, notify, standby, since, within })
    }
}

fn take_if<T: Wire>(is_present: bool, input: &mut Bytes) -> Result<Option<T>, Malformed> {
    is_present.then(|| T::take(input)).transpose()
}

pub(super) fn owner_of(named: Option<&Bytes>, requester: &Requester) -> Owner {
    named.map_or_else(|| Owner::of_conn(requester.conn), |name| Owner::Named(name.into()))
}
