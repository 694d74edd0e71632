//! Releases what closed connections held: their unacknowledged messages become ready again, and
//! their subscriptions and waiting FETCHes are removed.
//!
//! Invariants:
//! - If several connections close together, then none of them receives a message that another one
//!   had not acknowledged: all subscriptions and waiting FETCHes are removed before the first
//!   message becomes ready.
//! - One log entry does only a limited part of this work. Later entries continue it.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::id::{ConnId, NodeId, SessionId};

use super::Queues;
use super::dead_letters::MOVED_BYTES_PER_UNIT;
use super::failures::Cause;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, EndedBy, Outcomes};
use crate::state::queues::parts::disconnects::Disconnecting;
use crate::state::queues::types::{DeliveryKey, GroupNumber, Isolation};
use crate::state::work_budget::WorkBudget;

/// The cost of releasing a message, a subscription or a waiting FETCH, in units of `WorkBudget`. A
/// subscription with many unanswered deliveries costs a multiple of this.
const RELEASE_COST: usize = 2;

impl Queues {
    /// Begins to release what a closed connection held.
    pub fn close(&mut self, ctx: &Ctx, conn: ConnId, by: EndedBy, out: &mut Outcomes) {
        if by == EndedBy::Node && ctx.level.has(LevelChange::ClusterFaultsNotCounted) {
            self.disconnects.mark_aborted(conn);
        }
        self.close_range(ctx, conn, conn.conn_number, out);
    }

    /// Returns true if later log entries must still release something that this closed connection
    /// held.
    #[must_use]
    pub fn is_disconnecting(&self, conn: ConnId) -> bool {
        self.disconnects.contains(conn)
    }

    /// Begins to release what the connections of an ended node session held.
    pub fn end_session(&mut self, ctx: &Ctx, node: NodeId, session: SessionId, out: &mut Outcomes) {
        self.close_range(ctx, ConnId { node, session, conn_number: u64::MAX }, 0, out);
    }

    /// `first` is the `conn_number` of the first connection.
    fn close_range(&mut self, ctx: &Ctx, last: ConnId, first: u64, out: &mut Outcomes) {
        self.disconnects.begin(first, last);
        self.continue_disconnect(ctx, last, &mut WorkBudget::of_command(), out);
    }

    pub(super) fn continue_disconnects(&mut self, ctx: &Ctx, budget: &mut WorkBudget, out: &mut Outcomes) {
        while budget.has_units()
            && let Some(last) = self.disconnects.first()
        {
            self.continue_disconnect(ctx, last, budget, out);
        }
    }

    fn continue_disconnect(&mut self, ctx: &Ctx, last: ConnId, budget: &mut WorkBudget, out: &mut Outcomes) {
        let mut progress = self.disconnects.progress(last);
        let mut failed_groups: BTreeSet<GroupNumber> = progress.failed_groups.drain(..).collect();
        let mut failed_conn = ConnId { conn_number: progress.next, ..last };
        let mut leases = Vec::new();
        let is_done = self.visit_conns(ctx, last, &mut progress, budget, &mut leases, out);
        let held = |conn| (self.deliveries.first_suspect_of(conn), self.deliveries.has_several_leases(conn));
        let leases: Vec<_> = leases.into_iter().map(|(conn, key)| (conn, key, held(conn))).collect();
        for (conn, key, (suspect, had_company)) in leases {
            if core::mem::replace(&mut failed_conn, conn) != conn {
                failed_groups.clear();
            }
            let is_oldest = failed_groups.insert(key.group);
            let is_failure = suspect
                .map_or(is_oldest, |suspect| suspect == key || self.view().is_blamed_too(ctx, key))
                || self.view().isolation(key) == Isolation::Alone;
            let cause = match self.cause_of_node(ctx, conn) {
                Some(cause) if is_failure => cause,
                Some(cause) if cause == Cause::Aborted || !self.view().has_many_uncounted(key) => {
                    Cause::Aborted
                }
                _ => Cause::Disconnected { is_failure, had_company },
            };
            self.return_message(ctx, key, cause, None);
        }
        self.deliver(ctx, out);
        if is_done {
            self.disconnects.finish(last);
            return self.deliveries.forget_answers(ConnId { conn_number: progress.first, ..last }..=last);
        }
        if progress.next == failed_conn.conn_number {
            progress.failed_groups.extend(failed_groups);
        }
        self.disconnects.save(last, progress);
    }

    /// Removes the consumers of all connections, and then adds their leases to `leases`. Returns
    /// false if `budget` does not suffice.
    fn visit_conns(
        &mut self,
        ctx: &Ctx,
        last: ConnId,
        progress: &mut Disconnecting,
        budget: &mut WorkBudget,
        leases: &mut Vec<(ConnId, DeliveryKey)>,
        out: &mut Outcomes,
    ) -> bool {
        loop {
            if let Some(conn) = self.view().first_holder(ConnId { conn_number: progress.next, ..last }..=last)
            {
                progress.next = conn.conn_number;
                if !budget.take(1) || !self.remove_consumers(conn, budget, out) {
                    return false;
                }
                for key in self.deliveries.leased_to(conn).take_while(|_| progress.consumers_removed) {
                    let counts_bytes = ctx.level.has(LevelChange::MessageBytesBudgeted);
                    let moved_bytes = if counts_bytes { self.view().moved_bytes(key, false) } else { 0 };
                    if !budget.take(RELEASE_COST + moved_bytes / MOVED_BYTES_PER_UNIT) {
                        return false;
                    }
                    leases.push((conn, key));
                }
                if conn < last {
                    progress.next += 1;
                    continue;
                }
            }
            if progress.consumers_removed {
                return true;
            }
            progress.consumers_removed = true;
            progress.next = progress.first;
        }
    }

    /// Returns false if `budget` does not suffice.
    fn remove_consumers(&mut self, conn: ConnId, budget: &mut WorkBudget, out: &mut Outcomes) -> bool {
        if let Some(awaited) = self.deliveries.reservations().of_conn(conn) {
            self.end_reservation(awaited.group);
        }
        while let Some((_, group)) = self.consumers.subscriptions().first_of_conns(conn..=conn) {
            if !budget.take(RELEASE_COST) {
                return false;
            }
            if !self.consumers.forget_unanswered((group, conn)) {
                self.consumers.unsubscribe((group, conn));
                self.dispatch.wake(group);
            }
        }
        while let Some((_, position)) = self.consumers.waiters().first_of_conns(conn..=conn) {
            if !budget.take(RELEASE_COST) {
                return false;
            }
            self.end_waiting_fetch(position, out);
        }
        while let Some((_, group)) = self.consumers.workers().first_of_conn(conn) {
            if !budget.take(RELEASE_COST) {
                return false;
            }
            if self.bug.is(Bug::ClosedWorkerStays) {
                break;
            }
            self.consumers.workers_mut().remove((conn, group));
            self.dispatch.wake(group);
        }
        true
    }
}
