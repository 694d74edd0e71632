//! Decides at which feature level this node works (`protocol/src/feature_level.rs`).
//!
//! Shard 0 raises the cluster's level when all members have reported a higher one. A node learns
//! this from the member list, from a log entry or a snapshot of any shard, or from a forwarded
//! command of that level. It works at least at `FeatureLevel::FLOOR`, also on older data.
//!
//! Invariants:
//! - The level that a node knows never falls, and is at least that of every entry in its logs.
//! - The server learns of a higher level before the node sends or writes anything of this level. So
//!   a release without the level gets no such message, and refuses the data directory.
//! - The floor alone does not reach the manifest. So a node that is started by mistake in an older
//!   cluster, and gets no new entry there, can go back to its old release.
//!
//! Subtlety: a founder of a new cluster may be absent for long. So the first leader of shard 0 does
//! not wait for reports. It chooses the highest level that it and all nodes that have connected to
//! it allow. Until a member has opened a session, other leaders wait for this choice.

use alloc::collections::BTreeMap;
use alloc::format;

use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{NodeId, ShardId};
use quorate_protocol::members::MemberList;
use quorate_protocol::peer::Work;

use crate::effect::{Effect, Effects, Level};
use crate::router::MemberLevels;
use crate::shard::Shard;

/// What this node knows about feature levels.
#[derive(Debug)]
pub(super) struct FeatureLevels {
    /// The highest level to which this node lets the cluster rise.
    allowed: FeatureLevel,
    /// The highest level that the data or the other nodes have shown. It can be below the floor.
    observed: FeatureLevel,
    /// The value of `observed` that the server has got.
    announced: FeatureLevel,
    /// The level that each other node allowed when it last connected.
    peers: BTreeMap<NodeId, FeatureLevel>,
}

impl FeatureLevels {
    pub(super) fn new(allowed: FeatureLevel) -> Self {
        Self {
            allowed,
            observed: FeatureLevel::FIRST,
            announced: FeatureLevel::FIRST,
            peers: BTreeMap::new(),
        }
    }

    /// The level at which this node works.
    pub(super) fn known(&self) -> FeatureLevel {
        self.observed.max(FeatureLevel::FLOOR)
    }

    /// The level for the manifest.
    pub(super) fn observed(&self) -> FeatureLevel {
        self.observed
    }

    /// The level that this node reports to shard 0. A limit below the cluster's level has no
    /// effect, because shard 0 would refuse the node's session.
    pub(super) fn reported(&self) -> FeatureLevel {
        self.allowed.max(self.known())
    }

    /// Notes that the cluster has at least this level.
    pub(super) fn observe(&mut self, level: FeatureLevel) {
        self.observed = self.observed.max(level.min(FeatureLevel::NEWEST));
    }

    /// Learns the level from a forwarded request: its node would have refused it at a lower one.
    pub(super) fn observe_request(&mut self, work: &Work) {
        if work.level() > self.known() {
            self.observe(work.level());
        }
    }

    pub(super) fn greeted(&mut self, peer: NodeId, allowed: FeatureLevel) {
        self.peers.insert(peer, allowed);
    }

    /// The level for new entries of a shard. `None` while its leader must wait for the choice of
    /// the first leader of shard 0.
    pub(super) fn for_entries(
        &self,
        id: ShardId,
        shard: &Shard,
        members: &MemberList,
    ) -> Option<FeatureLevel> {
        if self.known() >= self.allowed || members.is_founded() {
            return Some(self.known());
        }
        // A new leader must first apply the entries of earlier terms, which may contain sessions.
        let is_first_leader = id == ShardId::FIRST && shard.leading() == Some(shard.applied_term());
        let chosen = || self.peers.values().copied().fold(self.allowed, FeatureLevel::min).max(self.known());
        is_first_leader.then(chosen)
    }

    /// Tells the server if the level has risen, and returns true in this case.
    pub(super) fn announce(&mut self, fx: &mut Effects) -> bool {
        let (level, allowed) = (self.observed, self.allowed);
        if core::mem::replace(&mut self.announced, level) == level || level < FeatureLevel::FLOOR {
            return false;
        }
        fx.push(Effect::FeatureLevel(level));
        fx.push(Effect::Log(Level::Info, format!("the cluster has feature level {level}")));
        if allowed < level {
            let line = format!(
                "--max-feature-level {allowed} has no effect, because the cluster has feature level {level} already; \
                 do not start an older release on this node"
            );
            fx.push(Effect::Log(Level::Warn, line));
        }
        true
    }

    /// Returns the level that each member allows. `first` is the local replica of shard 0, which
    /// knows the levels that the members have reported.
    pub(super) fn of_members(&self, me: NodeId, members: &MemberList, first: Option<&Shard>) -> MemberLevels {
        let level = |node| {
            let greeted = if node == me { Some(self.allowed) } else { self.peers.get(&node).copied() };
            (node, first.and_then(|shard| shard.reported_level(node)).or(greeted).unwrap_or_default())
        };
        members.members.iter().map(|member| level(member.node)).collect()
    }
}
