//! Chooses the keys of ended jobs that go. `capacity/reclaim/job_keys.rs` says how many.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::long_keys;
use quorate_protocol::op::{Op, When};
use quorate_protocol::peer::{SharedWork, Work};

use super::context::Context;
use super::invalidation::Invalidations;
use crate::capacity::reclaim::{Reclaiming, job_key_bytes_max};
use crate::capacity::usage::Growth;
use crate::state::job_keys::job_key_writes;

const EVICTED_PER_TICK_MAX: usize = 1024;

/// Returns the eviction of one tick, if any keys must go.
pub(super) fn choose_spare_keys(
    cx: &mut Context<'_>,
    pending: Growth,
    invalidations: &Invalidations,
    reclaiming: &mut Reclaiming,
) -> Option<Work> {
    let mut missing_bytes = reclaiming.job_keys.bytes_to_evict(&cx.usage(pending));
    let mut chosen = Vec::new();
    let mut units = 0;
    for spare in cx.applied.state.keys.spare_keys() {
        if missing_bytes == 0 || units >= EVICTED_PER_TICK_MAX {
            break;
        }
        units += long_keys::units(&spare.key);
        missing_bytes = missing_bytes.saturating_sub(spare.cost);
        // A closed key is being evicted or replaced already.
        if invalidations.is_open(&spare.key) {
            reclaiming.job_keys.note_evicted(spare.cost);
            chosen.push((spare.key, spare.version));
        }
    }
    cx.counters.job_keys_dropped += chosen.len() as u64;
    (!chosen.is_empty()).then_some(Work::Evict(chosen))
}

/// If there is no room for the spare keys that a transaction writes with an ACK, gives them a
/// condition that never holds. Otherwise they could keep the job from ending.
#[inline]
pub(super) fn skip_without_room(cx: &mut Context<'_>, pending: Growth, work: &mut SharedWork) {
    let Some(op @ Op::Multi(_)) = work.op() else { return };
    let mut writes = job_key_writes(op.commands());
    writes.retain(|write| write.job.is_none());
    let needed_bytes = || op.growth_bound_bytes().unwrap_or(0).saturating_add_signed(pending.most.max(0));
    if writes.is_empty() || needed_bytes() <= job_key_bytes_max(&cx.usage(pending)) {
        return;
    }
    cx.counters.job_keys_dropped += writes.len() as u64;
    work.change(|work| {
        let Work::Op(Op::Multi(multi)) = work else { return };
        for write in writes {
            if let Op::JobSet(op) = &mut multi.commands.0[write.at] {
                op.set.when = When::Version(u64::MAX);
                op.set.value = Bytes::new();
            }
        }
    });
}
