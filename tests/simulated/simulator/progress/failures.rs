//! An upper bound for the failures of a job, which shows whether it may be a dead letter.
//!
//! Invariant: each delivery counts as a failure until a worker knows that it was none. So a fault
//! can only raise the bound.

use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct Failures {
    /// The deliveries that have reached a handler, in all groups.
    received: u32,
    /// For each group: those of them that may have failed.
    possible: BTreeMap<&'static str, u32>,
}

impl Failures {
    pub(super) fn note_received(&mut self, group: &'static str) {
        self.received += 1;
        *self.possible.entry(group).or_default() += 1;
    }

    /// Called for a received delivery that must not count as a failure.
    pub(super) fn note_harmless(&mut self, group: &'static str) {
        *self.possible.get_mut(group).expect("the delivery was received") -= 1;
    }

    /// `deliveries` are those that the shard has made in all groups. A fault may have lost some.
    pub(super) fn at_most(&self, group: &str, deliveries: u32) -> u32 {
        self.possible.get(group).copied().unwrap_or(0) + deliveries.saturating_sub(self.received)
    }
}
