//! The rows of the tables of locks: holders and waiting requests.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::id::ConnId;
use quorate_protocol::limits::{DURATION_MAX, LOCK_TTL};
use quorate_protocol::op::LockMode;
use quorate_protocol::wire::{Malformed, Wire};
use quorate_protocol::{wire_enum, wire_struct};

use super::name::Name;
use crate::state::outcome::Requester;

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

    /// The duration of the lease after a RENEW without TTL. If a connection owns the lock, then the
    /// lease needs no deadline (`DURATION_MAX`), because the lock is released when the connection
    /// closes.
    pub(super) fn default_ttl(&self) -> u64 {
        if matches!(self, Self::Conn(_)) { DURATION_MAX } else { LOCK_TTL }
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
    /// The mode, and the connection to notify. Holders with equal terms share one copy, which saves
    /// memory.
    pub terms: Arc<Terms>,
}

const _: () = assert!(size_of::<Hold>() == 32, "a held lock takes little memory");

/// The mode in which an owner holds a lock, and the connection that is notified if the lock is
/// lost.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Terms {
    /// Exclusive, shared, or a semaphore with a number of slots.
    pub mode: LockMode,
    /// The connection that gets a message if the holder loses the lock; `None` without the option
    /// NOTIFY.
    pub notify: Option<ConnId>,
}

impl Hold {
    pub(super) fn new(owner: Owner, deadline: u64, mode: LockMode, notify: Option<ConnId>) -> Self {
        Self { owner, deadline, terms: Arc::new(Terms { mode, notify }) }
    }
}

impl Wire for Hold {
    fn put(&self, out: &mut Vec<u8>) {
        self.owner.put(out);
        self.terms.mode.put(out);
        self.deadline.put(out);
        self.terms.notify.put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let (owner, mode, deadline) = (Owner::take(input)?, LockMode::take(input)?, u64::take(input)?);
        Ok(Self::new(owner, deadline, mode, Wire::take(input)?))
    }
}

wire_struct! {
    /// A LOCK request that waits for the lock.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Wait {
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
    }
}

pub(super) fn owner_of(named: Option<&Bytes>, requester: &Requester) -> Owner {
    named.map_or_else(|| Owner::of_conn(requester.conn), |name| Owner::Named(name.into()))
}
