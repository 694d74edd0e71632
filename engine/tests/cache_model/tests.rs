//! Model test of the cache protocol: explores every order of events within bounds.
//!
//! Messages arrive, are lost or are duplicated; time passes; nodes read, write and evict keys;
//! leases end; and leadership moves. The test runs the engine's own directory and cache clients.
//!
//! In every state, the test checks that no node can return a cached value that is older than the
//! last acknowledged write of the key.
//!
//! - `simulated_cluster.rs`: the events
//! - `messages_in_flight.rs`: the requests and messages in flight
//! - `state_equality.rs`: which states are equal, so that the search examines only one of them
//! - `state_exploration.rs`: the search

mod messages_in_flight;
mod simulated_cluster;
mod state_equality;
mod state_exploration;

use quorate_engine::deliberate_bugs::{ActiveBug, Bug};
use simulated_cluster::{Bounds, UNLIMITED};
use state_exploration::explore;

/// The allocator of the server, which makes this search quicker.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Limits of a search with one key: one read, two writes, any number of expired leases, and one
/// change of the shard's leader.
const ONE_KEY: Bounds = Bounds {
    keys: 1,
    reads: 1,
    writes: 2,
    evictions: 0,
    duplicates: 0,
    failovers: 1,
    steps: UNLIMITED,
    in_flight: 3,
    states: 4_000_000,
};

/// Limits of a search with one key and two reads, so that two nodes can cache the key.
const SHARED: Bounds = Bounds { reads: 2, writes: 1, failovers: 0, in_flight: 2, ..ONE_KEY };

/// Limits of a search with one key, in which a node can evict the key once from its cache, and one
/// message can arrive twice.
const DUPLICATES: Bounds = Bounds { writes: 1, evictions: 1, duplicates: 1, in_flight: 2, ..ONE_KEY };

/// Limits of a search with two keys of the same shard.
const TWO_KEYS: Bounds = Bounds { keys: 2, writes: 1, in_flight: 2, ..ONE_KEY };

#[allow(clippy::print_stdout, reason = "the figures are shown with --nocapture")]
fn check(bounds: Bounds) {
    let outcome = explore(bounds, ActiveBug::default());
    println!("{bounds:?}: {} states", outcome.states);
    assert!(outcome.violation.is_none(), "{}", outcome.violation.unwrap_or_default());
    assert!(outcome.is_complete, "the search stopped after {} states", outcome.states);
}

#[test]
fn one_key() {
    check(ONE_KEY);
}

#[test]
fn one_key_that_two_nodes_read() {
    check(SHARED);
}

#[test]
fn one_key_with_an_eviction_and_a_duplicate_message() {
    check(DUPLICATES);
}

#[test]
fn two_keys() {
    check(TWO_KEYS);
}

/// Runs the search with limits from the environment variable `QUORATE_MODEL`, in the order of the
/// fields of `Bounds`: `QUORATE_MODEL=1,2,2,1,1,1,255,2,50000000`.
#[test]
fn bounds_from_the_environment() {
    let Ok(asked) = std::env::var("QUORATE_MODEL") else { return };
    let numbers: Vec<usize> =
        asked.split(',').map(|n| n.parse().expect("QUORATE_MODEL consists of numbers")).collect();
    let [keys, few @ .., in_flight, states] = &numbers[..] else {
        panic!("QUORATE_MODEL needs nine numbers, not {asked}")
    };
    let few: Vec<u8> = few
        .iter()
        .map(|n| u8::try_from(*n).expect("counts are at most 255, which means unlimited"))
        .collect();
    let [reads, writes, evictions, duplicates, failovers, steps] = few[..] else {
        panic!("QUORATE_MODEL needs nine numbers, not {asked}");
    };
    let (keys, in_flight, states) = (*keys, *in_flight, *states);
    check(Bounds { keys, reads, writes, evictions, duplicates, failovers, steps, in_flight, states });
}

#[allow(clippy::print_stdout, reason = "the figures are shown with --nocapture")]
#[test]
fn every_broken_rule_is_seen() {
    let bounds = Bounds { writes: 1, ..ONE_KEY };
    check(bounds);
    for bug in [
        Bug::InvalidatedLineKept,
        Bug::OvertakenFillKept,
        Bug::WriterLineKept,
        Bug::CachedDuringWrite,
        Bug::ExpiredLeaseRenewed,
        Bug::LeaseBeyondHome,
        Bug::RenewalAnswersInvalidation,
        Bug::EarlierInvalidationIgnored,
    ] {
        let outcome = explore(bounds, ActiveBug(Some(bug)));
        println!("{bug:?}: violation after {} states", outcome.states);
        let is_stale = outcome.violation.is_some_and(|text| text.contains("was acknowledged"));
        assert!(is_stale, "{bug:?}: no outdated value in {} states", outcome.states);
    }
}
