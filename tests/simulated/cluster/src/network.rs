//! The links between nodes, and the frames on them.
//!
//! Invariants:
//! - A frame is sent only on a link in `open`, and no link is in both `open` and `cut`.
//! - All frames take the same time, so `transits` is in the order of arrival.

use std::collections::{BTreeSet, VecDeque};

use quorate_engine::effect::{Input, Side};
use quorate_protocol::id::NodeId;
use quorate_server::os::clock;

/// The sender and the receiver.
pub(crate) type Link = (u64, u64);

struct Transit {
    arrives_us: u64,
    link: Link,
    input: Input,
}

#[derive(Default)]
pub(crate) struct Network {
    delay_us: u64,
    open: BTreeSet<Link>,
    cut: BTreeSet<Link>,
    transits: VecDeque<Transit>,
}

/// The inputs with which a node learns that its links to `peer` have ended.
pub(crate) fn links_down(peer: u64) -> [Input; 2] {
    [Side::Opener, Side::Reached].map(|side| Input::LinkDown { peer: NodeId(peer), side })
}

pub(crate) fn links_up(peer: u64) -> [Input; 2] {
    [Side::Opener, Side::Reached].map(|side| Input::LinkUp { peer: NodeId(peer), side })
}

impl Network {
    pub(crate) fn new(round_trip_us: u64) -> Self {
        Self { delay_us: round_trip_us / 2, ..Self::default() }
    }

    pub(crate) fn open_links(&self) -> impl Iterator<Item = Link> {
        self.open.iter().copied()
    }

    /// Returns false if the link is cut, or was open already.
    pub(crate) fn open(&mut self, link: Link) -> bool {
        !self.cut.contains(&link) && self.open.insert(link)
    }

    /// Loses the frames on a link, and keeps it closed until `repair`. Returns true if it was open.
    pub(crate) fn cut(&mut self, link: Link) -> bool {
        self.transits.retain(|transit| transit.link != link);
        self.cut.insert(link);
        self.open.remove(&link)
    }

    pub(crate) fn repair(&mut self) {
        self.cut.clear();
    }

    /// Closes the links of a process that has ended. The others learn it after its last frames.
    pub(crate) fn disconnect(&mut self, node: u64) {
        self.transits.retain(|transit| transit.link.1 != node);
        let own: Vec<Link> = self.open_links().filter(|(from, _)| *from == node).collect();
        for link in own {
            for input in links_down(node) {
                self.send(link, input);
            }
        }
        self.open.retain(|(from, to)| *from != node && *to != node);
    }

    pub(crate) fn send(&mut self, link: Link, input: Input) {
        if self.open.contains(&link) {
            self.transits.push_back(Transit { arrives_us: clock::mono() + self.delay_us, link, input });
        }
    }

    pub(crate) fn next_arrival_us(&self) -> Option<u64> {
        self.transits.front().map(|first| first.arrives_us)
    }

    /// Takes the inputs that have arrived, each with its receiver.
    pub(crate) fn take_arrived(&mut self) -> impl Iterator<Item = (u64, Input)> {
        let arrived = self.transits.partition_point(|transit| transit.arrives_us <= clock::mono());
        self.transits.drain(..arrived).map(|transit| (transit.link.1, transit.input))
    }
}
