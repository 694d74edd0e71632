//! Messages of the cache protocol between the leader of a shard and the nodes that cache its keys.
//!
//! The protocol works even if messages are lost, duplicated or reordered. `engine/src/cache/mod.rs`
//! describes it.
//!
//! A node may cache keys of a shard only while it has a lease from the leader. Invariant: every
//! message names the lease that it belongs to. So the receiver recognizes and ignores a message
//! that belongs to an old lease.

use core::num::NonZeroU64;

use bytes::Bytes;

use crate::id::{Boot, ShardId, Term};
use crate::{wire_enum, wire_struct};

wire_struct! {
    /// Identifies a cache lease. While a node has such a lease, it may cache keys of the shard.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub struct LeaseName {
        /// The shard that holds the keys.
        pub shard: ShardId,
        /// The Raft term of the leader that granted the lease.
        pub term: Term,
        /// The number of the lease. The leader counts its leases from 1 in each term. 0 means that
        /// the node has no lease yet.
        pub epoch: u64,
    }
}

/// What a read says about the cache lease of its node, if the node wants to cache the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseClaim {
    /// The node has the lease with this epoch, which is never 0.
    Held {
        /// See `LeaseName::epoch`.
        epoch: u64,
    },
    /// The node has no lease, and requests one.
    Requested {
        /// The time by the clock of the node. The lease begins then, not when the response arrives,
        /// so it never ends later on the node than at the leader.
        sent_us: u64,
    },
}

/// What a forwarded request says about the cache of its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CacheClaim {
    /// Nothing.
    None,
    /// A read of one key: the node wants to cache the value.
    Lease(LeaseClaim),
    /// A write of one key: the node has dropped the key, which it had cached under the grant with
    /// this number.
    ReleasedGrant(NonZeroU64),
}

impl CacheClaim {
    /// The bit of an encoded `Lease` that marks a request for a lease.
    const REQUESTED: u64 = 1 << 63;

    pub(crate) fn encode(self) -> u64 {
        match self {
            Self::None => 0,
            Self::Lease(LeaseClaim::Held { epoch }) => epoch,
            Self::Lease(LeaseClaim::Requested { sent_us }) => Self::REQUESTED | sent_us,
            Self::ReleasedGrant(number) => number.get(),
        }
    }

    /// The encoding has no tag: reads claim leases, and logged requests release grants.
    pub(crate) fn decode(encoded: u64, is_logged: bool) -> Self {
        match NonZeroU64::new(encoded) {
            None => Self::None,
            Some(number) if is_logged => Self::ReleasedGrant(number),
            Some(_) if encoded & Self::REQUESTED == 0 => Self::Lease(LeaseClaim::Held { epoch: encoded }),
            Some(_) => Self::Lease(LeaseClaim::Requested { sent_us: encoded & !Self::REQUESTED }),
        }
    }
}

wire_struct! {
    /// A node requests a new cache lease, or the renewal of its present one.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct LeaseRequest {
        /// The lease to renew. If its `epoch` is 0, the node requests a new lease.
        pub lease: LeaseName,
        /// The number of the node's start. A lease that the node got before a restart is no longer
        /// valid, because the restart has emptied the node's cache.
        pub boot: Boot,
        /// The node's clock when it sent the request, in microseconds. The leader repeats this time
        /// in its response, because the lease begins at this time.
        pub sent: u64,
        /// True if the leader must report every write to a key of the shard, even if the node does
        /// not cache the key. CLIENT TRACKING with BCAST needs this.
        pub watch: bool,
    }
}

wire_struct! {
    /// The leader grants or renews the cache lease of a node.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct LeaseGranted {
        /// The granted or renewed lease.
        pub lease: LeaseName,
        /// The number of the node's start, copied from the request. If the node has restarted since
        /// then, it ignores this message.
        pub boot: Boot,
        /// The time at which the node sent the request, by the node's own clock. The lease begins
        /// at this time.
        pub sent: u64,
        /// The length of the lease in microseconds.
        pub length: u64,
        /// True if the leader sends the node a report of every key that is written, from this
        /// message until the lease ends.
        pub watch: bool,
    }
}

wire_struct! {
    /// The leader instructs a node to remove keys from its cache, because they are about to be
    /// written.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Invalidation {
        /// The lease under which the node cached the keys.
        pub lease: LeaseName,
        /// The number of this invalidation. In each term, the leader numbers its invalidations and
        /// its permissions to cache a key (`Grant`) in one sequence. If a `Grant` for one of these
        /// keys arrives later and has a lower number, the node must ignore it, because it is older
        /// than the invalidation.
        pub number: u64,
        /// The keys to remove.
        pub keys: Vec<Bytes>,
    }
}

wire_struct! {
    /// A node confirms that it has removed the keys of an `Invalidation` from its cache. The leader
    /// waits for this before it writes the keys.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Purged {
        /// The lease that the invalidation belongs to.
        pub lease: LeaseName,
        /// The number of the confirmed invalidation.
        pub number: u64,
    }
}

wire_struct! {
    /// A node has removed keys from its cache to free memory. So before a write of these keys, the
    /// leader does not have to wait for this node.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Evicted {
        /// The lease under which the node cached the keys.
        pub lease: LeaseName,
        /// The removed keys, each with the number of the permission (`Grant::number`) under which
        /// it was cached.
        pub keys: Vec<(Bytes, u64)>,
    }
}

wire_struct! {
    /// The leader reports keys that were written. It sends this to each node that has requested
    /// such reports with `LeaseRequest::watch`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Changed {
        /// The cache lease of the node that gets the report.
        pub lease: LeaseName,
        /// The number of this report, with which the node confirms it (`Noted`). It rises with
        /// every report under the same lease.
        pub number: u64,
        /// The written keys. An empty list means that all keys of the shard were written.
        ///
        /// Each key comes with the number of the connection that wrote it. The number is 0 if the
        /// connection belongs to another node, or to an earlier start of the receiving node. The
        /// node needs this number for NOLOOP: a client with this option gets no reports about its
        /// own writes.
        pub keys: Vec<(Bytes, u64)>,
    }
}

wire_struct! {
    /// A node confirms that it has received a `Changed` report.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Noted {
        /// The lease that the report belongs to.
        pub lease: LeaseName,
        /// The number of the confirmed report.
        pub number: u64,
    }
}

wire_enum! {
    /// A message of the cache protocol.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum CacheMessage {
        /// Node to leader: requests a new cache lease, or the renewal of its present one.
        LeaseRequest(request: LeaseRequest) = 1,
        /// Leader to node: grants or renews the cache lease.
        Lease(granted: LeaseGranted) = 2,
        /// Leader to node: remove these keys from the cache, because they are about to be written.
        Invalid(invalidation: Invalidation) = 3,
        /// Node to leader: the keys of an `Invalid` message are removed from the cache.
        Purged(purged: Purged) = 4,
        /// Leader to node: remove all keys of the shard from the cache and give up the lease. The
        /// leader sends this before it transfers its leadership.
        Recall(lease: LeaseName) = 5,
        /// Node to leader: the reply to `Recall` and `Flush`. The node has given up its cache lease
        /// and no longer caches any key of the shard.
        Returned(lease: LeaseName) = 6,
        /// Node to leader: keys were removed from the cache to free memory.
        Evicted(evicted: Evicted) = 7,
        /// Leader to node: remove all keys of the shard from the cache and give up the lease,
        /// because a command such as FLUSHALL is about to write every key of the shard.
        Flush(lease: LeaseName) = 20,
        /// Leader to node: a report of written keys.
        Changed(changed: Changed) = 21,
        /// Node to leader: a `Changed` report has arrived.
        Noted(noted: Noted) = 22,
    }
}

wire_struct! {
    /// Permission for a node to cache one key. It comes with the response to a read or write of
    /// that key.
    ///
    /// The message does not repeat the value: the node caches the value that it has just read or
    /// written.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Grant {
        /// The cache lease of the node. The permission ends when this lease ends.
        pub lease: LeaseName,
        /// The number of this permission. The leader numbers permissions and invalidations in one
        /// sequence. So the node can tell which of two messages about a key is newer.
        pub number: u64,
        /// The version of the key; 0 if the key does not exist.
        pub version: u64,
        /// The time for which the node may cache the key, in microseconds. It begins when the node
        /// sends the read or write. `None`: the node may cache the key until the lease ends.
        pub left: Option<u64>,
        /// True if no other node caches the key.
        pub exclusive: bool,
    }
}

impl CacheMessage {
    /// The shard that the message is about.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        match self {
            Self::LeaseRequest(request) => request.lease.shard,
            Self::Lease(granted) => granted.lease.shard,
            Self::Invalid(invalidation) => invalidation.lease.shard,
            Self::Purged(purged) => purged.lease.shard,
            Self::Recall(lease) | Self::Returned(lease) | Self::Flush(lease) => lease.shard,
            Self::Changed(changed) => changed.lease.shard,
            Self::Noted(noted) => noted.lease.shard,
            Self::Evicted(evicted) => evicted.lease.shard,
        }
    }

    /// Returns true if the message goes from a caching node to the leader, the home of the keys.
    /// All other messages go from the leader to a caching node.
    #[must_use]
    pub fn is_for_leader(&self) -> bool {
        match self {
            Self::LeaseRequest(_)
            | Self::Purged(_)
            | Self::Returned(_)
            | Self::Evicted(_)
            | Self::Noted(_) => true,
            Self::Lease(_) | Self::Invalid(_) | Self::Recall(_) | Self::Flush(_) | Self::Changed(_) => false,
        }
    }

    /// The approximate memory that the message holds, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        64 + match self {
            Self::Invalid(invalidation) => invalidation.keys.iter().map(|key| 32 + key.len()).sum(),
            Self::Evicted(evicted) => evicted.keys.iter().map(|(key, _)| 48 + key.len()).sum(),
            Self::Changed(changed) => changed.keys.iter().map(|(key, _)| 40 + key.len()).sum(),
            _ => 0,
        }
    }
}
