//! What the seeded tests share: a cluster, the cuts of the input, and outages.

use std::ops::Range;

use quorate_engine::deliberate_bugs::{ActiveBug, Bug};
use quorate_harness::rng::Rng;
use quorate_thread_cluster::{Client, Setup, ThreadCluster};

pub(crate) const SHARDS: u16 = 3;

/// `QUORATE_SEEDS=100..5000` runs other seeds.
pub(crate) fn seeds(usual: u64) -> Range<u64> {
    let Ok(range) = std::env::var("QUORATE_SEEDS") else { return 1..usual + 1 };
    let (start, end) = range.split_once("..").expect("a range such as 100..5000");
    start.parse().expect("a seed")..end.parse().expect("a seed")
}

pub(crate) struct Run {
    pub(crate) cluster: ThreadCluster,
    pub(crate) rng: Rng,
    pub(crate) has_busy_leaders: bool,
    /// When the next outage begins or ends.
    change_at_us: u64,
    has_outage: bool,
}

impl Run {
    /// With `has_faults`, nodes are cut off, and the leaders of some runs are often busy.
    pub(crate) fn new(seed: u64, has_faults: bool, bug: Option<Bug>) -> Self {
        let mut rng = Rng::new(seed, 0);
        let setup = Setup { round_trip_us: rng.pick(&[2000, 10_000, 20_000]), seed, ..Setup::new(3, SHARDS) };
        let has_busy_leaders = has_faults && rng.chance(300);
        let cluster = ThreadCluster::start_with(setup, |config| {
            config.bug = ActiveBug(bug);
            config.in_flight_max = if has_busy_leaders { 8 } else { config.in_flight_max };
        });
        let change_at_us = if has_faults { cluster.now_us() + rng.below(500_000) } else { u64::MAX };
        Self { cluster, rng, has_busy_leaders, change_at_us, has_outage: false }
    }

    /// Begins an outage of one node, instead of the next random change.
    pub(crate) fn cut_off(&mut self, node: u64, time_us: u64) {
        self.cluster.repair();
        self.cluster.isolate(node, self.rng.chance(500));
        (self.has_outage, self.change_at_us) = (true, self.cluster.now_us() + time_us);
    }

    pub(crate) fn any_node(&mut self) -> u64 {
        self.rng.between(1..4)
    }

    /// Perhaps sends a part of `unsent`, which may end anywhere.
    pub(crate) fn send_some(&mut self, client: Client, unsent: &mut Vec<u8>) {
        let bytes_max = self.rng.pick(&[1, 1, 1, 4, 30, 200, 100_000]);
        let count = self.rng.index(bytes_max).min(unsent.len());
        self.cluster.buffers(client).input.extend(unsent.drain(..count));
    }

    pub(crate) fn send_all(&mut self, client: Client, mut unsent: Vec<u8>) {
        while !unsent.is_empty() {
            self.send_some(client, &mut unsent);
            self.step();
        }
    }

    pub(crate) fn step(&mut self) {
        if self.cluster.now_us() >= self.change_at_us {
            self.has_outage = !self.has_outage;
            self.change_at_us += self.rng.between(20_000..1_500_000);
            if self.has_outage {
                // Without two nodes, no shard has a majority.
                for _ in 0..self.rng.between(1..3) {
                    let node = self.any_node();
                    self.cluster.isolate(node, self.rng.chance(500));
                }
            } else {
                self.cluster.repair();
            }
        }
        self.cluster.step(self.change_at_us);
    }

    /// Ends the outages, and returns the value of a key.
    pub(crate) fn final_value(&mut self, key: &str) -> String {
        self.change_at_us = u64::MAX;
        self.cluster.repair();
        let client = self.cluster.connect(1);
        let read = |cluster: &mut ThreadCluster| cluster.ask(client, &format!("GET {key}")).pop();
        self.cluster.run_until("a value", |cluster| read(cluster).filter(|value| !value.starts_with('-')))
    }
}

/// Returns the numbers in a value such as `3,7,`.
pub(crate) fn numbers(value: &str) -> Vec<usize> {
    value.split(',').filter_map(|number| number.parse().ok()).collect()
}

pub(crate) fn is_refusal(reply: &str) -> bool {
    ["-CLUSTERDOWN", "-TRYAGAIN", "-BUSY", "-LOADING"].iter().any(|code| reply.starts_with(code))
}
