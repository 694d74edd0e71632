//! The interface of the engine: its inputs and its effects.
//!
//! The caller (the server or the simulator) calls `Engine::step(now, input, &mut effects)` and
//! performs the effects in order. It makes no decisions.
//!
//! Duties of the caller:
//! - `now` never decreases. `Input::Tick` arrives about every `TICK`. Missed ticks are not
//!   repeated.
//! - A turn is any number of inputs, and then one `Input::EndOfTurn`. At the end of the turn, the
//!   engine processes the commands of all these inputs together. So they share log entries,
//!   messages to other nodes, and one write to the disk (`Effect::Persist`).
//! - If `Engine::has_more` returns true after a turn, then the next turn begins as soon as the
//!   effects are performed. It does not wait for inputs or for the tick. Otherwise it begins at
//!   `Engine::deadline`, at the latest.
//! - `Persist` batches are written to the journal in the order of `seq`. `Input::Persisted(n)`
//!   confirms that all batches up to `n` are durable.
//! - Connection numbers increase and are never reused before the node restarts. Request numbers
//!   increase within a connection. The caller reports the end of each connection with
//!   `Disconnected`, also after `Effect::Close`.
//! - A link is a connection on which a node forwards requests of its clients to another node, and
//!   gets the responses. A link delivers frames at most once, in the order of a `LinkQueue`.
//!   `LinkUp` reports a new link. Frames that have not arrived on the old link by then are lost.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::acl::User;
pub use quorate_protocol::command::NodeCommand;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::health::{ClientHost, ClosedClient};
use quorate_protocol::id::{Boot, ClientId, ClientSeq, Index, NodeId, ShardId};
use quorate_protocol::live_messages::{LiveCommand, LiveMessage};
pub use quorate_protocol::members::MemberList;
use quorate_protocol::op::Op;
use quorate_protocol::peer::{LinkFrame, Push, RaftFrame, SharedWork, SnapshotAt, SnapshotFrame};
use quorate_protocol::reply::{Code, Reply};
pub use quorate_protocol::resources::NodeMemory;
use quorate_protocol::sentinel::AnnouncedNode;

use crate::journal::{Entry, File, FilePart, Io, JournalSize, Persist};
use crate::log_event::LogEvent;
pub use crate::page_load::PageLoad;
pub use crate::shard_time::TICK;
use crate::usage::Measurements;

/// The time at which the engine processes an input, by two clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Now {
    /// CLOCK_BOOTTIME in microseconds. Never decreases, and continues while the machine sleeps.
    pub mono: u64,
    /// The wall clock, in milliseconds since 1970. It may jump forwards and backwards.
    pub wall: u64,
}

/// What a client connection requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestKind {
    /// A command that the leaders of the shards execute, such as SET or LOCK.
    Op(SharedWork),
    /// A read of keys whose values the node does not want to cache.
    Uncached(SharedWork),
    /// A transaction (EXEC) that also contains PUBLISH commands. The list contains the messages to
    /// publish, each with the position of the reply to its PUBLISH in the reply to EXEC. The
    /// messages are sent when the transaction is committed.
    Exec(SharedWork, Vec<(usize, LiveMessage)>),
    /// The part of one existing shard in a read of all shards, such as LOCKS.
    ReadShard(ShardId, SharedWork),
    /// A Pub/Sub command, such as SUBSCRIBE or PUBLISH.
    Live(LiveCommand),
    /// A command about this node or the cluster, such as STATUS or SNAPSHOT.
    Node(NodeCommand),
    /// The server already has the reply to this request. The engine only returns the reply in
    /// order, after the replies to earlier requests of the connection.
    Answered(Reply),
    /// Release everything that the connection holds (RESET): locks, messages and subscriptions. The
    /// server sends this request only when all earlier requests of the connection are answered.
    /// `ReleaseOutcome` says what the reply means.
    Release,
    /// Open a client session in a shard. The reply contains the ID of the session, and the number
    /// of shards in the cluster.
    OpenClient(ShardId),
    /// Resume a client session. The reply contains the ID of the session, or an error if the
    /// session has ended.
    ResumeClient(ClientId),
    /// End a client session that this connection has opened or resumed. The reply is OK.
    CloseClient(ClientId),
    /// End the wait of the request with this number; `None` if it is answered. The reply is OK.
    Cancel(Option<u64>),
    /// Return the turn of this connection to fill a key. The reply is OK.
    CancelFill { key: Bytes, has_failed: bool },
    /// Stands for a command to this shard that was refused elsewhere, such as a script. Later
    /// requests fail as if the shard had refused this one. The reply is OK.
    Refused(ShardId),
}

impl RequestKind {
    /// The work of `Op` and `Exec`.
    #[inline]
    #[must_use]
    pub fn work(&self) -> Option<&SharedWork> {
        if let Self::Op(work) | Self::Exec(work, _) = self { Some(work) } else { None }
    }

    /// The command of `Op` and `Exec`.
    #[inline]
    #[must_use]
    pub fn op(&self) -> Option<&Op> {
        self.work()?.op()
    }
}

impl From<Op> for RequestKind {
    #[inline]
    fn from(op: Op) -> Self {
        Self::Op(op.into())
    }
}

/// Why a node refuses new connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientRefusal {
    /// A clause with the limit, and with the setting that raises it.
    pub reason: String,
    /// The hosts with the most connections, in that order.
    pub busiest_hosts: Vec<ClientHost>,
}

/// How a client has ended its side of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InputEnd {
    /// The client sends nothing more, but may still read replies.
    Closed,
    /// No reply can reach the client.
    Reset,
}

/// What the reply to `RequestKind::Release`, or to the report of a closed connection, means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReleaseOutcome {
    Complete,
    /// The connection holds too much for one log entry, and later entries release the rest. A
    /// caller that must wait for the end sends the request again.
    Partial,
    /// The shard may not have got the request.
    Failed,
}

impl ReleaseOutcome {
    #[must_use]
    pub fn of(reply: &Reply) -> Self {
        match reply.failure().map(|failure| failure.code) {
            None => Self::Complete,
            Some(Code::Err) => Self::Partial,
            Some(_) => Self::Failed,
        }
    }
}

/// A request of a client connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The number of the request on its connection. Numbers increase. The reply names the same
    /// number.
    pub id: u64,
    pub kind: RequestKind,
    /// A client session makes retried requests take effect only once. If the request belongs to
    /// such a session, this is the session and the number of the request in it.
    pub client: Option<ClientSeq>,
    /// The number of an earlier request of the same connection (see `Input::Connected`).
    /// - Unordered: the engine starts this request only after the reply to that one.
    /// - Ordered: the client has sent this request without knowing any reply after that one. So it
    ///   fails if its shard has refused a request in between that also has this field.
    pub after: Option<u64>,
}

/// The role of this node on a link. A link is a connection on which one node forwards requests to
/// another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Side {
    /// This node opened the link. It forwards requests and receives responses.
    Opener,
    /// The other node opened the link. This node receives requests and sends responses.
    Reached,
}

/// An input of the engine.
#[derive(Debug, Clone)]
pub enum Input {
    /// A clock tick: about `TICK` microseconds have passed since the last one.
    Tick,
    /// The caller has passed all inputs that have arrived. The engine now processes this batch (a
    /// turn), and returns its log entries, messages and replies.
    EndOfTurn,
    /// All batches of `Effect::Persist` up to this number are durable in the journal.
    Persisted(u64),
    /// The file operations of every `Effect::Background` up to this number are done.
    BackgroundDone(u64),
    /// The server has mapped a file with queue messages into memory, as `Effect::Map` requested, or
    /// has failed to.
    Mapped {
        file: File,
        /// The contents of the file. Access to these bytes may cause a read from the disk. `None`
        /// if the file is gone or cannot be mapped.
        bytes: Option<Bytes>,
    },
    /// The server has done this `Effect::LoadPages`.
    PagesLoaded(PageLoad),
    /// The log entries that `Effect::ReadLog` requested.
    LogRead {
        shard: ShardId,
        /// The index of the first entry.
        from: Index,
        /// Entries without a gap. The first one has the index `from`; otherwise the disk has
        /// returned wrong data. `None` if the journal no longer has the entry `from`.
        entries: Option<Vec<Entry>>,
    },
    /// The node is about to stop: it transfers leadership where possible. `Engine::is_idle` reports
    /// when this is done.
    Resign,
    /// The node serves no clients any more, and exits when `Engine::is_idle` returns true. So
    /// changes of users need not wait for it. The caller may repeat this input.
    Stopped,
    /// Another node has reported that this node was removed from the cluster. This input is
    /// necessary because the node may never receive the log entry that removes it. From now on, the
    /// clients of this node get an error.
    Removed,
    /// Another node knows this node with another data directory. So this one may lack votes and
    /// entries. From now on, the node takes no part in any shard, and its clients get an error.
    DirectoryRefused,
    /// This node has dialled another one, which belongs to another cluster.
    ForeignPeer(NodeId),
    /// A second process of this node or of another one was refused. The caller repeats this input
    /// with each refusal.
    Cloned(NodeId),
    /// Another node has answered a ping after this time. The caller pings a few times a second.
    RoundTrip { peer: NodeId, sample_us: u64 },
    /// Whether many replies wait to be sent on the link that another node has opened.
    LinkFull { peer: NodeId, is_full: bool },
    /// The number of bytes that the node can still write to its disk. Unlimited until the first
    /// such input.
    DiskSpace(u64),
    /// What `Journal::take_size` has returned after a commit.
    JournalSize(JournalSize),
    /// The memory that the node has left. Unlimited until the first such input.
    Memory(NodeMemory),
    /// The sizes of the process and of its files, for reports only.
    Measured(Box<Measurements>),
    /// Another node has sent a frame on the channel for snapshot transfers.
    Snapshot {
        /// The node that has sent the frame.
        from: NodeId,
        frame: SnapshotFrame,
    },
    /// The part of a snapshot that a client has requested, as `Effect::ReadPiece` has read it.
    PieceRead {
        /// The number of the client connection.
        conn: u64,
        /// The number of the client's request.
        request: u64,
        /// The bytes of the snapshot. `Ok(None)` if a file is gone, or an error text if it cannot
        /// be read.
        bytes: Result<Option<Bytes>, String>,
    },
    /// A client has connected.
    Connected {
        /// The number of the client connection.
        conn: u64,
        /// True if the client gets the replies in the order of its requests. This is so for RESP
        /// and inline commands, but not for the binary protocol.
        ordered: bool,
        /// The user to whom the client sessions of this connection belong. `None` for root, and for
        /// a connection without a login.
        user: Option<String>,
    },
    /// Requests of a client, in order.
    Requests {
        /// The number of the client connection.
        conn: u64,
        requests: Vec<Request>,
    },
    /// The node's read cache has evicted these keys to free memory, or has not stored them because
    /// they are too large. After a `CacheEffect::Fill`, the caller passes this input before all
    /// others. Otherwise the engine could cache such a key again, and then take this input for an
    /// eviction of the new value.
    Evicted(Vec<(ShardId, Bytes)>),
    /// Since the last input of this kind, clients have read cached keys of these shards. The engine
    /// does not see these reads. So it learns here that it must continue to renew the node's cache
    /// leases for these shards.
    CacheReads(Vec<ShardId>),
    /// The cache leases and notifications of writes that the node needs from now on for clients
    /// with CLIENT TRACKING.
    Track(Tracked),
    /// The client has ended its side of a connection. Requests that it sent before may follow. The
    /// engine closes an ordered connection as soon as its next reply depends on a wait.
    InputEnded { conn: u64, end: InputEnd },
    /// A client has disconnected.
    Disconnected {
        /// The number of the client connection.
        conn: u64,
    },
    /// Like `Disconnected`, but the node has closed the connection because it needed its memory.
    /// The jobs of the client get no failure.
    ClosedForMemory {
        /// The number of the client connection.
        conn: u64,
    },
    /// The node closes a client for the memory that it holds, with or without `ClosedForMemory`.
    SlowClientClosed(Box<ClosedClient>),
    /// The node refuses new connections. The caller repeats this input while that goes on.
    ClientsRefused(Box<ClientRefusal>),
    /// Another node has connected to this one. The caller passes this input before the frames of
    /// the connection.
    Greeted {
        peer: NodeId,
        boot: Boot,
        /// The highest feature level to which the other node lets the cluster rise.
        allowed: FeatureLevel,
    },
    /// Another node has sent a frame on the channel for Raft messages.
    Raft {
        /// The node that has sent the frame.
        from: NodeId,
        frame: Box<RaftFrame>,
    },
    /// A link to another node is open: a connection on which one of the two nodes forwards requests
    /// to the other. An earlier link between them with the same roles is closed, and its last
    /// frames may be lost.
    LinkUp {
        /// The node at the other end of the link.
        peer: NodeId,
        /// Says which of the two nodes has opened the link.
        side: Side,
    },
    /// A link to another node is closed. Frames that were on their way, in both directions, may be
    /// lost.
    LinkDown {
        /// The node at the other end of the link.
        peer: NodeId,
        /// Says which of the two nodes has opened the link.
        side: Side,
    },
    /// Another node has sent a frame (requests or responses) on a link.
    Link {
        /// The node at the other end of the link.
        peer: NodeId,
        /// Says which of the two nodes has opened the link.
        side: Side,
        frame: LinkFrame,
    },
}

/// The importance of a line in the server's log output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Details for developers.
    Debug,
    /// Normal events that an operator should know.
    Info,
    /// Problems that an operator should investigate.
    Warn,
}

/// A change of the node's read cache. Clients read this cache even while the caller performs the
/// effect. So until the next effect begins, they may see the old or the new state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CacheEffect {
    /// Set the cache lease of the node for a shard. Until the time `until`, by the node's clock,
    /// clients may read the keys of the shard that were cached with this generation number, and no
    /// others. Generation 0 means that the node has no lease.
    Lease {
        shard: ShardId,
        /// A number that is different for each lease that the node gets.
        generation: u64,
        /// The end of the lease, in microseconds.
        until: u64,
    },
    /// Store a key and its value in the read cache.
    Fill {
        shard: ShardId,
        /// The generation number of the lease under which clients may read the cached key.
        generation: u64,
        key: Bytes,
        /// The value. `None` if the key does not exist.
        value: Option<Bytes>,
        /// True if the value is a stored hash.
        is_hash: bool,
        /// Clients must not read the cached key after this time, by the node's clock, in
        /// microseconds.
        until: u64,
    },
    /// Remove these keys from the read cache. The caller performs the next effect only when no
    /// client can read the removed values any more.
    Purge { shard: ShardId, keys: Vec<Bytes> },
}

/// The cache leases and notifications of writes that a node requests from the leaders of the
/// shards, because it has clients with CLIENT TRACKING.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tracked {
    /// The node has no clients with CLIENT TRACKING, so it requests nothing for them.
    #[default]
    Nothing,
    /// The node needs a cache lease of every shard at all times. Then each value that a client
    /// reads is cached on this node, and the node learns when another client changes it.
    CachedKeys,
    /// The node needs the same cache leases as with `CachedKeys`, and in addition a notification of
    /// every write, for clients that track keys by prefix (BCAST).
    Everything,
}

/// A notification for clients with CLIENT TRACKING. These clients are also notified when the node
/// drops a cached key, but the server learns of that from `CacheEffect`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TrackEffect {
    /// A connection of this node is about to write these keys, so the node drops them from its
    /// cache. If the connection uses NOLOOP, the server sends it no invalidation for them.
    Writes {
        /// The number of the client connection.
        conn: u64,
        keys: Vec<Bytes>,
    },
    /// A write of all keys of a shard, such as FLUSHALL, is about to take effect. For this reason,
    /// the node drops all cached keys of the shard.
    Flushed { shard: ShardId },
    /// These keys were written. Each key comes with the number of the connection that wrote it, or
    /// 0 if that is not a connection of this node.
    Changed { keys: Vec<(Bytes, u64)> },
    /// The node may have missed notifications of writes. Clients that rely on `Changed` must drop
    /// all values, because any of them may be out of date.
    Gap,
}

/// What a node with `--sentinel-master` tells the clients of Redis Sentinel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SentinelView {
    pub master_name: String,
    pub me: AnnouncedNode,
    /// False while the node starts or is cut off. Then it names no node.
    pub is_ready: bool,
    pub master: Option<AnnouncedNode>,
    /// The other Sentinels that the node reaches.
    pub others: Vec<AnnouncedNode>,
}

/// An action that the engine requests from its caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Write this batch to the journal and sync it. Then send `Input::Persisted(seq)`.
    Persist(Persist),
    /// Perform these operations on snapshot files and message files in order, in parallel with
    /// writes to the journal. Then send `Input::BackgroundDone`.
    Background {
        /// The number of this effect, for `Input::BackgroundDone`. It increases by one each time.
        number: u64,
        /// The operations. They use `File::Snapshot` and `File::Messages` only.
        ios: Vec<Io>,
    },
    /// Map a file with queue messages into memory, in parallel with writes to the journal. Then
    /// send `Input::Mapped`, also after a failure.
    Map(File),
    /// The engine will write this new file, but probably not read it soon. The caller may keep it
    /// out of the page cache.
    BypassCache(File),
    /// Load these parts of mapped files into the page cache, in another thread than the engine's.
    /// Then send `Input::PagesLoaded`. Loads may end in any order.
    LoadPages(PageLoad),
    /// Read log entries from the journal, because a follower needs them and they are no longer in
    /// memory. Then send `Input::LogRead`, also after a failure. `Journal::locate` finds them.
    ReadLog {
        shard: ShardId,
        /// The index of the first entry.
        from: Index,
    },
    /// Stop the process at once, as a crash does, because the disk returned wrong data. The text
    /// tells the operator what to do. The call of `Engine::step` that returns this effect returns
    /// no other.
    Stop(String),
    /// Send a frame on the channel for snapshot transfers. The frame may be lost.
    Snapshot {
        /// The node that gets the frame.
        to: NodeId,
        frame: SnapshotFrame,
    },
    /// Read these parts of snapshot files, and send them to another node as one `SnapshotPiece`. If
    /// a file is gone, send an empty piece.
    SendPiece {
        /// The node that gets the piece.
        to: NodeId,
        /// The place in the snapshot where the piece begins.
        at: SnapshotAt,
        parts: Vec<FilePart>,
    },
    /// Read these parts of snapshot files for a client (SNAPSHOT READ). Then send
    /// `Input::PieceRead`, also after a failure.
    ReadPiece {
        /// The number of the client connection.
        conn: u64,
        /// The number of the request on this connection.
        request: u64,
        parts: Vec<FilePart>,
    },
    /// Send a frame on the channel for Raft messages. The frame may be lost.
    Raft {
        /// The node that gets the frame.
        to: NodeId,
        frame: RaftFrame,
    },
    /// Send a frame (requests or responses) on the link to another node. If there is no link, drop
    /// the frame.
    Link {
        /// The node at the other end of the link.
        peer: NodeId,
        /// Says which of the two nodes has opened the link.
        side: Side,
        frame: LinkFrame,
    },
    /// Send a client the reply to a request. On an ordered connection, the replies are already in
    /// the order of the requests.
    Reply {
        /// The number of the client connection.
        conn: u64,
        /// The number of the request on this connection.
        request: u64,
        reply: Reply,
    },
    /// Send a client a message that is not a reply, such as a message of a subscription.
    Push {
        /// The number of the client connection.
        conn: u64,
        push: Push,
    },
    /// Close a client connection with an error message.
    Close {
        /// The number of the client connection.
        conn: u64,
        /// The text for the client. If it is empty, the client gets no error.
        reason: String,
    },
    /// Answer SENTINEL with this view from now on. If the node is no longer ready, close its Redis
    /// connections.
    Sentinel(Box<SentinelView>),
    /// These subscribers may have missed a live message. Close those with the text protocol.
    MessagesMissed(Vec<u64>),
    /// The new list of cluster members, after a change.
    Members(MemberList),
    /// The cluster has this feature level. From now on, exchange no frames with a node whose
    /// release does not support it.
    FeatureLevel(FeatureLevel),
    /// The complete list of users, after a change. It is empty until the first such effect. The
    /// caller performs the next effect only when it checks all requests against this list.
    Users(Vec<User>),
    /// The caller may rely on its list of users before this time (`Now::mono`), and must compare it
    /// with its clock for each batch of requests. It is 0 until the first such effect, and may
    /// return to 0.
    UsersValidUntil(u64),
    /// Change the read cache of the node.
    Cache(CacheEffect),
    /// Notify clients with CLIENT TRACKING, for example that a key was written.
    Track(TrackEffect),
    /// Write a line to the server's log output.
    Log(Level, String),
    /// Like `Log`, for a line that clients can cause. The caller may only count such lines.
    LogEvent(Level, LogEvent),
}

/// Effects in the order in which the caller performs them.
pub type Effects = Vec<Effect>;
