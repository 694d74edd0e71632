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

use std::ops::Range;

use quorate_engine::cache::model_fingerprint::{Fingerprint, Kind};
use quorate_protocol::id::NodeId;
use xxhash_rust::xxh3::xxh3_128;

use crate::messages_in_flight::{InFlight, LEASE_US, id};
use crate::simulated_cluster::Model;

/// A number with its kind in the upper half. Otherwise an epoch and a time with the same value
/// would look equal.
type Word = u128;

pub(crate) fn fingerprint(model: &Model) -> u128 {
    let others: Vec<usize> = (0..3).filter(|at| *at != model.leader).collect();
    let orders = [[model.leader, others[0], others[1]], [model.leader, others[1], others[0]]];
    orders.map(|order| fingerprint_in_order(model, order)).into_iter().min().expect("there are two orders")
}

fn fingerprint_in_order(model: &Model, order: [usize; 3]) -> u128 {
    let ids: [NodeId; 3] = order.map(id);
    let mut fingerprint = Fingerprint { now: model.now, order: &ids, numbers: Vec::with_capacity(256) };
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
    let state_length = fingerprint.numbers.len();
    let mut in_flight: Vec<(u64, Range<usize>)> = Vec::with_capacity(model.in_flight.len());
    for (at, one) in (0..).zip(&model.in_flight) {
        let start = fingerprint.numbers.len();
        one.fingerprint(&mut fingerprint);
        // Requests and responses on a link arrive in order, so their position matters. Messages of
        // the cache protocol can arrive in any order, so all of them get position 0.
        let position = if matches!(one, InFlight::Message { .. }) { 0 } else { at };
        in_flight.push((position, start..fingerprint.numbers.len()));
    }
    let words = renumber(&fingerprint.numbers);
    // For each request, response or message in flight, the first two numbers identify its link. So
    // those of the same link stay together after sorting, and their positions keep them in order.
    in_flight.sort_unstable_by_key(|(at, range)| (&words[range.start..][..2], *at, &words[range.clone()]));
    let mut bytes = Vec::with_capacity(4096);
    for range in std::iter::once(0..state_length).chain(in_flight.into_iter().map(|(_, range)| range)) {
        bytes.extend_from_slice(&range.len().to_le_bytes());
        for word in &words[range] {
            bytes.extend_from_slice(&word.to_le_bytes()[..10]);
        }
    }
    xxh3_128(&bytes)
}

/// Replaces each number by its rank among those of its kind. Plain numbers and 0 stay as they are.
fn renumber(numbers: &[(Kind, u64)]) -> Vec<Word> {
    let mut words = Vec::with_capacity(numbers.len());
    let mut places = Vec::with_capacity(64);
    for (at, &(kind, value)) in numbers.iter().enumerate() {
        let word = Word::from(code(kind)) << 64 | Word::from(value);
        words.push(word);
        if !matches!(kind, Kind::Plain) && value > 0 {
            places.push(word << 16 | at as Word);
        }
    }
    places.sort_unstable();
    let (mut before, mut rank) = (0, 0);
    for place in places {
        let (word, at) = (place >> 16, (place & 0xffff) as usize);
        rank = if word >> 64 == before >> 64 { rank + Word::from(word > before) } else { 1 };
        words[at] = word >> 64 << 64 | rank;
        before = word;
    }
    words
}

fn code(kind: Kind) -> u16 {
    u16::from_be_bytes(match kind {
        Kind::Plain => [0, 0],
        Kind::Number(place) => [1, place],
        Kind::Epoch(place) => [2, place],
        Kind::Generation(place) => [3, place],
        Kind::Write => [4, 0],
        Kind::Value => [5, 0],
    })
}
