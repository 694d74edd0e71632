//! What a node and its peers have measured, as plain numbers.

mod growth;
mod history_room;
mod leader;
mod message_files;
mod node;
pub(crate) mod peer_memory;
mod room;
mod shard;

pub(crate) use growth::Growth;
pub(crate) use history_room::HistoryRoom;
pub(crate) use leader::ShardUsage;
pub(crate) use message_files::{CompactionRoom, MessageFile, MessageFileUsage};
pub(crate) use node::{Disk, DiskRoom, NodeState};
pub(crate) use room::{Fill, Room, signed};
pub use shard::Shortage;
pub(crate) use shard::{MemoryLimit, ShardResources};
