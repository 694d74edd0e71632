//! Slows the deliveries of a group down while a node is full and all its jobs fail.
//!
//! A returned job needs a row and a reason, often twenty times the memory of a waiting one. If the
//! workers went through a backlog while their database is down, they would use up the node's
//! reserve. After that, no job could be fetched, and so no memory could be freed.
//!
//! Invariant: deliveries never stop. The first ACK ends the slowdown, and so does a NACK at a time
//! when the nodes have memory.

use alloc::format;
use quorate_protocol::op::Nack;

use super::Queues;
use super::rows::{GroupNumber, Slowdown};
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Outcome, Outcomes};

const PAUSE_STEP_MS: u64 = 100;
const PAUSE_MAX_MS: u64 = 10_000;

impl Slowdown {
    fn after_delivery(self, now: u64) -> Self {
        let pause_ms = self.pause_ms.saturating_add(PAUSE_STEP_MS).min(PAUSE_MAX_MS);
        Self { pause_ms, until: Some(now.saturating_add(self.pause_ms)), ..self }
    }
}

impl Queues {
    fn slowdown(&self, group: GroupNumber) -> Option<Slowdown> {
        *self.throttles.get(group)?.slowdown
    }

    pub(super) fn count_return(&mut self, group: GroupNumber, op: &Nack, out: &mut Outcomes) {
        let Some(returns_max) = *op.returns_max else { return self.end_slowdown(group) };
        // A worker that stops returns its jobs like this, and the next one takes them.
        let is_handed_over = op.keep && !op.dead && op.delay.unwrap_or(0) == 0;
        let mut slowdown = self.slowdown(group).unwrap_or_default();
        if is_handed_over || slowdown.pause_ms > 0 || self.bug.is(Bug::FailuresExhaustReserve) {
            return;
        }
        slowdown.returns = slowdown.returns.saturating_add(1);
        if slowdown.returns >= returns_max {
            slowdown.pause_ms = PAUSE_STEP_MS;
            out.push(Outcome::Notice(format!(
                "the memory is full, and {returns_max} jobs of {} have failed in a row; their group gets single \
                 new jobs until one succeeds",
                op.topic.escape_ascii()
            )));
        }
        self.throttles.change(group, |row| row.slowdown.0 = Some(slowdown));
    }

    /// Called for the first delivery of a job. A retry has its row already, and if it caused a
    /// pause, a few jobs that always fail would keep all others waiting.
    pub(super) fn pause_if_slowed(&mut self, group: GroupNumber, now: u64) {
        if let Some(slowdown) = self.slowdown(group).filter(|it| it.pause_ms > 0) {
            self.throttles.change(group, |row| row.slowdown.0 = Some(slowdown.after_delivery(now)));
        }
    }

    pub(super) fn end_slowdown(&mut self, group: GroupNumber) {
        if self.slowdown(group).is_some() && !self.bug.is(Bug::SlowdownNeverEnds) {
            self.throttles.change(group, |row| row.slowdown.0 = None);
            self.dispatch.wake(group);
        }
    }
}
