//! Evicts the keys of ended jobs (`state/job_keys.rs`) before their room is needed.
//!
//! The rule: the spare keys of a shard take no more room than is still free. So they shrink while
//! other data grows, and are gone before an event is dropped, a job is held back or a write is
//! refused. Each shard follows this rule alone, and a late measurement cannot add up.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::long_keys;
use quorate_protocol::op::{Op, When};
use quorate_protocol::peer::{SharedWork, Work};

use super::context::Context;
use super::growth::Growth;
use super::invalidation::Invalidations;
use crate::shard::room::{margin_bytes, signed};
use crate::state::job_keys::job_key_writes;

const EVICTED_PER_TICK_MAX: usize = 1024;
/// Nodes report the memory of evicted keys as free within this time.
const REPORTED_WITHIN_US: u64 = 500_000;

/// What a shard can still store before anything else gives way.
#[derive(Clone, Copy)]
struct FreeRoom {
    memory_bytes: i64,
    disk_bytes: i64,
    /// Below `store-max-memory`.
    key_bytes: i64,
    /// Jobs are held back when less than this is free (`job_holder.rs`).
    job_bytes: i64,
}

impl FreeRoom {
    fn of(cx: &Context<'_>, pending: Growth) -> Self {
        let resources = cx.resources;
        // Events go at 1.25 margins of memory, and at half the reserve of the disk.
        let kept_free_bytes = signed(margin_bytes(resources.memory)) / 2 * 3;
        Self {
            memory_bytes: cx.memory_room(pending).after(kept_free_bytes).spare_bytes,
            disk_bytes: cx.disk_room(pending).after(resources.disk.reserve_bytes / 2).spare_bytes,
            key_bytes: signed(resources.key_limit.max) - cx.key_bytes(),
            job_bytes: signed(resources.node_step_bytes.min(resources.memory.capacity_bytes / 4)),
        }
    }

    /// The most that the spare keys may take. A key needs disk space in the log and in two
    /// snapshots.
    fn spare_bytes_max(self) -> u64 {
        let on_nodes_bytes = self.memory_bytes.min(self.disk_bytes / 3).saturating_sub(self.job_bytes);
        on_nodes_bytes.min(self.key_bytes).max(0).unsigned_abs()
    }
}

#[derive(Debug, Default)]
pub(super) struct SpareKeys {
    /// The most that a waiting write has lacked since the last tick.
    wanted_bytes: u64,
    /// What was evicted and may not be reported as free until `reported_at_us`.
    unreported_bytes: u64,
    reported_at_us: u64,
}

impl SpareKeys {
    /// Returns true if a write should wait, because spare keys will free what it lacks.
    pub(super) fn makes_room(&mut self, cx: &Context<'_>, missing_bytes: u64) -> bool {
        let available_bytes = cx.applied.state.keys.spare_bytes() + self.unreported_bytes;
        let makes_room = (1..=available_bytes).contains(&missing_bytes);
        if makes_room {
            self.wanted_bytes = self.wanted_bytes.max(missing_bytes);
        }
        makes_room
    }

    /// Returns the eviction of one tick, if any keys must go.
    pub(super) fn choose(
        &mut self,
        cx: &Context<'_>,
        pending: Growth,
        invalidations: &Invalidations,
    ) -> Option<Work> {
        if cx.now >= self.reported_at_us {
            self.unreported_bytes = 0;
        }
        if self.unreported_bytes == 0 {
            self.reported_at_us = cx.now + REPORTED_WITHIN_US;
        }
        let keys = &cx.applied.state.keys;
        let excess_bytes = keys.spare_bytes().saturating_sub(FreeRoom::of(cx, pending).spare_bytes_max());
        // Each evicted byte also adds one to the free room.
        let mut missing_bytes = excess_bytes.div_ceil(2).max(core::mem::take(&mut self.wanted_bytes));
        let mut chosen = Vec::new();
        let mut units = 0;
        for spare in keys.spare_keys() {
            if missing_bytes == 0 || units >= EVICTED_PER_TICK_MAX {
                break;
            }
            units += long_keys::units(&spare.key);
            missing_bytes = missing_bytes.saturating_sub(spare.cost);
            // A closed key is being evicted or replaced already.
            if invalidations.is_open(&spare.key) {
                self.unreported_bytes += spare.cost;
                chosen.push((spare.key, spare.version));
            }
        }
        (!chosen.is_empty()).then_some(Work::Evict(chosen))
    }
}

/// If there is no room for the spare keys that a transaction writes with an ACK, gives them a
/// condition that never holds. Otherwise they could keep the job from ending.
#[inline]
pub(super) fn skip_without_room(cx: &Context<'_>, pending: Growth, work: &mut SharedWork) {
    let Some(op @ Op::Multi(_)) = work.op() else { return };
    let mut writes = job_key_writes(op.commands());
    writes.retain(|write| write.job.is_none());
    let needed_bytes = || op.growth_bound_bytes().unwrap_or(0).saturating_add_signed(pending.most.max(0));
    if writes.is_empty() || needed_bytes() <= FreeRoom::of(cx, pending).spare_bytes_max() {
        return;
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scarcest_resource_limits_the_spare_keys() {
        let room = FreeRoom { memory_bytes: 1000, disk_bytes: 9000, key_bytes: 5000, job_bytes: 0 };
        assert_eq!(room.spare_bytes_max(), 1000);
        assert_eq!(FreeRoom { disk_bytes: 900, ..room }.spare_bytes_max(), 300);
        assert_eq!(FreeRoom { key_bytes: 70, ..room }.spare_bytes_max(), 70);
        assert_eq!(FreeRoom { job_bytes: 400, ..room }.spare_bytes_max(), 600);
        assert_eq!(FreeRoom { memory_bytes: i64::MIN, job_bytes: 1, ..room }.spare_bytes_max(), 0);
    }
}
