//! What a write needs: its memory, and its share of the reserve.

use quorate_protocol::op::{Op, Summary};
use quorate_protocol::resources::{Demand, ReserveShare};

use super::context::Context;
use super::invalidation::Invalidations;
use crate::capacity::admission::commands::{Need, Place};
use crate::capacity::admission::locks::share_of_lock;
use crate::capacity::usage::{Growth, signed};
use crate::deliberate_bugs::Bug;
use crate::state::ordered_table::ROW_MEMORY_BYTES;

/// Looks at the keys of a write. `bounded` is its `bounded_growth`.
pub(super) fn need_of(
    cx: &Context<'_>,
    pending: Growth,
    invalidations: &Invalidations,
    op: &Op,
    bounded: Growth,
    place: Place,
) -> Need {
    let writes_keys = bounded.estimates > 0;
    let (growth, bytes) = if writes_keys { present_growth(cx, pending, op) } else { (bounded, 0) };
    let is_settled = !writes_keys || op.keys().into_iter().all(|key| invalidations.is_open(key));
    let growth = if is_settled { growth } else { Growth::between(bytes, bounded.most) };
    let share = reserve_share(cx, pending, op);
    Need {
        demand: demand_of(cx, op, share),
        share: share.unwrap_or(ReserveShare::None),
        advances_job: op.advances_job(),
        command_bytes: signed(op.weight() as u64),
        bound_bytes: bounded.most,
        bytes: bytes.max(0),
        growth: growth.with_others(bounded.others).with_locks(bounded.locks),
        is_settled,
        place,
    }
}

/// `share` is the `reserve_share` of the command.
pub(super) fn demand_of(cx: &Context<'_>, op: &Op, share: Option<ReserveShare>) -> Demand {
    match share {
        Some(_) => op.demand(),
        None if cx.applied.state.queues.view().only_limits_history(op) => Demand::Frees,
        None => Demand::Little,
    }
}

/// Bounds for the growth by a command, which need no search for its keys.
pub(super) fn bounded_growth(cx: &Context<'_>, op: &Op, summary: &Summary) -> Growth {
    let bound = if summary.may_write_keys || summary.writes_all { op.growth_bound_bytes() } else { None };
    let of_keys = bound.map_or_else(Growth::default, |bound| Growth::between(-cx.key_bytes(), signed(bound)));
    let bytes = other_bytes(cx, op, summary);
    of_keys.with_others(bytes).with_locks(if matches!(op, Op::Lock(_)) { bytes } else { 0 })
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
pub(super) fn reserve_share(cx: &Context<'_>, pending: Growth, op: &Op) -> Option<ReserveShare> {
    let (state, bug) = (&cx.applied.state, cx.config.bug);
    let queues = state.queues.view();
    let share = match op {
        Op::Lock(_) if bug.is(Bug::FullNodeRefusesLocks) => ReserveShare::None,
        Op::Lock(_) if bug.is(Bug::PeakRefusesLocks) => ReserveShare::Lock,
        Op::Lock(_) if bug.is(Bug::LocksExhaustReserve) => ReserveShare::SteadyLock,
        Op::Lock(_) => {
            let lock_bytes = state.locks.memory_bytes().saturating_add_signed(pending.locks);
            share_of_lock(cx.resources, lock_bytes, queues.job_hold.get())
        }
        Op::Multi(_) if op.advances_job() => {
            let shares =
                op.commands().iter().map(|op| queues.reserve_share(op).unwrap_or(ReserveShare::Result));
            match shares.max().unwrap_or(ReserveShare::None) {
                ReserveShare::Result | ReserveShare::Bystander if multiplies_jobs(op) => {
                    ReserveShare::BegunJob
                }
                share => share,
            }
        }
        _ => queues.reserve_share(op)?,
    };
    Some(if bug.is(Bug::FullNodeRefusesResults) { ReserveShare::None } else { share })
}

/// Jobs that multiply without end must not take the room in which other jobs finish.
fn multiplies_jobs(op: &Op) -> bool {
    let ended = |op: &Op| if let Op::Ack(ack) = op { ack.receipts.len() } else { 0 };
    let added = op.commands().iter().filter(|op| matches!(op, Op::Pub(_))).count();
    added > op.commands().iter().map(ended).sum::<usize>().max(1)
}
