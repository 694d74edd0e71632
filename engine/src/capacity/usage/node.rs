//! The memory and the disk of one node.

use quorate_protocol::resources::{EvictionReport, HistoryDiskReport, NodeMemory};

use crate::capacity::thresholds::{DISK_FLOOR_PARTS, key_margin_bytes};
use crate::collections::shard_set::ShardSet;

/// What a node reports of its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DiskRoom {
    pub is_full: bool,
    /// The space beyond the next snapshot and the reserve.
    pub spare_bytes: i64,
}

/// The disk of this node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Disk {
    pub free_bytes: u64,
    pub reserve_bytes: u64,
    pub room: DiskRoom,
}

impl Disk {
    pub(crate) fn unmeasured(reserve_bytes: u64) -> Self {
        Self { free_bytes: u64::MAX, reserve_bytes, room: DiskRoom { is_full: false, spare_bytes: i64::MAX } }
    }

    pub(crate) fn floor_bytes(self) -> u64 {
        self.reserve_bytes / DISK_FLOOR_PARTS
    }

    /// Returns true if data of this size leaves the last part of the reserve free.
    pub(crate) fn has_space_for(self, bytes: u64) -> bool {
        self.free_bytes >= bytes.saturating_add(self.floor_bytes())
    }
}

/// What is known of this node or of another one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NodeState {
    pub memory: NodeMemory,
    /// The shards for which it has set memory aside, and the estimated size of these replicas.
    pub shards: ShardSet,
    pub estimated_bytes: u64,
    /// The time since its last report.
    pub silent_us: u64,
    pub eviction: EvictionReport,
    /// `None` if the node does not report.
    pub disk: Option<DiskRoom>,
    pub history_disk: HistoryDiskReport,
}

impl NodeState {
    /// Returns true if the other nodes must not wait for the next regular report.
    pub(crate) fn differs_much(&self, reported: &Self, reserve_bytes: u64) -> bool {
        let Some((disk, reported_disk)) = self.disk.zip(reported.disk) else { return true };
        let disk_step_bytes = reported_disk.spare_bytes.max(0).unsigned_abs() / 8 + reserve_bytes / 32;
        let excess_bytes = |node: &Self| node.memory.excess_bytes.unwrap_or(0);
        disk.is_full != reported_disk.is_full
            || disk.spare_bytes.abs_diff(reported_disk.spare_bytes) > disk_step_bytes
            || self.eviction.wants_background_eviction != reported.eviction.wants_background_eviction
            || self.memory.is_exhausted != reported.memory.is_exhausted
            || self.memory.free_bytes.abs_diff(reported.memory.free_bytes) > reported.memory.free_bytes / 8
            || excess_bytes(self).abs_diff(excess_bytes(reported)) > key_margin_bytes(reported.memory) / 16
    }
}
