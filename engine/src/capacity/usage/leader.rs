//! All that a leader knows when it decides about a write or a job.

use super::growth::Growth;
use super::room::{Room, signed};
use super::shard::ShardResources;

#[derive(Debug, Clone, Copy)]
pub(crate) struct ShardUsage<'a> {
    pub now: u64,
    pub nodes: &'a ShardResources,
    /// The growth by the commands that are accepted and not applied.
    pub pending: Growth,
    pub key_bytes: u64,
    /// The part of `key_bytes` in databases that are not evictable.
    pub durable_key_bytes: u64,
    /// The part of `key_bytes` that belongs to finished jobs.
    pub job_key_bytes: u64,
    pub step_bytes: u64,
    pub is_writing_snapshot: bool,
}

impl ShardUsage<'_> {
    /// The memory that the fullest node has when the pending commands are applied.
    pub(crate) fn memory_room(&self) -> Room {
        Room::of_memory(self.nodes.memory).after(self.pending.certain_bytes() + self.unmeasured_step_bytes())
    }

    pub(crate) fn disk_room(&self) -> Room {
        self.nodes.disk.after(self.pending.others + self.unmeasured_step_bytes())
    }

    /// Workers can store steps faster than nodes measure their resources.
    fn unmeasured_step_bytes(&self) -> i64 {
        signed(self.step_bytes.saturating_sub(self.nodes.step_bytes[0]))
    }

    /// The growth of the keys that the last measurement may not include.
    pub(crate) fn unmeasured_key_bytes(&self) -> i64 {
        signed(self.key_bytes.saturating_sub(self.nodes.key_bytes[0]))
    }

    /// A lower bound for `durable_key_bytes` after the pending writes.
    pub(crate) fn least_durable_bytes(&self) -> i64 {
        (signed(self.durable_key_bytes) + self.pending.least().min(0)).max(0)
    }
}
