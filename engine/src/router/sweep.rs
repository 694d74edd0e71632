//! A visit to all connections with unanswered requests, after a change that may concern them all,
//! such as a new leader. A node can have 100,000, so the visit takes several turns.

use alloc::collections::BTreeSet;

const VISITS_PER_TURN_MAX: usize = 512;

#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// The lowest connection that the present sweep has not visited.
    next: Option<u64>,
    /// A sweep ends before the next one begins. Otherwise it might never reach the last connection.
    is_requested: bool,
    visits_in_turn: usize,
}

impl Sweep {
    pub(super) fn request(&mut self) {
        self.is_requested = true;
    }

    pub(super) fn request_if(&mut self, is_needed: bool) {
        self.is_requested |= is_needed;
    }

    pub(super) fn begin_turn(&mut self) {
        self.visits_in_turn = 0;
    }

    pub(super) fn is_unfinished(&self) -> bool {
        self.next.is_some() || self.is_requested
    }

    /// Returns the next connection for this turn.
    pub(super) fn visit(&mut self, busy: &BTreeSet<u64>) -> Option<u64> {
        while self.visits_in_turn < VISITS_PER_TURN_MAX {
            let from = self.next.take().or_else(|| core::mem::take(&mut self.is_requested).then_some(0))?;
            if let Some(&number) = busy.range(from..).next() {
                self.next = number.checked_add(1);
                self.visits_in_turn += 1;
                return Some(number);
            }
        }
        None
    }
}
