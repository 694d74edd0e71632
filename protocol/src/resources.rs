//! The disk space and memory that nodes have left, and what commands need of them.
//!
//! A follower cannot refuse a committed command. So replicas report their resources to each other,
//! and the leader admits only what all of them can store.

use bytes::Bytes;

use crate::id::{DeliveryKey, ShardId};
use crate::wire::Added;
use crate::wire_struct;

wire_struct! {
    /// The approximate room that events need on each replica.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct HistorySize {
        /// Their indexes.
        pub memory_bytes: u64,
        /// Their contents, which are in message files or will move there.
        pub disk_bytes: u64,
    }
}

wire_struct! {
    /// The memory of a node, without the reserve that it keeps for work in progress.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct NodeMemory {
        /// The memory that the node may fill if no other process needs any.
        pub capacity_bytes: u64,
        /// The memory that it may still fill.
        pub free_bytes: u64,
        /// The memory that a full node must release before any is free.
        pub excess_bytes: Added<u64>,
        /// True if the node has also used much of its reserve.
        pub is_exhausted: bool,
    }
}

impl NodeMemory {
    /// The memory of a node that knows no limit.
    pub const UNLIMITED: Self = Self {
        capacity_bytes: u64::MAX,
        free_bytes: u64::MAX,
        excess_bytes: Added(None),
        is_exhausted: false,
    };
}

wire_struct! {
    /// What a node reports to the other replicas of its shards.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ResourceReport {
        /// What eviction can free on the node.
        pub eviction: Added<EvictionReport>,
        /// True if the disk has space for the results of jobs.
        pub has_space_for_jobs: Added<bool>,
        /// The room that the node has for jobs.
        pub room: Added<RoomReport>,
        /// The disk space that the node has for histories.
        pub history_disk: Added<HistoryDiskReport>,
        /// True if the disk has no space for new data.
        pub is_disk_full: bool,
        /// The node's memory.
        pub memory: NodeMemory,
        /// The estimated memory of each replica on the node. With it, a leader computes what the
        /// node will have left when it has caught up.
        pub replica_bytes: Vec<(ShardId, u64)>,
    }
}

wire_struct! {
    /// What the leaders of all shards need to decide whether they evict keys for a full node.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct EvictionReport {
        /// The memory of the evictable keys in all replicas on the node.
        pub evictable_bytes: u64,
        /// True if the node has lately refused a write because a node is full.
        pub wants_background_eviction: bool,
    }
}

/// How a command changes the need for disk space and memory. The order is that of rising need.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Demand {
    /// The command frees resources, ends work, or keeps what a client already holds.
    Frees,
    /// The command needs a little, and may be a step towards freeing more, as FETCH is.
    Little,
    /// The command writes keys. It needs no memory if their old values were as long.
    Keys,
    /// The command adds locks, messages, topics or groups.
    Adds,
}

/// The part of a full node's reserve that a command may use. The order is that of rising memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReserveShare {
    /// The command brings no job closer to its end.
    None,
    /// The first step, wait or child of a job.
    NewJob,
    /// A LOCK, which a handler may need.
    Lock,
    /// A later step, wait or child. Under a `JobHold`, deliveries stop here. Also a transaction
    /// that adds more jobs than it ends.
    BegunJob,
    /// The same under a `JobHold`, so that a job that was delivered does not wait in its handler.
    DeliveredJob,
    /// A transaction with an ACK, or a signal for which a job waits.
    Result,
    /// Any command of a job in `JobHold::favored`.
    FavoredJob,
    /// Any command of the first job in `JobHold::favored`.
    OldestJob,
    /// While `JobHold::is_oldest_refused`: a command of a job in another group, in which few jobs
    /// have begun.
    Bystander,
    /// A LOCK in a shard whose locks have hardly grown since the memory became full.
    SteadyLock,
}

wire_struct! {
    /// What a leader needs to refuse writes and to hold jobs back in time.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct RoomReport {
        /// The disk space before the reserve. It is negative while the reserve is in use.
        pub disk_spare_bytes: i64,
        /// The memory of the histories in all replicas on the node.
        pub history_bytes: u64,
    }
}

wire_struct! {
    /// What a leader needs to know how much of one disk the histories may still take.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct HistoryDiskReport {
        /// By how much the free space will grow when the node has removed the files that it can
        /// give up, and has fetched its snapshots. It is negative if those need more.
        pub expected_bytes: i64,
        /// What the node will write before its next snapshots free space.
        pub growth_bytes: u64,
        /// The disk space of the histories in all replicas on the node.
        pub history_bytes: u64,
    }
}

wire_struct! {
    /// What a replica needs for the snapshot that its leader offers.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct SnapshotNeeds {
        /// The size of the snapshot with its messages.
        pub disk_bytes: u64,
        /// The same without the messages. Each later snapshot needs as much.
        pub file_bytes: u64,
        /// The size of the state, as in `ResourceReport::replica_bytes`.
        pub estimated_bytes: u64,
        /// The memory that the state takes on the leader.
        pub memory_bytes: u64,
        /// The part of both sizes that events take. Present from `LevelChange::EventsKept` on.
        pub histories: Added<HistorySize>,
        /// Present for a learner.
        pub voters: Option<VoterRoom>,
        /// The part of `estimated_bytes` that does not give way. Present for a learner that its
        /// shard needs.
        pub least_bytes: Added<u64>,
    }
}

impl SnapshotNeeds {
    /// Returns true unless the shard can do without the replica.
    #[must_use]
    pub fn is_needed(&self) -> bool {
        self.voters.is_none() || self.least_bytes.is_some()
    }
}

wire_struct! {
    /// The least room that any voter of a shard has.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct VoterRoom {
        /// The capacity of the node, minus the estimated size of its replicas.
        pub memory_bytes: i64,
        /// The disk space before the reserve.
        pub disk_bytes: i64,
    }
}

wire_struct! {
    /// Limits the deliveries of a shard while memory or disk space is short. It concerns each group
    /// that has jobs which have begun: children, and delivered jobs with steps.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct JobHold {
        /// How many of these jobs may be leased in a group. They come before new ones.
        pub begun_max: u32,
        /// How many new jobs may be leased in a group.
        pub new_max: u32,
        /// A group also gets new jobs while fewer than this many have begun or are leased.
        pub under_way_max: u32,
        /// The jobs that are delivered before all others, and beyond `begun_max`.
        pub favored: Vec<DeliveryKey>,
        /// Present from a refusal of the first favored job until such a job ends.
        pub is_oldest_refused: Added<()>,
        /// A topic none of whose jobs can end. It is only reported.
        pub stuck_topic: Option<Bytes>,
    }
}
