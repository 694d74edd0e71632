//! Decides how many keys of finished jobs a shard keeps.
//!
//! The rule: they take no more room than is still free. So they shrink while other data grows, and
//! are gone before a job is held back or a write is refused. Each shard
//! follows this rule alone, and a late measurement cannot add up.
//!
//! A cache fills all room by design. So a part of its keys counts as free.

use quorate_protocol::database::Database;

use crate::capacity::thresholds::{
    REPORTED_WITHIN_US, YIELDED_CACHE_PARTS, disk_margin_bytes, job_key_margin_bytes,
};
use crate::capacity::usage::{ShardUsage, signed};

/// A key needs disk space in the log and in two snapshots.
const COPIES_ON_DISK: i64 = 3;

/// The most that the keys of finished jobs may take.
pub(crate) fn job_key_bytes_max(usage: &ShardUsage<'_>) -> u64 {
    let nodes = usage.nodes;
    let on_nodes_bytes =
        memory_bytes(usage).min(disk_bytes(usage) / COPIES_ON_DISK).saturating_sub(nodes.job_margin_bytes());
    let below_limit_bytes = signed(nodes.key_limit.max) - signed(usage.key_bytes);
    on_nodes_bytes.min(below_limit_bytes.max(signed(cache_share_bytes(usage)))).max(0).unsigned_abs()
}

fn memory_bytes(usage: &ShardUsage<'_>) -> i64 {
    let free_bytes = usage.memory_room().after(signed(job_key_margin_bytes(usage.nodes.memory))).spare_bytes;
    let refuses = usage.nodes.wants_background_eviction && usage.nodes.lacks_room();
    if usage.nodes.can_evict() && !refuses {
        free_bytes.max(signed(cache_share_bytes(usage)))
    } else {
        free_bytes
    }
}

fn disk_bytes(usage: &ShardUsage<'_>) -> i64 {
    let margin_bytes = disk_margin_bytes(usage.nodes.disk.reserve_bytes.unsigned_abs());
    usage.disk_room().after(signed(margin_bytes)).spare_bytes
}

/// What the keys of finished jobs may take from evictable keys. The libraries keep them in database
/// 0. If that is evictable too, it may hold data of more value, so they take nothing.
fn cache_share_bytes(usage: &ShardUsage<'_>) -> u64 {
    let cache_bytes = usage.key_bytes - usage.durable_key_bytes;
    if usage.nodes.key_limit.evictable.contains(Database::FIRST) {
        return 0;
    }
    cache_bytes / (YIELDED_CACHE_PARTS - 1)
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
    /// Returns true if these keys make room for a write that lacks `bytes`. They keep their share
    /// of a cache if the write `evicts` otherwise.
    pub(crate) fn can_free(&self, usage: &ShardUsage<'_>, bytes: u64, evicts: bool) -> bool {
        let keeps_share = evicts && (1..=cache_share_bytes(usage)).contains(&usage.job_key_bytes);
        !keeps_share && (1..=usage.job_key_bytes + self.unreported_bytes).contains(&bytes)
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
