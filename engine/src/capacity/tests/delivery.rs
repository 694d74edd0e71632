//! How many jobs run on a full node.

use quorate_protocol::resources::ReserveShare;

use super::*;
use crate::capacity::delivery::*;

#[test]
fn jobs_are_held_when_their_steps_could_not_double() {
    for machine in MACHINES {
        let quarter = machine.capacity / 4;
        for (steps, has_hold, edge) in
            [(MIB, false, MIB), (MIB, true, MIB / 4 * 5), (2 * quarter, false, quarter)]
        {
            let is_held = |spare| {
                let nodes = ShardResources { node_step_bytes: size(steps), ..machine.nodes(spare) };
                JobRoom::of(&shard(&nodes, [0; 3])).needs_hold(has_hold)
            };
            assert_eq!([edge + 1, edge].map(is_held), [false, true], "{machine:?}: {steps}");
        }
    }
}

#[test]
fn a_cache_counts_as_room_and_a_disk_counts_half() {
    for machine in MACHINES {
        let room = |nodes| JobRoom::of(&shard(&nodes, [0; 3])).bytes_for(ReserveShare::None);
        assert_eq!(room(ShardResources { evictable_bytes: size(MIB), ..machine.with_cache(0) }), MIB);
        let disk = Room::of_disk(2 * MIB, size(DISK_RESERVE), false);
        assert_eq!(room(ShardResources { disk, ..machine.nodes(machine.capacity) }), MIB);
    }
}

#[test]
fn begun_jobs_come_first_and_no_job_waits_for_ever() {
    for machine in MACHINES {
        let idle = Jobs { job_bytes: size(machine.reserve / 256), ..Jobs::default() };
        let ready = Jobs { has_ready: true, unmoved_us: 1_999_999, ..idle };
        let stalled = Jobs { unmoved_us: 2_000_000, ..ready };
        for (used_parts, jobs, expected) in [
            (0, Jobs { running: 7, ..idle }, (16, 16)),
            (0, Jobs { running: 8, ..idle }, (16, 1)),
            (0, Jobs { running: 16, ..idle }, (16, 0)),
            (0, ready, (16, 0)),
            (0, stalled, (16, 4)),
            (4, idle, (8, 1)),
            (6, ready, (0, 0)),
            (6, stalled, (1, 1)),
            (6, Jobs { has_due: true, ..stalled }, (0, 0)),
        ] {
            let nodes = machine.nodes(-machine.reserve / 32 * used_parts);
            let limits = JobRoom::of(&shard(&nodes, [0; 3])).limits(jobs);
            assert_eq!((limits.begun_max, limits.new_max), expected, "{machine:?}: {used_parts}, {jobs:?}");
        }
    }
}

#[test]
fn failures_and_passing_jobs_take_a_small_part_of_the_reserve() {
    assert_eq!(MACHINES.map(|it| failures_max(&it.nodes(it.capacity / 64))), [201, 3226, 54_848].map(Some));
    assert_eq!(MACHINES.map(|it| failures_max(&it.nodes(it.capacity / 64 + 1))), [None; 3]);
    assert_eq!(MACHINES.map(|it| passing_bytes(&it.nodes(0)) >> 10), [512, 2560, 2560]);
}
