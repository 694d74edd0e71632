//! How much the histories of a node must give up, and for which node they do so.
//!
//! Events go as soon as a resource has less than its margin left, but only if they take enough to
//! end the shortage. Otherwise the histories stop growing when a quarter of the margin is left.

use quorate_protocol::resources::NodeMemory;

use super::room::signed;
use crate::capacity::thresholds::{SHORTAGE_PARTS, disk_margin_bytes, event_margin_bytes};

/// What a node has left of one resource, and what its histories take of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HistoryRoom {
    pub spare_bytes: i64,
    pub margin_bytes: i64,
    /// What the node will need beside the margin, before dropped events free anything.
    pub growth_bytes: i64,
    pub history_bytes: u64,
    /// The part of `history_bytes` that the node has yet to receive.
    pub unreceived_bytes: u64,
    /// True if the room is for a snapshot, which no later drop makes smaller.
    pub is_for_snapshot: bool,
}

impl HistoryRoom {
    pub(crate) const AMPLE: Self = Self {
        spare_bytes: i64::MAX,
        margin_bytes: 0,
        growth_bytes: 0,
        history_bytes: 0,
        unreceived_bytes: 0,
        is_for_snapshot: false,
    };

    /// `spare_bytes` is the space before the reserve, with what the node is about to free.
    pub(crate) fn of_disk(spare_bytes: i64, reserve_bytes: u64, history_bytes: u64) -> Self {
        Self {
            spare_bytes,
            margin_bytes: signed(disk_margin_bytes(reserve_bytes)),
            history_bytes,
            ..Self::AMPLE
        }
    }

    pub(crate) fn of_memory(spare_bytes: i64, memory: NodeMemory, history_bytes: u64) -> Self {
        Self { spare_bytes, margin_bytes: signed(event_margin_bytes(memory)), history_bytes, ..Self::AMPLE }
    }

    /// What other data may take before an event goes.
    pub(crate) fn free_bytes(self) -> i64 {
        self.lowest_bytes().saturating_sub(self.margin_bytes)
    }

    fn lowest_bytes(self) -> i64 {
        self.spare_bytes.saturating_sub(self.growth_bytes)
    }

    fn droppable_bytes(self) -> i64 {
        (signed(self.history_bytes) - self.margin_bytes / signed(SHORTAGE_PARTS)).max(0)
    }

    /// Returns true if a write of `needed_bytes` fits when the histories have given way.
    pub(crate) fn can_fit(self, needed_bytes: i64) -> bool {
        self.spare_bytes.saturating_add(self.droppable_bytes()) > needed_bytes
    }

    /// What the histories must give up, so that the margin stays after a write of `needed_bytes`.
    pub(crate) fn dropped_bytes(self, needed_bytes: i64) -> i64 {
        let missing_bytes =
            self.margin_bytes.saturating_add(needed_bytes).saturating_sub(self.lowest_bytes());
        if self.can_fit(needed_bytes) { missing_bytes.clamp(0, self.droppable_bytes()) } else { 0 }
    }

    /// Returns true if there are events to drop, and the resource is not full without them.
    pub(crate) fn can_make_room(self) -> bool {
        self.droppable_bytes() > 0 && self.can_fit(0)
    }

    pub(crate) fn stops_growth(self) -> bool {
        self.lowest_bytes() < self.margin_bytes / signed(SHORTAGE_PARTS)
    }

    /// The fullest of the `replicas` that events can help. `self` is the room of the disks that the
    /// shard needs for a commit, which counts even if they cannot.
    pub(crate) fn or_fuller(self, replicas: impl Iterator<Item = Self>) -> Self {
        let helped = replicas.filter(|room| room.can_fit(0));
        helped.fold(
            self,
            |fullest, room| if room.lowest_bytes() <= fullest.lowest_bytes() { room } else { fullest },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(spare_bytes: i64, history_bytes: u64) -> HistoryRoom {
        HistoryRoom::of_disk(spare_bytes, 80, history_bytes)
    }

    #[test]
    fn events_restore_the_margin() {
        assert_eq!(disk(40, 500).dropped_bytes(0), 0);
        assert_eq!(disk(25, 500).dropped_bytes(0), 15);
        assert_eq!(disk(25, 500).dropped_bytes(100), 115);
        assert_eq!(HistoryRoom { growth_bytes: 32, ..disk(60, 500) }.dropped_bytes(0), 12);
        assert_eq!(disk(-20, 50).dropped_bytes(0), 40, "a quarter of the margin stays");
    }

    #[test]
    fn events_stay_if_they_cannot_end_the_shortage() {
        assert_eq!(disk(-40, 50).dropped_bytes(0), 0);
        assert_eq!(disk(5, 8).dropped_bytes(0), 0);
        assert!(disk(5, 8).stops_growth() && !disk(10, 8).stops_growth());
    }

    #[test]
    fn the_fullest_replica_counts_unless_other_data_has_filled_it() {
        let (majority, small, filled) = (disk(130, 90), disk(30, 90), disk(-500, 90));
        assert_eq!(majority.or_fuller([majority, small, filled].into_iter()), small);
        assert_eq!(majority.or_fuller([majority, filled].into_iter()), majority);
        assert_eq!(filled.or_fuller([majority, filled, filled].into_iter()), filled);
    }
}
