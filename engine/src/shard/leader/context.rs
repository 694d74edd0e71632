//! What a leader borrows from its replica for one call.

use quorate_protocol::id::{DeliveryKey, NodeId};

use super::growth::Growth;
use crate::consensus::Consensus;
use crate::shard::applied_state::AppliedState;
use crate::shard::config::ReplicaConfig;
use crate::shard::metrics::ShardCounters;
use crate::shard::output::PendingOutput;
use crate::shard::room::{Room, signed};
use crate::shard::shortage::ShardResources;
use crate::state::queues::BegunJob;

/// A leader can read the state, but change it only through the log.
pub(in crate::shard) struct Context<'a> {
    pub now: u64,
    pub config: &'a ReplicaConfig,
    pub applied: &'a AppliedState,
    pub resources: &'a ShardResources,
    pub is_writing_snapshot: bool,
    /// The nodes whose links have no room for large replies.
    pub full_links: &'a [NodeId],
    pub consensus: &'a mut Consensus,
    pub output: &'a mut PendingOutput,
    pub counters: &'a mut ShardCounters,
}

impl Context<'_> {
    pub(super) fn me(&self) -> NodeId {
        self.consensus.me().node
    }

    pub(super) fn key_bytes(&self) -> i64 {
        signed(self.applied.state.keys.bytes())
    }

    /// Returns true if no refusal and no eviction is near.
    pub(super) fn has_ample_memory(&self) -> bool {
        self.applied.state.keys.bytes() <= self.resources.key_limit.max / 4 * 3
            && !self.resources.lacks_room()
    }

    /// The memory that the fullest node has when the `pending` commands are applied.
    pub(super) fn memory_room(&self, pending: Growth) -> Room {
        Room::of_memory(self.resources.memory).after(pending.certain_bytes() + self.unmeasured_step_bytes())
    }

    pub(super) fn disk_room(&self, pending: Growth) -> Room {
        self.resources.disk.after(pending.others + self.unmeasured_step_bytes())
    }

    /// Workers can store steps faster than nodes measure their resources.
    fn unmeasured_step_bytes(&self) -> i64 {
        signed(self.applied.state.queues.step_bytes().saturating_sub(self.resources.step_bytes[0]))
    }

    /// The growth of the keys that the last measurement may not include.
    pub(super) fn unmeasured_key_bytes(&self) -> i64 {
        signed(self.applied.state.keys.bytes().saturating_sub(self.resources.key_bytes[0]))
    }

    pub(super) fn begun_job(&self, key: DeliveryKey) -> Option<BegunJob> {
        self.applied.state.queues.view().begun_job(key, self.applied.state.keys.clock())
    }
}
