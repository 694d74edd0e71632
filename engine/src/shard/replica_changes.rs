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

use super::Shard;
use crate::consensus::Consensus;
use crate::consensus::configuration_change::{Change, Target};

fn nodes(replicas: &[Replica]) -> impl Iterator<Item = NodeId> {
    replicas.iter().map(|replica| replica.node)
}

impl Shard {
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
        let transfer = self.leader.as_ref().and_then(|leader| leader.idle_transfer(&self.consensus));
        if transfer.is_none() || !self.consensus.may_change() {
            return false;
        }
        let conf = self.consensus.conf();
        if conf.is_joint() && !conf.voters.contains(&self.consensus.me()) {
            let target = conf.voters.iter().copied().max_by_key(|voter| self.consensus.matched(now, *voter));
            return self.transfer_to(now, target.filter(|target| self.consensus.is_caught_up(now, *target)));
        }
        let change = if conf.is_joint() {
            self.consensus.may_leave(now).then_some(Change::Leave)
        } else {
            next_target(&self.consensus, now, targets, lost, life, is_in_contact).map(Change::To)
        };
        let Some(change) = change else { return false };
        self.consensus.propose_change(&change);
        true
    }

    /// Transfers leadership to the first of the other nodes in `targets` that can take over.
    /// Returns true if a transfer began.
    pub(crate) fn transfer_to_preferred(
        &mut self,
        now: u64,
        targets: &[NodeId],
        may_lead: impl Fn(NodeId) -> bool,
    ) -> bool {
        let transfer = self.leader.as_ref().and_then(|leader| leader.idle_transfer(&self.consensus));
        let target =
            transfer.and_then(|transfer| transfer.preferred_target(now, &self.consensus, targets, may_lead));
        self.transfer_to(now, target)
    }

    /// Transfers leadership to the voter with the most recent log, among those whose node may
    /// lead. Returns true if a transfer began.
    pub(crate) fn transfer_leadership(&mut self, now: u64, may_lead: impl Fn(NodeId) -> bool) -> bool {
        let transfer = self.leader.as_ref().and_then(|leader| leader.idle_transfer(&self.consensus));
        let target = transfer.and_then(|transfer| transfer.best_target(now, &self.consensus, may_lead));
        self.transfer_to(now, target)
    }

    fn transfer_to(&mut self, now: u64, target: Option<Replica>) -> bool {
        let (Some(leader), Some(target)) = (&mut self.leader, target) else { return false };
        leader.begin_transfer(now, target);
        true
    }

    /// Returns true if the shard has another voter, which could become leader.
    #[must_use]
    pub(crate) fn has_transfer_targets(&self) -> bool {
        self.consensus.conf().voters.len() > 1
    }

    /// See `Consensus::await_slow_votes`.
    pub(crate) fn await_slow_votes(&mut self) {
        self.consensus.await_slow_votes();
    }

    /// Sets the rank of this replica in elections: rank 0 campaigns first. A passive replica
    /// campaigns only if no other replica is elected for a long time.
    pub(crate) fn set_election_priority(&mut self, rank: usize, passive: bool) {
        self.consensus.set_rank(rank);
        self.consensus.set_passive(passive);
    }
}

fn next_target(
    consensus: &Consensus,
    now: u64,
    targets: &[NodeId],
    lost: impl Fn(Replica) -> bool,
    life: impl Fn(NodeId) -> u32,
    is_in_contact: impl Fn(NodeId) -> bool,
) -> Option<Target> {
    let conf = consensus.conf();
    let me = consensus.me();
    let whole = |replicas: &[Replica]| -> Vec<Replica> {
        replicas.iter().copied().filter(|replica| *replica == me || !lost(*replica)).collect()
    };
    let (voters, learners) = (whole(&conf.voters), whole(&conf.learners));
    if 2 * voters.len() <= conf.voters.len() {
        // At least half of the voters have lost data. The others may lack acknowledged writes, so
        // they must not continue the shard alone. An operator may still restore the lost files.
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
    promote_and_remove(consensus, now, targets)
}

/// Called when all target nodes have replicas. When the logs of all new replicas are close to the
/// leader's log, makes them voters and removes the replicas on other nodes.
fn promote_and_remove(consensus: &Consensus, now: u64, targets: &[NodeId]) -> Option<Target> {
    let (conf, me) = (consensus.conf(), consensus.me());
    let all = conf.voters.iter().chain(&conf.learners);
    let mut voters: Vec<Replica> = Vec::new();
    for &replica in all.filter(|replica| targets.contains(&replica.node)) {
        if !conf.voters.contains(&replica) && !consensus.is_caught_up(now, replica) {
            // This new replica has not caught up with the leader yet. Until it has, no old replica
            // is removed.
            return None;
        }
        voters.push(replica);
    }
    if !voters.contains(&me) && conf.voters.contains(&me) {
        voters.push(me);
    }
    if 2 * voters.iter().filter(|voter| consensus.is_caught_up(now, **voter)).count() <= voters.len() {
        return None;
    }
    voters.sort_unstable();
    let mut before = conf.voters.clone();
    before.sort_unstable();
    let same = voters == before && conf.learners.is_empty();
    (!same && !voters.is_empty()).then_some(Target { voters, learners: Vec::new() })
}
