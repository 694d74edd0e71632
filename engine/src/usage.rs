//! What takes the memory and the disk space of a node, and what to do if it is full.
//!
//! The server measures the process and the files. The state estimates its own parts from counters.
//! This module joins the two.
//!
//! Invariant: no replicated result depends on these figures.

use alloc::format;
use alloc::string::String;
use core::fmt;
use core::ops::{Add, AddAssign, Index, IndexMut};

use bytes::Bytes;

/// Freed memory counts as fragmentation from one part in this many of the capacity on.
const FRAGMENTED_PARTS: u64 = 12;
/// A node is nearly full when it can grow by less than one part in this many. After a refusal, it
/// frees its buffers, and can then grow by a tenth or so.
const NEARLY_FULL_PARTS: u64 = 6;

/// A kind of content. docs/operating/sizing.md describes them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Keys,
    Jobs,
    Steps,
    Names,
    Events,
    Locks,
    Log,
    Clients,
    Cache,
    Reserve,
    Unused,
    Other,
}

impl Kind {
    pub const IN_MEMORY: [Self; 11] = {
        use Kind::{Cache, Clients, Events, Jobs, Keys, Locks, Log, Names, Other, Steps, Unused};
        [Keys, Jobs, Steps, Names, Events, Locks, Log, Clients, Cache, Unused, Other]
    };
    pub const ON_DISK: [Self; 11] = {
        use Kind::{Clients, Events, Jobs, Keys, Locks, Log, Names, Other, Reserve, Steps, Unused};
        [Keys, Jobs, Steps, Names, Events, Locks, Log, Clients, Reserve, Unused, Other]
    };

    /// The name in STATUS and in the metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Keys => "keys",
            Self::Jobs => "jobs",
            Self::Steps => "steps",
            Self::Names => "names",
            Self::Events => "events",
            Self::Locks => "locks",
            Self::Log => "log",
            Self::Clients => "clients",
            Self::Cache => "cache",
            Self::Reserve => "reserve",
            Self::Unused => "unused",
            Self::Other => "other",
        }
    }

    /// How to reduce replicated data of this kind.
    fn cure(self) -> Option<&'static str> {
        Some(match self {
            Self::Keys => "delete keys or give them deadlines",
            Self::Jobs => {
                "slow the producers of the largest topics, add workers, or remove jobs and dead letters"
            }
            Self::Steps => "let jobs with steps end or remove some, and keep large values outside of steps",
            Self::Names => {
                "lower QSET DEDUP for new jobs, and wait for the old names or free them with QFORGET"
            }
            Self::Events => "lower QSET HISTORY of the largest topics",
            Self::Locks => "release locks or shorten their TTLs",
            Self::Clients => "close connections that are idle or do not read (CLIENT LIST)",
            Self::Log | Self::Cache | Self::Reserve | Self::Unused | Self::Other => return None,
        })
    }
}

/// A number of bytes for each kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Parts([u64; Kind::Other as usize + 1]);

impl Parts {
    #[must_use]
    pub fn total(&self) -> u64 {
        self.0.iter().sum()
    }

    /// Reduces all estimates in proportion, if their sum exceeds what was measured.
    fn reduce_to(&mut self, measured_bytes: u64) {
        let total = self.total();
        self.0 = self.0.map(|bytes| share(measured_bytes.min(total), bytes, total));
    }

    fn largest(&self, kinds: impl Iterator<Item = Kind>) -> Kind {
        kinds.max_by_key(|kind| self[*kind]).unwrap_or(Kind::Other)
    }

    fn describe(&self, kind: Kind) -> String {
        format!("the largest part is `{}`, with {} of {}", kind.name(), Size(self[kind]), Size(self.total()))
    }
}

impl Index<Kind> for Parts {
    type Output = u64;

    fn index(&self, kind: Kind) -> &u64 {
        &self.0[kind as usize]
    }
}

impl IndexMut<Kind> for Parts {
    fn index_mut(&mut self, kind: Kind) -> &mut u64 {
        &mut self.0[kind as usize]
    }
}

/// The memory and the disk space of one thing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Space {
    pub memory_bytes: u64,
    pub disk_bytes: u64,
}

impl Space {
    pub(crate) const fn new(memory_bytes: u64, disk_bytes: u64) -> Self {
        Self { memory_bytes, disk_bytes }
    }

    pub(crate) fn times(self, count: usize) -> Self {
        Self::new(self.memory_bytes * count as u64, self.disk_bytes * count as u64)
    }

    /// Adds data that is both in memory and on the disk.
    pub(crate) fn with_data(self, bytes: u64) -> Self {
        self + Self::new(bytes, bytes)
    }

    pub(crate) fn saturating_sub(self, other: Self) -> Self {
        Self::new(
            self.memory_bytes.saturating_sub(other.memory_bytes),
            self.disk_bytes.saturating_sub(other.disk_bytes),
        )
    }
}

impl Add for Space {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self::new(self.memory_bytes + other.memory_bytes, self.disk_bytes + other.disk_bytes)
    }
}

/// The memory and the disk space of a node, a replica or a topic, by kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    pub memory: Parts,
    pub disk: Parts,
}

impl Usage {
    pub(crate) fn add(&mut self, kind: Kind, space: Space) {
        self.memory[kind] += space.memory_bytes;
        self.disk[kind] += space.disk_bytes;
    }

    pub(crate) fn total(&self) -> Space {
        Space::new(self.memory.total(), self.disk.total())
    }
}

impl AddAssign for Usage {
    fn add_assign(&mut self, other: Self) {
        for at in 0..self.memory.0.len() {
            self.memory.0[at] += other.memory.0[at];
            self.disk.0[at] += other.disk.0[at];
        }
    }
}

/// The estimates for one topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TopicUsage {
    pub name: Bytes,
    pub usage: Usage,
}

/// The memory of the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MeasuredMemory {
    pub resident_bytes: u64,
    /// The sum of all allocations that are not freed.
    pub allocated_bytes: u64,
    /// The smallest limit of the process, or 0 if it has none.
    pub limit_bytes: u64,
    /// See `NodeMemory::capacity_bytes`.
    pub capacity_bytes: u64,
    /// Memory that was freed, and neither used again nor returned to the system.
    pub freed_bytes: u64,
    /// What other processes use of the node's limit.
    pub other_processes_bytes: u64,
}

impl MeasuredMemory {
    pub const UNKNOWN: Self = Self {
        resident_bytes: 0,
        allocated_bytes: 0,
        limit_bytes: 0,
        capacity_bytes: 0,
        freed_bytes: 0,
        other_processes_bytes: 0,
    };
}

impl Default for MeasuredMemory {
    fn default() -> Self {
        Self::UNKNOWN
    }
}

/// The disk space of the files in the data directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MeasuredFiles {
    /// The journal, with its spare segments.
    pub log_bytes: u64,
    /// Snapshots and message files.
    pub data_bytes: u64,
    pub reserve_bytes: u64,
    pub other_bytes: u64,
    /// The used space of the whole file system.
    pub file_system_bytes: u64,
}

/// What only the server knows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Measurements {
    pub memory: MeasuredMemory,
    pub files: MeasuredFiles,
    /// The memory of client connections, and of the cache.
    pub client_bytes: u64,
    pub cache_bytes: u64,
}

/// The usage of a whole node.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct NodeUsage {
    pub usage: Usage,
    measured: Measurements,
    /// The sum of the estimates of memory, before they were reduced to the measurement.
    estimated_bytes: u64,
}

impl NodeUsage {
    /// `estimated` is the sum over the replicas.
    pub(crate) fn new(estimated: Usage, measured: Measurements) -> Self {
        let Usage { mut memory, mut disk } = estimated;
        let Measurements { memory: process, files, .. } = measured;
        memory[Kind::Clients] += measured.client_bytes;
        memory[Kind::Cache] += measured.cache_bytes;
        let estimated_bytes = memory.total();
        memory.reduce_to(process.allocated_bytes);
        memory[Kind::Other] += process.allocated_bytes.saturating_sub(memory.total());
        memory[Kind::Unused] = process.resident_bytes.saturating_sub(process.allocated_bytes);

        // Data that is newer than the snapshots is only in the log, and must not count twice.
        let live_bytes = disk.total();
        disk.reduce_to(files.data_bytes);
        disk[Kind::Unused] = files.data_bytes.saturating_sub(live_bytes);
        disk[Kind::Log] = files.log_bytes;
        disk[Kind::Reserve] = files.reserve_bytes;
        disk[Kind::Other] += files.other_bytes;
        Self { usage: Usage { memory, disk }, measured, estimated_bytes }
    }

    /// Reduces the estimates for a topic like those for the node, which they must not exceed.
    pub(crate) fn reduce_memory(&self, topic: &mut Parts) {
        let allocated_bytes = self.measured.memory.allocated_bytes;
        if allocated_bytes < self.estimated_bytes {
            topic.reduce_to(share(topic.total(), allocated_bytes, self.estimated_bytes));
        }
    }

    pub(crate) fn memory_limit_bytes(&self) -> Option<u64> {
        Some(self.measured.memory.limit_bytes).filter(|bytes| *bytes > 0)
    }

    /// `room_bytes` is the memory that new data can still get.
    pub(crate) fn is_nearly_full(&self, room_bytes: u64) -> bool {
        room_bytes < self.usage.memory.total() / NEARLY_FULL_PARTS
    }

    /// The rest of a sentence about this node, with its use of memory and its limit.
    pub(crate) fn describe_memory(&self, free_bytes: u64) -> String {
        let (used_mib, limit) =
            (self.usage.memory.total().div_ceil(1 << 20), self.measured.memory.limit_bytes);
        format!(
            "uses {used_mib} of {} of memory, and has {} left for new data",
            Size(limit),
            Size(free_bytes)
        )
    }

    /// Names the largest part of the memory, and says what to do if it is full.
    pub(crate) fn memory_advice(&self) -> Option<String> {
        let memory = Some(&self.usage.memory).filter(|memory| memory.total() > 0)?;
        let process = self.measured.memory;
        let largest = memory.largest(Kind::IN_MEMORY.into_iter());
        let mut text = memory.describe(largest);
        let cure = match largest {
            Kind::Cache => Some("lower --cache-max-memory"),
            Kind::Log => Some("wait until all replicas have caught up"),
            Kind::Other => Some("restart this node, and if that does not help, delete data"),
            kind => kind.cure(),
        };
        if let Some(cure) = cure {
            text += &format!(": {cure}");
        }
        if largest == Kind::Unused || process.freed_bytes > process.capacity_bytes / FRAGMENTED_PARTS {
            text += "; the memory is fragmented, so new data does not fit where deleted data was: restart this \
                     node to compact it";
        }
        if process.other_processes_bytes > memory[largest] {
            let size = Size(process.other_processes_bytes);
            text += &format!("; other processes take {size} of the same limit: stop or move them");
        }
        Some(text + "; or give the node more memory")
    }

    /// Names the largest part of the files, and says what to do about a full disk.
    pub(crate) fn disk_advice(&self) -> Option<String> {
        let disk = Some(&self.usage.disk).filter(|disk| disk.total() > 0)?;
        // An operator can do nothing about the reserve.
        let largest = disk.largest(Kind::ON_DISK.into_iter().filter(|kind| *kind != Kind::Reserve));
        let cure = match largest {
            Kind::Log | Kind::Unused => "delete data, and send SNAPSHOT to this node to compact its files",
            kind => kind.cure().unwrap_or("move foreign files and old quarantines out of the data directory"),
        };
        let mut text = format!("{}: {cure}", disk.describe(largest));
        let foreign_bytes = self.measured.files.file_system_bytes.saturating_sub(disk.total());
        if foreign_bytes > disk[largest] {
            text += &format!("; files outside the data directory take {}: remove some", Size(foreign_bytes));
        }
        Some(text + "; or give the node more disk space")
    }
}

/// Returns the part of `bytes` that `part` is of `whole`.
pub(crate) fn share(bytes: u64, part: u64, whole: u64) -> u64 {
    let exact = u128::from(bytes) * u128::from(part) / u128::from(whole.max(1));
    u64::try_from(exact).unwrap_or(bytes).min(bytes)
}

pub(crate) struct Size(pub u64);

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} MiB", self.0.div_ceil(1 << 20))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A node with 60 MiB of keys and 20 MiB of jobs, and a capacity of 96 MiB.
    fn node(change: impl FnOnce(&mut Measurements)) -> NodeUsage {
        let mut estimated = Usage::default();
        estimated.add(Kind::Keys, Space::default().with_data(60 * MIB));
        estimated.add(Kind::Jobs, Space::default().with_data(20 * MIB));
        let mut measured = Measurements { client_bytes: 2 * MIB, ..Measurements::default() };
        measured.memory.resident_bytes = 96 * MIB;
        measured.memory.allocated_bytes = 85 * MIB;
        measured.memory.capacity_bytes = 96 * MIB;
        measured.files.data_bytes = 100 * MIB;
        measured.files.log_bytes = 16 * MIB;
        measured.files.reserve_bytes = 64 * MIB;
        change(&mut measured);
        NodeUsage::new(estimated, measured)
    }

    #[test]
    fn the_parts_add_up_to_the_measurements() {
        let Usage { memory, disk } = node(|_| {}).usage;
        assert_eq!(Kind::IN_MEMORY.map(|kind| memory[kind] / MIB), [60, 20, 0, 0, 0, 0, 0, 2, 0, 11, 3]);
        assert_eq!(Kind::ON_DISK.map(|kind| disk[kind] / MIB), [60, 20, 0, 0, 0, 0, 16, 0, 64, 20, 0]);
    }

    #[test]
    fn estimates_never_exceed_the_allocations() {
        let memory = node(|measured| measured.memory.allocated_bytes = 41 * MIB).usage.memory;
        assert_eq!([Kind::Keys, Kind::Jobs, Kind::Other].map(|kind| memory[kind] / MIB), [30, 10, 0]);
    }

    #[test]
    fn data_that_is_only_in_the_log_counts_once() {
        let disk = node(|measured| measured.files.data_bytes = 40 * MIB).usage.disk;
        assert_eq!([Kind::Keys, Kind::Jobs, Kind::Unused].map(|kind| disk[kind] / MIB), [30, 10, 0]);
    }

    #[test]
    fn advice_names_the_largest_part_and_each_further_cause() {
        assert_eq!([10, 20].map(|mib| node(|_| {}).is_nearly_full(mib * MIB)), [true, false]);
        assert_eq!(NodeUsage::default().memory_advice(), None, "nothing is measured yet");
        assert_eq!(
            node(|_| {}).memory_advice().unwrap(),
            "the largest part is `keys`, with 60 MiB of 96 MiB: delete keys or give them deadlines; or give the \
             node more memory"
        );
        let fragmented = node(|measured| measured.memory.freed_bytes = 10 * MIB).memory_advice().unwrap();
        assert!(fragmented.contains("`keys`") && fragmented.contains("restart this node"), "{fragmented}");
        let crowded = node(|measured| measured.memory.other_processes_bytes = 70 * MIB);
        assert!(crowded.memory_advice().unwrap().contains("other processes take 70 MiB"));

        assert!(
            node(|_| {}).disk_advice().unwrap().starts_with("the largest part is `keys`, with 60 MiB of 180")
        );
        let shared = node(|measured| measured.files.file_system_bytes = 1180 * MIB);
        assert!(shared.disk_advice().unwrap().contains("outside the data directory take 1000 MiB"));
    }
}
