//! Decides which share of the reserve a LOCK may use.
//!
//! The usual share keeps growing locks from taking the room of results. But it is smaller than the
//! peaks of a small node's buffers. So it applies only when the locks have grown.

use quorate_protocol::resources::{JobHold, ReserveShare};

use crate::capacity::thresholds::{FEW_LOCKS_PARTS, memory_reserve_bytes};
use crate::capacity::usage::ShardResources;

/// `lock_bytes` is the memory of the shard's holders and waiters, with the accepted LOCKs.
pub(crate) fn share_of_lock(nodes: &ShardResources, lock_bytes: u64, hold: Option<&JobHold>) -> ReserveShare {
    let few_bytes = memory_reserve_bytes(nodes.memory) / FEW_LOCKS_PARTS;
    let growth_bytes = lock_bytes.saturating_sub(nodes.steady_lock_bytes);
    let is_steady = growth_bytes.saturating_mul(nodes.node_replicas) < few_bytes;
    match hold {
        _ if is_steady && nodes.full_disk.is_none() => ReserveShare::SteadyLock,
        // A leader cannot tell for which job a lock is, so it assumes the one that may use the
        // most.
        Some(hold) if is_steady && hold.is_oldest_refused.is_some() => ReserveShare::Bystander,
        Some(_) if lock_bytes < few_bytes => ReserveShare::OldestJob,
        _ if is_steady => ReserveShare::SteadyLock,
        _ => ReserveShare::Lock,
    }
}

/// Returns the next `ShardResources::steady_lock_bytes`.
///
/// The size falls with the locks, because other data may take their memory. A replica that is
/// behind keeps no earlier size, because that may be from long before the shortage.
pub(crate) fn steady_lock_bytes(nodes: &ShardResources, lock_bytes: u64, is_behind: bool) -> u64 {
    if is_behind || nodes.memory.free_bytes > 0 {
        lock_bytes
    } else {
        nodes.steady_lock_bytes.min(lock_bytes)
    }
}
