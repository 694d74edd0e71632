//! The interface between the workloads and the measured systems. `Target` is a system, and
//! `Session` is the connection of one client.
//!
//! Every system implements these two traits. So the same code sends the load to all systems and
//! counts the results.

use std::convert::Infallible;

use bytes::Bytes;
#[cfg(feature = "compare")]
use quorate_protocol::reply::Reply;
use quorate_security::Dialer;

/// Result of one operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The operation was successful: it took effect or returned a result.
    Done,
    /// The operation returned no result: the key has no value, there is no message, or another
    /// client holds the lock.
    Empty,
    /// The server returned this error.
    Refused(String),
}

/// The connection was lost or cannot be used any more. The text says why and appears in the report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Disconnected(pub(crate) String);

impl From<std::io::Error> for Disconnected {
    fn from(error: std::io::Error) -> Self {
        Self(format!("connection lost: {error}"))
    }
}

/// A read or a write of one key.
#[derive(Debug, Clone)]
pub(crate) enum KeyRequest {
    Get(Bytes),
    Set(Bytes),
}

/// The options for acquiring a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LockMode {
    pub(crate) shared: bool,
    /// True if the client waits at the server until the lock is free. If this is false and another
    /// client holds the lock, the server replies at once.
    pub(crate) waits: bool,
}

/// What a node reports about its replica of one shard.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReplicaStatus {
    pub(crate) shard: u64,
    pub(crate) term: u64,
    pub(crate) applied_index: u64,
    /// The last log entry in the newest complete snapshot. `None` if the system does not report it.
    pub(crate) snapshot_index: Option<u64>,
}

/// The connection of one client to a measured system. If a system has no locks or no queues, the
/// default functions return an error.
pub(crate) trait Session {
    /// Sends a request that the server answers without any work.
    async fn ping(&mut self) -> Result<Outcome, Disconnected> {
        Err(missing("PING"))
    }

    /// Returns the replicas of the connected node, if the system reports them.
    async fn replicas(&mut self) -> Result<Vec<ReplicaStatus>, Disconnected> {
        Ok(Vec::new())
    }

    /// Sends all requests together. Calls `done` for each reply as it arrives, with the index of
    /// the request.
    async fn access_keys(
        &mut self,
        _requests: &[KeyRequest],
        _value: &Bytes,
        _done: impl FnMut(usize, Outcome),
    ) -> Result<(), Disconnected> {
        Err(missing("keys"))
    }

    /// Like `access_keys`, for one field of hashes.
    async fn access_field(
        &mut self,
        _requests: &[KeyRequest],
        _field: &Bytes,
        _value: &Bytes,
        _done: impl FnMut(usize, Outcome),
    ) -> Result<(), Disconnected> {
        Err(missing("hashes"))
    }

    /// Removes keys after a measurement.
    async fn remove_keys(&mut self, _keys: &[Bytes]) -> Result<(), Disconnected> {
        Ok(())
    }

    /// Acquires a lock for this client.
    async fn lock(&mut self, _name: &Bytes, _mode: LockMode) -> Result<Outcome, Disconnected> {
        Err(missing("locks"))
    }

    /// Releases the lock that `lock` has acquired.
    async fn unlock(&mut self, _name: &Bytes) -> Result<Outcome, Disconnected> {
        Err(missing("locks"))
    }

    /// Creates a topic. Does nothing for systems that create topics automatically.
    async fn create_topic(&mut self, _topic: &Bytes) -> Result<(), Disconnected> {
        Ok(())
    }

    /// Removes a topic with its messages.
    async fn remove_topic(&mut self, _topic: &Bytes) -> Result<(), Disconnected> {
        Ok(())
    }

    /// Publishes the same message `count` times without waiting in between. Calls `done` each time
    /// the server confirms one.
    async fn publish(
        &mut self,
        _topic: &Bytes,
        _message: &Bytes,
        _count: usize,
        _done: impl FnMut(Outcome),
    ) -> Result<(), Disconnected> {
        Err(missing("queues"))
    }

    /// Fetches up to `count` messages and calls `message` with the body of each. If there are none
    /// and `waits` is true, it waits for a short time.
    async fn fetch(
        &mut self,
        _topic: &Bytes,
        (_count, _waits): (usize, bool),
        _message: impl FnMut(&[u8]),
    ) -> Result<Outcome, Disconnected> {
        Err(missing("queues"))
    }

    /// Acknowledges all messages that the last `fetch` returned.
    async fn acknowledge(&mut self, _topic: &Bytes) -> Result<Outcome, Disconnected> {
        Err(missing("queues"))
    }

    /// Publishes the same live message `count` times without waiting in between. Calls `done` for
    /// each reply, with the number of receivers.
    async fn publish_live(
        &mut self,
        _channel: &Bytes,
        _message: &Bytes,
        _count: usize,
        _done: impl FnMut(Outcome, usize),
    ) -> Result<(), Disconnected> {
        Err(missing("live messages"))
    }

    /// Sends a Redis command. A write is durable when this returns.
    #[cfg(feature = "compare")]
    async fn call(&mut self, _command: &'static str, _args: &[Bytes]) -> Result<Reply, Disconnected> {
        Err(missing("Redis commands"))
    }

    /// Runs a Lua script that increments a key.
    async fn increment_by_script(&mut self, _key: Bytes) -> Result<Outcome, Disconnected> {
        Err(missing("scripts"))
    }

    /// Calls `value` with each value of a prefix, and then with each new one, until an error.
    async fn follow(
        &mut self,
        _prefix: &Bytes,
        _value: impl FnMut(&[u8]),
    ) -> Result<Infallible, Disconnected> {
        Err(missing("prefixes"))
    }

    /// Asks a rate limiter that allows `burst` calls at once, and few after them. The outcome of a
    /// call that is not allowed is `Empty`.
    async fn rate_limit(&mut self, _key: Bytes, _burst: usize) -> Result<Outcome, Disconnected> {
        Err(missing("rate limits"))
    }
}

fn missing(what: &str) -> Disconnected {
    Disconnected(format!("this system has no {what}"))
}

/// Servers that accept RESP, and how to connect to them.
#[derive(Debug, Clone)]
pub(crate) struct RespServers {
    pub(crate) addresses: Vec<String>,
    pub(crate) dialer: Dialer,
}

/// A system under test.
pub(crate) trait Target: Clone + Send + 'static {
    type Session: Session + 'static;

    /// Returns a copy for a thread with another tokio runtime. The copy must not share connections
    /// with the original, because a connection works only in its own runtime.
    #[must_use]
    fn for_runtime(&self) -> Self {
        self.clone()
    }

    /// Returns the servers for the probe and for subscribers. `None` if the system has no RESP.
    fn resp_servers(&self) -> Option<RespServers> {
        None
    }

    /// Opens the connection of client number `client`.
    async fn connect(&self, client: usize) -> Result<Self::Session, Disconnected>;
}
