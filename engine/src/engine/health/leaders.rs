//! Notices the shards that have no leader.
//!
//! The local replica cannot tell: a learner or a passive replica keeps the name of a failed leader,
//! and a node may have no replica. But a leader reports to all nodes several times a second, and
//! steps down within half a second if it has no majority. So a shard has a leader while messages of
//! one arrive.

use alloc::format;
use alloc::vec::Vec;

use quorate_protocol::id::{NodeId, ShardId, Term};

use super::alarm::list;
use super::figures::ShardHealth;
use crate::collections::shard_set::ShardSet;
use crate::effect::{Effect, Effects, Level};
use crate::timing::Timing;

/// A shard has no leader if none was heard for this time. An election with a split vote is shorter.
/// With the time until a leader steps down, the loss of a majority shows within two seconds.
const LEADERLESS_US: u64 = 1_300_000;
/// The lack of a leader is logged after this time. By then, all shards that have lost their
/// majority at the same moment count as leaderless, and share the line.
const LOG_DELAY_US: u64 = 2_500_000;

#[derive(Debug, Clone, Copy, Default)]
struct LastLeader {
    node: Option<NodeId>,
    term: Term,
    heard_us: u64,
    changes: u64,
}

/// The newest known leader of each shard.
#[derive(Debug)]
pub(super) struct Leaders {
    pub(super) timing: Timing,
    shards: Vec<LastLeader>,
    /// The shards that the log shows as leaderless.
    logged: ShardSet,
}

impl Leaders {
    pub(super) fn new(shard_count: u16) -> Self {
        Self {
            timing: Timing::default(),
            shards: alloc::vec![LastLeader::default(); shard_count.into()],
            logged: ShardSet::default(),
        }
    }

    /// Notes a sign that a node leads a shard in a term.
    pub(super) fn note(&mut self, now: u64, shard: ShardId, node: NodeId, term: Term) {
        if let Some(last) = self.shards.get_mut(shard.slot()).filter(|last| term >= last.term) {
            let changes = last.changes + u64::from(term > last.term);
            *last = LastLeader { node: Some(node), term, heard_us: now, changes };
        }
    }

    pub(super) fn leader(&self, now: u64, shard: ShardId) -> Option<NodeId> {
        let last = self.shards.get(shard.slot())?;
        last.node.filter(|_| now < last.heard_us + self.leaderless_us())
    }

    pub(super) fn leaderless_us(&self) -> u64 {
        self.with_slow_election(LEADERLESS_US)
    }

    /// On a slow network, an election begins later, and its three round trips take as long again.
    fn with_slow_election(&self, time_us: u64) -> u64 {
        time_us + 2 * self.timing.extra_us()
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = ShardId> {
        self.shards.iter().zip(0..).map(|(_, id)| ShardId(id))
    }

    /// Returns the figures of a shard, without its lag.
    pub(super) fn figures(&self, now: u64, shard: ShardId) -> ShardHealth {
        let (has_leader, leader_changes) =
            (self.leader(now, shard).is_some(), self.shards[shard.slot()].changes);
        ShardHealth { shard, has_leader, leader_changes, lag_entries: None }
    }

    /// Logs shards that have lost their leader, and the end of this. `silent` are the members from
    /// which this node does not hear.
    pub(super) fn check(&mut self, now: u64, silent: &[NodeId], fx: &mut Effects) {
        let leaderless: ShardSet = self.ids().filter(|id| self.leader(now, *id).is_none()).collect();
        if leaderless.is_empty() && !core::mem::take(&mut self.logged).is_empty() {
            fx.push(Effect::Log(Level::Info, "all shards have a leader again".into()));
        }
        let is_news = |id: ShardId| {
            now >= self.shards[id.slot()].heard_us + self.with_slow_election(LOG_DELAY_US)
                && !self.logged.iter().any(|old| old == id)
        };
        if !leaderless.iter().any(is_news) {
            return;
        }
        self.logged.extend(leaderless);
        let cause = if silent.is_empty() {
            "all nodes answer, so look for slow disks and lost data in their logs".into()
        } else {
            let silent = list("node", silent.iter().map(|node| node.0));
            format!("a leader needs a majority of the replicas, and this node does not hear from {silent}")
        };
        let shards = list("shard", leaderless.iter().map(|id| id.0));
        fx.push(Effect::Log(Level::Warn, format!("no leader in {shards}, so commands there fail: {cause}")));
    }
}
