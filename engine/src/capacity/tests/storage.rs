//! Which entries and snapshots a node stores.

use alloc::vec::Vec;

use quorate_protocol::resources::{SnapshotNeeds, VoterRoom};
use quorate_protocol::wire::Added;

use super::*;
use crate::capacity::admission::offers::{Fetching, Lack, Receiver, advice, lack_for};
use crate::capacity::admission::storage::*;
use crate::capacity::usage::peer_memory::MemoryWithData;
use crate::deliberate_bugs::ActiveBug;

const EMPTY: SnapshotNeeds = SnapshotNeeds {
    disk_bytes: 0,
    file_bytes: 0,
    estimated_bytes: 0,
    memory_bytes: 0,
    histories: Added(None),
    voters: None,
    least_bytes: Added(None),
};

fn receiver(machine: Machine, disk_spare: i64) -> Receiver {
    Receiver {
        own: MemoryWithData { memory: machine.memory(machine.capacity), estimated_bytes: 0 },
        least_bytes: 0,
        disk: disk(disk_spare),
        growth_bytes: size(32 * MIB),
        next_snapshot_bytes: 0,
        fetching: Fetching::default(),
        bug: ActiveBug::default(),
    }
}

#[test]
fn a_learner_needs_its_margin_of_memory_or_as_much_as_the_voters() {
    for machine in MACHINES {
        let (part, buffers) = (machine.capacity / 64, machine.reserve / 2);
        for (bytes, fetching, voters, expected) in [
            (60 * part - buffers, 0, Some(64 * part), None),
            (60 * part - buffers + 1, 0, Some(64 * part), Some(1)),
            (30 * part, 30 * part, Some(64 * part), Some(buffers)),
            (66 * part, 0, Some(0), None),
            (66 * part + 1, 0, Some(0), Some(1)),
            (128 * part, 0, None, None),
        ] {
            let voters = voters.map(|memory_bytes| VoterRoom { memory_bytes, disk_bytes: GIB });
            let needs =
                SnapshotNeeds { estimated_bytes: size(bytes), memory_bytes: size(bytes), voters, ..EMPTY };
            let fetching = Fetching {
                unfetched_bytes: 0,
                estimated_bytes: size(fetching),
                memory_bytes: size(fetching),
            };
            let lack = lack_for(needs, &Receiver { fetching, ..receiver(machine, GIB) });
            assert_eq!(lack, expected.map(size).map(Lack::Memory), "{machine:?}: {needs:?}");
        }
    }
}

#[test]
fn a_needed_learner_waits_if_it_is_smaller_than_the_voters_and_the_kept_data_does_not_fit() {
    for machine in MACHINES {
        let (capacity, estimated) = (machine.capacity, 2 * machine.capacity);
        // The data takes a quarter more than its estimate.
        let most = capacity / 5 * 4;
        for (offered, held, voter_room, waits) in [
            (most, 0, 0, false),
            (most + MIB, 0, 0, true),
            (most, MIB, 0, true),
            (most + MIB, 0, capacity - estimated, false),
        ] {
            let needs = SnapshotNeeds {
                estimated_bytes: size(estimated),
                memory_bytes: size(estimated / 4 * 5),
                voters: Some(VoterRoom { memory_bytes: voter_room, disk_bytes: 1024 * GIB }),
                least_bytes: Added(Some(size(offered))),
                ..EMPTY
            };
            let lack = lack_for(needs, &Receiver { least_bytes: size(held), ..receiver(machine, 0) });
            assert_eq!(lack.map(|lack| matches!(lack, Lack::Memory(_))), waits.then_some(true), "{needs:?}");
        }
    }
}

#[test]
fn each_snapshot_needs_its_disk_space_and_a_learner_its_margin_too() {
    for data in DISKS {
        for (voters, edge) in
            [(None, data - 75 * MIB), (Some(GIB), data + 82 * MIB), (Some(0), data - 10 * MIB)]
        {
            let voters = voters.map(|disk_bytes| VoterRoom { memory_bytes: 0, disk_bytes });
            let needs = SnapshotNeeds { disk_bytes: size(data), file_bytes: size(10 * MIB), voters, ..EMPTY };
            let mut node = receiver(MACHINES[0], edge);
            assert_eq!(lack_for(needs, &node), None, "{needs:?}");
            node.fetching.unfetched_bytes = 1;
            assert_eq!(lack_for(needs, &node), Some(Lack::Disk(1)), "{needs:?}");
        }
    }
}

#[test]
fn a_full_disk_recovers_with_a_margin() {
    for snapshot in DISKS {
        for (spare, stored, mib) in [(0, GIB, 80), (-1, 0, 85), (-1, 20 * MIB, 100), (-1, GIB, 112)] {
            assert_eq!(
                needed_free_bytes(disk(spare), size(snapshot), size(stored)),
                size(snapshot + mib * MIB)
            );
        }
        let edge = snapshot + 5 * MIB / 2 - DISK_RESERVE;
        assert_eq!(
            [edge, edge - 1].map(|spare| may_begin_snapshot(disk(spare), size(snapshot))),
            [true, false]
        );
    }
}

#[test]
fn the_backlog_of_a_follower_follows_its_free_memory() {
    assert_eq!(MACHINES.map(|it| backlog_max_bytes(it.memory(it.capacity)) >> 20), [12, 96, 7680]);
    assert_eq!(MACHINES.map(|it| backlog_max_bytes(it.memory(-it.reserve / 2))), [0; 3]);
}

#[test]
fn an_old_state_goes_shortly_before_the_node_is_full() {
    for machine in MACHINES {
        let margin = machine.capacity / 16;
        for (disk_spare, spare, stays_exhausted, expected) in [
            (-75 * MIB, margin + 1, false, SnapshotWork::Continue),
            (-75 * MIB - 1, margin + 1, false, SnapshotWork::StopForDisk),
            (0, margin, false, SnapshotWork::DropOldState),
            (0, 0, false, SnapshotWork::DropOldState),
            (0, -machine.reserve / 2, true, SnapshotWork::StopForMemory),
        ] {
            assert_eq!(while_fetching(disk(disk_spare), machine.memory(spare), stays_exhausted), expected);
        }
    }
}

#[test]
fn a_snapshot_is_written_until_the_reserve_ends() {
    for machine in MACHINES {
        let edge = 5 * MIB / 4 - DISK_RESERVE;
        for (disk_spare, spare, is_applying, expected) in [
            (edge, 1 - machine.reserve / 2, true, SnapshotWork::Continue),
            (edge - 1, 0, false, SnapshotWork::StopForDisk),
            (0, -machine.reserve / 2, false, SnapshotWork::Continue),
            (0, -machine.reserve / 2, true, SnapshotWork::StopForMemory),
        ] {
            assert_eq!(while_writing(disk(disk_spare), machine.memory(spare), is_applying), expected);
        }
    }
}

fn windows_mib(capacity_mib: u64, is_exhausted: bool, count: u64) -> Vec<u64> {
    let memory = NodeMemory { capacity_bytes: capacity_mib << 20, is_exhausted, ..NodeMemory::UNLIMITED };
    (0..count).map(|position| fetch_window_bytes(memory, position, count) >> 20).collect()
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
fn the_advice_has_room_for_all_waiting_replicas_and_for_growth() {
    let small = SnapshotNeeds { memory_bytes: 10, disk_bytes: 100, ..EMPTY };
    let large = SnapshotNeeds { memory_bytes: 30, disk_bytes: 300, ..EMPTY };
    let advised = |waiting: &[_]| Vec::from_iter(advice(waiting));
    assert_eq!(advised(&[]), []);
    assert_eq!(advised(&[(small, Lack::Disk(1))]), [Lack::Disk(51)]);
    assert_eq!(advised(&[(small, Lack::Disk(1)), (large, Lack::Disk(201))]), [Lack::Disk(501)]);
    assert_eq!(
        advised(&[(small, Lack::Disk(1)), (large, Lack::Memory(5))]),
        [Lack::Memory(35), Lack::Disk(501)]
    );
}
