//! Stores fills that arrive before the lease of their shard, until the lease arrives.
//!
//! A read from a node without a lease also requests the lease, and the response brings the fill.
//! Responses travel on links, and leases travel in cache messages, so either can arrive first.
//!
//! Invariants:
//! - When the next lease of the shard arrives, the early fills are handled in the order of their
//!   arrival, before any other fill of the shard. Those that do not belong to this lease are
//!   dropped. So no fill overtakes an earlier one.
//! - When the lease of a shard ends or the shard has a new leader, its early fills are dropped.
//! - The number of early fills, their size and their waiting time are limited. If a fill is
//!   dropped, the next read of its key goes to the leader of the shard again.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::id::ShardId;

use super::fill::Fill;
use crate::effect::TICK;

const FILLS_MAX: usize = 256;
const BYTES_MAX: usize = 4 << 20;
/// A key for the cache waits at most this long for the lease of its shard. A lease that takes
/// longer has almost ended when it arrives.
pub(super) const WAIT_MAX_US: u64 = 6 * TICK;

#[derive(Debug, Clone, Default)]
pub(super) struct EarlyFills {
    /// The keys that wait for their lease, each with the time of its arrival.
    pub(super) fills: VecDeque<(u64, Fill)>,
    bytes: usize,
}

fn cost(fill: &Fill) -> usize {
    fill.key.len() + fill.value.as_ref().map_or(0, Bytes::len)
}

impl EarlyFills {
    /// Adds a key that has arrived before its lease. Drops it if too many keys are waiting.
    pub(super) fn push(&mut self, now: u64, fill: Fill) {
        if self.fills.len() < FILLS_MAX && self.bytes + cost(&fill) <= BYTES_MAX {
            self.bytes += cost(&fill);
            self.fills.push_back((now, fill));
        }
    }

    /// Removes and returns the keys of a shard that wait for the lease.
    pub(super) fn take(&mut self, shard: ShardId) -> Vec<Fill> {
        if self.fills.is_empty() {
            return Vec::new();
        }
        let (taken, left): (VecDeque<_>, VecDeque<_>) = core::mem::take(&mut self.fills)
            .into_iter()
            .partition(|(_, fill)| fill.grant.lease.shard == shard);
        self.fills = left;
        self.bytes = self.fills.iter().map(|(_, fill)| cost(fill)).sum();
        taken.into_iter().map(|(_, fill)| fill).collect()
    }

    /// Drops keys that have waited too long for their lease.
    pub(super) fn drop_expired(&mut self, now: u64) {
        while let Some((since, fill)) = self.fills.front() {
            if now < since + WAIT_MAX_US {
                break;
            }
            self.bytes -= cost(fill);
            self.fills.pop_front();
        }
    }
}
