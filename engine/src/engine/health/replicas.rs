//! Decides on which replicas a shard can rely.
//!
//! A replica is behind if it lacks an entry that was committed more than `LAG_US` ago. The number
//! of such entries says nothing: under load, a healthy replica lacks thousands for a moment, and a
//! stalled one in a quiet shard lacks one for ever.
//!
//! Subtlety: a node can lose entries in a restart, so its earlier answers prove nothing. Nor does
//! an answer to an append: only a heartbeat makes a replica check that it still has all entries
//! (`consensus/lost_entries.rs`).

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use quorate_protocol::health::{HealthReport, Impairment, ReplicaHealth};
use quorate_protocol::id::{Index, NodeId, Replica, ShardId};

use super::contacts::Contacts;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::engine::local_shards::LocalShards;
use crate::engine::peer_reports::PeerReports;
use crate::shard::Shard;

const LAG_US: u64 = 1_000_000;
/// A disk impairs a replica if its writes take this long, and `SLOW_FACTOR` times as long as those
/// of the majority. If all disks are equally slow, no stop makes the shard slower.
const SLOW_WRITE_US: u64 = 250_000;
const SLOW_FACTOR: u64 = 4;

/// An answer takes one round trip, and another one if a packet is lost.
fn lag_us(shard: &Shard) -> u64 {
    shard.consensus().timing().with_round_trips(LAG_US, 2)
}

/// The commit indexes of the local replicas during the last `LAG_US`, oldest first.
#[derive(Debug, Default)]
pub(super) struct CommitHistory(BTreeMap<ShardId, VecDeque<(u64, Index)>>);

impl CommitHistory {
    pub(super) fn note(&mut self, now: u64, shards: &LocalShards) {
        // Before a replica has applied an entry of its leader, its commit index may be very old.
        let is_current = |shard: &Shard| {
            shard.consensus().leader().is_some() && shard.applied_term() == shard.consensus().term()
        };
        self.0.retain(|id, _| shards.get(*id).is_some_and(is_current));
        for (id, shard) in shards.iter().filter(|(_, shard)| is_current(shard)) {
            let samples = self.0.entry(id).or_default();
            samples.push_back((now, shard.consensus().commit()));
            while samples.get(1).is_some_and(|(at_us, _)| now >= at_us + lag_us(shard)) {
                samples.pop_front();
            }
        }
    }

    /// Returns the index that every replica should have by now.
    fn due(&self, id: ShardId) -> Option<Index> {
        self.0.get(&id)?.front().map(|(_, commit)| *commit)
    }

    /// Returns true if the local replica could not take over from its leader at once.
    pub(super) fn is_behind(&self, id: ShardId, shard: &Shard) -> bool {
        let consensus = shard.consensus();
        consensus.leader().is_none()
            || shard.fetches()
            || shard.applied() < self.due(id).unwrap_or(consensus.commit())
    }
}

/// What a leader knows about the nodes of its replicas.
pub(super) struct Evidence<'a> {
    pub(super) now: u64,
    pub(super) history: &'a CommitHistory,
    /// The reports of this node and of those with a link to it.
    pub(super) reports: &'a BTreeMap<NodeId, HealthReport>,
    pub(super) contacts: &'a Contacts,
    pub(super) peers: &'a PeerReports,
    pub(super) bug: ActiveBug,
}

impl Evidence<'_> {
    /// Judges the replicas of a shard that this node leads.
    pub(super) fn judge(&self, id: ShardId, shard: &Shard) -> Vec<ReplicaHealth> {
        let (consensus, conf) = (shard.consensus(), shard.consensus().conf());
        let mut write_times: Vec<u64> =
            conf.voters.iter().map(|voter| self.slow_write_us(voter.node)).collect();
        write_times.sort_unstable();
        let of_majority = write_times.get(write_times.len() / 2).copied().unwrap_or(0);
        let slow_us = SLOW_WRITE_US.max(of_majority.saturating_mul(SLOW_FACTOR));
        let judge = |replica: Replica| {
            let (node, delay) = (replica.node, self.delay(id, shard, replica));
            // The state of a node explains the delay of its replica, so it comes first.
            let of_node = (self.reports.get(&node).and_then(|report| report.impairment))
                .or_else(|| (self.slow_write_us(node) > slow_us).then_some(Impairment::SlowDisk))
                .or_else(|| self.peers.avoids_leadership(node).then_some(Impairment::Unfit));
            ReplicaHealth {
                node,
                lag_entries: consensus.lag_entries(replica),
                is_caught_up: delay.is_none(),
                impairment: if delay == Some(Impairment::Silent) { delay } else { of_node.or(delay) },
            }
        };
        conf.replicas().into_iter().map(judge).collect()
    }

    fn slow_write_us(&self, node: NodeId) -> u64 {
        self.reports.get(&node).map_or(0, |report| report.slow_write_us)
    }

    fn delay(&self, id: ShardId, shard: &Shard, replica: Replica) -> Option<Impairment> {
        let (consensus, report) = (shard.consensus(), self.reports.get(&replica.node));
        let is_present = replica == consensus.me() || self.is_present(id, replica);
        let is_known = is_present && report.is_some();
        let matched = consensus.matched_within(self.now, replica, lag_us(shard)).filter(|_| is_known);
        let Some(matched) = matched else { return Some(Impairment::Silent) };
        if matched < self.history.due(id).unwrap_or(consensus.last_index()) {
            return Some(Impairment::BehindInStoring);
        }
        report.is_some_and(|report| report.behind.contains(&id)).then_some(Impairment::BehindInApplying)
    }

    /// Under load, an answer may take longer than an election timeout. But the links of a node that
    /// has ended close at once, and a node reports the replicas that it has lost.
    fn is_present(&self, id: ShardId, replica: Replica) -> bool {
        let is_whole = self.contacts.has_answered(replica.node, id) && !self.peers.is_lost(id, replica);
        self.contacts.is_linked(replica.node) && (is_whole || self.bug.is(Bug::StopReliesOnOldAnswers))
    }

    /// Returns the nodes without which the shard would have no majority of reliable voters.
    pub(super) fn required_nodes(&self, shard: &Shard, reliable: &[NodeId]) -> Vec<NodeId> {
        let conf = shard.consensus().conf();
        let has_majority_without = |stopped: NodeId, voters: &[Replica]| {
            let rest = || {
                voters
                    .iter()
                    .map(|voter| voter.node)
                    .filter(|node| *node != stopped && reliable.contains(node))
            };
            // The followers may all reach the present leader, but not each other.
            rest().any(|leader| {
                rest().filter(|node| self.are_in_contact(leader, *node)).count() > voters.len() / 2
            })
        };
        // During a change of the voters, the old and the new voters each need a majority.
        let is_required = |node: &NodeId| {
            [&conf.voters, &conf.outgoing]
                .into_iter()
                .any(|voters| !voters.is_empty() && !has_majority_without(*node, voters))
        };
        conf.replicas().iter().map(|replica| replica.node).filter(is_required).collect()
    }

    fn are_in_contact(&self, a: NodeId, b: NodeId) -> bool {
        let hears =
            |node, other| self.reports.get(&node).is_none_or(|report| !report.silent.contains(&other));
        hears(a, b) && hears(b, a)
    }
}
