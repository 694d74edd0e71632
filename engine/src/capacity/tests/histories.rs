//! How much room a history gets.

use super::*;
use crate::capacity::admission::histories::{HistoryRoom, fitting_events, pauses_events};
use crate::capacity::usage::{Histories, Resource};
use crate::usage::Space;

fn both(bytes: i64) -> Space {
    Space::new(size(bytes), size(bytes))
}

fn room(nodes: &ShardResources, resource: Resource) -> HistoryRoom {
    HistoryRoom::of(&shard(nodes, [0; 3]), resource)
}

#[test]
fn the_larger_topic_stops_first_and_leaves_room_for_queued_jobs() {
    for machine in MACHINES {
        let part = machine.capacity / 16;
        for (events, owed, topic, needed) in [
            (8 * part, 0, 8 * part, 2 * part),
            (8 * part, 0, 0, part + part / 2),
            (4 * part, 4 * part, 8 * part, 6 * part),
            (160, 0, 160, 340),
        ] {
            let histories = Histories { events: both(events), owed: both(owed), ..Histories::default() };
            let nodes = ShardResources { histories, ..machine.nodes(needed) };
            assert_eq!(
                room(&nodes, Resource::Memory).for_new_jobs(size(topic)),
                0,
                "{machine:?}, {histories:?}"
            );
        }
    }
}

#[test]
fn a_cache_counts_as_room_and_a_disk_keeps_space_for_its_log() {
    let histories = Histories {
        events: both(160 * MIB),
        disk_spare_bytes: 124 * MIB,
        disk_growth_bytes: size(64 * MIB),
        ..Histories::default()
    };
    let nodes = ShardResources { histories, evictable_bytes: size(68 * MIB), ..MACHINES[1].with_cache(0) };
    assert_eq!(Resource::ALL.map(|resource| room(&nodes, resource).for_new_jobs(size(160 * MIB))), [0, 0]);
}

#[test]
fn queued_jobs_wait_only_for_a_history_that_has_most_of_the_data() {
    for machine in MACHINES {
        let (half, edge) = (machine.capacity / 2, machine.capacity / 32);
        let histories = Histories { stored: both(machine.capacity), ..Histories::default() };
        for (spare, events, expected) in
            [(edge - 1, half + 1, true), (edge, half + 1, false), (-MIB, half, false)]
        {
            let nodes = ShardResources { histories, ..machine.nodes(spare) };
            assert_eq!(room(&nodes, Resource::Memory).stops_queued_jobs(size(events)), expected);
        }
    }
}

#[test]
fn events_pause_at_the_end_of_either_reserve() {
    for machine in MACHINES {
        let pauses = |memory_bytes, disk_spare_bytes| {
            let histories = Histories { disk_spare_bytes, ..Histories::default() };
            pauses_events(&shard(&ShardResources { histories, ..machine.nodes(memory_bytes) }, [0; 3]))
        };
        let edge = -machine.reserve / 2;
        assert_eq!(
            [pauses(edge + 1, 1 - 70 * MIB), pauses(edge, GIB), pauses(MIB, -70 * MIB)],
            [false, true, true]
        );
    }
}

#[test]
fn the_advised_count_frees_more_than_is_missing() {
    assert_eq!(
        [0, 400, 799, 800].map(|missing| fitting_events(160, 800, missing)),
        [Some(150), Some(75), None, None]
    );
    assert_eq!(fitting_events(0, 0, 0), None);
}
