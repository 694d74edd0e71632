//! The memory of the process: its limits, the budgets that follow from them, and the thread that
//! measures its use.
//!
//! The thread measures the whole process, so it sees whatever fills the memory. The engine then
//! refuses new data (docs/operating/full-node.md). Only the buffers of slow clients are left out
//! (`slow_clients.rs`). The sizes of the other parts are only reported.

pub mod allocator;
mod churn;
pub mod client_memory;
mod gauge;
mod limits;
mod paused_readers;
mod reply_windows;
pub mod slow_clients;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_engine::effect::NodeMemory;
use quorate_engine::usage::MeasuredMemory;
use quorate_protocol::limits::{CACHE_MEMORY, CLIENT_MEMORY, CLIENT_MEMORY_MIN, VALUE_MAX};

use crate::handoff::output_queue::queued_bytes;
use crate::os::clock;
use crate::os::threads;
use churn::Churn;
use client_memory::ClientMemory;
use gauge::{Gauge, Headroom};
use limits::{Limit, ProcessMemory, Source};
pub use reply_windows::reply_window_bytes;

/// The thread measures again before a process that grows by this many bytes in a microsecond is
/// full, but within `PAUSES_US`.
const GROWTH_BYTES_PER_US: u64 = 4096;
const PAUSES_US: (u64, u64) = (10_000, 500_000);
/// The thread reads what other processes use after this time.
const SHARED_USE_INTERVAL_US: u64 = 50_000;
/// The thread reads the limits again after this time, because an operator may change them.
const LIMITS_INTERVAL_US: u64 = 2_000_000;
/// Freed memory returns to the system if it is at least this much, and an eighth of the former use.
const RELEASED_MIN_BYTES: u64 = 8 << 20;
/// Freed memory returns to the system if it was not needed for this time. A full node waits for the
/// second time only. An exhausted one does not wait, nor one without `LARGE_WRITE_BYTES` of room.
const RELEASE_DELAYS_US: (u64, u64) = (3_000_000, 200_000);
/// The allocator keeps freed memory for at most this time.
const KEPT_MAX_US: u64 = 10_000_000;
/// The memory for the copies of the largest value on its way to the disk.
const LARGE_WRITE_BYTES: u64 = 4 * VALUE_MAX as u64;

/// With this many allocated bytes, the process is about to reach its limit. Clients can take the
/// rest before the thread measures again, so they compare this number themselves.
static CRITICAL_BYTES: AtomicU64 = AtomicU64::new(u64::MAX);
/// The latest measurements, for the metrics and INFO.
static MEASURED: Mutex<MeasuredMemory> = Mutex::new(MeasuredMemory::UNKNOWN);
static LIMIT_BYTES: AtomicU64 = AtomicU64::new(0);

/// The resident memory of the process without mapped files, as it was last measured.
#[must_use]
pub fn resident_bytes() -> u64 {
    measured().resident_bytes
}

/// The latest measurement of the process.
#[must_use]
pub fn measured() -> MeasuredMemory {
    *MEASURED.lock()
}

/// The smallest memory limit of the process at present, if it knows one.
#[must_use]
pub fn limit_bytes() -> Option<u64> {
    Some(LIMIT_BYTES.load(Ordering::Relaxed)).filter(|&bytes| bytes > 0)
}

/// Returns true if the process is about to reach its limit, although it takes no new data.
#[must_use]
pub fn is_critical() -> bool {
    !has_room_for(0)
}

/// Returns true if the node can allocate this many bytes without becoming critical.
#[must_use]
pub fn has_room_for(bytes: usize) -> bool {
    bytes < room_bytes()
}

/// The number of bytes with which the node would become critical.
#[must_use]
pub fn room_bytes() -> usize {
    let room = CRITICAL_BYTES.load(Ordering::Relaxed).saturating_sub(allocator::live_bytes());
    usize::try_from(room).unwrap_or(usize::MAX)
}

/// The smallest memory limit of the process, from which the defaults of its budgets follow.
#[derive(Debug, Clone, Copy)]
pub struct Budgets {
    /// The limit in bytes.
    pub limit_bytes: u64,
    /// What sets the limit, for the log. `None` if the system reports no limit.
    pub source: Option<&'static str>,
}

impl Budgets {
    /// Finds the limit. `setting` is the value of `--max-memory`.
    #[must_use]
    pub fn detect(setting: Option<u64>) -> Self {
        let all = [limits::resident_limits(setting), limits::rlimits()].concat();
        let smallest = all.iter().min_by_key(|limit| limit.bytes);
        let limit_bytes = smallest.map_or(u64::MAX, |limit| limit.bytes);
        Self { limit_bytes, source: smallest.map(limits::Limit::name) }
    }

    /// Returns one of `parts` equal parts of the limit, but at least 1 MiB and at most `max`.
    #[must_use]
    pub fn part(self, parts: u64, max: usize) -> usize {
        usize::try_from(self.limit_bytes / parts).unwrap_or(max).max(1 << 20).min(max)
    }

    /// The memory of the queue messages that are not in files, above which commits become slower.
    /// Each shard keeps at least 1 MiB of them before it writes a file.
    #[must_use]
    pub fn message_bytes(self, shards: u16) -> usize {
        self.part(8, usize::MAX).max(usize::from(shards) * (2 << 20)).min(128 << 20)
    }

    /// The default of `--cache-max-memory`.
    #[must_use]
    pub fn cache_bytes(self) -> usize {
        self.part(16, CACHE_MEMORY)
    }

    /// The default of `--client-max-memory`.
    #[must_use]
    pub fn client_bytes(self) -> usize {
        self.part(8, CLIENT_MEMORY).max(CLIENT_MEMORY_MIN)
    }
}

/// Starts the thread that measures the memory until the process ends. It calls `report` after each
/// change.
pub fn watch(setting: Option<u64>, clients: Arc<ClientMemory>, report: impl Fn(NodeMemory) + Send + 'static) {
    // The files that the node has loaded are freed already, so the watcher would not notice that.
    allocator::release();
    let mut watcher = Watcher { setting, rlimits: limits::rlimits(), ..Watcher::default() };
    let mut reported = NodeMemory::UNLIMITED;
    let work = move || loop {
        let now_us = clock::mono();
        let earlier_bytes = clients.slow_bytes() + queued_bytes();
        let headroom = watcher.measure(now_us);
        reply_windows::set_free_bytes(headroom.memory.free_bytes);
        // The measurement may include buffers that were added or freed while it ran.
        let slow_bytes = earlier_bytes.max(clients.slow_bytes() + queued_bytes());
        let memory = watcher.memory_for_data(&clients, slow_bytes as u64, now_us);
        if std::mem::replace(&mut reported, memory) != memory {
            report(memory);
        }
        let pause_us = (headroom.growth_bytes / GROWTH_BYTES_PER_US).clamp(PAUSES_US.0, PAUSES_US.1);
        std::thread::sleep(Duration::from_micros(pause_us));
    };
    threads::start("memory", work);
}

#[derive(Default)]
struct Watcher {
    setting: Option<u64>,
    /// The rlimits at the start of the process, because they have decided its allocator.
    rlimits: Vec<Limit>,
    /// All limits, each with the bytes that other processes use of it.
    limits: Vec<(Limit, u64)>,
    read_limits_at_us: u64,
    read_shared_use_at_us: u64,
    resident: Gauge,
    data: Gauge,
    address_space: Gauge,
    /// The most that was allocated since memory was last returned to the system.
    peak_bytes: u64,
    /// The last time at which nearly `peak_bytes` were allocated.
    peak_at_us: u64,
    churn: Churn,
    /// The most that slow clients have held recently. The process may still have what they freed.
    slow_peak_bytes: u64,
    slow_peak_ends_us: u64,
}

impl Watcher {
    fn measure(&mut self, now_us: u64) -> Headroom {
        let allocated = allocator::live_bytes();
        let process = ProcessMemory::read(allocated);
        self.resident.update_resident(process.resident_bytes, allocated);
        self.data.update(process.data_bytes, allocated);
        self.address_space.update(process.address_space_bytes, allocated);
        if now_us >= self.read_limits_at_us {
            let all = limits::resident_limits(self.setting).into_iter().chain(self.rlimits.iter().cloned());
            self.limits = all.map(|limit| (limit, 0)).collect();
            let smallest = self.limits.iter().map(|(limit, _)| limit.bytes).min();
            LIMIT_BYTES.store(smallest.unwrap_or(0), Ordering::Relaxed);
            self.read_limits_at_us = now_us + LIMITS_INTERVAL_US;
            self.read_shared_use_at_us = 0;
        }
        if now_us >= self.read_shared_use_at_us {
            for (limit, others) in &mut self.limits {
                *others = limit.shared_use_bytes().saturating_sub(process.resident_bytes);
            }
            self.read_shared_use_at_us = now_us + SHARED_USE_INTERVAL_US;
        }
        let headroom = self.headroom_without(0, 0);
        *MEASURED.lock() = MeasuredMemory {
            resident_bytes: process.resident_bytes,
            allocated_bytes: allocated,
            limit_bytes: LIMIT_BYTES.load(Ordering::Relaxed),
            capacity_bytes: headroom.memory.capacity_bytes,
            freed_bytes: headroom.reusable_bytes,
            other_processes_bytes: headroom.others_bytes,
        };
        let critical = match headroom.until_critical_bytes {
            0 => 0,
            // A buffer that grows leaves its old copies behind, which stay resident for a while.
            bytes => allocated.saturating_add(bytes / 2),
        };
        CRITICAL_BYTES.store(critical, Ordering::Relaxed);
        self.release_freed_memory(now_us, allocated, headroom);
        if self.churn.needs_release(now_us, process.resident_bytes.saturating_sub(allocated), headroom) {
            allocator::release();
        }
        headroom
    }

    /// The headroom under all limits. See `Gauge::without`.
    fn headroom_without(&self, held_bytes: u64, left_bytes: u64) -> Headroom {
        let each = self.limits.iter().map(|(limit, others)| {
            let gauge = match limit.source {
                Source::Setting | Source::Machine | Source::Cgroup { .. } => &self.resident,
                Source::Data => &self.data,
                Source::AddressSpace => &self.address_space,
            };
            gauge.without(held_bytes, left_bytes).headroom(limit.bytes, *others)
        });
        each.fold(Headroom::UNLIMITED, Headroom::min)
    }

    /// Gives slow clients their room, and returns the memory of the node without what fits into it.
    fn memory_for_data(&mut self, clients: &ClientMemory, slow_bytes: u64, now_us: u64) -> NodeMemory {
        if slow_bytes > self.slow_peak_bytes || now_us >= self.slow_peak_ends_us {
            self.slow_peak_bytes = slow_bytes;
            self.slow_peak_ends_us = now_us + KEPT_MAX_US;
        }
        let peak_bytes = self.slow_peak_bytes;
        for gauge in [&mut self.resident, &mut self.data, &mut self.address_space] {
            gauge.limit_left_bytes(peak_bytes);
        }
        // New buffers do not always reuse what earlier ones have left. That reduces their room, and
        // not the room of data.
        let room = self.headroom_without(slow_bytes, peak_bytes - slow_bytes).client_room();
        let unfitting_bytes = clients.set_room(room, queued_bytes(), now_us) as u64;
        self.headroom_without(slow_bytes.saturating_sub(unfitting_bytes), peak_bytes).memory
    }

    /// The allocator returns freed memory only during later allocations, so an idle node would keep
    /// it.
    fn release_freed_memory(&mut self, now_us: u64, allocated: u64, headroom: Headroom) {
        self.peak_bytes = self.peak_bytes.max(allocated);
        let lacks_room = (room_bytes() as u64) < LARGE_WRITE_BYTES;
        let (least_bytes, delay_us) = if headroom.memory.is_exhausted || lacks_room {
            (0, 0)
        } else if headroom.growth_bytes == 0 {
            (0, RELEASE_DELAYS_US.1)
        } else {
            (self.peak_bytes / 8, RELEASE_DELAYS_US.0)
        };
        // On a small node, `RELEASED_MIN_BYTES` would be much of the reserve.
        let small_bytes =
            if headroom.growth_bytes == 0 { headroom.memory.capacity_bytes / 32 } else { u64::MAX };
        if self.peak_bytes - allocated < least_bytes.max(RELEASED_MIN_BYTES.min(small_bytes)) {
            self.peak_at_us = now_us;
        } else if now_us >= self.peak_at_us + delay_us {
            allocator::release();
            self.peak_bytes = allocated;
        }
    }
}
