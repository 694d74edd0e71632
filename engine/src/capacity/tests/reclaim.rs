//! How much data goes while no write waits.

use super::*;
use crate::capacity::reclaim::{Reclaiming, eviction_helps, job_key_bytes_max};

#[test]
fn the_scarcest_resource_limits_the_keys_of_jobs() {
    for machine in MACHINES {
        let nodes = machine.nodes(machine.capacity / 32 * 3 + 1000);
        for (nodes, expected) in [
            (nodes, 1000),
            (ShardResources { disk: Room::of_disk(40 * MIB + 900, size(DISK_RESERVE), false), ..nodes }, 300),
            (ShardResources { key_limit: MemoryLimit { max: 70, ..nodes.key_limit }, ..nodes }, 70),
            (ShardResources { node_step_bytes: 400, ..nodes }, 600),
            (ShardResources { node_step_bytes: 1, ..machine.nodes(-i64::MAX / 2) }, 0),
        ] {
            assert_eq!(job_key_bytes_max(&shard(&nodes, [0; 3])), expected, "{nodes:?}");
        }
    }
}

#[test]
fn the_keys_of_jobs_keep_a_quarter_of_a_cache_unless_other_data_would_pay() {
    for machine in MACHINES {
        let part = machine.capacity / 16;
        let mut at_limit = machine.with_cache(8 * part);
        at_limit.key_limit.max = size(4 * part);
        let all_evictable = MemoryLimit { evictable: "0,1".parse().unwrap(), ..at_limit.key_limit };
        let full = machine.with_cache(part);
        for (nodes, expected) in [
            (at_limit, part),
            (ShardResources { key_limit: all_evictable, ..at_limit }, 0),
            (full, part),
            (ShardResources { eviction_helps: false, ..full }, 0),
            (ShardResources { wants_background_eviction: true, ..full }, part),
            (ShardResources { wants_background_eviction: true, ..machine.with_cache(0) }, 0),
        ] {
            assert_eq!(job_key_bytes_max(&shard(&nodes, [0, part, 3 * part])), size(expected), "{nodes:?}");
        }
    }
}

#[test]
fn keys_go_in_slices_after_a_refusal_and_only_if_that_helps() {
    for machine in MACHINES {
        let part = machine.capacity / 64;
        let wanted = |spare| ShardResources { wants_background_eviction: true, ..machine.with_cache(spare) };
        for (nodes, slice) in [
            (wanted(part), part),
            (wanted(part + 1), 0),
            (machine.with_cache(0), 0),
            (ShardResources { eviction_helps: false, ..wanted(0) }, 0),
            (ShardResources { awaits_settings: true, ..wanted(0) }, 0),
        ] {
            let mut reclaiming = Reclaiming::default();
            let at = |now| {
                reclaiming.keys.bytes_to_evict(&ShardUsage { now, ..shard(&nodes, [0, 0, 32 * part]) }, None)
            };
            assert_eq!([0, 99_999, 100_000].map(at), [0, 0, size(slice)], "{nodes:?}");
        }
        assert_eq!(
            [0, 1].map(|less| eviction_helps(machine.memory(-part), size(5 * part - less))),
            [true, false]
        );
    }
}
