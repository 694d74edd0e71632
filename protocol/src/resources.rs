//! The disk space and memory that nodes have left, and what commands need of them.
//!
//! A follower cannot refuse a committed command. So replicas report their resources to each other,
//! and the leader admits only what all of them can store (`LevelChange::ResourcesReported`).

use crate::id::ShardId;
use crate::op::Op;
use crate::peer::Work;
use crate::wire_struct;

wire_struct! {
    /// The memory of a node, without the reserve that it keeps for work in progress.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct NodeMemory {
        /// The memory that the node may fill if no other process needs any.
        pub capacity_bytes: u64,
        /// The memory that it may still fill.
        pub free_bytes: u64,
        /// True if the node has also used much of its reserve.
        pub is_exhausted: bool,
    }
}

impl NodeMemory {
    /// The memory of a node that knows no limit.
    pub const UNLIMITED: Self = Self { capacity_bytes: u64::MAX, free_bytes: u64::MAX, is_exhausted: false };
}

wire_struct! {
    /// What a node reports to the other replicas of its shards.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ResourceReport {
        /// True if the disk has no space for new data.
        pub is_disk_full: bool,
        /// The node's memory.
        pub memory: NodeMemory,
        /// The estimated memory of each replica on the node. With it, a leader computes what the
        /// node will have left when it has caught up.
        pub replica_bytes: Vec<(ShardId, u64)>,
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

impl Work {
    /// How the request changes the need for disk space and memory.
    #[must_use]
    pub fn demand(&self) -> Demand {
        if let Self::Op(op) = self { op.demand() } else { Demand::Frees }
    }
}

impl Op {
    fn demand(&self) -> Demand {
        match self {
            Self::Multi(multi) => {
                // The shard may store the replies to the reads of a transaction.
                let demand =
                    |op: &Self| if op.may_have_large_reply() { Demand::Little } else { Demand::Frees };
                multi.commands.0.iter().map(|op| op.demand().max(demand(op))).max().unwrap_or(Demand::Frees)
            }
            Self::Unlock(_)
            | Self::ForceUnlock(_)
            | Self::Downgrade(_)
            | Self::Renew(_)
            | Self::KeepAlive(_)
            | Self::Ack(_)
            | Self::Nack(_)
            | Self::Extend(_)
            | Self::Unsub(_)
            | Self::GroupDel(_)
            | Self::Purge(_)
            | Self::QDel(_)
            | Self::Del(_)
            | Self::GetDel(_)
            | Self::FlushAll
            | Self::DeleteScripts
            | Self::Member(_) => Demand::Frees,
            // Libraries load a script to release a lock, and all scripts together are small.
            Self::SaveScript(_)
            | Self::Fetch(_)
            | Self::Sub(_)
            | Self::Expire(_)
            | Self::ExpireAt(_)
            | Self::GetEx(_)
            | Self::Persist(_) => Demand::Little,
            op if op.is_read() => Demand::Frees,
            op if op.needs().1 > 0 => Demand::Keys,
            _ => Demand::Adds,
        }
    }
}
