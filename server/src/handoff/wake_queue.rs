//! Decides when the connections with new output are woken.
//!
//! A woken connection writes to its socket before the next turn of the engine can begin. So a turn
//! wakes connections only within a `TurnBudget`. The others collect more output meanwhile, and need
//! fewer writes for it.
//!
//! Invariants:
//! - Replies and push messages have separate budgets. So no reply waits for a crowd of subscribers.
//! - Only the wake-up is delayed. The output is in the queue of the connection at once, and a
//!   connection handles it before any later request.
//! - The delay alone never makes an output queue overflow.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_engine::turn_budget::{SOCKET_WORK, TurnBudget};

use super::output_queue::{Output, OutputKind, OutputQueue, OutputQueues};
use crate::cache::client_tracking::Invalidations;

/// The connections that have output and were not woken yet, the oldest first.
#[derive(Debug, Default)]
pub(crate) struct WakeQueue {
    replies: VecDeque<Arc<OutputQueue>>,
    pushes: VecDeque<Arc<OutputQueue>>,
}

impl WakeQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.replies.is_empty() && self.pushes.is_empty()
    }

    fn of_kind(&mut self, kind: OutputKind) -> &mut VecDeque<Arc<OutputQueue>> {
        match kind {
            OutputKind::Reply => &mut self.replies,
            OutputKind::Push => &mut self.pushes,
        }
    }

    /// Adds output for a connection, if it is still open.
    pub(crate) fn add(&mut self, output_queues: &OutputQueues, conn: u64, out: Output) {
        self.add_run(output_queues, conn, out.kind(), std::iter::once(out));
    }

    /// Like `add`, for successive output of one kind. A closed connection takes none of it.
    pub(crate) fn add_run(
        &mut self,
        output_queues: &OutputQueues,
        conn: u64,
        kind: OutputKind,
        outs: impl Iterator<Item = Output>,
    ) {
        let waiting = self.of_kind(kind);
        output_queues.with(conn, |output_queue| {
            if output_queue.add_and_schedule(kind, outs) {
                waiting.push_back(Arc::clone(output_queue));
            }
        });
    }

    /// Like `add`, for each of the invalidations.
    pub(crate) fn add_invalidations(&mut self, output_queues: &OutputQueues, pushes: &mut Invalidations) {
        for (conn, stale) in pushes.drain(..) {
            self.add(output_queues, conn, Output::Invalidate(stale));
        }
    }

    /// Adds `Output::SendAway` for each of the connections.
    pub(crate) fn send_away(&mut self, output_queues: &OutputQueues, conns: Vec<u64>) {
        for conn in conns {
            self.add(output_queues, conn, Output::SendAway);
        }
    }

    /// Wakes as many connections as fit into a turn.
    pub(crate) fn wake_some(&mut self) {
        for kind in [OutputKind::Reply, OutputKind::Push] {
            let mut budget = TurnBudget::default();
            while budget.has_room()
                && let Some(output_queue) = self.of_kind(kind).pop_front()
            {
                budget.spend(output_queue.wake_scheduled(kind).max(SOCKET_WORK));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use quorate_engine::turn_budget::TURN_WORK;
    use quorate_protocol::limits::PUSHES_MAX;
    use quorate_protocol::reply::Reply;

    use super::*;
    use crate::cache::client_tracking::Invalidation;

    const PER_TURN: u64 = (TURN_WORK / SOCKET_WORK) as u64;

    fn connections(count: u64) -> OutputQueues {
        let output_queues = OutputQueues::default();
        for conn in 0..count {
            output_queues.insert(conn, Arc::default());
        }
        output_queues
    }

    fn push(bytes: usize) -> Output {
        Output::Invalidate(Invalidation::Keys(vec![vec![0; bytes].into()]))
    }

    /// Returns the connections that were woken since the last call.
    fn woken(output_queues: &OutputQueues) -> Vec<u64> {
        let mut woken = Vec::new();
        for conn in 0..2 * PER_TURN {
            output_queues.with(conn, |queue| woken.extend(pin!(queue.woken()).enable().then_some(conn)));
        }
        woken
    }

    #[test]
    fn a_crowd_is_woken_in_slices_and_delays_no_reply() {
        let (output_queues, mut wake_queue) = (connections(2 * PER_TURN), WakeQueue::default());
        let last = 2 * PER_TURN - 1;
        for conn in (0..=last).chain(0..=last) {
            wake_queue.add(&output_queues, conn, push(1));
        }
        wake_queue.add(&output_queues, last, Output::Reply(1, Reply::Nil));
        wake_queue.wake_some();
        assert_eq!(woken(&output_queues), (0..PER_TURN).chain([last]).collect::<Vec<_>>());
        wake_queue.wake_some();
        assert_eq!(woken(&output_queues), (PER_TURN..=last).collect::<Vec<_>>());
        assert!(wake_queue.is_empty());
    }

    #[test]
    fn large_output_counts_more_and_is_woken_before_it_overflows() {
        let (output_queues, mut wake_queue) = (connections(4), WakeQueue::default());
        for conn in 0..4 {
            wake_queue.add(&output_queues, conn, push(1 << 20));
        }
        wake_queue.wake_some();
        assert_eq!(woken(&output_queues), [0, 1]);
        wake_queue.add(&output_queues, 3, push(PUSHES_MAX / 2));
        assert_eq!(woken(&output_queues), [3]);
    }
}
