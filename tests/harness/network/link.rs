//! Decides whether and when a packet arrives. Packets of one direction never pass each other.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The bottleneck drops a packet that would wait longer than this.
const BUFFER: Duration = Duration::from_millis(30);

/// The properties of the link between two hosts.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Link {
    /// Each direction delays its packets by half of this.
    pub round_trip_ms: u64,
    /// Each packet gets a further random delay up to this.
    pub jitter_ms: u64,
    /// The share of lost packets, from 0 to 1.
    pub loss: f64,
    /// The bottleneck of each direction. 0 stands for none.
    pub mbit_per_s: u64,
}

impl Link {
    /// No delay, no loss and no bottleneck.
    pub const FAST: Self = Self::new(0, 0);

    /// A link without jitter, which loses packets only at its bottleneck.
    #[must_use]
    pub const fn new(round_trip_ms: u64, mbit_per_s: u64) -> Self {
        Self { round_trip_ms, jitter_ms: 0, loss: 0.0, mbit_per_s }
    }
}

/// One direction of a link.
#[derive(Debug)]
pub(crate) struct Direction {
    pub(crate) link: Link,
    pub(crate) is_cut: bool,
    pub(crate) carried_bytes: usize,
    /// When the last packet leaves the bottleneck.
    busy_until: Instant,
    /// The packets on their way, with their times of arrival.
    packets: VecDeque<(Instant, Vec<u8>)>,
}

impl Direction {
    pub(crate) fn new(now: Instant) -> Self {
        Self { link: Link::FAST, is_cut: false, carried_bytes: 0, busy_until: now, packets: VecDeque::new() }
    }

    pub(crate) fn send(&mut self, packet: &[u8], now: Instant, rng: &mut fastrand::Rng) {
        let Link { round_trip_ms, jitter_ms, loss, mbit_per_s } = self.link;
        if self.is_cut || self.busy_until > now + BUFFER || rng.f64() < loss {
            return;
        }
        let sending_ns = (packet.len() as u64 * 8000).checked_div(mbit_per_s).unwrap_or(0);
        self.busy_until = self.busy_until.max(now) + Duration::from_nanos(sending_ns);
        self.carried_bytes += packet.len();
        let delay = Duration::from_micros(round_trip_ms * 500 + rng.u64(..=jitter_ms * 1000));
        self.packets.push_back((self.busy_until + delay, packet.to_vec()));
    }

    pub(crate) fn next_arrival(&self) -> Option<Instant> {
        self.packets.front().map(|(arrival, _)| *arrival)
    }

    pub(crate) fn take_arrived(&mut self, now: Instant) -> Option<Vec<u8>> {
        self.next_arrival().filter(|arrival| *arrival <= now)?;
        self.packets.pop_front().map(|(_, packet)| packet)
    }
}
