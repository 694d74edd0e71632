//! The zones with which the nodes start, and the leaders that the operator chooses.

use quorate_harness::rng::Rng;
use quorate_protocol::id::{NodeId, ShardId};
use quorate_protocol::placement::{LeaderChoice, Zone};

/// Node N is in the zone of letter N, counted cyclically.
const LAYOUTS: [&[u8]; 5] = [b"abc", b"aabbcc", b"aaabc", b"abcd", b"ab"];

/// The zones of a run.
#[derive(Debug)]
pub struct Zones {
    pub rng: Rng,
    layout: &'static [u8],
}

impl Zones {
    /// Chooses a layout.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed, 71);
        Self { layout: rng.pick(&LAYOUTS), rng }
    }

    /// Returns the true zone of the node with this index.
    #[must_use]
    pub fn of(&self, at: usize) -> Zone {
        Zone::parse(&[self.layout[at % self.layout.len()]]).expect("a letter is a name")
    }

    /// Returns the setting for a start of a node. With faults, it may be missing or wrong.
    pub fn setting(&mut self, at: usize, has_faults: bool) -> Option<Zone> {
        match self.rng.below(10) {
            0 if has_faults => None,
            1 if has_faults => Some(self.of(at + 1)),
            _ => Some(self.of(at)),
        }
    }

    /// Returns random arguments for MEMBER LEAD. The cluster refuses some of them.
    pub fn leader_choice(&mut self, nodes: usize) -> LeaderChoice {
        let at = self.rng.index(nodes);
        let shard = self.rng.pick(&[None, Some(ShardId(0)), Some(ShardId(1))]);
        match self.rng.below(4) {
            0 => LeaderChoice::Auto(shard),
            1 => LeaderChoice::Zone(self.of(at)),
            _ => LeaderChoice::Node((NodeId(at as u64 + 1), shard)),
        }
    }
}
