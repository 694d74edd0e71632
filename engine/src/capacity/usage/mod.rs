//! What a node and its peers have measured, as plain numbers.

mod growth;
mod leader;
mod message_files;
mod node;
pub(crate) mod peer_memory;
mod room;
mod shard;

pub(crate) use growth::Growth;
pub(crate) use leader::ShardUsage;
pub(crate) use message_files::{CompactionRoom, MessageFile, MessageFileUsage};
pub(crate) use node::{Disk, DiskRoom, NodeState};
pub(crate) use room::{Fill, Resource, Room, signed};
pub use shard::Shortage;
pub(crate) use shard::{Histories, MemoryLimit, ShardResources};
