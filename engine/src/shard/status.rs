//! What the engine can ask about a replica, for routes, status reports and metrics.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use quorate_protocol::database::DatabaseSet;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{Index, NodeId, Term};
use quorate_protocol::peer::HistorySize;
use quorate_protocol::peer::{RaftMessage, ReplicaDigest};

use super::Shard;
use super::footprint::Footprint;
use super::leader::{Leader, describe_stuck_topic, history_warning};
use super::metrics::ShardCounters;
use crate::capacity::admission::offers::yielded_bytes;
use crate::capacity::usage::ShardResources;
use crate::consensus::{Consensus, Role, SNAPSHOT};
use crate::journal::COMMANDS;
use crate::state::keys::Keys;
use crate::usage::{Kind, Space, TopicUsage, Usage};

/// The memory of a key in the leader's directory of cached keys, with a name of usual length.
const CACHED_KEY_BYTES: u64 = 120;

impl Shard {
    pub(crate) fn consensus(&self) -> &Consensus {
        &self.consensus
    }

    /// Returns the term in which this node leads the shard.
    pub(crate) fn leading(&self) -> Option<Term> {
        self.leader.as_ref().map(Leader::term)
    }

    /// A follower that does not vote is reported as a learner.
    pub(crate) fn role(&self) -> Role {
        match self.consensus.role() {
            Role::Follower if !self.consensus.is_voter() => Role::Learner,
            role => role,
        }
    }

    /// Returns the time at which the leader lease and all cache leases that this leader granted
    /// have ended, by the clock of this node. 0 if there are none, or no read relies on them.
    pub(crate) fn lease(&self) -> u64 {
        self.leader.as_ref().filter(|_| !self.config.quorum_reads).map_or(0, Leader::leases_until)
    }

    pub(crate) fn applied(&self) -> Index {
        self.applied.index
    }

    pub(crate) fn applied_term(&self) -> Term {
        self.applied.term
    }

    /// Returns true if committed entries wait to be applied.
    pub(crate) fn is_applying(&self) -> bool {
        self.dropped.is_none() && self.applied.index < self.consensus.commit()
    }

    /// Returns true if this replica sends replies when it applies the next entries.
    pub(crate) fn reports_outcomes(&self) -> bool {
        self.applied.index >= self.replayed
    }

    /// Replicas with the same applied index must have the same digest.
    pub(crate) fn digest(&self) -> u64 {
        self.dropped.as_ref().map_or_else(|| self.applied.state.digest(), |dropped| dropped.digest)
    }

    pub(crate) fn digest_at(&self, index: Index) -> Option<u64> {
        self.checkpoints.digest_at(index, &self.applied).filter(|_| self.dropped.is_none())
    }

    pub(crate) fn recent_digests(&self) -> impl Iterator<Item = ReplicaDigest> {
        let recent = self.checkpoints.recent(&self.applied).filter(|_| self.dropped.is_none());
        recent.map(|(index, digest)| ReplicaDigest { shard: self.config.shard, index, digest })
    }

    /// Returns the feature level of the applied state.
    pub(crate) fn level(&self) -> FeatureLevel {
        self.applied.state.level()
    }

    /// Returns the feature level of the newest entry in the log.
    pub(crate) fn log_level(&self) -> FeatureLevel {
        self.applied.log_level(&self.consensus)
    }

    /// Returns the level that a member has reported. Only shard 0 has it.
    pub(crate) fn reported_level(&self, node: NodeId) -> Option<FeatureLevel> {
        self.applied.state.membership()?.reported_level(node)
    }

    /// Returns the version of the users, if a change waits for nodes. Only shard 0 has users.
    pub(crate) fn awaited_users_version(&self) -> Option<u64> {
        self.applied.state.users.awaited_version()
    }

    pub(crate) fn nodes_with_old_users(&self) -> impl Iterator<Item = NodeId> {
        self.applied.state.nodes_with_old_users()
    }

    /// Returns true if this message would make the replica write data of clients to the disk. A
    /// node with a full disk may ignore such messages.
    pub(crate) fn would_write(&self, message: &RaftMessage) -> bool {
        message.kind == SNAPSHOT
            || message.entries.iter().any(|entry| entry.kind == COMMANDS && !entry.data.is_empty())
    }

    /// Returns true if so many commands are in flight that batches matter more than latency.
    pub(crate) fn is_busy(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.proposals().is_busy())
    }

    /// Returns the size of the commands that the leader has accepted and not applied.
    pub(crate) fn accepted_bytes(&self) -> u64 {
        self.leader.as_ref().map_or(0, |leader| leader.proposals().bytes() as u64)
    }

    /// See `Leader::alarm_us`.
    pub(crate) fn alarm_us(&self) -> Option<u64> {
        self.leader.as_ref()?.alarm_us(&self.applied)
    }

    pub(crate) fn resources(&self) -> &ShardResources {
        &self.resources
    }

    /// Says why the shard refuses new data, if it does.
    pub(crate) fn describe_shortage(&self) -> Option<String> {
        let (shortage, hold) = (self.resources.shortage()?, self.applied.state.queues.view().job_hold.get());
        let stuck_topic = hold.and_then(|hold| hold.stuck_topic.as_ref());
        Some(stuck_topic.map_or_else(|| shortage.to_string(), |topic| describe_stuck_topic(shortage, topic)))
    }

    pub(crate) fn history_size(&self) -> HistorySize {
        self.applied.state.history_size()
    }

    /// Returns `Histories::events` and `Histories::owed` of this shard.
    pub(crate) fn history_space(&self) -> (Space, Space) {
        self.applied.state.queues.view().history_space()
    }

    /// See `history_warning`.
    pub(crate) fn history_warning(&self) -> Option<(i64, String)> {
        history_warning(&self.applied.state, &self.resources)
    }

    pub(crate) fn durable_key_bytes(&self, evictable: DatabaseSet) -> u64 {
        self.applied.state.durable_key_bytes(evictable)
    }

    pub(crate) fn step_bytes(&self) -> u64 {
        self.applied.state.queues.step_bytes()
    }

    pub(crate) fn footprint(&self) -> Footprint {
        self.footprint
    }

    pub(crate) fn usage(&mut self) -> Usage {
        let mut usage = self.applied.state.usage();
        usage.memory[Kind::Log] += self.consensus.log_bytes() as u64;
        usage.memory[Kind::Cache] += self.cached_keys() as u64 * CACHED_KEY_BYTES;
        usage.memory[Kind::Keys] +=
            self.leader.as_ref().map_or(0, |leader| leader.waiting_reads().index_bytes() as u64);
        usage
    }

    /// The estimated memory of the state without all that gives way for a needed learner.
    pub(crate) fn least_memory_bytes(&self) -> u64 {
        let keys = self.store();
        let evictable_bytes = keys.bytes() - self.durable_key_bytes(self.resources().key_limit.evictable);
        let yielded_bytes = yielded_bytes(keys.spare_bytes(), evictable_bytes);
        self.footprint().memory_bytes.saturating_sub(yielded_bytes)
    }

    pub(crate) fn largest_topics(&self, count: usize) -> Vec<TopicUsage> {
        self.applied.state.queues.view().largest_topics(count)
    }

    /// See `SnapshotFetcher::progress`.
    pub(crate) fn fetch_progress(&self) -> Option<(u64, Option<u64>)> {
        self.fetcher.progress()
    }

    pub(crate) fn counters(&self) -> ShardCounters {
        let in_term = self.leader.as_ref().map_or(0, |leader| leader.directory().invalidations());
        ShardCounters { invalidations: self.counters.invalidations + in_term, ..self.counters }
    }

    pub(crate) fn store(&self) -> &Keys {
        &self.applied.state.keys
    }

    /// Returns the number of keys that clients of GETV FILL compute, and of the requests that wait.
    pub(crate) fn fills(&self) -> [usize; 2] {
        self.leader.as_ref().map_or([0, 0], |leader| leader.fills().counts())
    }

    /// Returns the number of GETV and LOCKINFO requests with AFTER that wait at this leader.
    #[must_use]
    pub(crate) fn waiting_reads(&self) -> usize {
        self.leader.as_ref().map_or(0, |leader| leader.waiting_reads().len())
    }

    /// Returns the number of keys of this shard that nodes may have in their caches.
    pub(crate) fn cached_keys(&self) -> usize {
        self.leader.as_ref().map_or(0, |leader| leader.directory().key_count())
    }
}
