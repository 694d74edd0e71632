//! Decides how many keys of finished jobs a shard keeps.
//!
//! The rule: they take no more room than is still free. So they shrink while other data grows, and
//! are gone before an event is dropped, a job is held back or a write is refused. Each shard
//! follows this rule alone, and a late measurement cannot add up.

use crate::capacity::thresholds::{REPORTED_WITHIN_US, disk_margin_bytes, job_key_margin_bytes};
use crate::capacity::usage::{ShardUsage, signed};

/// A key needs disk space in the log and in two snapshots.
const COPIES_ON_DISK: i64 = 3;

/// The most that the keys of finished jobs may take.
pub(crate) fn job_key_bytes_max(usage: &ShardUsage<'_>) -> u64 {
    let nodes = usage.nodes;
    let memory = usage.memory_room().after(signed(job_key_margin_bytes(nodes.memory)));
    let disk = usage.disk_room().after(signed(disk_margin_bytes(nodes.disk.reserve_bytes.unsigned_abs())));
    let on_nodes_bytes =
        memory.spare_bytes.min(disk.spare_bytes / COPIES_ON_DISK).saturating_sub(nodes.job_margin_bytes());
    let below_limit_bytes = signed(nodes.key_limit.max) - signed(usage.key_bytes);
    on_nodes_bytes.min(below_limit_bytes).max(0).unsigned_abs()
}

#[derive(Debug, Default)]
pub(crate) struct JobKeyEviction {
    /// The most that a waiting write has lacked since the last tick.
    wanted_bytes: u64,
    /// What was evicted and may not be reported as free until `reported_at_us`.
    unreported_bytes: u64,
    reported_at_us: u64,
}

impl JobKeyEviction {
    pub(crate) fn can_free(&self, usage: &ShardUsage<'_>, bytes: u64) -> bool {
        (1..=usage.job_key_bytes + self.unreported_bytes).contains(&bytes)
    }

    pub(crate) fn want(&mut self, bytes: u64) {
        self.wanted_bytes = self.wanted_bytes.max(bytes);
    }

    /// Called once in each tick.
    pub(crate) fn bytes_to_evict(&mut self, usage: &ShardUsage<'_>) -> u64 {
        if usage.now >= self.reported_at_us {
            self.unreported_bytes = 0;
        }
        if self.unreported_bytes == 0 {
            self.reported_at_us = usage.now + REPORTED_WITHIN_US;
        }
        let excess_bytes = usage.job_key_bytes.saturating_sub(job_key_bytes_max(usage));
        // Each evicted byte also adds one to the free room.
        excess_bytes.div_ceil(2).max(core::mem::take(&mut self.wanted_bytes))
    }

    pub(crate) fn note_evicted(&mut self, bytes: u64) {
        self.unreported_bytes += bytes;
    }
}
