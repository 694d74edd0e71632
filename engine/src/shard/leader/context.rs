//! What a leader borrows from its replica for one call.

use quorate_protocol::id::{DeliveryKey, NodeId};

use crate::capacity::usage::{Growth, ShardResources, ShardUsage, signed};
use crate::consensus::Consensus;
use crate::shard::applied_state::AppliedState;
use crate::shard::config::ReplicaConfig;
use crate::shard::metrics::ShardCounters;
use crate::shard::output::PendingOutput;
use crate::state::State;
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
        self.resources.is_ample(self.key_bytes())
    }

    pub(super) fn usage(&self, pending: Growth) -> ShardUsage<'_> {
        let is_writing_snapshot = self.is_writing_snapshot;
        ShardUsage {
            now: self.now,
            pending,
            is_writing_snapshot,
            ..usage_of(&self.applied.state, self.resources)
        }
    }

    pub(super) fn begun_job(&self, key: DeliveryKey) -> Option<BegunJob> {
        self.applied.state.queues.view().begun_job(key, self.applied.state.keys.clock())
    }
}

/// The usage of a shard without work in progress.
pub(super) fn usage_of<'a>(state: &State, nodes: &'a ShardResources) -> ShardUsage<'a> {
    ShardUsage {
        now: 0,
        nodes,
        pending: Growth::default(),
        key_bytes: state.keys.bytes(),
        durable_key_bytes: state.durable_key_bytes(nodes.key_limit.evictable),
        job_key_bytes: state.keys.spare_bytes(),
        step_bytes: state.queues.step_bytes(),
        is_writing_snapshot: false,
    }
}
