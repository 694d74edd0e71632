//! The data types that a node stores for its replicas: log entries, votes, configurations, and the
//! identity of a data directory.

use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::id::{Boot, ClusterId, Identity, Index, NodeId, Replica, ShardId, Term};
use quorate_protocol::{wire_enum, wire_struct};

/// The kind of a log entry that contains commands. The first entry of a new leader also has this
/// kind, but contains no command.
pub const COMMANDS: u8 = 0;
/// The kind of a log entry that changes the set of replicas of the shard.
pub const CONFIGURATION: u8 = 1;
/// The kind of a record that only the journal of a node contains, not the Raft log. It says that
/// the shard's log was replaced, for example by a snapshot from the leader. All earlier entries of
/// the shard are invalid, and the log continues after the index and term of this record.
pub const RESET: u8 = 2;

/// The incarnation of a lost replica whose record is unreadable. It stands for every incarnation.
pub(crate) const UNKNOWN_INCARNATION: u32 = u32::MAX;

wire_struct! {
    /// One entry of a shard's Raft log.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Entry {
        pub shard: ShardId,
        /// The term in which the entry was proposed.
        pub term: Term,
        /// The index in the log. If the log already has entries from this index on, this entry
        /// replaces all of them, as in Raft after a conflict.
        pub index: Index,
        /// `COMMANDS`, `CONFIGURATION`, or (only in a journal) `RESET`.
        pub kind: u8,
        pub data: Bytes,
    }
}

wire_struct! {
    /// Raft's HardState. It has no commit index: after a restart, the replica learns from the
    /// leader which entries are committed.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct HardState {
        /// The newest term that the replica has seen.
        pub term: Term,
        /// The replica for which this replica voted in this term. Node 0 means that it did not
        /// vote.
        pub vote: Replica,
    }
}

wire_struct! {
    /// The set of replicas of a shard (Raft's configuration). If `outgoing` is not empty, this is a
    /// joint configuration: every decision needs a majority of `voters` and a majority of
    /// `outgoing`.
    ///
    /// Source: Ongaro, "Consensus: Bridging Theory and Practice", 2014, §4.3.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct Configuration {
        /// The log index of the entry that created this configuration. It is 0 for the first
        /// configuration.
        pub index: Index,
        pub voters: Vec<Replica>,
        /// During a change of the voters, the voters before the change. Otherwise empty.
        pub outgoing: Vec<Replica>,
        /// Replicas that follow the log without a vote.
        pub learners: Vec<Replica>,
        /// The serial number that the next new replica of the shard gets. It only increases, so
        /// that no two replicas share a number.
        pub next: u32,
    }
}

wire_enum! {
    /// Determines if a node's replica of a shard may vote and lead.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub enum Standing {
        /// The node has no replica of the shard, or the replica was removed.
        #[default]
        Absent = 0,
        /// The replica still has all log entries and votes that it has confirmed to other nodes.
        Whole = 1,
        /// The replica may have lost log entries or votes that it has confirmed to other nodes. It
        /// sends no messages and does not vote until the leader replaces it by a new replica (a new
        /// incarnation).
        Lost = 2,
    }
}

wire_struct! {
    /// The durable state of a replica besides its log.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct ReplicaRecord {
        /// The newest term that the replica has seen, and its vote in this term.
        pub hard: HardState,
        /// The incarnation: a number that distinguishes the successive replicas of the shard on
        /// this node. If the node has no replica of the shard now, this is the number of the last
        /// one.
        pub incarnation: u32,
        /// Determines if the replica may vote, store entries and lead.
        pub standing: Standing,
        /// The set of replicas of the shard after the last configuration change that this replica
        /// has applied. The replica writes the next change to its log only when this set is on the
        /// disk. So after a restart, the log contains at most one change that is not applied here
        /// yet.
        pub conf: Configuration,
        /// Index and term of the snapshot that the replica loads when the node starts. Both are 0
        /// if there is no snapshot. The log begins after the index.
        pub snapshot: (Index, Term),
    }
}

wire_struct! {
    /// The identity of a data directory. It is written when the directory is created. Only `boot`
    /// changes later: it increases with every start.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Meta {
        pub cluster: ClusterId,
        pub node: NodeId,
        /// A random number that identifies this directory.
        pub identity: Identity,
        /// Identifies the node's present start: a number that increases with every start.
        pub boot: Boot,
        /// The number of shards in the cluster.
        pub shards: u16,
        /// The first members of the cluster, and their peer addresses.
        pub founders: Vec<(NodeId, String)>,
    }
}
