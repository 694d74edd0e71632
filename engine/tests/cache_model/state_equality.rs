//! Decides which states are equal: states have the same fingerprint if no later event can
//! distinguish them.
//!
//! The engine behaves in the same way if only these three things differ, so a fingerprint leaves
//! them out:
//! - *Points in time*: a fingerprint contains only remaining and elapsed times, up to a limit above
//!   which they make no difference.
//! - *Absolute numbers*: the engine compares the numbers of grants and invalidations only with
//!   others for the same node, and only their order matters. So the fingerprint renumbers them in
//!   the same order. The same holds for epochs, generations and values.
//! - *Names of nodes*: if the two nodes that do not lead the shard are exchanged, the state is
//!   still equal. So the test computes the fingerprint for both orders of the nodes, and uses the
//!   smaller one.
//!
//! Messages of the cache protocol can arrive in any order, so their order makes no difference.
//! Requests and responses on the same link arrive in order, so their order is a part of the
//! fingerprint.

use quorate_engine::cache::model_fingerprint::{Fingerprint, Kind};
use quorate_protocol::id::NodeId;
use xxhash_rust::xxh3::xxh3_128;

use crate::messages_in_flight::{InFlight, LEASE_US, id};
use crate::simulated_cluster::Model;

type Numbers = Vec<(Kind, u64)>;

pub(crate) fn fingerprint(model: &Model) -> u128 {
    let others: Vec<usize> = (0..3).filter(|at| *at != model.leader).collect();
    let orders = [[model.leader, others[0], others[1]], [model.leader, others[1], others[0]]];
    orders.map(|order| fingerprint_in_order(model, order)).into_iter().min().expect("there are two orders")
}

fn fingerprint_in_order(model: &Model, order: [usize; 3]) -> u128 {
    let ids: [NodeId; 3] = order.map(id);
    let mut fingerprint = Fingerprint { now: model.now, order: &ids, numbers: Vec::with_capacity(128) };
    fingerprint.plain(model.term);
    fingerprint.remaining(model.leader_until);
    fingerprint.plain(model.cut_off);
    model.budget.fingerprint(&mut fingerprint);
    model.directory.fingerprint(&mut fingerprint);
    for (place, at) in (0_u8..).zip(order) {
        let node = &model.nodes[at];
        node.client.fingerprint(&mut fingerprint, place, LEASE_US);
        fingerprint.plain(node.term);
        for key in 0..node.read_cache.values.len() {
            let cached_value = model.cached_value(at, key);
            fingerprint.plain(cached_value.is_some());
            cached_value.inspect(|value| fingerprint.number(Kind::Value, *value));
        }
        fingerprint.remaining(node.read_cache.until);
        fingerprint.number(Kind::Generation(place), node.read_cache.generation);
    }
    for (write, proposal) in &model.waiting {
        fingerprint.number(Kind::Write, *write);
        proposal.fingerprint(&mut fingerprint);
    }
    fingerprint.count(model.proposed.len());
    model.proposed.iter().for_each(|proposal| proposal.fingerprint(&mut fingerprint));
    for value in model.applied.iter().chain(&model.acknowledged) {
        fingerprint.number(Kind::Value, *value);
    }
    let mut in_flight: Vec<(u64, Numbers)> = Vec::with_capacity(model.in_flight.len());
    let state = std::mem::take(&mut fingerprint.numbers);
    for (at, one) in (0..).zip(&model.in_flight) {
        one.fingerprint(&mut fingerprint);
        // Requests and responses on a link arrive in order, so their position matters. Messages of
        // the cache protocol can arrive in any order, so all of them get position 0.
        let position = if matches!(one, InFlight::Message { .. }) { 0 } else { at };
        in_flight.push((position, std::mem::take(&mut fingerprint.numbers)));
    }
    hash(state, in_flight)
}

fn hash(mut numbers: Numbers, mut in_flight: Vec<(u64, Numbers)>) -> u128 {
    let mut known: Numbers =
        numbers.iter().chain(in_flight.iter().flat_map(|(_, numbers)| numbers)).copied().collect();
    known.retain(|(kind, _)| *kind != Kind::Plain);
    known.sort_unstable();
    known.dedup();
    let rank = |(kind, value): &mut (Kind, u64)| {
        if *kind != Kind::Plain && *value > 0 {
            let first = known.partition_point(|one| *one < (*kind, 1));
            let place = known.partition_point(|one| *one < (*kind, *value));
            *value = (place - first) as u64 + 1;
        }
    };
    numbers.iter_mut().for_each(rank);
    in_flight.iter_mut().for_each(|(_, numbers)| numbers.iter_mut().for_each(rank));
    // For each request, response or message in flight, the first two numbers identify its link. So
    // those of the same link stay together after sorting, and `at`, the position, keeps them in
    // order.
    in_flight.sort_unstable_by(|(at, numbers), (other_at, other)| {
        (&numbers[..2], at, numbers).cmp(&(&other[..2], other_at, other))
    });
    // The kind of each number is part of the hash. Otherwise an epoch and a time with the same
    // value would look equal.
    let mut bytes = Vec::with_capacity(2048);
    for numbers in core::iter::once(&numbers).chain(in_flight.iter().map(|(_, numbers)| numbers)) {
        bytes.extend_from_slice(&numbers.len().to_le_bytes());
        for (kind, value) in numbers {
            bytes.extend_from_slice(&code(*kind));
            bytes.extend_from_slice(&value.to_le_bytes());
        }
    }
    xxh3_128(&bytes)
}

fn code(kind: Kind) -> [u8; 2] {
    match kind {
        Kind::Plain => [0, 0],
        Kind::Number(place) => [1, place],
        Kind::Epoch(place) => [2, place],
        Kind::Generation(place) => [3, place],
        Kind::Write => [4, 0],
        Kind::Value => [5, 0],
    }
}
