//! Counters and histograms that one thread writes and any thread reads.
//!
//! Invariant: each value has only one writing thread. So an addition is a load and a store, which
//! cost as little as those of an ordinary number.

use std::ops::{Add, Sub};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The upper bounds of the buckets. A last bucket takes longer durations.
pub const BOUNDS_US: [u64; 16] = [
    100, 250, 500, 1000, 2500, 5000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
    5_000_000, 10_000_000,
];
const BUCKETS: usize = BOUNDS_US.len() + 1;

/// A number with one writing thread.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, n: u64) {
        self.0.store(self.get().wrapping_add(n), Ordering::Relaxed);
    }

    pub(crate) fn subtract(&self, n: u64) {
        self.0.store(self.get().wrapping_sub(n), Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Counts durations by their length. It has one writing thread.
#[derive(Debug, Default)]
pub struct Histogram {
    counts: [Counter; BUCKETS],
    sum_us: Counter,
}

impl Histogram {
    /// Counts one duration.
    pub(crate) fn observe(&self, duration_us: u64) {
        self.observe_many(duration_us, 1);
    }

    /// Counts `n` equal durations.
    pub(crate) fn observe_many(&self, duration_us: u64, n: u64) {
        self.counts[BOUNDS_US.partition_point(|&bound| bound < duration_us)].add(n);
        self.sum_us.add(duration_us * n);
    }

    /// Returns all durations so far.
    #[must_use]
    pub fn buckets(&self) -> Buckets {
        Buckets { counts: self.counts.each_ref().map(Counter::get), sum_us: self.sum_us.get() }
    }
}

/// The content of a histogram at one moment. The difference of two contains the durations between
/// their moments.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Buckets {
    /// The number of durations in each bucket of [`BOUNDS_US`], without those of earlier buckets.
    pub counts: [u64; BUCKETS],
    /// The sum of all durations.
    pub sum_us: u64,
}

impl Buckets {
    /// Returns the number of durations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Estimates the duration that the share `q` of all durations does not exceed, as Prometheus
    /// does. Returns `None` if there are no durations.
    #[must_use]
    pub fn quantile(&self, q: f64) -> Option<Duration> {
        let mut rank = q.clamp(0.0, 1.0) * self.count() as f64;
        for (at, &count) in self.counts.iter().enumerate().filter(|(_, count)| **count > 0) {
            if rank <= count as f64 {
                let low_us = at.checked_sub(1).map_or(0, |before| BOUNDS_US[before]);
                let width = Duration::from_micros(BOUNDS_US.get(at).map_or(0, |high_us| high_us - low_us));
                return Some(Duration::from_micros(low_us) + width.mul_f64(rank / count as f64));
            }
            rank -= count as f64;
        }
        None
    }

    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            counts: std::array::from_fn(|at| operation(self.counts[at], other.counts[at])),
            sum_us: operation(self.sum_us, other.sum_us),
        }
    }
}

impl Add for Buckets {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }
}

impl Sub for Buckets {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        self.combine(earlier, u64::saturating_sub)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quantile_lies_within_its_bucket() {
        let histogram = Histogram::default();
        assert_eq!(histogram.buckets().quantile(0.5), None);
        histogram.observe_many(0, 8);
        let earlier = histogram.buckets();
        for us in [501, 1000] {
            histogram.observe(us);
        }
        let all = histogram.buckets();
        assert_eq!(all.quantile(0.4), Some(Duration::from_micros(50)));
        assert_eq!(all.quantile(1.0), Some(Duration::from_millis(1)));
        assert_eq!((all - earlier).quantile(0.5), Some(Duration::from_micros(750)));
        assert_eq!((all - earlier).sum_us, 1501);
        histogram.observe(60_000_000);
        assert_eq!((histogram.buckets() - all).quantile(0.5), Some(Duration::from_secs(10)));
    }
}
