//! Keeps memory free for GROUPADD FROM START, which may copy millions of rows in later log entries.

use alloc::format;
use quorate_protocol::peer::SharedWork;
use quorate_protocol::reply::{Code, Reply};

use super::context::Context;
use super::memory::Fits;
use crate::capacity::usage::Growth;
use crate::state::command_batch::Logged;

/// The memory of a copied row with its indexes.
const ROW_BYTES: u64 = 320;

/// Judges a write by `fits`, as if the new groups had all their rows already.
pub(super) fn fits_with_backfills(
    cx: &Context<'_>,
    pending: Growth,
    logged: &Logged<SharedWork>,
    fits: impl FnOnce(Growth) -> Fits,
) -> Fits {
    let state = &cx.applied.state;
    let Some(op) = logged.work.op().filter(|op| state.queues.view().may_backfill(op)) else {
        return fits(pending);
    };
    let pending = pending.plus(growth_by(state.queues.view().remaining_backfill_rows()));
    let (verdict, own) = (fits(pending), growth_by(state.queues.view().backfill_rows(op)));
    let Fits::Yes(growth) = verdict else { return verdict };
    if own.others == 0 || logged.requester.client.as_ref().is_some_and(|seq| state.dedup.is_retry(seq)) {
        return verdict;
    }
    if (pending.others + own.others).unsigned_abs() <= cx.resources.memory.free_bytes {
        return Fits::Yes(growth.plus(own));
    }
    let text = format!(
        "command not allowed when used memory > 'maxmemory'. The new group needs {} MiB for the messages with \
         a key, a priority or a delay: send GROUPADD without FROM START, or give the nodes more memory",
        own.others.unsigned_abs().div_ceil(1 << 20)
    );
    Fits::No(Reply::error(Code::Oom, text))
}

fn growth_by(rows: usize) -> Growth {
    Growth::default().with_others((rows as u64 * ROW_BYTES).cast_signed())
}
