//! Which commands a leader accepts.

use quorate_protocol::resources::{Demand, ReserveShare};

use super::*;
use crate::capacity::admission::commands::Decision::{Accept, Reclaim, Refuse, Wait};
use crate::capacity::admission::commands::*;
use crate::capacity::reclaim::{Kind, Reclaiming};
use crate::deliberate_bugs::ActiveBug;

const FULL: Decision = Refuse(Refusal::FullNode);
/// Each share, with the 32nds of the memory reserve and the MiB of the disk reserve that it has.
const SHARES: [(ReserveShare, i64, i64); 9] = [
    (ReserveShare::None, 0, 0),
    (ReserveShare::NewJob, 4, 20),
    (ReserveShare::Lock, 4, 40),
    (ReserveShare::BegunJob, 6, 30),
    (ReserveShare::DeliveredJob, 7, 35),
    (ReserveShare::Result, 8, 40),
    (ReserveShare::FavoredJob, 9, 50),
    (ReserveShare::OldestJob, 12, 60),
    (ReserveShare::Bystander, 16, 70),
];

fn set(bytes: i64) -> Need {
    Need {
        demand: Demand::Keys,
        share: ReserveShare::None,
        advances_job: false,
        command_bytes: 100,
        bound_bytes: bytes.max(100),
        bytes,
        growth: Growth::exactly(bytes),
        is_settled: true,
        place: Place::NoneWaits,
    }
}

fn command(demand: Demand, share: ReserveShare) -> Need {
    Need { demand, share, bound_bytes: 0, ..set(0) }
}

fn first_decision(usage: ShardUsage<'_>, need: Need) -> Decision {
    decide(&usage, &need, &mut Reclaiming::default(), ActiveBug::default())
}

#[test]
fn each_command_stops_at_its_share_of_the_memory_reserve() {
    for machine in MACHINES {
        let at = |spare, need| first_decision(shard(&machine.nodes(spare), [0; 3]), need);
        let edges =
            SHARES.map(|(share, parts, _)| (command(Demand::Adds, share), -machine.reserve / 32 * parts));
        let further = [
            (set(1000), 999),
            (set(0), -machine.reserve / 2),
            (command(Demand::Little, ReserveShare::None), -machine.reserve / 2),
        ];
        for (need, edge) in edges.into_iter().chain(further) {
            assert_eq!([at(edge + 1, need), at(edge, need)], [Accept, FULL], "{machine:?}, {need:?}");
        }
        assert_eq!(at(-machine.reserve, command(Demand::Frees, ReserveShare::None)), Accept);
        assert_eq!(at(-machine.reserve, command(Demand::Adds, ReserveShare::SteadyLock)), Accept);
    }
}

#[test]
fn each_command_stops_at_its_share_of_the_disk_reserve() {
    let room = |spare, is_exhausted| Room::of_disk(spare, size(DISK_RESERVE), is_exhausted);
    for (share, _, mib) in SHARES.into_iter().chain([(ReserveShare::SteadyLock, 0, 40)]) {
        let fits = |spare| fits_on_full_disk(room(spare, false), Demand::Adds, share);
        assert_eq!([1 - mib * MIB, -mib * MIB].map(fits), [true, false], "{share:?}");
    }
    for (demand, expected) in
        [(Demand::Keys, [false, false]), (Demand::Little, [true, false]), (Demand::Frees, [true, true])]
    {
        let fits =
            |is_exhausted| fits_on_full_disk(room(-75 * MIB, is_exhausted), demand, ReserveShare::None);
        assert_eq!([false, true].map(fits), expected, "{demand:?}");
    }
}

#[test]
fn the_cheapest_data_that_suffices_makes_room_on_a_node() {
    for machine in MACHINES {
        let part = machine.capacity / 16;
        for (of_jobs, cache, expected) in [
            (2 * part, 6 * part, Reclaim(Kind::Keys, 1000)),
            (2 * part + 1, 6 * part, Reclaim(Kind::JobKeys, part + 1000)),
            (0, 1999, FULL),
        ] {
            let decision = first_decision(shard(&machine.with_cache(0), [part, of_jobs, cache]), set(1000));
            assert_eq!(decision, expected, "{machine:?}: {of_jobs}, {cache}");
        }
        let futile = ShardResources { eviction_helps: false, ..machine.with_cache(0) };
        assert_eq!(first_decision(shard(&futile, [0, 0, part / 2]), set(1000)), FULL);
    }
}

#[test]
fn the_cheapest_keys_that_suffice_make_room_under_their_limit() {
    for machine in MACHINES {
        let part = machine.capacity / 64;
        let mut nodes = machine.with_cache(48 * part);
        nodes.key_limit.max = size(16 * part);
        for (keys, bytes, expected) in [
            ([15, 0, 0], part, Accept),
            ([15, 0, 0], part + 1, Refuse(Refusal::KeyLimit)),
            ([17, 0, 0], 0, Accept),
            ([15, 1, 0], part, Reclaim(Kind::JobKeys, part)),
            ([15, 1, 0], part + 1, Refuse(Refusal::KeyLimit)),
            ([0, 4, 12], part, Reclaim(Kind::Keys, part)),
            ([0, 5, 11], part, Reclaim(Kind::JobKeys, part)),
            ([0, 4, 12], 13 * part, Reclaim(Kind::JobKeys, part)),
            ([0, 4, 12], 16 * part + 1, Refuse(Refusal::KeyLimit)),
        ] {
            let decision = first_decision(shard(&nodes, keys.map(|parts| parts * part)), set(bytes));
            assert_eq!(decision, expected, "{machine:?}: {keys:?}, {bytes}");
        }
    }
}

#[test]
fn a_write_waits_while_only_its_worst_case_does_not_fit() {
    for machine in MACHINES {
        let mut nodes = machine.nodes(machine.capacity / 2);
        nodes.key_limit.max = size(machine.capacity / 4);
        let usage = shard(&nodes, [machine.capacity / 4 - 3000, 0, 0]);
        for (pending, need, expected) in [
            (Growth::between(0, 2000), set(1000), Accept),
            (Growth::between(0, 2001), set(1000), Wait(WaitsFor::WritesInProgress)),
            (Growth::exactly(2001), set(1000), Refuse(Refusal::KeyLimit)),
            (
                Growth::default(),
                Need { is_settled: false, ..set(machine.capacity) },
                Wait(WaitsFor::WritesInProgress),
            ),
            (Growth::default(), Need { place: Place::BehindOthers, ..set(1) }, Wait(WaitsFor::EarlierWrites)),
            (Growth::default(), Need { place: Place::BehindOthers, ..set(0) }, Accept),
        ] {
            assert_eq!(
                first_decision(ShardUsage { pending, ..usage }, need),
                expected,
                "{pending:?}, {need:?}"
            );
        }
    }
}

#[test]
fn a_write_waits_for_evicted_memory_for_two_seconds() {
    for machine in MACHINES {
        let keys = [0, 0, machine.capacity];
        let nodes = machine.with_cache(1 - machine.reserve / 8);
        assert_eq!(first_decision(shard(&nodes, keys), set(1000)), Reclaim(Kind::Keys, 1000));
        let nodes = machine.with_cache(-machine.reserve / 8);
        let mut reclaiming = Reclaiming::default();
        let at = |now| {
            decide(
                &ShardUsage { now, ..shard(&nodes, keys) },
                &set(1000),
                &mut reclaiming,
                ActiveBug::default(),
            )
        };
        let paused = Wait(WaitsFor::EvictedMemory);
        assert_eq!([0, 1_999_999, 2_000_000].map(at), [paused, paused, Reclaim(Kind::Keys, 1000)]);
    }
}

#[test]
fn during_a_snapshot_only_a_cache_takes_changes_on_a_full_node() {
    for machine in MACHINES {
        let change =
            |nodes| first_decision(ShardUsage { is_writing_snapshot: true, ..shard(&nodes, [0; 3]) }, set(0));
        assert_eq!(
            [machine.nodes(100), machine.nodes(99), machine.with_cache(0)].map(change),
            [Accept, FULL, Accept]
        );
    }
}

#[test]
fn shortcuts_caches_and_sessions_have_their_edges() {
    for machine in MACHINES {
        let mut nodes = machine.nodes(machine.capacity / 2);
        nodes.key_limit.max = size(machine.capacity);
        let plenty = |keys, bytes| {
            has_plenty(&nodes, &Reclaiming::default(), keys, Growth::default(), Growth::exactly(bytes))
        };
        assert_eq!([-1, 0].map(|more| plenty(0, machine.capacity / 16 + more)), [true, false]);
        assert_eq!([0, 1].map(|bytes| plenty(machine.capacity / 4 * 3, bytes)), [true, false]);
        assert_eq!(
            [1, 0].map(|more| may_cache_keys(machine.memory(machine.capacity / 32 + more))),
            [true, false]
        );
        for (spare, fewer, expected) in [(1, 0, true), (0, 1, true), (0, 0, false)] {
            assert_eq!(may_open_session(machine.memory(spare), FULL_NODE_SESSIONS_MAX - fewer), expected);
        }
    }
}
