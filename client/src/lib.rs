//! Asynchronous, typed client of Quorate: replicated locks, durable queues, keys.
//!
//! ```no_run
//! use std::time::Duration;
//! use quorate_client::{Client, Lock, Publish, Set, Subscribe};
//!
//! # async fn example() -> Result<(), quorate_client::Error> {
//! let client = Client::connect(["127.0.0.1:7411", "127.0.0.1:7421", "127.0.0.1:7431"]).await?;
//!
//! // A lock with a named owner: it survives a lost connection.
//! let lock = Lock::owned_by("worker-7").ttl(Duration::from_secs(10)).wait(Duration::from_secs(5));
//! if let Some(held) = client.lock("invoices", lock).await? {
//!     println!("fencing token {}", held.token());
//!     held.unlock().await?;
//! }
//!
//! // A durable message. The consumer acknowledges it after the work is done.
//! client.publish("jobs", "resize 42.png", Publish::default()).await?;
//! let mut jobs = client.subscribe("jobs", Subscribe::default().prefetch(16)).await?;
//! let job = jobs.next().await?;
//! client.ack(&job).await?;
//!
//! // Keys.
//! client.set("greeting", "hello", Set::default().expires_in(Duration::from_secs(60))).await?;
//! assert_eq!(client.get("greeting").await?.as_deref(), Some(&b"hello"[..]));
//! # Ok(())
//! # }
//! ```
//!
//! # Connections and retries
//!
//! The client has one connection, to one node. Any node serves any command. All tasks share the
//! connection: requests are pipelined, replies may arrive in any order, and a LOCK that waits does
//! not delay other calls. If the connection breaks, or if the node sends nothing for
//! [`Options::silence`], then the client connects to the next address. It retries with pauses from
//! 20 ms to 1 s until it is closed. Meanwhile calls wait, up to [`Options::timeout`].
//!
//! Writes are sent in a *client session*: the cluster stores their results until the client has
//! received them. So the client can resend writes after a reconnect, and they still **take effect
//! once**. The session survives 60 s without a connection. When it has ended, writes that were sent
//! in it and have no reply fail with [`Error::InDoubt`]. The client opens a new session for later
//! writes.
//!
//! A cluster has one or more *shards*, and each lock, topic and key belongs to one of them. A
//! session belongs to one shard: the client opens it before its first write to the shard. DEL and
//! MSET with keys in several shards are sent as one request for each shard. If one of these
//! requests fails and another may have taken effect, then the call fails with [`Error::InDoubt`].
//! FLUSHALL on several shards is sent without a session, so its outcome is in doubt if the
//! connection breaks.
//!
//! Some errors guarantee that the command had no effect (`CLUSTERDOWN`, `TRYAGAIN`, `BUSY`,
//! `LOADING`). The client retries these commands for up to [`Options::retry`], then returns the
//! error.
//!
//! # State that belongs to the connection
//!
//! Locks acquired with [`Lock::owned_by_connection`] are released when the connection ends, for
//! whatever reason; prefer [`Lock::owned_by`]. Fetched messages that are not acknowledged when the
//! connection ends are delivered again, to any consumer. Subscriptions are renewed on the next
//! connection. Live messages ([`Client::subscribe_channels`]) that are published in between are
//! lost.
//!
//! # Limits
//!
//! A client sends at most 496 calls at a time, plus 496 calls that may wait at the server (LOCK
//! with a wait, FETCH with a block). Further calls wait in the client. If the future of a call is
//! dropped, the command may still take effect. In particular, a dropped [`Client::lock`] can
//! acquire the lock later, and then holds it until the lease ends.
#![warn(missing_docs)]

mod aliases;
mod cluster_status;
mod connection;
mod decode;
mod error;
mod kept_lock;
mod keys;
mod live_messages;
mod locks;
mod lost_locks;
mod multi_shard_writes;
mod pending_requests;
mod queues;
mod raw_command;
mod retries;
mod shard_session;
mod single_node;
mod subscription;
mod transaction;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::reply::Reply;

#[allow(deprecated, reason = "programs of the first release use these names")]
#[doc(hidden)]
pub use aliases::{GroupStatus, Held, PartitionInfo};
pub use cluster_status::{Member, ShardInfo, ShardStatus, SnapshotInfo, Status};
pub use error::Error;
pub use kept_lock::KeptLock;
pub use keys::{Filled, Set, Ttl};
pub use live_messages::{ChannelMessage, ChannelSubscription};
pub use locks::{HeldLock, Holder, Lock, LockInfo, Waiter};
pub use queues::{Fetch, GroupInfo, Message, Origin, Publish, StoredMessage, TopicInfo, TopicSettings};
pub use quorate_protocol::reply::{self, Code};
pub use single_node::Node;
pub use subscription::{Subscribe, Subscription};
pub use transaction::Transaction;

use connection::{Shared, request};
use pending_requests::RetryPolicy;

/// Time limits of a client.
#[derive(Debug, Clone)]
pub struct Options {
    /// Time limit of a call. If the command itself may wait (LOCK with a wait, FETCH with a block),
    /// then this waiting time is added to the limit. `None`: no limit. Default: 30 s.
    pub timeout: Option<Duration>,
    /// How long the client retries a command if the error guarantees that the command had no
    /// effect. With 0, the client returns such an error at once. Default: 5 s, which is longer than
    /// an election.
    pub retry: Duration,
    /// How long a node may send nothing, and how long connecting may take, before the client
    /// connects to the next node. Default: 3 s.
    pub silence: Duration,
    /// Time limit of [`Client::connect`]. Default: 10 s.
    pub connect: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            timeout: Some(Duration::from_secs(30)),
            retry: Duration::from_secs(5),
            silence: Duration::from_secs(3),
            connect: Duration::from_secs(10),
        }
    }
}

/// Closes the client when the last clone of a [`Client`] is dropped.
#[derive(Debug)]
struct Handle {
    shared: Arc<Shared>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.close();
    }
}

/// A client of a cluster. Clones are cheap and share the connection; any number of tasks may use
/// it. The [crate documentation](crate) explains connections and retries.
#[derive(Debug, Clone)]
pub struct Client {
    handle: Arc<Handle>,
}

impl Client {
    /// Connects to the first node that replies, and opens a client session in shard 0, with default
    /// [`Options`]. Addresses are `host:port` of client ports. Must be called within a tokio
    /// runtime.
    ///
    /// # Errors
    /// `Unreachable` if no node serves clients within [`Options::connect`].
    pub async fn connect<A: Into<String>>(addresses: impl IntoIterator<Item = A>) -> Result<Self, Error> {
        Self::connect_with(addresses, Options::default()).await
    }

    /// Connects like [`Client::connect`], with other options.
    ///
    /// # Errors
    /// As [`Client::connect`].
    pub async fn connect_with<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
        options: Options,
    ) -> Result<Self, Error> {
        let addresses: Vec<String> = addresses.into_iter().map(Into::into).collect();
        if addresses.is_empty() {
            return Err(Error::Usage(
                "give at least one address, host:port of a node's client port".to_owned(),
            ));
        }
        let connect_timeout = options.connect;
        let shared = Arc::new(Shared::new(addresses, options));
        tokio::spawn(Arc::clone(&shared).run());
        let client = Self { handle: Arc::new(Handle { shared }) };
        match tokio::time::timeout(connect_timeout, client.shared().ready()).await {
            Ok(()) => Ok(client),
            Err(_) => Err(Error::Unreachable(client.shared().state.borrow().errors())),
        }
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.handle.shared
    }

    /// Closes the client and all its clones. Calls that have no reply yet fail. A write that may
    /// have taken effect fails with [`Error::InDoubt`].
    pub fn close(&self) {
        self.shared().close();
    }

    /// Returns how many connections the client has opened so far. If this number has risen since a
    /// lock was acquired with [`Lock::owned_by_connection`], then the lock is lost.
    #[must_use]
    pub fn connections(&self) -> u64 {
        self.shared().state.borrow().epoch
    }

    pub(crate) async fn send(
        &self,
        verb: &str,
        args: Vec<Bytes>,
        retry_policy: RetryPolicy,
    ) -> Result<Reply, Error> {
        retries::send(self.shared(), request(verb, args, retry_policy)).await
    }

    pub(crate) async fn send_waiting(
        &self,
        verb: &str,
        args: Vec<Bytes>,
        retry_policy: RetryPolicy,
        wait: Duration,
    ) -> Result<Reply, Error> {
        let request = pending_requests::Request { wait, ..request(verb, args, retry_policy) };
        retries::send(self.shared(), request).await
    }

    /// PING: checks that the node replies.
    ///
    /// # Errors
    /// `Timeout` if no reply arrives in time.
    pub async fn ping(&self) -> Result<(), Error> {
        self.send("PING", Vec::new(), RetryPolicy::Read).await.map(|_| ())
    }

    /// Subscribes to a topic. The cluster then sends messages to this client without further
    /// requests. It pauses while `prefetch` messages are unacknowledged. A client can have one
    /// subscription for each topic and group.
    ///
    /// # Errors
    /// `Usage` if the client already has a subscription for the topic and group. If the cluster
    /// rejects the subscription, then [`Subscription::next`] returns the error.
    pub async fn subscribe(
        &self,
        topic: impl Into<Bytes>,
        options: Subscribe,
    ) -> Result<Subscription, Error> {
        Subscription::start(self, topic.into(), options).await
    }
}
