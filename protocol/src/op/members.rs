//! The parsed form of MEMBER.

use crate::id::NodeId;
use crate::{wire_enum, wire_struct};

wire_struct! {
    /// The arguments of `MEMBER ADD id host:port`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct MemberAdd {
        /// The id of the node to add.
        pub node: NodeId,
        /// The node's address for other nodes.
        pub peer_address: String,
    }
}

wire_enum! {
    /// `MEMBER`: changes the membership. The leaders of the shards move replicas afterwards.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum MemberOp {
        /// ADD: adds a node. Replicas move to it.
        Add(op: MemberAdd) = 1,
        /// DRAIN: moves all replicas off a node, which stays a member.
        Drain(node: NodeId) = 2,
        /// REMOVE: moves all replicas off a node and then removes it.
        Remove(node: NodeId) = 3,
        /// CANCEL: cancels DRAIN or REMOVE.
        Cancel(node: NodeId) = 4,
        /// A node with an empty data directory asks to join the cluster. The effect is the same as
        /// that of ADD. Returns the life number of the node, which counts how often the node has
        /// started again without its earlier data.
        Join(op: MemberAdd) = 5,
    }
}
