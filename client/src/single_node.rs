//! Requests that a single node answers alone, such as STATUS.
//!
//! These requests use no client session, so they also work while the cluster has no leader. They
//! are never retried, and a `Node` does not reconnect. After an error the caller may connect to
//! another node.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::command::{Command, parse};
use quorate_protocol::reply::Reply;
use quorate_security::Dialer;
use tokio::time::timeout;

use crate::cluster_status::{self, Member, ShardInfo, SnapshotInfo, Status};
use crate::decode;
use crate::error::Error;
use crate::transport::{ConnectionError, Socket, clean_address};

/// A connection to one node, for commands that this node answers alone, such as STATUS. For all
/// other commands use [`crate::Client`].
#[derive(Debug)]
pub struct Node {
    socket: Socket,
    address: String,
    reply_timeout: Duration,
}

// These traits are part of the public API. The state of TLS lacks them only because it contains
// trait objects.
impl UnwindSafe for Node {}
impl RefUnwindSafe for Node {}

impl Node {
    /// Connects to a node's client port. `reply_timeout` limits the time to connect, and later the
    /// time for each reply. For TLS and a login, use a [`Connector`](crate::Connector).
    ///
    /// # Errors
    /// `Unreachable` if the connection cannot be opened in time.
    pub async fn connect(address: &str, reply_timeout: Duration) -> Result<Self, Error> {
        Self::open(&Dialer::default(), address, 0, reply_timeout).await
    }

    pub(crate) async fn open(
        dialer: &Dialer,
        address: &str,
        database: u8,
        reply_timeout: Duration,
    ) -> Result<Self, Error> {
        let address = clean_address(address)?;
        match Socket::open(dialer, &address, database, reply_timeout).await {
            Ok(socket) => Ok(Self { socket, address, reply_timeout }),
            Err(ConnectionError::Login(failure)) => Err(Error::Refused(failure)),
            Err(error) => Err(Error::Unreachable(format!("{address}: {error}"))),
        }
    }

    /// Sends a command that this node answers alone, such as STATUS, INFO or HELP. The first word
    /// is the name of the command, the others are its arguments.
    ///
    /// # Errors
    /// `Refused` with the error of the reply; `Usage` for a command that needs the cluster;
    /// `Unreachable` if the connection ended; `Timeout` if no reply arrived in time. After
    /// `Unreachable` and `Timeout`, connect again.
    pub async fn call<W: Into<Bytes>>(&mut self, words: impl IntoIterator<Item = W>) -> Result<Reply, Error> {
        let args: Vec<Bytes> = words.into_iter().map(Into::into).collect();
        if let Ok(Command::Op(_) | Command::Script(_)) = parse(&args) {
            return Err(Error::Usage(
                "this command needs the whole cluster; send it with a Client".to_owned(),
            ));
        }
        let answer = timeout(self.reply_timeout, self.socket.call(args)).await.map_err(|_| Error::Timeout)?;
        match answer.map_err(|error| Error::Unreachable(format!("{}: {error}", self.address)))? {
            Reply::Error(failure) => Err(Error::Refused(*failure)),
            reply => Ok(reply),
        }
    }

    /// STATUS: returns the status of the node.
    ///
    /// # Errors
    /// See [`Node::call`].
    pub async fn status(&mut self) -> Result<Status, Error> {
        cluster_status::status(self.call(["STATUS"]).await?)
    }

    /// MEMBERS: returns the nodes of the cluster, as this node knows them.
    ///
    /// # Errors
    /// See [`Node::call`].
    pub async fn members(&mut self) -> Result<Vec<Member>, Error> {
        cluster_status::members(self.call(["MEMBERS"]).await?)
    }

    /// SHARDS: returns the leader and the replicas of each shard, as this node knows them.
    ///
    /// # Errors
    /// See [`Node::call`].
    pub async fn shards(&mut self) -> Result<Vec<ShardInfo>, Error> {
        cluster_status::shards(self.call(["SHARDS"]).await?)
    }

    /// Sets the time limit for the replies to all later requests. SNAPSHOT needs a long one if the
    /// node stores much data.
    pub fn set_reply_timeout(&mut self, reply_timeout: Duration) {
        self.reply_timeout = reply_timeout;
    }

    /// SNAPSHOT: the node writes a snapshot of each shard that it holds. The snapshots contain
    /// everything that was acknowledged before this call.
    ///
    /// # Errors
    /// See [`Node::call`].
    pub async fn snapshot(&mut self) -> Result<(), Error> {
        decode::ok(self.call(["SNAPSHOT"]).await?)
    }

    /// SNAPSHOT LIST: returns the newest snapshot of each shard that the node holds.
    ///
    /// # Errors
    /// See [`Node::call`].
    pub async fn snapshots(&mut self) -> Result<Vec<SnapshotInfo>, Error> {
        cluster_status::snapshots(self.call(["SNAPSHOT", "LIST"]).await?)
    }

    /// SNAPSHOT READ: returns bytes of a shard's snapshot from an offset on. The result is empty at
    /// the end of the snapshot, and `None` if the node no longer has the snapshot.
    ///
    /// # Errors
    /// See [`Node::call`].
    pub async fn read_snapshot(
        &mut self,
        shard: u64,
        index: u64,
        offset: u64,
    ) -> Result<Option<Bytes>, Error> {
        let place = [shard, index, offset].map(|number| number.to_string());
        let words = ["SNAPSHOT", "READ"].map(str::to_owned).into_iter().chain(place);
        decode::optional(self.call(words).await?, decode::bytes)
    }
}
