//! Where the requests for each shard must go, and whether they can go there now.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use quorate_protocol::id::{NodeId, SessionId, ShardId, Term};

use super::wait::WaitReason;
use crate::collections::shard_set::ShardSet;

/// What this node knows about one shard.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Route {
    pub(super) leader: Option<NodeId>,
    pub(super) term: Term,
    /// The time at which leader or term last changed.
    pub(super) since_us: u64,
    /// The newest term whose leader has answered a request with `Moved`. Later reports that name a
    /// leader of that term are ignored.
    ended_term: Term,
    pub(super) session: Option<SessionId>,
    pub(super) has_local_replica: bool,
    /// The term of the last entry that the local replica applied.
    pub(super) applied_term: Term,
    /// True if the local replica reports the outcomes of the entries that it applies. After a
    /// restart, it reports none until it has applied all entries that were already in the log.
    pub(super) reports_outcomes: bool,
}

pub(super) struct Routes {
    routes: Vec<Route>,
    /// This node, and the nodes to which it has an open link.
    linked: BTreeSet<NodeId>,
    /// If this node is no valid member of the cluster: the error text for all requests.
    refusal: Option<String>,
    /// Why shards have refused the last attempt to open a session, for example during the removal
    /// of this node.
    session_refusals: BTreeMap<ShardId, String>,
    /// Shards in which this node has no session, although requests of its clients need one.
    wanted_sessions: ShardSet,
}

impl Routes {
    pub(super) fn new(me: NodeId, shard_count: u16) -> Self {
        Self {
            routes: alloc::vec![Route::default(); usize::from(shard_count)],
            linked: [me].into(),
            refusal: None,
            session_refusals: BTreeMap::new(),
            wanted_sessions: ShardSet::default(),
        }
    }

    pub(super) fn get(&self, shard: ShardId) -> &Route {
        &self.routes[shard.slot()]
    }

    pub(super) fn get_mut(&mut self, shard: ShardId) -> &mut Route {
        &mut self.routes[shard.slot()]
    }

    /// Returns the shards of which this node holds a replica.
    pub(super) fn local_shards(&self) -> impl Iterator<Item = ShardId> {
        self.routes.iter().zip(0..).filter(|(route, _)| route.has_local_replica).map(|(_, id)| ShardId(id))
    }

    /// Returns true if the route has changed. A report of an earlier term is ignored.
    pub(super) fn set_leader(
        &mut self,
        now: u64,
        shard: ShardId,
        leader: Option<NodeId>,
        term: Term,
    ) -> bool {
        let route = self.get_mut(shard);
        let leader = leader.filter(|_| term > route.ended_term);
        if term < route.term || (leader == route.leader && term == route.term) {
            return false;
        }
        route.leader = leader;
        route.term = term;
        route.since_us = now;
        true
    }

    /// Notes that the leader of `term` has answered with `Moved`.
    pub(super) fn end_term(&mut self, now: u64, shard: ShardId, term: Term) {
        let route = self.get_mut(shard);
        route.ended_term = route.ended_term.max(term);
        if route.term == term {
            route.leader = None;
            route.since_us = now;
        }
    }

    pub(super) fn link_up(&mut self, peer: NodeId) {
        self.linked.insert(peer);
    }

    pub(super) fn link_down(&mut self, peer: NodeId) {
        self.linked.remove(&peer);
    }

    pub(super) fn linked(&self) -> impl Iterator<Item = NodeId> {
        self.linked.iter().copied()
    }

    pub(super) fn refuse_all(&mut self, text: String) {
        self.refusal = Some(text);
    }

    pub(super) fn refusal(&self) -> Option<&str> {
        self.refusal.as_deref()
    }

    pub(super) fn set_session(&mut self, shard: ShardId, session: Option<SessionId>) {
        self.get_mut(shard).session = session;
        self.session_refusals.remove(&shard);
    }

    pub(super) fn refuse_session(&mut self, shard: ShardId, reason: String) {
        self.session_refusals.insert(shard, reason);
    }

    pub(super) fn session_refusal(&self, shard: ShardId) -> Option<&str> {
        self.session_refusals.get(&shard).map(String::as_str)
    }

    /// Returns true if this node knows the leader of a shard, and has a link to it.
    pub(super) fn has_leader(&self, shard: ShardId) -> bool {
        self.get(shard).leader.is_some_and(|leader| self.linked.contains(&leader))
    }

    /// Checks that a request can be sent to the leader of a shard. If only the node session is
    /// missing, remembers that it is wanted.
    ///
    /// A node that was removed from the cluster sends nothing: the others are about to close their
    /// connections, so the outcome would be unknown.
    #[inline]
    pub(super) fn check_reachable(&mut self, shard: ShardId, needs_session: bool) -> Result<(), WaitReason> {
        if self.refusal.is_some() || !self.has_leader(shard) {
            return Err(WaitReason::Leader);
        }
        if needs_session && self.get(shard).session.is_none() {
            self.wanted_sessions.insert(shard);
            return Err(WaitReason::NodeSession);
        }
        Ok(())
    }

    pub(super) fn take_wanted_sessions(&mut self) -> ShardSet {
        core::mem::take(&mut self.wanted_sessions)
    }

    pub(super) fn wants_sessions(&self) -> bool {
        !self.wanted_sessions.is_empty()
    }
}
