//! Decides when memory that buffers have left behind must return to the system.
//!
//! The allocator keeps freed blocks for up to 10 s, and puts buffers of other sizes elsewhere. So a
//! busy process grows although its allocations do not. That matters only near the limit.

use super::gauge::Headroom;

/// A release is worth its cost for one part in this many of the capacity.
const CAPACITY_PARTS: u64 = 32;
/// Unused memory may grow by one part in this many of the room that is left.
const ROOM_PARTS: u64 = 4;
/// The other threads return their memory within this time.
const INTERVAL_US: u64 = 100_000;

#[derive(Debug, Default)]
pub(super) struct Churn {
    /// The least unused memory since the last release. A release cannot return this part.
    least_unused_bytes: u64,
    next_release_us: u64,
}

impl Churn {
    /// `unused_bytes` is the resident memory that is not allocated.
    pub(super) fn needs_release(&mut self, now_us: u64, unused_bytes: u64, headroom: Headroom) -> bool {
        self.least_unused_bytes = self.least_unused_bytes.min(unused_bytes);
        let allowed =
            (headroom.growth_bytes / ROOM_PARTS).max(headroom.memory.capacity_bytes / CAPACITY_PARTS);
        let is_due = unused_bytes - self.least_unused_bytes > allowed && now_us >= self.next_release_us;
        if is_due {
            *self = Self { least_unused_bytes: unused_bytes, next_release_us: now_us + INTERVAL_US };
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::gauge::Gauge;

    /// Returns the numbers of the measurements that cause a release. They are 60 ms apart, and each
    /// has the unused MiB beside 60 allocated ones.
    fn releases(limit_mib: u64, unused_mib: &[u64]) -> Vec<u64> {
        let (mut churn, mut gauge) = (Churn::default(), Gauge::default());
        let due = (0..).zip(unused_mib).filter(|&(number, unused)| {
            gauge.update((60 + unused) << 20, 60 << 20);
            churn.needs_release(number * 60_000, unused << 20, gauge.headroom(limit_mib << 20, 0))
        });
        due.map(|(number, _)| number).collect()
    }

    #[test]
    fn unused_memory_returns_only_near_the_limit() {
        assert_eq!(releases(128, &[4, 12, 20, 5, 5, 15]), [1, 5]);
        assert!(releases(1024, &[4, 12, 20, 5, 5, 15]).is_empty());
    }

    #[test]
    fn fragmentation_causes_one_release() {
        assert_eq!(releases(128, &[4, 30, 30, 30, 31, 30]), [1]);
    }
}
