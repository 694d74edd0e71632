//! Replica changes: the leader moves its shard to the target nodes, one change at a time.
//!
//! ```text
//!  a target node              the learner's log           all target nodes
//!  has no replica             is close to the leader's    can take over
//!  ───────────────▶ learner ───────────────▶ voter (joint) ───────────▶ voter, others removed
//! ```
//!
//! Invariants:
//! - If a replica has lost acknowledged data, the leader removes it before any other change. After
//!   that, it adds a new replica (a new incarnation) on the same node.
//! - A learner becomes a voter only when its log is close to the leader's log, and both reach each
//!   other at the addresses in the member list. So the new voters can confirm writes at once.
//! - No replica is removed unless a majority of those that remain is up to date. So the removal of
//!   a node cannot stop the shard while another node is down.
//! - Learners exist only during these changes.
//! - If the leader itself is not on a target node, it transfers leadership before it is removed.

use alloc::vec::Vec;
use quorate_protocol::id::{NodeId, Replica};

use super::{Shard, ShardOutput};
use crate::consensus::configuration_change::{Change, Target};
use crate::deferred_drop::DeferredDrop;
use crate::effect::TICK;
use crate::journal::{Configuration, ReplicaRecord};

/// A learner can become a voter if its log is at most this many entries behind the leader's log.
const CAUGHT_UP_ENTRIES: u64 = 256;
/// A new leader waits at least this long, in microseconds, before it transfers leadership to the
/// preferred leader of the shard.
const LEADERSHIP_MIN_US: u64 = 100 * TICK;
/// After a failed leadership transfer, the leader waits this long before the next attempt, in
/// microseconds. During an attempt it proposes nothing, so frequent attempts would block writes.
const TRANSFER_RETRY_US: u64 = 5_000_000;

fn nodes(replicas: &[Replica]) -> impl Iterator<Item = NodeId> {
    replicas.iter().map(|replica| replica.node)
}

impl Shard {
    /// Called when this replica is being removed. Rejects all waiting requests, and returns the
    /// last outputs, which contain these rejections.
    pub(crate) fn give_up_all(&mut self) -> Vec<ShardOutput> {
        self.end_term();
        self.take_outputs()
    }

    /// Ends the replica and returns its record. Large data is moved to `deferred`, which frees it
    /// in small steps.
    #[must_use]
    pub(crate) fn into_row(mut self, deferred: &mut DeferredDrop) -> ReplicaRecord {
        let row =
            ReplicaRecord { hard: self.consensus.hard(), conf: self.consensus.conf().clone(), ..self.row };
        self.transfer.discard(deferred);
        self.state.discard(deferred);
        deferred.append(&mut self.deferred);
        self.consensus.discard(deferred);
        row
    }

    /// Ends a turn. Moves the large objects that are no longer needed to `deferred`, which frees
    /// them in small steps.
    pub(crate) fn take_deferred_drops(&mut self, deferred: &mut DeferredDrop) {
        self.eviction.end_turn(&self.invalidations.directory);
        self.invalidations.end_turn();
        self.examined_bytes = 0;
        self.state.take_deferred_drops(&mut self.deferred);
        deferred.append(&mut self.deferred);
        deferred.append(self.consensus.deferred());
    }

    /// On the leader: makes the next change that brings the replicas to the nodes in `targets`.
    /// Returns true if there was a change to make. `lost` says if a replica has lost acknowledged
    /// data. `life` says how often a node has declared all its replicas lost; this number is part
    /// of the number (the incarnation) of each new replica. `is_in_contact` says if a node reaches
    /// this one at its address in the member list.
    pub(crate) fn balance(
        &mut self,
        now: u64,
        targets: &[NodeId],
        lost: impl Fn(Replica) -> bool,
        life: impl Fn(NodeId) -> u32,
        is_in_contact: impl Fn(NodeId) -> bool,
    ) -> bool {
        if self.leading().is_none() || self.is_transferring() || !self.consensus.may_change() {
            return false;
        }
        let conf = self.consensus.conf();
        if conf.is_joint() && !conf.voters.contains(&self.consensus.me()) {
            let voters = conf.voters.clone();
            let transfer_target =
                voters.into_iter().max_by_key(|replica| self.consensus.matched(now, *replica));
            return self.transfer_to(now, transfer_target);
        }
        let step = if self.consensus.conf().is_joint() {
            self.consensus.may_leave(now).then_some(Change::Leave)
        } else {
            self.next_step(now, targets, lost, life, is_in_contact).map(Change::To)
        };
        let Some(step) = step else { return false };
        self.consensus.propose_change(&step);
        true
    }

    fn next_step(
        &self,
        now: u64,
        targets: &[NodeId],
        lost: impl Fn(Replica) -> bool,
        life: impl Fn(NodeId) -> u32,
        is_in_contact: impl Fn(NodeId) -> bool,
    ) -> Option<Target> {
        let conf = self.consensus.conf();
        let me = self.consensus.me();
        let whole = |replicas: &[Replica]| -> Vec<Replica> {
            replicas.iter().copied().filter(|replica| *replica == me || !lost(*replica)).collect()
        };
        let (voters, learners) = (whole(&conf.voters), whole(&conf.learners));
        if 2 * voters.len() <= conf.voters.len() {
            // At least half of the voters have lost data. The others may lack acknowledged writes,
            // so they must not continue the shard alone. An operator may still restore the lost
            // files.
            return None;
        }
        if voters.len() < conf.voters.len() || learners.len() < conf.learners.len() {
            return Some(Target { voters, learners });
        }
        let held = |node: &NodeId| nodes(&voters).chain(nodes(&learners)).any(|other| other == *node);
        let missing: Vec<NodeId> = targets.iter().copied().filter(|node| !held(node)).collect();
        if !missing.is_empty() {
            let new = missing.into_iter().map(|node| Replica::new(node, life(node), conf.next));
            return Some(Target { voters, learners: learners.into_iter().chain(new).collect() });
        }
        if !nodes(&learners).filter(|node| targets.contains(node)).all(is_in_contact) {
            return None;
        }
        self.promote_and_remove(now, targets, conf, me)
    }

    /// Called when all target nodes have replicas. When the logs of all new replicas are close to
    /// the leader's log, makes them voters and removes the replicas on other nodes.
    fn promote_and_remove(
        &self,
        now: u64,
        targets: &[NodeId],
        conf: &Configuration,
        me: Replica,
    ) -> Option<Target> {
        let all = conf.voters.iter().chain(&conf.learners);
        let mut voters: Vec<Replica> = Vec::new();
        for &replica in all.filter(|replica| targets.contains(&replica.node)) {
            if !conf.voters.contains(&replica) && !self.is_close(now, replica) {
                // This new replica has not caught up with the leader yet. Until it has, no old
                // replica is removed.
                return None;
            }
            voters.push(replica);
        }
        if !voters.contains(&me) && conf.voters.contains(&me) {
            voters.push(me);
        }
        if 2 * voters.iter().filter(|voter| self.is_close(now, **voter)).count() <= voters.len() {
            return None;
        }
        voters.sort_unstable();
        let mut before = conf.voters.clone();
        before.sort_unstable();
        let same = voters == before && conf.learners.is_empty();
        (!same && !voters.is_empty()).then_some(Target { voters, learners: Vec::new() })
    }

    pub(super) fn is_close(&self, now: u64, replica: Replica) -> bool {
        self.consensus
            .matched(now, replica)
            .is_some_and(|matched| matched + CAUGHT_UP_ENTRIES >= self.consensus.last_index())
    }

    /// On the leader: returns the nodes that must not fail now. If any one of them failed, fewer
    /// than a majority of the voters would be up to date.
    #[must_use]
    pub(crate) fn required_nodes(&self, now: u64) -> Vec<NodeId> {
        let conf = self.consensus.conf();
        let is_required = |node: &NodeId| {
            // During a change of the voters, the old and the new voters each need a majority.
            [&conf.voters, &conf.outgoing].into_iter().filter(|voters| !voters.is_empty()).any(|voters| {
                let others = voters.iter().filter(|voter| voter.node != *node && self.is_close(now, **voter));
                others.count() <= voters.len() / 2
            })
        };
        nodes(&conf.replicas()).filter(is_required).collect()
    }

    /// Transfers leadership to the preferred leader of the shard, if that is another node. Returns
    /// true if a transfer began.
    ///
    /// After a failed transfer, this leader can get no lease for the rest of its term. So it must
    /// ask the other replicas before each read, and no node can cache keys of the shard. To end
    /// this, it transfers leadership to any suitable node. That node leads in a new term and can
    /// get a lease. It transfers leadership to the preferred leader later.
    pub(crate) fn transfer_to_preferred(
        &mut self,
        now: u64,
        targets: &[NodeId],
        avoids_leadership: impl Fn(NodeId) -> bool,
    ) -> bool {
        let conf = self.consensus.conf();
        if self.leading().is_none()
            || now < self.led_since + LEADERSHIP_MIN_US
            || conf.is_joint()
            || self.is_transferring()
        {
            return false;
        }
        let has_failed = self.consensus.has_given_lease_up();
        if has_failed
            && self.invalidations.last_transfer.is_some_and(|(_, since)| now < since + TRANSFER_RETRY_US)
        {
            return false;
        }
        let me = self.consensus.me();
        let able = |node: &&NodeId| !avoids_leadership(**node);
        let wanted = targets.iter().find(able).copied();
        let is_mine = wanted == Some(me.node) && conf.voters.contains(&me);
        let transfer_target =
            conf.voters.iter().copied().find(|replica| Some(replica.node) == wanted && !is_mine);
        let failed = self.failed_transfer_target();
        self.transfer_to(now, transfer_target.filter(|transfer_target| Some(*transfer_target) != failed))
            || (has_failed && self.transfer_leadership(now, avoids_leadership))
    }

    /// If a leadership transfer has failed in this term, returns the replica that did not become
    /// leader.
    fn failed_transfer_target(&self) -> Option<Replica> {
        self.invalidations
            .last_transfer
            .filter(|_| self.consensus.has_given_lease_up())
            .map(|(transfer_target, _)| transfer_target)
    }

    /// Transfers leadership to the voter with the most recent log, but not to a node that avoids
    /// leadership. Returns true if a transfer began.
    pub(crate) fn transfer_leadership(
        &mut self,
        now: u64,
        avoids_leadership: impl Fn(NodeId) -> bool,
    ) -> bool {
        if self.leading().is_none() || self.is_transferring() {
            return false;
        }
        let me = self.consensus.me();
        let others = self.consensus.conf().voters.iter().copied();
        let able = others.filter(|replica| *replica != me && !avoids_leadership(replica.node));
        let transfer_target = able.filter(|replica| self.is_close(now, *replica)).max_by_key(|replica| {
            (Some(*replica) != self.failed_transfer_target(), self.consensus.matched(now, *replica))
        });
        self.transfer_to(now, transfer_target)
    }

    /// Returns true if the shard has another voter, which could become leader.
    #[must_use]
    pub(crate) fn has_transfer_targets(&self) -> bool {
        self.consensus.conf().voters.len() > 1
    }

    /// Sets the rank of this replica in elections: rank 0 campaigns first. A passive replica
    /// campaigns only if no other replica is elected for a long time.
    pub(crate) fn set_election_priority(&mut self, rank: usize, passive: bool) {
        self.consensus.set_rank(rank);
        self.consensus.set_passive(passive);
    }
}
