//! How much data goes while no write waits, and when a node warns of that.

use quorate_protocol::peer::HistorySize;

use super::*;
use crate::capacity::reclaim::{Reclaiming, eviction_helps, job_key_bytes_max};
use crate::capacity::risks::{HistoryRisk, history_risk, is_near_key_limit};
use crate::capacity::usage::HistoryRoom;

fn history_disk(spare: i64, history: i64) -> HistoryRoom {
    HistoryRoom::of_disk(spare, size(DISK_RESERVE), size(history))
}

#[test]
fn the_scarcest_resource_limits_the_keys_of_jobs() {
    for machine in MACHINES {
        let nodes = machine.nodes(machine.capacity / 32 * 3 + 1000);
        for (nodes, expected) in [
            (nodes, 1000),
            (ShardResources { disk: Room::of_disk(40 * MIB + 900, size(DISK_RESERVE), false), ..nodes }, 300),
            (ShardResources { history_disk: history_disk(40 * MIB + 600, GIB), ..nodes }, 200),
            (ShardResources { history_disk: history_disk(0, 0), ..nodes }, 1000),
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
            (ShardResources { history_memory_bytes: size(part), ..at_limit }, part),
            (ShardResources { key_limit: all_evictable, ..at_limit }, 0),
            (full, part),
            (ShardResources { history_memory_bytes: size(part), ..full }, 0),
            (ShardResources { eviction_helps: false, ..full }, 0),
            (ShardResources { wants_background_eviction: true, ..full }, part),
            (ShardResources { wants_background_eviction: true, ..machine.with_cache(0) }, 0),
        ] {
            assert_eq!(job_key_bytes_max(&shard(&nodes, [0, part, 3 * part])), size(expected), "{nodes:?}");
        }
    }
}

#[test]
fn events_go_after_the_keys_of_jobs_and_before_a_cache() {
    for machine in MACHINES {
        let own = HistorySize { memory_bytes: size(machine.capacity / 4), disk_bytes: 0 };
        let edge = machine.capacity / 64 * 5;
        for (spare, dropped) in [(edge, None), (edge - 10, Some(11)), (0, Some(edge + 1))] {
            let nodes = ShardResources {
                history_memory_bytes: own.memory_bytes,
                wants_background_eviction: spare == 0,
                ..machine.with_cache(spare)
            };
            let usage = shard(&nodes, [0, 0, machine.capacity / 2]);
            let mut reclaiming = Reclaiming::default();
            let kept = reclaiming.events.size_to_keep(&usage, own);
            assert_eq!(kept.map(|kept| own.memory_bytes - kept.memory_bytes), dropped.map(size));
            assert_eq!(job_key_bytes_max(&usage), 0);
            assert_eq!(
                [0, 100_000].map(|now| reclaiming.key_bytes_to_evict(&ShardUsage { now, ..usage }, None)),
                [0, 0]
            );
        }
    }
}

#[test]
fn events_follow_each_report_and_no_report_counts_twice() {
    for disk_bytes in DISKS {
        for shards in [1, 2] {
            let all = disk_bytes / 2;
            let mut reclaiming = Reclaiming::default();
            let mut own = HistorySize { memory_bytes: 0, disk_bytes: size(all / shards) };
            // In MiB: the spare space, what the node has dropped, and what must be gone.
            for (ms, spare, applied, expected) in [
                (0, 40, 0, 0),
                (20, 32, 0, 8),
                (100, 20, 0, 8),
                (120, 32, 0, 8),
                (3000, 36, 4, 8),
                (3020, 24, 4, 20),
                (3120, 30, 20, 30),
                (60_000, 30, 20, 30),
                (60_020, 40, 30, 30),
            ] {
                let history_disk = history_disk(spare * MIB, all - applied * MIB);
                let nodes = ShardResources { history_disk, ..MACHINES[2].nodes(30 * GIB) };
                let usage = ShardUsage { now: ms * 1000, ..shard(&nodes, [0; 3]) };
                if let Some(kept) = reclaiming.events.size_to_keep(&usage, own) {
                    own.disk_bytes = kept.disk_bytes;
                }
                assert_eq!(
                    (size(all) - size(shards) * own.disk_bytes) >> 20,
                    expected,
                    "{all} bytes, {shards} shards, {ms} ms"
                );
            }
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
                reclaiming.key_bytes_to_evict(&ShardUsage { now, ..shard(&nodes, [0, 0, 32 * part]) }, None)
            };
            assert_eq!([0, 99_999, 100_000].map(at), [0, 0, size(slice)], "{nodes:?}");
        }
        assert_eq!(
            [0, 1].map(|less| eviction_helps(machine.memory(-part), size(5 * part - less))),
            [true, false]
        );
    }
}

#[test]
fn a_node_warns_before_events_go_and_while_they_do() {
    for history in DISKS {
        let early = 40 * MIB + history / 8;
        for (spare, limits_writes, expected) in [
            (40 * MIB + early, false, None),
            (40 * MIB + early - 1, false, Some(HistoryRisk::Soon(size(early - 1)))),
            (40 * MIB, false, Some(HistoryRisk::Soon(0))),
            (40 * MIB - 1, false, Some(HistoryRisk::Now)),
            (-history, false, None),
            (-history, true, Some(HistoryRisk::Now)),
        ] {
            assert_eq!(
                history_risk(history_disk(spare, history), limits_writes),
                expected,
                "{history}: {spare}"
            );
        }
    }
    assert_eq!(history_risk(history_disk(0, 0), true), None);
    assert_eq!([900, 901].map(|bytes| is_near_key_limit(bytes, 1000)), [false, true]);
}
