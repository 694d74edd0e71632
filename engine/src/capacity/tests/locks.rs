//! Which share of the reserve a LOCK gets.

use quorate_protocol::resources::JobHold;
use quorate_protocol::resources::ReserveShare::{Lock, OldestJob, SteadyLock};

use super::*;
use crate::capacity::admission::locks::{share_of_lock, steady_lock_bytes};

#[test]
fn the_shards_of_a_node_divide_the_growth_of_steady_locks() {
    for machine in MACHINES {
        for node_replicas in [1, 4, 64] {
            let steady_lock_bytes = size(machine.capacity / 100);
            let nodes = ShardResources { steady_lock_bytes, node_replicas, ..machine.nodes(0) };
            let limit = steady_lock_bytes + size(machine.reserve) / 32 / node_replicas;
            let shares = [0, limit - 1, limit].map(|bytes| share_of_lock(&nodes, bytes, None));
            assert_eq!(shares, [SteadyLock, SteadyLock, Lock], "{machine:?}, {node_replicas} replicas");
        }
    }
}

#[test]
fn a_few_locks_count_as_those_of_the_oldest_held_job() {
    for machine in MACHINES {
        let nodes = ShardResources { node_replicas: 4, ..machine.nodes(0) };
        for (are_held, less, expected) in [(true, 1, OldestJob), (true, 0, Lock), (false, 1, Lock)] {
            assert_eq!(
                share_of_lock(
                    &nodes,
                    size(machine.reserve / 32 - less),
                    are_held.then_some(&JobHold::default())
                ),
                expected
            );
        }
    }
}

#[test]
fn a_replica_remembers_the_least_size_of_its_locks_during_a_shortage() {
    for (spare, is_behind, bytes, expected) in
        [(0, false, 11, 10), (0, false, 9, 9), (1, false, 11, 11), (0, true, 11, 11)]
    {
        let nodes = ShardResources { steady_lock_bytes: 10, ..MACHINES[0].nodes(spare) };
        assert_eq!(steady_lock_bytes(&nodes, bytes, is_behind), expected);
    }
}
