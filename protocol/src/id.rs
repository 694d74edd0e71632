//! Identifiers of nodes, shards, replicas, sessions, connections and log positions.
//!
//! Each kind of identifier has its own type. So the compiler reports an error if, for example, a
//! node id is used as a shard id.

use crate::limits::{ENTRY_OFFSETS, SHARDS_MAX};
use crate::{wire_newtype, wire_struct};

/// A Raft term.
pub type Term = u64;
/// An index in a shard's Raft log; the first entry has index 1.
pub type Index = u64;

wire_newtype! {
    /// A node of the cluster. The operator chooses the number, from 1 upward.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
    pub struct NodeId(pub u64);
}

wire_struct! {
    /// A replica of a shard.
    ///
    /// A shard may replace a replica by a new one on the same node, for example because the old one
    /// has lost acknowledged entries. The new replica has another `incarnation`, so that messages
    /// to or from the old replica are not taken for messages of the new one. Node 0 means "no
    /// replica".
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
    pub struct Replica {
        /// The node that holds the replica.
        pub node: NodeId,
        /// Distinguishes the replica from earlier ones of the same shard on the same node. The
        /// upper bits hold the life number of the node, which counts how often the node has started
        /// again without its earlier data. The lower `SERIAL_BITS` bits hold the serial number of
        /// the replica in its shard. Both numbers are 0 for the first replicas of a new cluster.
        pub incarnation: u32,
    }
}

/// The number of bits of `Replica::incarnation` that hold the serial number of the replica.
const SERIAL_BITS: u32 = 20;

impl Replica {
    /// Creates the identifier of a replica from its node, the life number of the node, and the
    /// serial number of the replica.
    ///
    /// # Panics
    /// When the serial number reaches 2^20 or the life number reaches 2^12.
    #[must_use]
    pub fn new(node: NodeId, life: u32, serial: u32) -> Self {
        assert!(
            serial < 1 << SERIAL_BITS && life < 1 << (32 - SERIAL_BITS),
            "the life and the serial number fit 32 bits"
        );
        Self { node, incarnation: life << SERIAL_BITS | serial }
    }

    /// The life number of the node when the replica was created. It counts how often the node has
    /// started again without its earlier data.
    #[must_use]
    pub fn life(&self) -> u32 {
        self.incarnation >> SERIAL_BITS
    }

    /// The serial number of the replica. Each shard numbers its replicas in the order in which they
    /// were added.
    #[must_use]
    pub fn serial(&self) -> u32 {
        self.incarnation & ((1 << SERIAL_BITS) - 1)
    }
}

wire_newtype! {
    /// A shard: one replicated log and its state. Shard 0 also holds the list of the cluster's
    /// members.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
    pub struct ShardId(pub u16);
}

impl ShardId {
    /// Shard 0, which also holds the list of the cluster's members.
    pub const FIRST: Self = Self(0);

    /// The index of the shard in an array that has one element for each shard.
    #[must_use]
    pub fn slot(self) -> usize {
        usize::from(self.0)
    }
}

wire_newtype! {
    /// Identifies a cluster. The number is computed from the first configuration of the cluster and
    /// never changes.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
    pub struct ClusterId(pub u64);
}

wire_newtype! {
    /// Identifies a data directory by a random number, which is written when the directory is
    /// created. Other nodes check it. So a node cannot rejoin the cluster with an old data
    /// directory or with that of another node.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
    pub struct Identity(pub u128);
}

wire_newtype! {
    /// The number of a node's start: each start on the same data directory gets the next number.
    /// The node writes the new number to the disk before it sends any message, so no two starts
    /// have the same number.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
    pub struct Boot(pub u64);
}

wire_newtype! {
    /// Identifies the session of a node in a shard, which proves to the shard that the node is
    /// alive. The number is the log position of the command that opened the session. 0 means "no
    /// session".
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
    pub struct SessionId(pub u64);
}

wire_newtype! {
    /// Identifies a client session of the binary protocol. In such a session, a request that is
    /// sent again takes effect only once. 0 means "no session".
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
    pub struct ClientId(pub u64);
}

/// The number of bits of a `ClientId` that hold the shard of the session.
const SHARD_BITS: u32 = 6;
const _: () = assert!(SHARDS_MAX <= 1 << SHARD_BITS, "a shard number fits SHARD_BITS");

impl ClientId {
    /// Creates the id of a client session from its shard and the number of the session in this
    /// shard. Returns `None` if the number is too large: an id must fit the signed 64-bit integer
    /// of a reply.
    #[must_use]
    pub fn new(shard: ShardId, number: u64) -> Option<Self> {
        (number < 1 << (63 - SHARD_BITS)).then_some(Self(number << SHARD_BITS | u64::from(shard.0)))
    }

    /// The shard that holds the session.
    #[must_use]
    pub fn shard(self) -> ShardId {
        ShardId(u16::try_from(self.0 & ((1 << SHARD_BITS) - 1)).expect("SHARD_BITS is below 16"))
    }
}

impl Boot {
    /// The boot number of a new data directory, before the node has started on it. Each start
    /// increases the number by one. The upper bits hold the life number of the node, which rises
    /// when the node starts again without its earlier data. So a node that has lost its data
    /// directory never repeats a boot number, although it counts its starts from 1 again.
    #[must_use]
    pub fn before(life: u32) -> Self {
        Self(u64::from(life) << BOOT_BITS)
    }

    /// The life number that the node had when its data directory was created. It counts how often
    /// the node has started again without its earlier data.
    #[must_use]
    pub fn life(self) -> u32 {
        u32::try_from(self.0 >> BOOT_BITS).unwrap_or(u32::MAX)
    }
}

wire_struct! {
    /// A client connection. The id is unique in the cluster and never reused.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
    pub struct ConnId {
        /// The node that holds the socket.
        pub node: NodeId,
        /// The node's session in the shard, by which the shard knows that the node is alive. It is
        /// the session that was open when the connection last sent a command that needs one, such
        /// as LOCK. When it ends, the shard releases the locks of the connection.
        pub session: SessionId,
        /// Distinguishes the connections of the node. The upper bits hold the number of the node's
        /// start, and the lower `COUNTER_BITS` bits hold the number of the connection since that
        /// start. So after a restart of the node, a late reply to an old connection cannot reach a
        /// new connection.
        pub conn_number: u64,
    }
}

/// The number of bits of `ConnId::counter` that hold the number of the connection since the node's
/// start.
const COUNTER_BITS: u32 = 36;
/// The number of bits of a `Boot` that count how often the node has started on its data directory.
const BOOT_BITS: u32 = 17;
/// How often a node may start again with the same id but without its earlier data. After that, the
/// operator must choose another id.
pub const LIVES_MAX: u32 = 1000;

impl ConnId {
    /// Creates the id of a connection. `boot` is the number of the node's start, and `number` is
    /// the number of the connection since that start.
    ///
    /// # Panics
    /// When `number` reaches 2^36, or `boot` reaches 2^27.
    #[must_use]
    pub fn new(node: NodeId, session: SessionId, boot: Boot, number: u64) -> Self {
        let fits = number < 1 << COUNTER_BITS && boot.0 < 1 << (63 - COUNTER_BITS);
        assert!(fits, "the boot and the connection number fit 63 bits");
        Self { node, session, conn_number: boot.0 << COUNTER_BITS | number }
    }

    /// The number of the node's start after which the node accepted the connection.
    #[must_use]
    pub fn boot(&self) -> Boot {
        Boot(self.conn_number >> COUNTER_BITS)
    }

    /// The number of the connection. After each start, the node numbers its connections from the
    /// beginning.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.conn_number & ((1 << COUNTER_BITS) - 1)
    }
}

wire_struct! {
    /// Identifies a request of a client session. If the client sends the request again, the shard
    /// recognizes it and returns the stored reply.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
    pub struct ClientSeq {
        /// The client session in which the request was sent.
        pub client: ClientId,
        /// The request's number in the session, from 1 upward; never reused.
        pub seq: u64,
        /// The lowest request number whose reply the client has not received yet. The shard stores
        /// replies for retries, and may delete those with lower numbers.
        pub lowest: u64,
    }
}

wire_struct! {
    /// The position of a command in a shard's log.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
    pub struct LogPos {
        /// The index of the log entry that contains the command.
        pub index: Index,
        /// The position of the command in the entry, from 1 upward. Offset 0 stands for the removal
        /// of expired locks, messages and keys, which runs before the first command.
        pub offset: u32,
    }
}

impl LogPos {
    /// The position as a single number. Later commands have higher numbers, and every number fits a
    /// signed 64-bit integer. Message ids and versions are made from it, because it never repeats.
    ///
    /// The number stays below 2^53 for the first 10^12 log entries. Programs that store numbers as
    /// doubles (JavaScript) need this.
    ///
    /// # Panics
    /// When the offset reaches `ENTRY_OFFSETS` or the index 2^50. The limits keep both below.
    #[must_use]
    pub fn serial(self) -> u64 {
        let offset = u64::from(self.offset);
        assert!(offset < ENTRY_OFFSETS && self.index < 1 << 50, "the log position fits 63 bits");
        self.index * ENTRY_OFFSETS + offset
    }
}

wire_struct! {
    /// Identifies the state of a message in a consumer group. The keys of one group are adjacent.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub struct DeliveryKey {
        /// The number of the group within its shard.
        pub group: u64,
        /// The ID of the message.
        pub id: u64,
    }
}

impl DeliveryKey {
    /// A lower bound for all keys.
    pub const MIN: Self = Self { group: 0, id: 0 };
    /// An upper bound for all keys.
    pub const MAX: Self = Self { group: u64::MAX, id: u64::MAX };
}
