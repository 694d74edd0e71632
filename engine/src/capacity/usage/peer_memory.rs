//! Estimates the memory that another node will have when it has applied what this node has.
//!
//! Rule: a node that is down or catches up limits its shards by its capacity alone. Its replicas
//! are expected to take as much memory as they take here. So a node that fails during a shortage
//! does not prolong it.

use quorate_protocol::resources::NodeMemory;
use quorate_protocol::wire::Added;

/// The memory of a node, and the estimated size that its replicas had at that time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemoryWithData {
    pub memory: NodeMemory,
    pub estimated_bytes: u64,
}

/// The replicas of the node that has `reported` now have `estimated_bytes`.
pub(crate) fn expected_memory(
    reported: MemoryWithData,
    is_recent: bool,
    estimated_bytes: u64,
    own: MemoryWithData,
) -> NodeMemory {
    let capacity_bytes = reported.memory.capacity_bytes;
    let as_here = with_use(capacity_bytes, expected_bytes(estimated_bytes, own.memory, own.estimated_bytes));
    let measured = after_growth(reported.memory, estimated_bytes.saturating_sub(reported.estimated_bytes));
    if is_capacity_alone(reported.memory) {
        as_here
    } else if is_recent {
        measured
    } else if measured.free_bytes > as_here.free_bytes {
        with_use(capacity_bytes, capacity_bytes.saturating_sub(measured.free_bytes))
    } else {
        as_here
    }
}

/// Returns true if a report has the capacity alone. A process always uses some memory.
pub(crate) fn is_capacity_alone(reported: NodeMemory) -> bool {
    used_bytes(reported) == Some(0)
}

/// Returns the memory that a node will have when its replicas have grown by an estimated size.
pub(crate) fn after_growth(reported: NodeMemory, estimated_bytes: u64) -> NodeMemory {
    let growth_bytes = allocated_bytes(estimated_bytes);
    let beyond_free = growth_bytes.saturating_sub(reported.free_bytes);
    let excess_bytes = Added(reported.excess_bytes.map(|bytes| bytes.saturating_add(beyond_free)));
    NodeMemory { free_bytes: reported.free_bytes.saturating_sub(growth_bytes), excess_bytes, ..reported }
}

/// Returns the memory that a state of an estimated size takes, judged by this node: it has `own`
/// with replicas whose estimate is `own_estimated_bytes`.
pub(crate) fn expected_bytes(estimated_bytes: u64, own: NodeMemory, own_estimated_bytes: u64) -> u64 {
    let as_here = used_bytes(own).filter(|bytes| *bytes > 0).and_then(|own_bytes| {
        let bytes =
            (u128::from(own_bytes) * u128::from(estimated_bytes)).checked_div(own_estimated_bytes.into())?;
        u64::try_from(bytes).ok()
    });
    allocated_bytes(estimated_bytes).min(as_here.unwrap_or(u64::MAX))
}

/// Returns the memory of a node that uses this many bytes.
pub(crate) fn with_use(capacity_bytes: u64, used_bytes: u64) -> NodeMemory {
    NodeMemory {
        capacity_bytes,
        free_bytes: capacity_bytes.saturating_sub(used_bytes),
        excess_bytes: Added(Some(used_bytes.saturating_sub(capacity_bytes))),
        is_exhausted: false,
    }
}

/// `None` if the node knows no limit, and so measures nothing.
fn used_bytes(memory: NodeMemory) -> Option<u64> {
    let used_bytes = memory.capacity_bytes.saturating_sub(memory.free_bytes);
    (memory.capacity_bytes < u64::MAX).then(|| used_bytes.saturating_add(memory.excess_bytes.unwrap_or(0)))
}

/// Returns true if replicas of this estimated size explain all but a third of the capacity.
pub(crate) fn has_few_other_uses(memory: NodeMemory, estimated_bytes: u64) -> bool {
    let explained_bytes = allocated_bytes(estimated_bytes).saturating_add(memory.capacity_bytes / 3);
    used_bytes(memory).is_some_and(|bytes| bytes <= explained_bytes)
}

/// Returns the memory that a state of this estimated size may take. An allocator may round each
/// size up by a quarter.
pub(crate) fn allocated_bytes(estimated_bytes: u64) -> u64 {
    estimated_bytes.saturating_add(estimated_bytes / 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_is_expected_to_take_what_it_takes_here() {
        let full = with_use(1000, 1010);
        assert_eq!(expected_bytes(900, full, 900), 1010, "an equal node is as full as this one");
        assert_eq!(expected_bytes(450, full, 900), 505, "a node with half of the shards");
        assert_eq!(expected_bytes(100, full, 100), 125, "other uses of this node do not count");
        assert_eq!(expected_bytes(100, full, 0), 125);
        assert_eq!(expected_bytes(100, NodeMemory::UNLIMITED, 100), 125);
    }

    #[test]
    fn growth_takes_the_free_memory_and_then_the_reserve() {
        assert_eq!(after_growth(with_use(1000, 800), 80), with_use(1000, 900));
        assert_eq!(after_growth(with_use(1000, 800), 240), with_use(1000, 1100));
    }

    #[test]
    fn the_capacity_counts_alone_only_beside_few_other_uses() {
        assert_eq!([800, 801].map(|used| has_few_other_uses(with_use(900, used), 400)), [true, false]);
        assert!(!has_few_other_uses(NodeMemory::UNLIMITED, 400));
        assert_eq!([0, 1].map(|used| is_capacity_alone(with_use(900, used))), [true, false]);
    }
}
