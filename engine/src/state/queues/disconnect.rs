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
use quorate_protocol::reply::Reply;
use quorate_protocol::wire_struct;

use super::Queues;
use super::settlement::Cause;
use super::tables::{GroupNumber, Held};
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, EndedBy, Outcomes, push_reply};
use crate::state::work_budget::WorkBudget;

/// The cost of releasing a message, a subscription or a waiting FETCH, in units of `WorkBudget`,
/// which limits the work of one log entry. A subscription with many unanswered deliveries costs a
/// multiple of this (`Queues::forget_unanswered`).
const RELEASE_COST: usize = 2;

wire_struct! {
    /// The progress in releasing what a range of closed connections held: unacknowledged messages,
    /// subscriptions and waiting FETCHes. One log entry does only a part of this work. The
    /// connections are visited in the order of `ConnId::counter`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Disconnecting {
        /// True if all subscriptions and waiting FETCHes of the connections are removed. Then the
        /// connections are visited a second time, to make their messages ready again.
        pub consumers_removed: bool,
        /// The `counter` of the first connection of the range. The connections are visited twice,
        /// each time from this one on.
        pub first: u64,
        /// The `counter` of the connection with which the next log entry continues.
        pub next: u64,
        /// The groups in which a message of the connection `next` has counted as failed. Only the
        /// first message of each group counts, because the client has probably not begun with the
        /// others.
        pub failed_groups: Vec<GroupNumber>,
    }
}

impl Queues {
    /// Makes the unacknowledged messages of a closed connection ready again, and removes its
    /// subscriptions and waiting FETCHes. One command does only a limited part of this work; later
    /// log entries do the rest.
    pub fn close(&mut self, ctx: &Ctx, conn: ConnId, by: EndedBy, out: &mut Outcomes) {
        if by == EndedBy::Node && ctx.level.has(LevelChange::ClusterFaultsNotCounted) {
            self.aborted.insert(conn, 0);
        }
        self.close_range(ctx, conn, conn.counter, out);
    }

    /// Returns true if later log entries must still release something that this closed connection
    /// held.
    #[must_use]
    pub fn is_disconnecting(&self, conn: ConnId) -> bool {
        self.disconnecting.contains(&conn)
    }

    /// If a connection is being released because of its node: the cause with which its deliveries
    /// end.
    pub(super) fn cause_of_node(&self, ctx: &Ctx, conn: ConnId) -> Option<Cause> {
        if self.aborted.contains(&conn) {
            return Some(Cause::Disconnected { is_failure: false });
        }
        let has_lost_session = self.is_disconnecting(ConnId { counter: u64::MAX, ..conn });
        let is_excused =
            ctx.level.has(LevelChange::ClusterFaultsNotCounted) && !self.bug.is(Bug::SessionEndIsFailure);
        (has_lost_session && is_excused).then_some(Cause::ClusterFault)
    }

    /// Releases what the connections of an ended node session held: makes their unacknowledged
    /// messages ready again, and removes their subscriptions and waiting FETCHes.
    pub fn end_session(&mut self, ctx: &Ctx, node: NodeId, session: SessionId, out: &mut Outcomes) {
        self.close_range(ctx, ConnId { node, session, counter: u64::MAX }, 0, out);
    }

    /// Releases what a range of closed connections held. The range begins with the connection whose
    /// `counter` is `first`, and ends with `last`. One command does only a limited part of this
    /// work; later log entries do the rest.
    fn close_range(&mut self, ctx: &Ctx, last: ConnId, first: u64, out: &mut Outcomes) {
        // RESET sends the command again until everything is released. Each repetition continues
        // where the last log entry has stopped.
        let disconnecting = self.disconnecting.get(&last).cloned().unwrap_or(Disconnecting {
            consumers_removed: false,
            first,
            next: first,
            failed_groups: Vec::new(),
        });
        self.disconnecting.insert(last, disconnecting.clone());
        self.advance_disconnect(ctx, last, disconnecting, &mut WorkBudget::of_command(), out);
    }

    /// Continues a row of `disconnecting`, and removes it if nothing is left to release.
    fn advance_disconnect(
        &mut self,
        ctx: &Ctx,
        last: ConnId,
        disconnecting: Disconnecting,
        budget: &mut WorkBudget,
        out: &mut Outcomes,
    ) {
        let first = disconnecting.first;
        if let Some(rest) = self.close_within_budget(ctx, last, disconnecting, budget, out) {
            self.disconnecting.insert(last, rest);
        } else {
            self.disconnecting.remove(&last);
            self.aborted.remove(&last);
            self.forget_answers(first, last);
        }
    }

    /// Removes the answers of closed connections. The connections hold no deliveries any more.
    fn forget_answers(&mut self, first: u64, last: ConnId) {
        let closed = self.answers.range(ConnId { counter: first, ..last }..=last);
        let closed: Vec<ConnId> = closed.map(|(conn, _)| *conn).collect();
        closed.iter().for_each(|conn| drop(self.answers.remove(conn)));
    }

    /// Continues to release what closed connections held, where earlier log entries have stopped
    /// because they had done enough work.
    pub(super) fn continue_disconnects(&mut self, ctx: &Ctx, budget: &mut WorkBudget, out: &mut Outcomes) {
        while budget.has_units()
            && let Some((&last, disconnecting)) = self.disconnecting.first()
        {
            self.advance_disconnect(ctx, last, disconnecting.clone(), budget, out);
        }
    }

    /// Releases what closed connections held, as far as `budget` permits. If work remains, returns
    /// the progress, with which a later log entry continues.
    fn close_within_budget(
        &mut self,
        ctx: &Ctx,
        last: ConnId,
        mut disconnecting: Disconnecting,
        budget: &mut WorkBudget,
        out: &mut Outcomes,
    ) -> Option<Disconnecting> {
        let mut returned = Vec::new();
        let mut failed_groups: BTreeSet<GroupNumber> =
            core::mem::take(&mut disconnecting.failed_groups).into_iter().collect();
        let mut failed_conn = ConnId { counter: disconnecting.next, ..last };
        let rest = self.visit_held(last, disconnecting, budget, &mut |queues, conn, held| match held {
            Held::Subscription(group) => {
                queues.remove_subscription(group, conn);
                queues.pending.push(group);
            }
            Held::Waiter(place) => {
                let waiter = queues.remove_waiter(place);
                queues.pending.push(waiter.group);
                push_reply(out, waiter.asker, Reply::Nil);
            }
            Held::Lease(.., group, id) => returned.push((conn, group, id)),
        });
        for (conn, group, id) in returned {
            if core::mem::replace(&mut failed_conn, conn) != conn {
                failed_groups.clear();
            }
            let is_oldest = failed_groups.insert(group);
            let cause = self.cause_of_node(ctx, conn).filter(|_| is_oldest);
            self.return_message(
                ctx,
                (group, id),
                cause.unwrap_or(Cause::Disconnected { is_failure: is_oldest }),
            );
        }
        self.deliver(ctx, out);
        failed_groups.retain(|_| rest.as_ref().is_some_and(|rest| rest.next == failed_conn.counter));
        rest.map(|rest| Disconnecting { failed_groups: failed_groups.into_iter().collect(), ..rest })
    }

    /// Passes the subscriptions, waiting FETCHes and unacknowledged messages of closed connections
    /// to `visit`, as far as `budget` permits. If work remains, returns the progress, with which a
    /// later log entry continues. `visit` must remove subscriptions and waiting FETCHes at once.
    /// But the caller may release the messages after this function has returned.
    fn visit_held(
        &mut self,
        last: ConnId,
        mut disconnecting: Disconnecting,
        budget: &mut WorkBudget,
        visit: &mut dyn FnMut(&mut Self, ConnId, Held),
    ) -> Option<Disconnecting> {
        loop {
            let first = ConnId { counter: disconnecting.next, ..last };
            let Some((&conn, _)) = self.index.held.range(first..=last).next() else {
                if disconnecting.consumers_removed {
                    return None;
                }
                disconnecting =
                    Disconnecting { consumers_removed: true, next: disconnecting.first, ..disconnecting };
                continue;
            };
            disconnecting.next = conn.counter;
            if !budget.take(1) {
                return Some(disconnecting);
            }
            // Unacknowledged messages (`Held::Lease`) come last in the order of `Held`. So as long
            // as only subscriptions and waiting FETCHes are removed, this loop can stop at the
            // first message.
            let mut after = None;
            while let Some(held) = self.next_held(conn, after)
                && (disconnecting.consumers_removed || !matches!(held, Held::Lease(..)))
            {
                if !budget.take(RELEASE_COST) {
                    return Some(disconnecting);
                }
                if let Held::Subscription(group) = held
                    && self.forget_unanswered(group, conn)
                {
                    continue;
                }
                visit(self, conn, held);
                after = Some(held);
            }
            match conn.counter.checked_add(1).filter(|next| *next <= last.counter) {
                Some(next) => disconnecting.next = next,
                None if disconnecting.consumers_removed => return None,
                None => {
                    disconnecting =
                        Disconnecting { consumers_removed: true, next: disconnecting.first, ..disconnecting }
                }
            }
        }
    }

    fn next_held(&self, conn: ConnId, after: Option<Held>) -> Option<Held> {
        let held = self.index.held.get(&conn)?;
        match after {
            None => held.first().copied(),
            Some(after) => {
                held.range((core::ops::Bound::Excluded(after), core::ops::Bound::Unbounded)).next().copied()
            }
        }
    }
}
