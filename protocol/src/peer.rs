//! Messages between nodes: handshake, Raft messages, forwarded requests and their responses.
//!
//! Each channel has its own connections:
//!
//! | channel | carries | guarantees |
//! |---|---|---|
//! | `Raft` | `RaftFrame` | none: frames may be lost, duplicated or reordered |
//! | `Work` | `LinkFrame` | a link: at most once, and in order for each client connection |
//! | `Snapshot` | `SnapshotFrame` | none, as for `Raft` |
//!
//! Invariant: a node forwards requests to the leader of a shard in a `Forward`, which names the
//! Raft term of this leader. If the receiver is not the leader in exactly this term, it rejects the
//! requests. The node that forwarded them then sends them to the new leader.
//!
//! A frame consists of the length `u32` of the rest, a CRC32 `u32` of the payload, and the payload,
//! encoded as in `wire.rs`.
//!
//! The first frame of a connection is a `Greeting`; the other node responds with a `Welcome`. Two
//! parts are the same in all releases: the version at the start of a `Greeting`, and the encoding
//! of `Welcome::No`. So if two releases are incompatible, the node that rejects the connection can
//! still tell the other node why.
//!
//! Existing messages never change. A new message is a new variant, and is sent only at its feature
//! level (`feature_level.rs`). The tag of a removed variant is never used again.

use bytes::Bytes;

use crate::cache::{CacheClaim, CacheMessage, Grant};
use crate::feature_level::NodeLevels;
use crate::health::{HealthReport, WarningReport};
use crate::id::{Boot, ClientSeq, ClusterId, ConnId, Identity, Index, NodeId, Replica, ShardId, Term};
use crate::limits::{MESSAGE_OVERHEAD_BYTES, URGENT_FRAME_MAX};
use crate::live_messages::LiveRequest;
use crate::members::MemberList;
pub use crate::push::{Delivery, EndedSubscription, FullDelivery, JobDelivery, LostLock, Push};
use crate::reply::Reply;
pub use crate::resources::HistorySize;
use crate::resources::ResourceReport;
use crate::sentinel::SentinelReport;
pub use crate::shared_work::SharedWork;
pub use crate::snapshot_messages::{SnapshotAt, SnapshotFrame, SnapshotPiece};
use crate::tracked_push::TrackedPush;
use crate::wire::{Malformed, Wire};
pub use crate::work::{
    CancelledRequest, ClientReport, CountedDowntime, OpenSession, Renewal, UsersConfirmation, UsersPage,
    WithdrawnRequest, Work,
};
use crate::{wire_enum, wire_struct};

/// The version of the protocol between nodes. Nodes with different versions do not connect.
pub const PEER_VERSION: u16 = 3;

wire_enum! {
    /// The kind of frames that a connection between nodes carries. Two nodes have a separate
    /// connection for each kind.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Channel {
        /// Carries `RaftFrame`s from the node that opened the connection. An empty frame is a ping,
        /// which the other node answers with one byte.
        Raft = 1,
        /// Carries `LinkFrame`s in both directions.
        Work = 2,
        /// Carries `SnapshotFrame`s from the node that opened the connection, and nothing back.
        Snapshot = 3,
    }
}

wire_struct! {
    /// The first frame of a connection.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Greeting {
        /// `PEER_VERSION` of the sender. If the receiver has another version, it does not decode
        /// the rest and rejects the connection.
        pub version: u16,
        /// What the sender wants: to open a channel, or to join the cluster.
        pub opening: Opening,
    }
}

impl Greeting {
    /// Reads only the version from the first frame of a connection. This works for the frames of
    /// every release.
    #[must_use]
    pub fn version_of(frame: &Bytes) -> Option<u16> {
        u16::take(&mut frame.clone()).ok()
    }
}

wire_enum! {
    /// What a node wants when it connects to the peer port of another node.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum Opening {
        /// A member of the cluster opens a channel: a connection for one kind of frames.
        Hello(hello: (Hello, NodeProcess)) = 3,
        /// A node without data asks to join the cluster.
        Join(join: (Join, NodeLevels)) = 4,
    }
}

wire_struct! {
    /// Describes a node to the other node of a new connection. The node that connects sends it
    /// first, and the other node responds with its own.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Hello {
        /// The cluster to which the sender belongs.
        pub cluster: ClusterId,
        /// The sender.
        pub node: NodeId,
        /// The node for which the message is meant. If a node with another id receives the message,
        /// it rejects the connection.
        pub to: NodeId,
        /// The identity of the sender's data directory. Other nodes reject a node that returns with
        /// the directory of a removed member.
        pub identity: Identity,
        /// The number of the sender's start. It contains the life number (`Boot::life`), by which
        /// the receiver recognizes a node that was removed from the cluster.
        pub boot: Boot,
        /// The channel for which the connection is used.
        pub channel: Channel,
        /// The sender's address for clients. MEMBERS and LEADER show it.
        pub client_address: String,
        /// The sender's address for other nodes. The receiver uses it for its own connections to
        /// the sender.
        pub peer_address: String,
    }
}

wire_struct! {
    /// What a node adds to its `Hello`.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct NodeProcess {
        /// The feature levels that the node supports and allows.
        pub levels: NodeLevels,
        /// The start of the process, in microseconds since 1970. It distinguishes two processes
        /// that run with copies of one data directory.
        pub started_us: u64,
    }
}

wire_struct! {
    /// A node with an empty data directory asks a member to add it to the cluster.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Join {
        /// The node id that the operator chose.
        pub node: NodeId,
        /// The node's address for other nodes.
        pub peer_address: String,
    }
}

wire_struct! {
    /// The information that a node needs to create its data directory after it has joined the
    /// cluster.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Joined {
        /// The cluster that the node has joined.
        pub cluster: ClusterId,
        /// The number of shards of the cluster.
        pub shards: u16,
        /// The first nodes of the cluster, and their addresses for other nodes.
        pub founders: Vec<(NodeId, String)>,
        /// The present members as far as the responding node knows them, and their addresses for
        /// other nodes.
        pub members: Vec<(NodeId, String)>,
        /// The life number of the node, which counts how often the node has started again without
        /// its earlier data. The cluster no longer trusts replicas that the node created with a
        /// lower life number.
        pub life: u32,
    }
}

wire_enum! {
    /// The response to a `Greeting`. The connection stays open only after `Yes`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum Welcome {
        /// The channel is open. The message contains the identity of the responding node.
        Yes(me: (Hello, NodeProcess)) = 6,
        /// The connection or the join is rejected. The text says why, and what to do.
        No(why: String) = 2,
        /// The node that asked to join is a member now.
        Joined(joined: Joined) = 3,
        /// The cluster cannot process the request at the moment, for example because it has no
        /// leader. The text says why. The node should send the request again, to this member or to
        /// another one.
        Later(why: String) = 4,
        /// The node that connects was removed from the cluster, so it should not retry. The text
        /// says what the operator can do.
        Removed(why: String) = 5,
    }
}

wire_struct! {
    /// A log entry in an append message.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct RaftEntry {
        /// The Raft term of the entry.
        pub term: Term,
        /// The log index of the entry.
        pub index: Index,
        /// The kind of the entry. 0 means that the entry contains commands.
        pub kind: u8,
        /// The content.
        pub data: Bytes,
    }
}

wire_struct! {
    /// A message of the Raft protocol. `engine/src/consensus/raft_conversion.rs` lists the kinds.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct RaftMessage {
        /// The shard whose replicas exchange the message.
        pub shard: ShardId,
        /// The kind of the message.
        pub kind: u8,
        /// The sender.
        pub from: Replica,
        /// The receiver.
        pub to: Replica,
        /// The sender's term.
        pub term: Term,
        /// The term of the entry at `index`.
        pub log_term: Term,
        /// A log index. In an append: the index of the entry before the first one sent. In a
        /// response: the last entry that is acknowledged. In the offer of a snapshot: the last
        /// entry that the snapshot covers.
        pub index: Index,
        /// The sender's commit index.
        pub commit: Index,
        /// The term of the entry at `commit`.
        pub commit_term: Term,
        /// In a response: whether the request, such as an append or a vote request, is rejected.
        pub reject: bool,
        /// In the rejection of an append: the highest log index at which the follower's log may
        /// match the log of the leader. The leader tries again from there.
        pub reject_hint: Index,
        /// If a follower requests a snapshot: the log index that the snapshot must cover at least.
        /// 0 means that it requests none.
        pub request_snapshot: Index,
        /// In a response to the leader: by how much the sender's vote lockout after `sent` is
        /// longer than on a fast network.
        pub extra_lockout_us: u64,
        /// In ReadIndex messages: identifies the request that a response belongs to. In a vote
        /// request: marks an election that was forced by a leadership transfer. In a request for
        /// pre-votes: the rank of the sender. In the offer of a snapshot: `SnapshotNeeds`.
        pub context: Bytes,
        /// In a message from the leader (heartbeat, append, offer of a snapshot): the leader's
        /// clock when it sent the message, in microseconds. In a message from a follower: the
        /// latest such time that the follower has received, or 0. From this time the leader
        /// computes how long its leader lease lasts.
        pub sent: u64,
        /// The entries of an append.
        pub entries: Vec<RaftEntry>,
    }
}

wire_struct! {
    /// The leader of a shard announces to all nodes that it leads the shard.
    ///
    /// A node without a replica of the shard needs this message to find the leader. If a replica
    /// was removed from the shard while its node was not reachable, the node learns of it here.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct LedShard {
        /// The shard.
        pub shard: ShardId,
        /// The leader's term.
        pub term: Term,
        /// The serial number that the next new replica of the shard will get. If a replica has a
        /// lower serial number and is not in `replicas`, it was removed from the shard.
        pub next: u32,
        /// The replicas of the shard.
        pub replicas: Vec<Replica>,
        /// The nodes that must not stop now. If one of them stopped, fewer than a majority of the
        /// replicas would be up to date.
        pub required: Vec<NodeId>,
    }
}

wire_struct! {
    /// All Raft messages that the sender has for the receiver after one round of its event loop,
    /// and announcements that the sender makes to all nodes.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct RaftFrame {
        /// The Raft messages. They may belong to different shards.
        pub messages: Vec<RaftMessage>,
        /// One announcement for each shard that the sender leads. Most frames contain none, because
        /// a node announces its shards only from time to time.
        pub leading: Vec<LedShard>,
        /// The sender's replicas that have lost acknowledged entries, for example because a disk
        /// was damaged. The leaders of the shards must replace these replicas. Each one is
        /// identified by its shard and its incarnation.
        pub lost: Vec<(ShardId, u32)>,
        /// True if the sender avoids leadership, because it is stopping or its disk is slow or
        /// full.
        pub avoids_leadership: bool,
        /// Messages about the keys that nodes cache (`cache.rs`).
        pub cache: Vec<CacheMessage>,
        /// The sender's wall clock, in milliseconds since 1970; 0 if the frame does not contain it.
        /// A node compares the clocks of all nodes, so that it does not expire keys early if its
        /// own clock is wrong.
        pub unix_ms: u64,
        /// The version of the sender's list of the cluster's members, so that the receiver can send
        /// its own list if that is newer. It is set only in the frames in which a node periodically
        /// reports its own state.
        pub members_version: Option<Index>,
        /// The sender's list of the cluster's members, if the receiver has reported an older
        /// version.
        pub members: Option<MemberList>,
    }
}

wire_enum! {
    /// Whether a command comes from a client or from a node. Shards check no rights with it.
    #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Principal {
        /// Any client, also one that has logged in.
        Anonymous = 0,
        /// A node of the cluster.
        Node(node: NodeId) = 1,
        /// No node sends this. It is part of the stored format.
        User(name: String) = 2,
    }
}

/// A request that a node forwards to the leader of a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardedRequest {
    /// The number of the request on the client's connection. The response repeats it.
    pub request: u64,
    /// Counts how often the node has sent this request. A rejection contains the number of the
    /// attempt that it rejects. So a late rejection of the first attempt is not taken for a
    /// rejection of the second.
    pub attempt: u32,
    /// If the request belongs to a client session: the session, and the number of the request
    /// in the session.
    pub client: Option<ClientSeq>,
    /// Whether the command comes from a client or from a node.
    pub principal: Principal,
    /// True for a read that follows unanswered writes of the same connection. The leader then
    /// writes the read to the log, too. So the read sees exactly the earlier writes, and later
    /// writes of the connection need not wait for its reply.
    pub is_logged: bool,
    /// What the request says about the cache of its node.
    pub cache: CacheClaim,
    /// What the shard must do: a command of a client, or a task of a node, such as renewing its
    /// session.
    pub work: SharedWork,
}

impl ForwardedRequest {
    /// With this bit in its number, a `Work::SeeIndex` asks whether the request without the bit
    /// still waits in the shard. If so, the reply is OK instead of an index.
    pub const WAIT_CHECK: u64 = 1 << 63;

    /// Returns the request about which the request with this number asks, if any.
    #[must_use]
    pub fn checked_wait(request: u64) -> Option<u64> {
        request.checked_sub(Self::WAIT_CHECK)
    }
}

impl Wire for ForwardedRequest {
    fn put(&self, out: &mut Vec<u8>) {
        self.request.put(out);
        self.attempt.put(out);
        self.client.put(out);
        self.principal.put(out);
        self.is_logged.put(out);
        self.cache.encode().put(out);
        self.work.put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let (request, attempt, client) = (Wire::take(input)?, Wire::take(input)?, Wire::take(input)?);
        let (principal, is_logged) = (Wire::take(input)?, bool::take(input)?);
        let (cache, work) = (u64::take(input)?, SharedWork::take(input)?);
        let cache = CacheClaim::decode(cache, is_logged || !work.is_read());
        Ok(Self { request, attempt, client, principal, is_logged, cache, work })
    }
}

wire_struct! {
    /// Requests of one client connection for one shard, forwarded to the leader of the shard.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Forward {
        /// The shard.
        pub shard: ShardId,
        /// The Raft term of the leader, as far as the sender knows. The receiver rejects the
        /// requests if it is not the leader in this term.
        pub term: Term,
        /// The client connection from which the requests come.
        pub conn: ConnId,
        /// Counts how often the shard has rejected a request of this connection. After a rejection,
        /// the leader also rejects the later requests of the connection until they arrive with a
        /// higher number. So a later request cannot take effect before the rejected one is sent
        /// again.
        pub rejection_epoch: u64,
        /// The requests, in the order in which the client sent them.
        pub requests: Vec<ForwardedRequest>,
    }
}

wire_enum! {
    /// The response to a `ForwardedRequest`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum Response {
        /// The reply to the client.
        Reply(reply: Reply) = 1,
        /// The receiver is not the leader of the term that the request names. The request is not in
        /// the log, so it can be sent to another leader.
        Moved = 2,
        /// The request waits, for example for a lock. The reply comes later. The request is in the
        /// log, so if the leader changes meanwhile, the new leader sends the reply. Only GETV FILL
        /// is not in the log, and must be sent again to a new leader.
        Waits = 3,
        /// The reply to an `Op::Gets` that has claimed a cache lease.
        Granted(batch: Box<GrantedBatch>) = 4,
    }
}

wire_struct! {
    /// The values of a batch of GETs, and which of them the node may cache.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct GrantedBatch {
        /// The reply for each key.
        pub values: Vec<Reply>,
        /// The grant for each key, if it has one.
        pub grants: Vec<Option<Grant>>,
    }
}

wire_struct! {
    /// Carries a `Response` to the node that forwarded the request, and says which request it
    /// belongs to.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Answer {
        /// The client connection from which the request came.
        pub conn: ConnId,
        /// The number of the request on the client's connection.
        pub request: u64,
        /// The shard that responds. A request such as MGET may be split among several shards, and
        /// each of them responds.
        pub shard: ShardId,
        /// `ForwardedRequest::attempt` in a rejection, and for a read. Otherwise 0.
        pub attempt: u32,
        /// The response.
        pub response: Response,
        /// If present, the node may cache the key that was read or written.
        pub grant: Option<Grant>,
    }
}

wire_struct! {
    /// The hash of a replica's state after a log entry.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct ReplicaDigest {
        /// The shard.
        pub shard: ShardId,
        /// The index of the log entry.
        pub index: Index,
        /// The hash.
        pub digest: u64,
    }
}

wire_enum! {
    /// A frame on a link, which is a connection for forwarded requests and their responses.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum LinkFrame {
        /// Client requests for a leader, from the node that opened the link.
        Forward(forward: Forward) = 1,
        /// The responses to the requests of `Forward`, from the node that has received them.
        Answers(answers: Vec<Answer>) = 2,
        /// Messages that are not replies, such as queue messages for subscribers, each for one
        /// client connection. They are sent to the node that opened the link.
        Pushes(pushes: Vec<(ConnId, Push)>) = 3,
        /// Requests about live messages (PUBLISH), from the node that opened the link. Each request
        /// has a number, and its reply has the same number.
        LiveRequests(requests: Vec<(u64, LiveRequest)>) = 4,
        /// The replies to `LiveRequests`, from the node that has received them. Each has the number
        /// of its request.
        LiveReplies(replies: Vec<(u64, Vec<Reply>)>) = 5,
        /// Recent digests of the replicas on the node that opened the link, in the order of their
        /// indexes.
        Digests(digests: Vec<ReplicaDigest>) = 6,
        /// The disk space and memory of the node that opened the link.
        Resources(report: ResourceReport) = 7,
        /// The version of the users that the node that opened the link must read and confirm, from
        /// the leader of shard 0.
        UsersChanged(version: u64) = 8,
        /// The health of the node that opened the link.
        Health(report: HealthReport) = 9,
        /// Replaces `Pushes` if one of them is not plain.
        TrackedPushes(pushes: Vec<(ConnId, TrackedPush)>) = 10,
        /// From the node that opened the link.
        Sentinel(report: Box<SentinelReport>) = 11,
        /// The warnings of the node that opened the link.
        Warnings(report: WarningReport) = 12,
    }
}

impl RaftMessage {
    /// The kind of the message that carries log entries.
    pub const APPEND: u8 = 1;
    /// The kind of the message that offers a snapshot.
    pub const SNAPSHOT: u8 = 10;

    /// Returns true for the messages that change a follower's log, and so must arrive in order:
    /// appends, also without entries, and offers of a snapshot.
    #[must_use]
    pub fn is_ordered(&self) -> bool {
        matches!(self.kind, Self::APPEND | Self::SNAPSHOT)
    }

    /// The approximate memory that the message holds, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        MESSAGE_OVERHEAD_BYTES + self.entries.iter().map(|entry| 64 + entry.data.len()).sum::<usize>()
    }
}

impl RaftFrame {
    /// Returns true if the frame takes the connection for bulk data, and not that for heartbeats.
    /// All ordered messages do, because only one connection keeps their order.
    #[must_use]
    pub fn is_bulk(&self) -> bool {
        self.messages.iter().any(RaftMessage::is_ordered)
            || self.cache.iter().map(CacheMessage::weight).sum::<usize>() > URGENT_FRAME_MAX
    }

    /// The approximate memory that the frame holds, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        64 * (self.leading.len() + self.lost.len())
            + self.cache.iter().map(CacheMessage::weight).sum::<usize>()
            + self.messages.iter().map(RaftMessage::weight).sum::<usize>()
            + self.members.as_ref().map_or(0, MemberList::weight)
    }
}

impl Answer {
    /// The approximate memory that the response holds, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        MESSAGE_OVERHEAD_BYTES
            + match &self.response {
                Response::Reply(reply) => reply.weight(),
                Response::Granted(batch) => {
                    batch.values.iter().map(|value| value.weight() + size_of::<Grant>()).sum()
                }
                Response::Moved | Response::Waits => 0,
            }
    }
}

impl LinkFrame {
    /// The approximate memory that the frame holds, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        match self {
            Self::Forward(forward) => {
                forward.requests.iter().map(|request| MESSAGE_OVERHEAD_BYTES + request.work.weight()).sum()
            }
            Self::Answers(answers) => answers.iter().map(Answer::weight).sum(),
            Self::Pushes(pushes) => pushes.iter().map(|(_, push)| push.weight()).sum(),
            Self::TrackedPushes(pushes) => pushes.iter().map(|(_, push)| push.weight()).sum(),
            Self::LiveRequests(requests) => requests.iter().map(|(_, request)| request.weight()).sum(),
            Self::Digests(digests) => MESSAGE_OVERHEAD_BYTES + size_of::<ReplicaDigest>() * digests.len(),
            Self::Resources(report) => MESSAGE_OVERHEAD_BYTES + 16 * report.replica_bytes.len(),
            Self::Health(report) => MESSAGE_OVERHEAD_BYTES + report.weight(),
            Self::Sentinel(report) => MESSAGE_OVERHEAD_BYTES + report.weight(),
            Self::Warnings(report) => MESSAGE_OVERHEAD_BYTES + report.weight(),
            Self::UsersChanged(_) => MESSAGE_OVERHEAD_BYTES,
            Self::LiveReplies(replies) => replies
                .iter()
                .flat_map(|(_, replies)| replies)
                .map(|reply| MESSAGE_OVERHEAD_BYTES + reply.weight())
                .sum(),
        }
    }
}
