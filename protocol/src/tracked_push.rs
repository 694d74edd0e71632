//! What a leader tells the node of a subscriber, so that this node can find the messages that were
//! lost on their way.

use crate::id::{Index, ShardId};
use crate::push::{JobDelivery, Push};
use crate::{wire_enum, wire_struct};

wire_struct! {
    /// The position of a delivery among all deliveries of the shard. The default precedes them all.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
    pub struct DeliverySeq {
        /// The index of the log entry.
        pub entry: u64,
        /// The number within the entry, from 1.
        pub number: u32,
    }
}

wire_enum! {
    /// A message of a shard about one client connection.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum TrackedPush {
        /// As in `LinkFrame::Pushes`.
        Plain(push: Push) = 1,
        /// A queue message for a subscriber.
        Numbered(numbered: NumberedPush) = 2,
        /// The node returns this delivery if it has not arrived. The client learns nothing.
        InDoubt(doubt: PushInDoubt) = 3,
    }
}

wire_struct! {
    /// A queue message, with its place among those that the connection gets from the shard.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct NumberedPush {
        /// The shard.
        pub shard: ShardId,
        /// All messages from this log entry up to `seq` were sent on the same link, in order.
        pub unbroken_since: Index,
        /// The delivery.
        pub seq: DeliverySeq,
        /// What the client gets.
        pub push: Push,
    }
}

wire_struct! {
    /// A delivery that may have been lost, and that only answers to other deliveries keep leased.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct PushInDoubt {
        /// The shard.
        pub shard: ShardId,
        /// The position of the delivery.
        pub seq: DeliverySeq,
        /// What a NACK needs to name it.
        pub job: JobDelivery,
    }
}

impl TrackedPush {
    /// The approximate memory that the message holds, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        match self {
            Self::Plain(push) | Self::Numbered(NumberedPush { push, .. }) => push.weight(),
            Self::InDoubt(PushInDoubt { job, .. }) => size_of::<Self>() + job.topic.len() + job.group.len(),
        }
    }
}
