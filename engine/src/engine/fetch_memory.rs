//! The memory that fetched snapshots may take, beside the states that they become.

use quorate_protocol::resources::NodeMemory;

use crate::shard::{PIECE, WINDOW_BYTES, margin_bytes};

/// The windows of a node take one part in this many of its capacity. The sender needs as much, and
/// on a full node that is half of the share of the reserve that LOCK has.
const WINDOW_PARTS: u64 = 48;

/// Returns the window of the replica at `position` among the `count` that fetch a snapshot. A
/// window has at least one piece, so on a small node the later replicas wait with none.
pub(super) fn window_bytes(memory: NodeMemory, position: u64, count: u64) -> u64 {
    let pieces = if memory.is_exhausted { 0 } else { (memory.capacity_bytes / WINDOW_PARTS / PIECE).max(1) };
    let share = (WINDOW_BYTES / PIECE / count.max(1)).max(1);
    share.min(pieces.saturating_sub(position * share)) * PIECE
}

/// Returns true if the replicas that fetch a snapshot must drop their old states. They do so before
/// the node is full, because it measures late.
pub(super) fn lacks_room_for_two_states(memory: NodeMemory) -> bool {
    memory.free_bytes <= margin_bytes(memory)
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    fn windows_mib(capacity_mib: u64, is_exhausted: bool, count: u64) -> Vec<u64> {
        let memory = NodeMemory { capacity_bytes: capacity_mib << 20, is_exhausted, ..NodeMemory::UNLIMITED };
        (0..count).map(|position| window_bytes(memory, position, count) >> 20).collect()
    }

    #[test]
    fn the_windows_of_a_node_follow_its_capacity() {
        assert_eq!(windows_mib(24, false, 1), [1]);
        assert_eq!(windows_mib(48, false, 3), [1, 0, 0]);
        assert_eq!(windows_mib(192, false, 1), [4]);
        assert_eq!(windows_mib(192, false, 3), [2, 2, 0]);
        assert_eq!(windows_mib(2048, false, 1), [8]);
        assert_eq!(windows_mib(2048, false, 16), [1; 16]);
        assert_eq!(windows_mib(2048, true, 2), [0, 0]);
    }

    #[test]
    fn an_old_state_goes_shortly_before_the_node_is_full() {
        let lacks_room = |free_bytes| {
            lacks_room_for_two_states(NodeMemory { capacity_bytes: 160, free_bytes, ..NodeMemory::UNLIMITED })
        };
        assert_eq!([0, 10, 11].map(lacks_room), [true, true, false]);
    }
}
