//! Compares which members this node and the others reach. A member that does not reach the leader
//! of a shard cannot serve its clients, even if the shard has a majority.
//!
//! Subtlety: the two directions between a pair of nodes count separately. A node that does not hear
//! a member lacks its report, and would otherwise judge differently than a node that has it. The
//! two would then pass leadership back and forth.

use alloc::collections::{BTreeMap, BTreeSet};

use quorate_protocol::health::HealthReport;
use quorate_protocol::id::NodeId;

use super::contacts::{CONNECT_ROUND_TRIPS, SILENCE_US};
use crate::timing::Timing;

/// Nodes notice the end or the start of a member at different times. So a node reaches more than
/// this one only if it has done so for this time.
const ADVANTAGE_US: u64 = 2 * SILENCE_US;

/// What another node reaches, compared with this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// It lacks a contact that this node has.
    Less,
    Same,
    /// It has all contacts of this node, and further ones.
    More,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Gap {
    DoesNotHear(NodeId),
    IsNotHeardBy(NodeId),
}

/// The reports of this node and of the members that it hears.
pub(super) struct CurrentReports<'a>(pub(super) BTreeMap<NodeId, &'a HealthReport>);

impl CurrentReports<'_> {
    /// `None` without a report of `node`.
    fn hears(&self, node: NodeId, other: NodeId) -> Option<bool> {
        self.0.get(&node).map(|report| !report.silent.contains(&other))
    }

    /// Returns true if `a` hears `b`, and `b` does not report that it misses `a`.
    pub(super) fn are_in_contact(&self, a: NodeId, b: NodeId) -> bool {
        self.hears(a, b) == Some(true) && self.hears(b, a) != Some(false)
    }

    /// Returns true if `me` and `member` hear each other, or no node is in contact with `member`.
    pub(super) fn is_reached_or_down(&self, me: NodeId, member: NodeId) -> bool {
        self.are_in_contact(member, me)
            || !self.0.keys().any(|node| *node != member && self.are_in_contact(*node, member))
    }

    fn gaps(&self, node: NodeId) -> BTreeSet<Gap> {
        let silent = self.0.get(&node).into_iter().flat_map(|report| &report.silent);
        let deaf = self.0.iter().filter(|(_, report)| report.silent.contains(&node));
        silent
            .copied()
            .map(Gap::DoesNotHear)
            .chain(deaf.map(|(other, _)| Gap::IsNotHeardBy(*other)))
            .collect()
    }
}

#[derive(Debug, Default)]
pub(super) struct ReachComparison {
    pub(super) timing: Timing,
    /// The nodes that have all contacts of this one, and since when each has further ones. `None`
    /// until the first comparison.
    covering: Option<BTreeMap<NodeId, Option<u64>>>,
}

impl ReachComparison {
    pub(super) fn update(&mut self, now: u64, me: NodeId, reports: &CurrentReports<'_>) {
        let (own, before) = (reports.gaps(me), self.covering.take().unwrap_or_default());
        let compare = |node: &NodeId| {
            let (gaps, since_us) = (reports.gaps(*node), before.get(node).copied().flatten().unwrap_or(now));
            gaps.is_subset(&own).then(|| (*node, (gaps.len() < own.len()).then_some(since_us)))
        };
        self.covering = Some(reports.0.keys().filter_map(compare).collect());
    }

    pub(super) fn of(&self, now: u64, node: NodeId) -> Reach {
        let Some(covering) = &self.covering else { return Reach::Same };
        let advantage_us = self.timing.with_round_trips(ADVANTAGE_US, CONNECT_ROUND_TRIPS);
        match covering.get(&node) {
            None => Reach::Less,
            Some(Some(since_us)) if now >= since_us + advantage_us => Reach::More,
            Some(_) => Reach::Same,
        }
    }
}
