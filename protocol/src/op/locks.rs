//! The parsed form of the commands on locks.

use bytes::Bytes;

use super::keys::Fence;
use crate::wire::{Malformed, Wire};
use crate::{wire_enum, wire_struct};

wire_enum! {
    /// How many owners can hold a lock at the same time.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum LockMode {
        /// Only one owner can hold the lock.
        Exclusive = 1,
        /// Any number of owners can hold the lock together.
        Shared = 2,
        /// At most this number of owners can hold the lock together: it is a semaphore.
        Slots(count: u32) = 3,
    }
}

/// `LOCK name [SHARED | SLOTS n] [OWNER id] [TTL ms] [WAIT ms] [NOTIFY]`: acquires a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lock {
    /// The lock's name.
    pub name: Bytes,
    /// How many owners can hold the lock.
    pub mode: LockMode,
    /// The named owner. `None`: the connection is the owner.
    pub owner: Option<Bytes>,
    /// The lease in milliseconds from the grant; above 0.
    ///
    /// The default is `LOCK_TTL` for a named owner. If the connection is the owner, the default
    /// is `DURATION_MAX`, which means that the lease never ends: the lock is released when the
    /// connection ends.
    pub ttl: u64,
    /// The longest time that the client waits for the lock, in milliseconds. 0: the command
    /// returns at once if the lock is not free.
    pub wait: u64,
    /// `NOTIFY`: whether the client gets a message if it loses the lock.
    pub notify: bool,
    /// `STANDBY`: the wait is expected to be long, so no warning counts it.
    pub standby: bool,
    /// `WITHIN lock token`: locks that their holders will not release while this request waits.
    pub within: Vec<Fence>,
}

impl Wire for Lock {
    fn put(&self, out: &mut Vec<u8>) {
        self.name.put(out);
        self.mode.put(out);
        self.owner.put(out);
        self.ttl.put(out);
        self.wait.put(out);
        [self.notify, self.standby, !self.within.is_empty()].put(out);
        if !self.within.is_empty() {
            self.within.put(out);
        }
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let (name, mode, owner) = (Wire::take(input)?, Wire::take(input)?, Wire::take(input)?);
        let (ttl, wait) = (Wire::take(input)?, Wire::take(input)?);
        let [notify, standby, is_nested] = <[bool; 3]>::take(input)?;
        let within = if is_nested { Wire::take(input)? } else { Vec::new() };
        Ok(Self { name, mode, owner, ttl, wait, notify, standby, within })
    }
}

wire_struct! {
    /// `LOCK name DOWNGRADE TOKEN n`: an exclusive holder of the lock becomes a shared one.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Downgrade {
        /// The lock's name.
        pub name: Bytes,
        /// The fencing token of the exclusive holder.
        pub token: u64,
    }
}

wire_struct! {
    /// `UNLOCK name [OWNER id] [TOKEN n]`: releases a lock.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Unlock {
        /// The lock's name.
        pub name: Bytes,
        /// The named owner. `None`: the connection is the owner.
        pub owner: Option<Bytes>,
        /// The fencing token of the lock. With the token, any connection may release the lock; if
        /// `owner` is set, this owner must hold it. `None`: only the owner may release the lock.
        pub token: Option<u64>,
    }
}

wire_struct! {
    /// `RENEW name [OWNER id] [TOKEN n] [TTL ms]`: extends the lease of a lock.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Renew {
        /// The lock's name.
        pub name: Bytes,
        /// The named owner. `None`: the connection is the owner.
        pub owner: Option<Bytes>,
        /// The fencing token of the lock. With the token, any connection may renew the lock; if
        /// `owner` is set, this owner must hold it. `None`: only the owner may renew the lock.
        pub token: Option<u64>,
        /// The new lease in milliseconds from now. 0: the lock's own lease.
        pub ttl: u64,
    }
}

wire_struct! {
    /// `KEEPALIVE ms owner …`: extends the leases of all locks that these owners hold.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct KeepAlive {
        /// The new lease in milliseconds from now. A lock whose lease ends later keeps that lease.
        pub ttl: u64,
        /// The named owners; 1 to `MANY_MAX`.
        pub owners: Vec<Bytes>,
    }
}

wire_struct! {
    /// `LOCKS [MATCH pattern] [COUNT n]`: lists the locks that are held.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ListLocks {
        /// The pattern for the names of locks, as in KEYS. `None`: all names.
        pub pattern: Option<Bytes>,
        /// The maximum number of holders that a shard returns.
        pub count: u32,
    }
}
