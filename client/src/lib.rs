//! Asynchronous, typed client of Quorate: replicated locks, durable queues, keys.
//!
//! ```no_run
//! use std::time::Duration;
//! use quorate_client::{Connector, Lock, Publish, Set, Subscribe};
//!
//! # async fn example() -> Result<(), quorate_client::Error> {
//! let nodes = ["127.0.0.1:7411", "127.0.0.1:7421", "127.0.0.1:7431"];
//! let client = Connector::new(nodes).connect().await?;
//!
//! // The client renews a lock until its guard is dropped.
//! let options = Lock::default().wait(Duration::from_secs(5));
//! if let Some(lock) = client.lock("invoices", options).await? {
//!     println!("fencing token {}", lock.token());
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
//! [`Client::worker`] runs a handler for each message of a topic. [`Client::campaign`] elects a
//! leader, [`Client::join`] registers a member of a service, and an [`Observer`] follows either of
//! them, a key, or all keys with a prefix. [`Client::get_or_compute`] fills a cache, and
//! [`Client::rate_limit`] limits callers. [`Client::jobs`] finds failed jobs, and
//! [`Client::retry_jobs`] runs them again.
//!
//! # Cargo features
//!
//! | feature | adds |
//! |---|---|
//! | `tasks`, a default | the module `tasks`: typed jobs with results, steps and schedules |
//! | `testing` | the module `testing`: a real node for the tests of an application |
//! | `tls`, a default | connections to a secure cluster; needs a C compiler |
//!
//! For background jobs, prefer `tasks::App` to [`Client::worker`].
//!
//! # Connections and retries
//!
//! The client has one connection, to one node. Any node serves any command. All tasks share the
//! connection: requests are pipelined, replies may arrive in any order, and a LOCK that waits does
//! not delay other calls. If the connection breaks, or if the node sends nothing for
//! [`Options::silence`], then the client connects to the next address. It retries with pauses from
//! 20 ms to 1 s until it is closed. Meanwhile calls wait, up to [`Options::retry`]. The loss of a
//! node is a `tracing` event of the level WARN, and the next connection one of the level INFO.
//!
//! Writes are sent in a *client session*: the cluster stores their results until the client has
//! received them. So the client can resend writes after a reconnect, and they still **take effect
//! once**. The session survives 60 s without a connection. When it has ended, writes that were sent
//! in it and have no reply fail with [`Error::InDoubt`]. The client opens a new session for later
//! writes. Call [`Client::shutdown`] before the program exits, so that the sessions end at once.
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
//! The library needs a cluster of Quorate 0.9.0 or later. With an older one, connecting fails with
//! [`Cause::NeedsLevel`].
//!
//! # TLS and login
//!
//! A [`Connector`] takes a URL such as `quorates://user:password@host1,host2`, and a CA file. The
//! client logs in on each new connection. If the nodes refuse the login later, for example because
//! the user was removed, then calls fail at once with `NOAUTH`, and subscriptions end. Calls and
//! subscriptions fail with [`Error::Unreachable`] if the client refuses the certificates of the
//! nodes. In both cases the client tries the nodes again every few seconds, and calls work again
//! after a success.
//!
//! # Databases
//!
//! A client keeps its keys in one database: that of its URL, as in `quorate://host/3`, or of
//! [`Connector::database`]. Locks, topics and channels are the same for all clients.
//!
//! # State that belongs to the connection
//!
//! Fetched messages that are not acknowledged when the connection ends are delivered again, to any
//! consumer. Subscriptions are renewed on the next connection. Live messages
//! ([`Client::subscribe_channels`]) that are published in between are lost. Locks survive a lost
//! connection.
//!
//! # Limits
//!
//! A client sends at most 496 calls at a time, plus 496 calls that may wait at the server (LOCK
//! with a wait, FETCH with a block). Further calls wait in the client. Observers never do: beyond
//! 128 of them, the client opens further connections.
//!
//! # Dropped futures
//!
//! If the future of a call is dropped, the command may still take effect. But its wait ends, and
//! the client gives back the lock, the messages or the turn to compute a key that it has got.
#![warn(missing_docs)]
#![cfg_attr(not(feature = "tasks"), allow(dead_code, unreachable_pub, reason = "tasks use the rest"))]

mod arguments;
mod caller_turns;
mod claim;
mod client;
mod clock;
mod cluster_status;
mod computed_keys;
mod connections;
mod connector;
mod decode;
mod elections;
mod error;
mod hashes;
mod held_lock;
mod jobs;
mod kept_lock;
mod keys;
mod lease_renewal;
mod live_messages;
mod lock_loss;
mod locking;
mod locks;
mod lost_locks;
mod membership;
mod message;
mod mistakes;
mod observer;
mod options;
mod polling;
mod prefixes;
mod queues;
mod rate_limits;
mod raw_command;
mod rejoin;
mod renewed_subscription;
mod single_node;
mod subscription;
#[cfg(feature = "tasks")]
pub mod tasks;
#[cfg(all(feature = "testing", unix))]
pub mod testing;
mod topic_flow;
mod topic_setup;
mod transaction;
mod transport;
mod waits;
mod weak_map;
mod worker;

pub use client::Client;
pub use cluster_status::{Member, ShardInfo, ShardStatus, SnapshotInfo, Status};
pub use connector::Connector;
pub use elections::Participant;
pub use error::Error;
pub use hashes::VersionedHash;
pub use jobs::{JobInGroup, JobInfo, JobPage, JobState, ListJobs, RemoveJobs};
pub use kept_lock::KeptLock;
pub use keys::{Set, Ttl};
pub use live_messages::{ChannelMessage, ChannelSubscription};
pub use locks::{Holder, Lock, LockInfo, Waiter};
pub use lost_locks::{LostLock, LostLocks};
pub use message::{DeadLetter, Message, OnExpiry};
pub use observer::Observer;
pub use options::Options;
pub use prefixes::PrefixView;
pub use queues::{
    Fetch, GroupInfo, Nack, Origin, Publication, Publish, StoredMessage, TopicInfo, TopicSettings,
};
pub use quorate_protocol::cause::Cause;
pub use quorate_protocol::reply::{self, Code};
pub use rate_limits::{Rate, RateDecision};
pub use single_node::Node;
pub use subscription::{Subscribe, Subscription};
pub use topic_flow::{GroupFlow, TopicFlow};
pub use transaction::Transaction;
pub use worker::{Job, JobError, JobLock, Worker};
