//! Distance and bandwidth between the nodes, in the runs with slow links.
//!
//! Each connection is a stream that keeps its order. The streams between two nodes do not share
//! their bandwidth; the tests with real links cover that.

use std::collections::BTreeMap;

use quorate_harness::rng::Rng;

/// The connections from one node to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stream {
    Urgent,
    Bulk,
    Snapshot,
}

#[derive(Debug)]
pub struct Wires {
    /// The time from each node to the middle of the network.
    distances_us: Vec<u64>,
    /// What each node wrongly adds to its round trips. Safety must not depend on them.
    errors_us: Vec<u64>,
    byte_ns: u64,
    /// For each stream: when its last frame has left, and when it arrives.
    streams: BTreeMap<(usize, usize, Stream), (u64, u64)>,
    pub rng: Rng,
}

impl Wires {
    #[must_use]
    pub fn new(nodes: usize, seed: u64) -> Self {
        let (distances_us, errors_us) = (vec![0; nodes], vec![0; nodes]);
        Self { distances_us, errors_us, byte_ns: 0, streams: BTreeMap::new(), rng: Rng::new(seed, 60) }
    }

    /// Chooses round trips of up to 400 ms, and 1 to 1,000 Mbit/s.
    pub fn change(&mut self) {
        let farthest_us = self.rng.pick(&[500, 500, 8_000, 8_000, 40_000, 100_000]);
        self.distances_us.fill_with(|| self.rng.pick(&[0, farthest_us, farthest_us]));
        self.errors_us.fill_with(|| self.rng.pick(&[0, 0, 100_000, 400_000]));
        self.byte_ns = self.rng.pick(&[8, 800, 8000]);
    }

    pub fn set_round_trip(&mut self, round_trip_us: u64) {
        self.distances_us.fill(round_trip_us / 4);
    }

    pub fn heal(&mut self) {
        self.distances_us.fill(0);
        self.errors_us.fill(0);
        self.byte_ns = 0;
    }

    #[must_use]
    pub fn delay_us(&self, from: usize, to: usize) -> u64 {
        self.distances_us[from] + self.distances_us[to]
    }

    #[must_use]
    pub fn measured_round_trip_us(&self, from: usize, to: usize) -> u64 {
        2 * self.delay_us(from, to) + self.errors_us[from]
    }

    #[must_use]
    pub fn sending_us(&self, bytes: usize) -> u64 {
        bytes as u64 * self.byte_ns / 1000
    }

    /// Returns the time at which a frame arrives that is ready to leave at `ready_us`.
    pub fn send(&mut self, ready_us: u64, (from, to, stream): (usize, usize, Stream), bytes: usize) -> u64 {
        let (sending_us, delay_us) = (self.sending_us(bytes), self.delay_us(from, to));
        let (left_us, arrival_us) = self.streams.entry((from, to, stream)).or_default();
        *left_us = ready_us.max(*left_us) + sending_us;
        *arrival_us = (*left_us + delay_us).max(*arrival_us);
        *arrival_us
    }
}
