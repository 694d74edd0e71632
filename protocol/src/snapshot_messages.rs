//! Messages that transfer snapshot files between nodes.
//!
//! Invariant: each message contains its position in the file. So the transfer works even if
//! messages are lost, duplicated or reordered.

use bytes::Bytes;

use crate::id::{Index, ShardId};
use crate::limits::MESSAGE_OVERHEAD_BYTES;
use crate::{wire_enum, wire_struct};

wire_enum! {
    /// A message with which a node copies a snapshot from another node. If a piece is lost, the
    /// node that needs it requests it again.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum SnapshotFrame {
        /// Requests the bytes of a snapshot from an offset onward.
        Request(at: SnapshotAt) = 1,
        /// Some of the requested bytes.
        Piece(piece: SnapshotPiece) = 2,
        /// A node has received all bytes of a snapshot and cannot load it. So the node that sent
        /// the snapshot must check its files.
        Damaged(at: SnapshotAt) = 3,
    }
}

wire_struct! {
    /// A position in a snapshot.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub struct SnapshotAt {
        /// The shard.
        pub shard: ShardId,
        /// The last log index that the snapshot covers.
        pub index: Index,
        /// Most queue messages of a snapshot are not in the snapshot file, but in separate files.
        /// If this is true, `offset` counts the bytes of these messages. If it is false, `offset`
        /// counts the bytes of the snapshot file. In SNAPSHOT READ it is always false: there, the
        /// messages follow directly after the snapshot file.
        pub of_messages: bool,
        /// The offset in bytes, from 0.
        pub offset: u64,
    }
}

wire_struct! {
    /// Some of the requested bytes of a snapshot.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct SnapshotPiece {
        /// The position of the first byte.
        pub at: SnapshotAt,
        /// The bytes. Empty if the sender no longer has the snapshot.
        pub bytes: Bytes,
    }
}

impl SnapshotFrame {
    /// The approximate memory that the message holds, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        match self {
            Self::Request(_) | Self::Damaged(_) => MESSAGE_OVERHEAD_BYTES,
            Self::Piece(piece) => MESSAGE_OVERHEAD_BYTES + piece.bytes.len(),
        }
    }
}
