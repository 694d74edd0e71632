//! The state of the simulated network: links, partitions and the quality of the transport.

use std::collections::{BTreeMap, VecDeque};

use quorate_engine::flow_control::LinkQueue;
use quorate_harness::rng::Rng;
use quorate_protocol::peer::LinkFrame;

use super::wires::Wires;

/// How well the network transports frames, which are messages between nodes.
#[derive(Debug, Clone, Copy)]
pub struct Quality {
    /// How many Raft and snapshot frames get lost, per thousand.
    pub loss: u64,
    /// How many Raft and snapshot frames arrive twice, per thousand.
    pub duplicated: u64,
    /// How many frames get an additional delay of up to 300 ms, per thousand.
    pub slow: u64,
    /// The maximum delay of a normal frame, in microseconds. Some frames take longer (see `slow`).
    pub delay: u64,
}

impl Quality {
    /// The quality of a local network without faults.
    pub const GOOD: Self = Self { loss: 0, duplicated: 0, slow: 0, delay: 400 };
}

/// A link: a connection on which a node forwards requests of its clients to another node, and gets
/// the replies. End 0 is the node that opened the link, end 1 is the other node.
#[derive(Debug)]
pub struct Link {
    pub nodes: [usize; 2],
    pub open: [bool; 2],
    /// The frames that were sent to each end and have not arrived yet.
    pub in_flight: [VecDeque<LinkFrame>; 2],
    /// The earliest time at which the next frame can arrive at each end. It ensures that the frames
    /// in each direction stay in order.
    pub due: [u64; 2],
    /// For each end of the link: since when frames to this end have waited, because a network
    /// partition blocks them. If they wait too long, the sender closes the link.
    pub stalled: [Option<u64>; 2],
    pub senders: [LinkSender; 2],
}

/// What one end of a slow link has not sent yet.
#[derive(Debug)]
pub struct LinkSender {
    pub queue: LinkQueue,
    pub large: Option<LinkFrame>,
    /// True if an `Event::LinkSend` is scheduled.
    pub is_busy: bool,
}

impl Default for LinkSender {
    fn default() -> Self {
        // So little that some requests of a run count as large.
        Self { queue: LinkQueue::new(400), large: None, is_busy: false }
    }
}

/// The network: all links between nodes, and the current faults.
#[derive(Debug)]
pub struct Network {
    /// `blocked[from][to]` is true if no frame can get from one node to the other.
    pub blocked: Vec<Vec<bool>>,
    /// The current quality of the network.
    pub quality: Quality,
    pub links: BTreeMap<u64, Link>,
    /// The number of each link that a node currently uses. The key consists of the node that opened
    /// the link, the other node, and the end that uses the link: 0 for the first of these nodes, 1
    /// for the second.
    pub active_links: BTreeMap<(usize, usize, usize), u64>,
    /// `None` in the runs without slow links, in which frames overtake each other.
    pub wires: Option<Wires>,
    pub next: u64,
    pub rng: Rng,
}

impl Network {
    /// Returns a network without links.
    #[must_use]
    pub fn new(nodes: usize, seed: u64, is_slow: bool) -> Self {
        Self {
            blocked: vec![vec![false; nodes]; nodes],
            quality: Quality::GOOD,
            links: BTreeMap::new(),
            active_links: BTreeMap::new(),
            wires: is_slow.then(|| Wires::new(nodes, seed)),
            next: 1,
            rng: Rng::new(seed, 3),
        }
    }

    /// Ends all network faults: partitions, and lost, duplicated or late frames.
    pub fn heal(&mut self) {
        self.blocked.iter_mut().for_each(|row| row.fill(false));
        self.quality = Quality::GOOD;
        self.wires.iter_mut().for_each(Wires::heal);
    }

    /// Returns a random delay for the next frame.
    pub fn delay(&mut self) -> u64 {
        let delay = self.rng.between(30..self.quality.delay + 31);
        if self.rng.chance(self.quality.slow) { delay + self.rng.below(300_000) } else { delay }
    }
}
