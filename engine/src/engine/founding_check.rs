//! Keeps nodes that have lost their data directories from founding their cluster a second time.
//!
//! Such a node starts like a founder of a new cluster, and two of three are a majority. Only the
//! members that still have their data can tell the difference: they refuse its connections.
//!
//! Invariants:
//! - A founder that has never voted processes no Raft message until the other founders have
//!   accepted a connection from it, or one of a running cluster has. `InitialQuorum` says how long
//!   it waits for absent ones.
//! - A node whose directory was refused has no running replica, and changes none of its data.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_protocol::id::NodeId;

use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::journal::Recovered;

/// After the first founder has answered, the others get this time.
const ANSWER_TIMEOUT_US: u64 = 3_000_000;

/// The founders that must answer before a node with a new data directory votes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum InitialQuorum {
    /// All that can be reached. A cluster forms as soon as a majority of its founders runs, even if
    /// an absent one has the data of an earlier cluster.
    Majority,
    /// All of them.
    #[default]
    All,
}

/// When the founders that have not answered count as absent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Deadline {
    /// No founder has answered yet.
    Unset,
    At(u64),
    Passed,
}

/// What the other founders have said about this node's data directory.
#[derive(Debug)]
pub(super) struct FoundingCheck {
    quorum: InitialQuorum,
    /// The founders whose answers this node waits for.
    awaited: BTreeSet<NodeId>,
    /// Those that have answered.
    accepting: BTreeSet<NodeId>,
    deadline: Deadline,
    /// The founders that run in another cluster, for example one that was restored from a backup.
    /// They are not absent, and may have the data that this node has lost.
    foreign: BTreeSet<NodeId>,
    is_refused: bool,
}

impl FoundingCheck {
    pub(super) fn new(recovered: &Recovered, quorum: InitialQuorum, bug: ActiveBug) -> Self {
        let quorum = if bug.is(Bug::AbsentFoundersIgnored) { InitialQuorum::Majority } else { quorum };
        let meta = &recovered.meta;
        let mut awaited: BTreeSet<NodeId> = meta.founders.iter().map(|(node, _)| *node).collect();
        let is_founder = awaited.remove(&meta.node) && meta.boot.life() == 0;
        if !is_founder
            || recovered.records.values().any(|record| record.hard.term > 0)
            || recovered.members.is_some()
        {
            awaited.clear();
        }
        let (accepting, foreign) = Default::default();
        Self { quorum, awaited, accepting, deadline: Deadline::Unset, foreign, is_refused: false }
    }

    /// Notes that another node has accepted this node's data directory.
    pub(super) fn accepted_by(&mut self, now: u64, node: NodeId) {
        if self.awaited.remove(&node) {
            self.accepting.insert(node);
        }
        if self.deadline == Deadline::Unset {
            self.deadline = Deadline::At(now + ANSWER_TIMEOUT_US);
        }
    }

    /// Notes that a node has the member list of a running cluster. Such a founder has met all
    /// others, so it accepts only the directory that this node had then. The others may have been
    /// removed.
    pub(super) fn found_running(&mut self, node: NodeId) {
        if self.accepting.contains(&node) {
            self.awaited.clear();
        }
    }

    /// Notes that a node belongs to another cluster. Returns a warning for the log if this node
    /// waits for it from now on.
    pub(super) fn found_foreign(&mut self, node: NodeId) -> Option<String> {
        (self.awaited.contains(&node) && self.foreign.insert(node)).then(|| {
            format!(
                "founder {} belongs to another cluster, so this node does not begin a new one; correct the settings of \
                 one of them, or add this node to that cluster with --join and an empty data directory",
                node.0
            )
        })
    }

    /// Returns true while this node must not vote.
    pub(super) fn is_waiting(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// Notes that a member knows this node with another data directory.
    pub(super) fn refuse(&mut self) {
        self.is_refused = true;
    }

    pub(super) fn is_refused(&self) -> bool {
        self.is_refused
    }

    /// Processes a tick, and returns a warning for the log if founders are absent.
    pub(super) fn tick(&mut self, now: u64) -> Option<String> {
        let is_due = matches!(self.deadline, Deadline::At(at_us) if now >= at_us);
        if self.is_refused || !self.is_waiting() || !is_due {
            return None;
        }
        self.deadline = Deadline::Passed;
        let absent = self.awaited.iter().map(|node| node.0.to_string()).collect::<Vec<_>>().join(", ");
        if !self.awaited.is_disjoint(&self.foreign) {
            self.awaited.retain(|node| self.quorum == InitialQuorum::All || self.foreign.contains(node));
            return None;
        }
        if self.quorum == InitialQuorum::All {
            return Some(format!(
                "this node waits for the founders {absent}, because its data directory is new; start them. If they \
                 never return, and none has data of this cluster, start this node with --initial-quorum majority"
            ));
        }
        self.awaited.clear();
        Some(format!(
            "the founders {absent} do not answer; this node has a new data directory and begins without them"
        ))
    }
}
