//! Tables of decisions at their edges, for small and large nodes.

mod commands;
mod delivery;
mod files;
mod histories;
mod locks;
mod reclaim;
mod replicas;
mod storage;

use quorate_protocol::id::NodeId;
use quorate_protocol::resources::NodeMemory;

use super::usage::peer_memory::with_use;
use super::usage::{Disk, DiskRoom, Growth, MemoryLimit, Room, ShardResources, ShardUsage};

const MIB: i64 = 1 << 20;
const GIB: i64 = 1 << 30;
const DISK_RESERVE: i64 = 80 * MIB;
const DISKS: [i64; 3] = [768 * MIB, 64 * GIB, 1024 * GIB];

#[derive(Debug, Clone, Copy)]
struct Machine {
    capacity: i64,
    reserve: i64,
}

/// Nodes with limits of 64 MiB, 1 GiB and 64 GiB.
const MACHINES: [Machine; 3] = [
    Machine { capacity: 48 * MIB, reserve: 16 * MIB },
    Machine { capacity: 768 * MIB, reserve: 256 * MIB },
    Machine { capacity: 60 * GIB, reserve: 4 * GIB + 256 * MIB },
];

impl Machine {
    /// A negative `spare` is in the reserve.
    fn memory(self, spare: i64) -> NodeMemory {
        NodeMemory {
            is_exhausted: -spare >= self.reserve / 2,
            ..with_use(size(self.capacity), size(self.capacity - spare))
        }
    }

    fn nodes(self, spare: i64) -> ShardResources {
        ShardResources {
            memory: self.memory(spare),
            disk: Room::of_disk(1024 * GIB, size(DISK_RESERVE), false),
            awaits_settings: false,
            ..ShardResources::unknown(NodeId(1), MemoryLimit::default())
        }
    }

    /// The same with LRU for database 1.
    fn with_cache(self, spare: i64) -> ShardResources {
        let key_limit = MemoryLimit { evictable: "1".parse().unwrap(), ..MemoryLimit::default() };
        ShardResources { key_limit, eviction_helps: true, ..self.nodes(spare) }
    }
}

fn size(bytes: i64) -> u64 {
    u64::try_from(bytes).unwrap()
}

fn disk(spare: i64) -> Disk {
    let room = DiskRoom { is_full: spare < 0, spare_bytes: spare };
    Disk { free_bytes: size(DISK_RESERVE + spare), reserve_bytes: size(DISK_RESERVE), room }
}

/// A shard with durable keys, keys of finished jobs, and a cache.
fn shard(nodes: &ShardResources, [durable, of_jobs, cache]: [i64; 3]) -> ShardUsage<'_> {
    ShardUsage {
        now: 0,
        nodes,
        pending: Growth::default(),
        key_bytes: size(durable + of_jobs + cache),
        durable_key_bytes: size(durable + of_jobs),
        job_key_bytes: size(of_jobs),
        step_bytes: 0,
        is_writing_snapshot: false,
    }
}
