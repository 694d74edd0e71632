//! Changes of a shard's replicas: the log entries, and the resulting configurations.
//!
//! Invariants:
//! - A configuration follows from the first configuration of the shard and the changes in the log.
//!   So all replicas that have applied the same entries have the same configuration.
//! - A change consists of two log entries. The first (`To`) contains the new set of replicas. From
//!   then on, elections and commits need a majority of the old voters and a majority of the new
//!   ones (a joint configuration). The second (`Leave`) ends this, and only the new voters remain.
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice", 2014, §4.3.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::id::{Index, Replica};
use quorate_protocol::wire::Wire;
use quorate_protocol::{wire_enum, wire_struct};
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState};

use super::raft_conversion::{raw_id, replica_of};
use crate::journal::Configuration;

wire_struct! {
    /// The new set of replicas of a shard.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct Target {
        /// The replicas that vote.
        pub voters: Vec<Replica>,
        /// The replicas that follow the log without a vote.
        pub learners: Vec<Replica>,
    }
}

wire_enum! {
    /// A change of a shard's replicas: the content of a log entry of kind `CONFIGURATION`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum Change {
        /// Completes a change: from now on, only the new voters decide.
        Leave = 0,
        /// Starts a change to these replicas. Until `Leave`, a majority of the old voters must
        /// still agree.
        To(target: Target) = 1,
    }
}

impl Change {
    /// Decodes an entry of kind `CONFIGURATION`.
    ///
    /// # Panics
    /// If the entry is malformed: a node that cannot read its log must stop.
    #[must_use]
    pub fn read(data: &Bytes) -> Self {
        Self::from_wire(data.clone()).expect("this release can read the change of configuration")
    }

    /// Converts the change to the form that the `raft` crate needs: a list of replicas to add and
    /// to remove.
    pub(super) fn to_raft(&self, conf: &Configuration) -> ConfChangeV2 {
        let mut change = ConfChangeV2::default();
        let Self::To(target) = self else { return change };
        let mut add = |kind: ConfChangeType, replica: &Replica| {
            let node_id = raw_id(*replica);
            change.changes.push(ConfChangeSingle {
                change_type: kind,
                node_id,
                ..ConfChangeSingle::default()
            });
        };
        let removed =
            |replica: &&Replica| !target.voters.contains(replica) && !target.learners.contains(replica);
        for r in conf.voters.iter().chain(&conf.learners).filter(removed) {
            add(ConfChangeType::RemoveNode, r);
        }
        let new_voters = target.voters.iter().filter(|r| !conf.voters.contains(r));
        for r in new_voters {
            add(ConfChangeType::AddNode, r);
        }
        let new_learners = target.learners.iter().filter(|r| !conf.learners.contains(r));
        for r in new_learners {
            add(ConfChangeType::AddLearnerNode, r);
        }
        change.transition = ConfChangeTransition::Explicit;
        change
    }
}

/// Returns true if two lists contain the same replicas, in any order.
fn same(a: &[Replica], b: &[Replica]) -> bool {
    a.len() == b.len() && a.iter().all(|replica| b.contains(replica))
}

impl Configuration {
    /// Returns the first configuration of a shard.
    #[must_use]
    pub fn founding(voters: Vec<Replica>, learners: Vec<Replica>) -> Self {
        Self { index: 0, voters, outgoing: Vec::new(), learners, next: 1 }
    }

    /// Returns true if a change is in progress, so that a majority of the old voters and one of the
    /// new voters must agree.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Returns all replicas, without duplicates.
    #[must_use]
    pub fn replicas(&self) -> Vec<Replica> {
        let mut all: Vec<_> =
            self.voters.iter().chain(&self.outgoing).chain(&self.learners).copied().collect();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Returns the configuration that results when the change in the log entry at `index` is
    /// applied.
    #[must_use]
    pub fn after(&self, index: Index, change: &Change) -> Self {
        let mut conf = Self { index, ..self.clone() };
        match change {
            Change::Leave => conf.outgoing.clear(),
            Change::To(target) => {
                conf.outgoing.clone_from(&self.voters);
                conf.voters.clone_from(&target.voters);
                conf.learners.clone_from(&target.learners);
                let highest = target.voters.iter().chain(&target.learners).map(Replica::serial).max();
                conf.next = conf.next.max(highest.unwrap_or(0) + 1);
            }
        }
        conf
    }

    pub(super) fn to_raw(&self) -> ConfState {
        let ids =
            |replicas: &[Replica]| replicas.iter().map(|replica| raw_id(*replica)).collect::<Vec<u64>>();
        let mut raw = ConfState::from((ids(&self.voters), ids(&self.learners)));
        raw.set_voters_outgoing(ids(&self.outgoing));
        raw
    }

    /// Returns true if the configuration of the `raft` crate equals this one.
    pub(super) fn matches(&self, raw: &ConfState) -> bool {
        let of = |ids: &[u64]| ids.iter().map(|id| replica_of(*id)).collect::<Vec<Replica>>();
        same(&of(raw.get_voters()), &self.voters)
            && same(&of(raw.get_voters_outgoing()), &self.outgoing)
            && same(&of(raw.get_learners()), &self.learners)
            && raw.get_learners_next().is_empty()
    }
}
