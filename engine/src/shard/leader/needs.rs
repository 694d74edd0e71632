//! What a write needs: its memory, and its share of the reserve.

use quorate_protocol::op::{Op, Summary};
use quorate_protocol::resources::{Demand, ReserveShare};

use super::context::Context;
use super::growth::Growth;
use super::invalidation::Invalidations;
use crate::deliberate_bugs::Bug;
use crate::shard::room::{RESERVE_PARTS, reserve_bytes, signed};
use crate::state::ordered_table::ROW_MEMORY_BYTES;

#[derive(Clone, Copy)]
pub(super) struct Need {
    pub growth: Growth,
    /// What the write adds to the keys if they stay as they are. It is never negative.
    pub bytes: i64,
    /// The same while a snapshot keeps the old values.
    pub written_bytes: i64,
    /// False if a write in progress may change the effect of this one.
    pub is_settled: bool,
}

impl Need {
    /// Looks at the keys of a write. `bounded` is its `bounded_growth`.
    pub(super) fn of(
        cx: &Context<'_>,
        pending: Growth,
        invalidations: &Invalidations,
        op: &Op,
        bounded: Growth,
    ) -> Self {
        let writes_keys = bounded.estimates > 0;
        let (growth, bytes) = if writes_keys { present_growth(cx, pending, op) } else { (bounded, 0) };
        let is_settled = !writes_keys || op.keys().into_iter().all(|key| invalidations.is_open(key));
        let growth = if is_settled { growth } else { Growth::between(bytes, bounded.most) };
        let written_bytes = bytes.max(signed(op.weight() as u64));
        Self { growth: growth.with_others(bounded.others), bytes: bytes.max(0), written_bytes, is_settled }
    }
}

/// Bounds for the growth by a command, which need no search for its keys.
pub(super) fn bounded_growth(cx: &Context<'_>, op: &Op, summary: &Summary) -> Growth {
    let bound = if summary.may_write_keys || summary.writes_all { op.growth_bound_bytes() } else { None };
    let of_keys = bound.map_or_else(Growth::default, |bound| Growth::between(-cx.key_bytes(), signed(bound)));
    of_keys.with_others(other_bytes(cx, op, summary))
}

/// Returns the growth by a command if its keys stay as they are, and the bytes that it then adds.
fn present_growth(cx: &Context<'_>, pending: Growth, op: &Op) -> (Growth, i64) {
    let (keys, time) = (&cx.applied.state.keys, cx.applied.time_ms);
    if op.writes_all() {
        return (Growth::between(-cx.key_bytes(), 0), 0);
    }
    let forecast = keys.forecast(op.commands(), time);
    let bytes = forecast.growth_bytes;
    if bytes > 0 && cx.applied.state.will_refuse(op, &forecast, time, pending.others > 0) {
        return (Growth::between(0, bytes), 0);
    }
    let is_certain = forecast.is_exact && !op.may_be_aborted();
    (if is_certain { Growth::exactly(bytes) } else { Growth::between(bytes, bytes) }, bytes)
}

/// Estimates the memory of the locks, messages, topics and groups that a command adds. A delivery
/// may need a subqueue with its turn and its indexes, and the share of a new tenant.
fn other_bytes(cx: &Context<'_>, op: &Op, summary: &Summary) -> i64 {
    let rows = |op: &Op| match op {
        Op::Pub(op) if op.needs_deliveries() => {
            let rows = if op.tenant.is_some() { 8 } else { 4 };
            rows * cx.applied.state.queues.view().group_count(&op.topic) as u64
        }
        Op::Spawn(op) => 4 + 8 * cx.applied.state.queues.view().group_count(&op.child.topic) as u64,
        Op::Step(_) | Op::Signal(_) | Op::AddToInbox(_) | Op::AwaitEntries(_) => 2,
        _ => 1,
    };
    let bytes = |op, weight| weight as u64 + rows(op) * ROW_MEMORY_BYTES;
    let adding = || op.commands().iter().filter(|op| op.demand() == Demand::Adds);
    signed(match op {
        Op::Multi(_) => adding().map(|op| bytes(op, op.weight())).sum(),
        _ if summary.demand == Demand::Adds => bytes(op, summary.weight),
        _ => 0,
    })
}

/// A node that is full of jobs gets its room back only through the commands that end them, so these
/// may use the reserve. Returns `None` if the command only changes rows that exist.
pub(super) fn reserve_share(cx: &Context<'_>, op: &Op) -> Option<ReserveShare> {
    let (state, bug) = (&cx.applied.state, cx.config.bug);
    let queues = state.queues.view();
    // A leader cannot tell for which job a lock is. So while jobs wait for room, a few locks are
    // granted as if the oldest job needed them.
    let has_few_locks = || {
        signed(state.locks.len() as u64 * ROW_MEMORY_BYTES)
            < reserve_bytes(cx.resources.memory) / RESERVE_PARTS
    };
    let share = match op {
        Op::Lock(_) if bug.is(Bug::FullNodeRefusesLocks) => ReserveShare::None,
        Op::Lock(_) if queues.job_hold.get().is_some() && has_few_locks() => ReserveShare::OldestJob,
        Op::Lock(_) => ReserveShare::Lock,
        Op::Multi(_) if op.advances_job() => {
            let shares =
                op.commands().iter().map(|op| queues.reserve_share(op).unwrap_or(ReserveShare::Result));
            shares.max().unwrap_or(ReserveShare::None)
        }
        _ => queues.reserve_share(op)?,
    };
    Some(if bug.is(Bug::FullNodeRefusesResults) { ReserveShare::None } else { share })
}
