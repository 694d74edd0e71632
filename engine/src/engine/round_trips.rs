//! Knows the round trip to each node, and chooses the election timeout of this node from them.
//!
//! A cache lease must last two round trips: one renews the leader lease, and one the cache lease.
//! With a third, TCP can repeat a lost packet. The timeout rises at once, and falls after a delay.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

use quorate_protocol::id::NodeId;

use crate::clock_rates::lengthened;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::shard_time::TICK;
use crate::timing::{ELECTION_TIMEOUT, ELECTION_TIMEOUT_MAX};

/// The round trip of a link is the shortest of so many samples, because a busy node answers late.
const SAMPLES: usize = 4;
/// A node without a sample for this time is down or cut off.
const SAMPLE_VALID_US: u64 = 3_000_000;
/// The part of a lease that covers the intervals of heartbeats and of renewals.
const INTERVALS_US: u64 = 7 * TICK;
/// The timeout is a multiple of this, so that it rarely changes.
const GRANULARITY_US: u64 = 2 * TICK;
/// The timeout falls when it has been longer than necessary for this time.
const FALL_DELAY_US: u64 = 5_000_000;

#[derive(Default)]
struct Link {
    samples_us: [u64; SAMPLES],
    sampled_us: u64,
}

pub(super) struct RoundTrips {
    links: BTreeMap<NodeId, Link>,
    timeout_min_us: u64,
    timeout_us: u64,
    /// When `timeout_us` was last necessary.
    needed_us: u64,
    bug: ActiveBug,
}

impl RoundTrips {
    /// `former_timeout_us` is from before the restart, and serves until there are samples.
    pub(super) fn new(now: u64, timeout_min_us: u64, former_timeout_us: u64, bug: ActiveBug) -> Self {
        let timeout_min_us = timeout_min_us.clamp(ELECTION_TIMEOUT, ELECTION_TIMEOUT_MAX);
        let timeout_us = former_timeout_us.max(timeout_min_us);
        Self { links: BTreeMap::new(), timeout_min_us, timeout_us, needed_us: now, bug }
    }

    pub(super) fn note(&mut self, now: u64, peer: NodeId, sample_us: u64) {
        let link = self.links.entry(peer).or_insert_with(|| {
            // The first sample alone proves nothing: the other node may just have been frozen.
            let mut samples_us = [u64::MAX; SAMPLES];
            samples_us[1] = 0;
            Link { samples_us, ..Link::default() }
        });
        link.samples_us.rotate_left(1);
        link.samples_us[SAMPLES - 1] = sample_us.clamp(1, ELECTION_TIMEOUT_MAX);
        link.sampled_us = now;
    }

    /// Returns the nodes that answer, with their round trips.
    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, u64)> {
        let shortest_us = |link: &Link| link.samples_us.into_iter().min().filter(|us| *us > 0);
        self.links.iter().filter_map(move |(node, link)| Some((*node, shortest_us(link)?)))
    }

    pub(super) fn longest_us(&self) -> u64 {
        self.iter().map(|(_, round_trip_us)| round_trip_us).max().unwrap_or(0)
    }

    pub(super) fn election_timeout_us(&self) -> u64 {
        self.timeout_us
    }

    /// Returns a line for the log if the timeout changes.
    pub(super) fn tick(&mut self, now: u64) -> Option<String> {
        self.links.retain(|_, link| now < link.sampled_us + SAMPLE_VALID_US);
        let longest_us = self.longest_us();
        let lease_us = 3 * longest_us + INTERVALS_US;
        let lockout_us =
            if self.bug.is(Bug::SlowLinksShortenLease) { lease_us } else { lengthened(lease_us) };
        let wanted_us =
            lockout_us.next_multiple_of(GRANULARITY_US).clamp(self.timeout_min_us, ELECTION_TIMEOUT_MAX);
        if wanted_us < self.timeout_us && now < self.needed_us + FALL_DELAY_US {
            return None;
        }
        self.needed_us = now;
        (core::mem::replace(&mut self.timeout_us, wanted_us) != wanted_us).then(|| {
            let (timeout_ms, longest_ms) = (wanted_us / 1000, longest_us / 1000);
            format!("the election timeout is now {timeout_ms} ms; the longest round trip is {longest_ms} ms")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timeouts_ms<const N: usize>(min_ms: u64, samples_ms: [u64; N]) -> [u64; N] {
        let (mut trips, mut now) = (RoundTrips::new(0, min_ms * 1000, 0, ActiveBug::default()), 0);
        samples_ms.map(|sample_ms| {
            now += 1_000_000;
            trips.note(now, NodeId(2), sample_ms * 1000);
            trips.tick(now);
            trips.election_timeout_us() / 1000
        })
    }

    #[test]
    fn the_timeout_follows_lasting_changes() {
        assert_eq!(timeouts_ms(0, [900, 1, 900, 900, 900, 20]), [240; 6]);
        assert_eq!(timeouts_ms(0, [150, 150, 2, 2, 2, 2, 2]), [240, 720, 720, 720, 720, 720, 240]);
        assert_eq!(timeouts_ms(1000, [2, 400, 400, 400, 400]), [1000, 1000, 1000, 1000, 1600]);
        assert_eq!(timeouts_ms(0, [9000, 9000]), [240, 3000]);
    }
}
