//! Computes from measurements how much memory a node has left under one limit.
//!
//! ```text
//!  0                              full           exhausted    critical     limit
//!  ├──────────── capacity ─────────┼────────────── reserve ──────┼───────────┤
//!                                  no new data    only commands  clients lose
//!                                                 that free      their buffers
//! ```
//!
//! Subtlety: after scattered deletions, the allocator cannot return the freed memory to the system,
//! but new data can probably use it. So such memory counts as free. If new data does not fit into
//! it, the process grows. This fragmentation may take a quarter of the reserve. The node is then
//! full, and the next quarter remains for locks, results and deliveries.

use quorate_engine::effect::NodeMemory;
use quorate_engine::engine::reserve_of_limit_bytes;
use quorate_protocol::wire::Added;

use super::slow_clients::ClientRoom;

/// Beyond the memory that data leaves free, stalled clients may keep one part in this many of the
/// reserve.
const STALLED_CLIENTS_PARTS: u64 = 8;
/// All slow clients together may fill the node up to one part in this many of the reserve.
const SLOW_CLIENTS_PARTS: u64 = 2;
/// They may take one part in this many even if data has used the reserve, so that workers get jobs.
const SLOW_CLIENTS_MIN_PARTS: u64 = 4;
/// The allocator may round each size up by one part in this many.
const ROUNDING_PARTS: u64 = 4;

/// The memory of a node under one limit, or under all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Headroom {
    pub(super) memory: NodeMemory,
    /// The number of bytes by which the process may grow until it is full.
    pub(super) growth_bytes: u64,
    /// The number of bytes by which it may grow until it is about to reach the limit.
    pub(super) until_critical_bytes: u64,
    reserve_bytes: u64,
    /// For reports: the freed memory that the process still has, and that of other processes.
    pub(super) reusable_bytes: u64,
    pub(super) others_bytes: u64,
}

impl Headroom {
    pub(super) const UNLIMITED: Self = Self {
        memory: NodeMemory::UNLIMITED,
        growth_bytes: u64::MAX,
        until_critical_bytes: u64::MAX,
        reserve_bytes: u64::MAX,
        reusable_bytes: 0,
        others_bytes: 0,
    };

    pub(super) fn min(self, other: Self) -> Self {
        let memory = NodeMemory {
            capacity_bytes: self.memory.capacity_bytes.min(other.memory.capacity_bytes),
            free_bytes: self.memory.free_bytes.min(other.memory.free_bytes),
            excess_bytes: Added(self.memory.excess_bytes.0.max(other.memory.excess_bytes.0)),
            is_exhausted: self.memory.is_exhausted || other.memory.is_exhausted,
        };
        let growth_bytes = self.growth_bytes.min(other.growth_bytes);
        let tighter = if self.until_critical_bytes < other.until_critical_bytes { self } else { other };
        Self { memory, growth_bytes, reserve_bytes: self.reserve_bytes.min(other.reserve_bytes), ..tighter }
    }

    /// The room for slow clients, if this headroom was computed without them.
    pub(super) fn client_room(self) -> ClientRoom {
        let NodeMemory { free_bytes, excess_bytes, .. } = self.memory;
        let harmless_bytes = self.reserve_bytes / STALLED_CLIENTS_PARTS;
        let max_bytes = free_bytes
            .saturating_add(self.reserve_bytes / SLOW_CLIENTS_PARTS)
            .saturating_sub(excess_bytes.unwrap_or(0))
            .max(self.reserve_bytes / SLOW_CLIENTS_MIN_PARTS);
        let size = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
        ClientRoom {
            stalled_bytes: size(free_bytes.saturating_add(harmless_bytes)),
            max_bytes: size(max_bytes),
            harmless_bytes: size(harmless_bytes),
        }
    }
}

/// Follows one measure of the size of the process.
#[derive(Debug, Default)]
pub(super) struct Gauge {
    size_bytes: u64,
    allocated_bytes: u64,
    /// The part of the size that was freed, and neither used again nor returned to the system.
    reusable_bytes: u64,
    /// The part of the size that is not allocated, and that slow clients may have left behind.
    left_bytes: u64,
}

impl Gauge {
    pub(super) fn update(&mut self, size_bytes: u64, allocated_bytes: u64) {
        let returned = self.size_bytes.saturating_sub(size_bytes);
        let reusable =
            (self.reusable_bytes + self.allocated_bytes).saturating_sub(allocated_bytes + returned);
        let reusable_bytes = reusable.min(size_bytes.saturating_sub(allocated_bytes));
        let unused_bytes = size_bytes.saturating_sub(allocated_bytes);
        let earlier_unused_bytes = self.size_bytes.saturating_sub(self.allocated_bytes);
        let left_bytes = (self.left_bytes + unused_bytes).saturating_sub(earlier_unused_bytes);
        *self = Self { size_bytes, allocated_bytes, reusable_bytes, left_bytes };
    }

    /// Like `update`, for resident memory, which grows only through allocations. Growth beyond them
    /// and the allocator's rounding is from buffers that were freed between two measurements, such
    /// as the slices of a snapshot.
    pub(super) fn update_resident(&mut self, size_bytes: u64, allocated_bytes: u64) {
        let added_bytes = allocated_bytes.saturating_sub(self.allocated_bytes);
        let explained_bytes = self.size_bytes + added_bytes + added_bytes / ROUNDING_PARTS;
        if self.size_bytes > 0 {
            self.reusable_bytes += size_bytes.saturating_sub(explained_bytes);
        }
        self.update(size_bytes, allocated_bytes);
    }

    /// Slow clients cannot have left more behind than the most that they have held.
    pub(super) fn limit_left_bytes(&mut self, peak_bytes: u64) {
        self.left_bytes = self.left_bytes.min(peak_bytes);
    }

    /// The process without the `held_bytes` of slow clients, and without up to `left_bytes` that
    /// they have left behind.
    pub(super) fn without(&self, held_bytes: u64, left_bytes: u64) -> Self {
        let left_bytes = left_bytes.min(self.left_bytes);
        let size_bytes = self.size_bytes.saturating_sub(held_bytes + left_bytes);
        Self {
            size_bytes,
            allocated_bytes: self.allocated_bytes.saturating_sub(held_bytes),
            reusable_bytes: self.reusable_bytes.saturating_sub(left_bytes).min(size_bytes),
            left_bytes: 0,
        }
    }

    /// `others_bytes` is what other processes use of the limit. A node claims an eighth of the
    /// limit in any case, because a smaller one would help nobody by refusing writes.
    pub(super) fn headroom(&self, limit_bytes: u64, others_bytes: u64) -> Headroom {
        let reserve = reserve_of_limit_bytes(limit_bytes);
        let capacity_bytes = limit_bytes - reserve;
        let full = capacity_bytes.saturating_sub(others_bytes).max(limit_bytes / 8);
        // The more is reusable, the larger are the free blocks, and the more data fits into them.
        let size = self.size_bytes - self.reusable_bytes / 8;
        let until_exhausted = (full + reserve / 2).saturating_sub(size);
        let in_use = self.size_bytes - self.reusable_bytes;
        let free_bytes = full.saturating_sub(in_use).min((full + reserve / 4).saturating_sub(size));
        // Commands have shares of half the reserve. With fragmentation, these are counted in the
        // last sixteenth before exhaustion, so that results still stop before deliveries do.
        let fragmented_excess = (reserve / 2).saturating_sub(until_exhausted.saturating_mul(8));
        let excess_bytes = Added(Some(in_use.saturating_sub(full).max(fragmented_excess)));
        Headroom {
            memory: NodeMemory {
                capacity_bytes,
                free_bytes,
                excess_bytes,
                is_exhausted: until_exhausted == 0,
            },
            growth_bytes: full.saturating_sub(self.size_bytes),
            until_critical_bytes: (full + reserve / 4 * 3).saturating_sub(size),
            reserve_bytes: reserve,
            reusable_bytes: self.reusable_bytes,
            others_bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the free MiB under a limit of 400 MiB, and whether the memory is exhausted.
    fn after(gauge: &mut Gauge, size: u64, allocated: u64, others: u64) -> (u64, bool) {
        gauge.update_resident(size << 20, allocated << 20);
        let memory = gauge.headroom(400 << 20, others << 20).memory;
        (memory.free_bytes >> 20, memory.is_exhausted)
    }

    #[test]
    fn freed_memory_is_free_although_the_process_keeps_it() {
        let gauge = &mut Gauge::default();
        assert_eq!(after(gauge, 100, 80, 0), (200, false));
        assert_eq!(after(gauge, 304, 250, 0), (0, false));
        assert_eq!(*gauge.headroom(400 << 20, 0).memory.excess_bytes, Some(4 << 20));
        assert_eq!(after(gauge, 304, 210, 0), (26, false), "40 MiB were deleted");
        assert_eq!(after(gauge, 304, 250, 0), (0, false), "new data has taken their place");
        assert_eq!(after(gauge, 304, 10, 0).0, 51, "all was deleted");
        assert_eq!(after(gauge, 24, 10, 0), (276, false), "the system has got it back");
    }

    #[test]
    fn buffers_that_no_measurement_has_seen_count_as_freed() {
        let gauge = &mut Gauge::default();
        assert_eq!(after(gauge, 250, 100, 0).0, 50);
        assert_eq!(after(gauge, 270, 100, 0).0, 50);
        assert_eq!(after(gauge, 250, 100, 0).0, 50, "the system has got them back");
        assert_eq!(after(gauge, 275, 120, 0).0, 25, "rounding stays in use");
    }

    #[test]
    fn data_that_does_not_fit_into_freed_memory_stops_before_the_limit() {
        let gauge = &mut Gauge::default();
        after(gauge, 300, 280, 0);
        after(gauge, 300, 100, 0);
        assert_eq!(after(gauge, 370, 170, 0), (0, true));
    }

    #[test]
    fn fragmentation_stops_new_data_then_locks_then_results_and_deliveries_last() {
        let gauge = &mut Gauge::default();
        after(gauge, 300, 280, 0);
        after(gauge, 300, 40, 0);
        // New data that does not fit into the freed memory. The reserve has 100 MiB.
        let mut grow_until = |is_reached: fn(NodeMemory) -> bool| {
            while !is_reached(gauge.headroom(400 << 20, 0).memory) {
                gauge.update(gauge.size_bytes + (1 << 20), gauge.allocated_bytes + (1 << 20));
            }
            gauge.size_bytes >> 20
        };
        let sizes = [
            grow_until(|memory| memory.free_bytes == 0),
            grow_until(|memory| *memory.excess_bytes >= Some((100 << 20) / 8)),
            grow_until(|memory| *memory.excess_bytes >= Some((100 << 20) / 4)),
            grow_until(|memory| memory.is_exhausted),
        ];
        assert_eq!(sizes, [349, 367, 369, 372]);
    }

    #[test]
    fn the_buffers_of_slow_clients_count_as_free_until_the_system_has_them_back() {
        let gauge = &mut Gauge::default();
        let free_mib = |gauge: Gauge| gauge.headroom(400 << 20, 0).memory.free_bytes >> 20;
        assert_eq!(after(gauge, 350, 330, 0), (0, true));
        gauge.limit_left_bytes(0);
        assert_eq!(free_mib(gauge.without(80 << 20, 0)), 30);
        let room = gauge.without(80 << 20, 0).headroom(400 << 20, 0).client_room();
        assert_eq!((room.stalled_bytes >> 20, room.max_bytes >> 20), (42, 80));
        assert_eq!(after(gauge, 350, 250, 0).0, 0, "the clients were closed");
        assert_eq!(free_mib(gauge.without(0, 80 << 20)), 30);
        after(gauge, 270, 250, 0);
        assert_eq!(free_mib(gauge.without(0, 80 << 20)), 30);
    }

    #[test]
    fn other_processes_take_memory_but_not_all() {
        let gauge = &mut Gauge::default();
        assert_eq!(after(gauge, 20, 10, 200), (80, false));
        assert_eq!(after(gauge, 20, 10, 380), (30, false));
    }
}
