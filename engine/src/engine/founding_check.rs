//! Keeps nodes that have lost their data directories from founding their cluster a second time.
//!
//! Such a node starts like a founder of a new cluster, and two of three are a majority. Only the
//! members that still have their data can tell the difference: they refuse its connections.
//!
//! Invariants:
//! - A founder that has never voted processes no Raft message until the other founders have
//!   accepted a connection from it. `InitialQuorum` says how long it waits for absent ones.
//! - A node whose directory was refused has no running replica, and changes none of its data.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_protocol::id::NodeId;

use super::Engine;
use crate::effect::{Effect, Effects, Level};
use crate::journal::Recovered;

/// After the first founder has answered, the others get this time.
const ANSWER_TIMEOUT_US: u64 = 3_000_000;

/// The founders that must answer before a node with a new data directory votes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum InitialQuorum {
    /// All that can be reached. A cluster forms as soon as a majority of its founders runs.
    #[default]
    Majority,
    /// All of them.
    All,
}

/// What the other founders have said about this node's data directory.
#[derive(Debug)]
pub(super) struct FoundingCheck {
    quorum: InitialQuorum,
    /// The founders whose answers this node waits for.
    awaited: BTreeSet<NodeId>,
    /// When the founders in `awaited` count as absent. `None` before the first answer.
    deadline: Option<u64>,
    /// The founders that run in another cluster, for example one that was restored from a backup.
    /// They are not absent, and may have the data that this node has lost.
    foreign: BTreeSet<NodeId>,
    is_refused: bool,
}

impl FoundingCheck {
    pub(super) fn new(recovered: &Recovered, quorum: InitialQuorum) -> Self {
        let meta = &recovered.meta;
        let mut awaited: BTreeSet<NodeId> = meta.founders.iter().map(|(node, _)| *node).collect();
        let is_founder = awaited.remove(&meta.node) && meta.boot.life() == 0;
        if !is_founder || recovered.rows.values().any(|row| row.hard.term > 0) || recovered.members.is_some()
        {
            awaited.clear();
        }
        Self { quorum, awaited, deadline: None, foreign: BTreeSet::new(), is_refused: false }
    }

    /// Records that another node has accepted this node's data directory.
    pub(super) fn accepted_by(&mut self, now: u64, node: NodeId) {
        self.awaited.remove(&node);
        self.deadline.get_or_insert(now + ANSWER_TIMEOUT_US);
    }

    /// Records that a node belongs to another cluster. Returns a warning for the log if this node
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

    /// Returns true if a member knows this node with another data directory.
    pub(super) fn is_refused(&self) -> bool {
        self.is_refused
    }

    /// Processes a tick, and returns a warning for the log if founders are absent.
    pub(super) fn tick(&mut self, now: u64) -> Option<String> {
        if self.is_refused || !self.is_waiting() || self.deadline.is_none_or(|deadline| now < deadline) {
            return None;
        }
        self.deadline = Some(u64::MAX);
        let absent = self.awaited.iter().map(|node| node.0.to_string()).collect::<Vec<_>>().join(", ");
        if !self.awaited.is_disjoint(&self.foreign) {
            self.awaited.retain(|node| self.quorum == InitialQuorum::All || self.foreign.contains(node));
            return None;
        }
        if self.quorum == InitialQuorum::All {
            return Some(format!(
                "--initial-quorum all: this node waits for the founders {absent}; start them"
            ));
        }
        self.awaited.clear();
        Some(format!(
            "the founders {absent} do not answer; this node has a new data directory and begins without them"
        ))
    }
}

impl Engine {
    /// Ends all replicas without a change of their files, and refuses clients from now on.
    pub(super) fn withdraw(&mut self, fx: &mut Effects) {
        if core::mem::replace(&mut self.founding_check.is_refused, true) {
            return;
        }
        let unneeded = self.replicas.unneeded.len();
        for id in self.shards.keys().copied().collect::<Vec<_>>() {
            self.drop_replica(id);
        }
        self.replicas.unneeded.truncate(unneeded);
        let id = self.me.0;
        let reason = format!("node {id} is known with another data directory");
        fx.push(Effect::Log(
            Level::Warn,
            format!("{reason}, so it serves no clients; see the file REFUSED in its directory"),
        ));
        self.router.refuse_all(format!("{reason}; use another node, and read the log of this one"));
    }

    /// Returns true if this node has an open session in every shard where it needs one, and may use
    /// them.
    pub(super) fn has_sessions(&self) -> bool {
        self.sessions.are_open() && !self.founding_check.is_refused
    }
}
