//! A replica's request to load cold messages beside the event loop (`shard/cold_messages.rs`).

use alloc::vec::Vec;
use quorate_protocol::id::{Index, NodeId, ShardId};

use crate::state::queues::FileSlice;

/// Parts of message files that the server loads from the disk (`Effect::LoadPages`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PageLoad {
    pub shard: ShardId,
    pub slices: Vec<FileSlice>,
    pub(crate) purpose: Purpose,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The entry with this index waits.
    Entry(Index),
    /// Entries will probably read the pages soon.
    ReadAhead,
    /// A read of this connection waits.
    Read { node: NodeId, number: u64 },
    /// The messages move out of a file that is mostly unused.
    Reclaim,
}

impl PageLoad {
    /// Returns true if writes may wait for this load. It must then not wait for the other loads.
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        matches!(self.purpose, Purpose::Entry(_) | Purpose::ReadAhead)
    }
}
