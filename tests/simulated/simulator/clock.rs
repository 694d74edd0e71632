//! The simulated clocks of a node: a monotonic clock and a wall clock.
//!
//! Invariants:
//! - The monotonic clock never goes back while the node's process runs.
//! - The monotonic clock runs at most 0.5 % faster or slower than simulated time, or 8.4 % while it
//!   is slewed. That is the limit that the leases for reads assume.
//!
//! The monotonic clock behaves like CLOCK_BOOTTIME of Linux: it continues when a process is killed,
//! and restarts when the machine reboots. In some runs, it stands still while the node is frozen.

use quorate_engine::effect::Now;
use quorate_harness::rng::Rng;
use quorate_protocol::limits::SESSION_LEASE;

/// The maximum difference between the speed of a node's monotonic clock and the speed of simulated
/// time, in millionths.
const DRIFT_MILLIONTHS: u64 = 5000;
/// The same while chrony slews a clock. Each check derives its margin for clocks from this.
const SLEW_MILLIONTHS: u64 = 84_000;
pub const SLOWEST_RATE: u64 = 1_000_000 - SLEW_MILLIONTHS;
pub const FASTEST_RATE: u64 = 1_000_000 + SLEW_MILLIONTHS;
/// The true Unix time at the beginning of a run, in milliseconds.
pub const START_UNIX_MS: u64 = 1_760_000_000_000;

/// How fast the clocks of a run may be.
#[derive(Debug, Clone, Copy, Default)]
pub struct ClockRates {
    pub are_slewed: bool,
}

impl ClockRates {
    /// The rates that hold in every run.
    pub const ANY: Self = Self { are_slewed: true };

    const fn error_millionths(self) -> u64 {
        if self.are_slewed { SLEW_MILLIONTHS } else { DRIFT_MILLIONTHS }
    }

    /// Returns the longest simulated time in which a clock counts `span_us`.
    #[must_use]
    pub const fn longest_us(self, span_us: u64) -> u64 {
        span_us * 1_000_000 / (1_000_000 - self.error_millionths())
    }

    /// Returns the shortest simulated time in which a clock counts `span_us`.
    #[must_use]
    pub const fn shortest_us(self, span_us: u64) -> u64 {
        let rate = 1_000_000 + self.error_millionths();
        span_us / rate * 1_000_000 + span_us % rate * 1_000_000 / rate
    }

    /// Returns the earliest simulated time at which a duration can end, for example a lease that a
    /// client requested at the time `from`. Rounding errors do not matter, because they are smaller
    /// than the delay of a request.
    #[must_use]
    pub fn earliest_end(self, from: u64, ms: u64) -> u64 {
        from + self.shortest_us(ms * 1000)
    }

    /// Returns how long after the end of its session a node may still rely on it.
    #[must_use]
    pub fn session_overrun_us(self) -> u64 {
        let session_us = SESSION_LEASE * 1000;
        if self.are_slewed { self.longest_us(session_us) - self.shortest_us(session_us) } else { 0 }
    }
}

/// A node's monotonic clock and wall clock.
#[derive(Debug, Clone)]
pub struct Clock {
    /// What the monotonic clock showed when the simulated time was `since`, in microseconds.
    base: u64,
    since: u64,
    /// How many microseconds the monotonic clock advances in one second of simulated time.
    rate: u64,
    /// The wall clock in milliseconds, less the simulated time or, if `is_slewed`, the monotonic
    /// clock. A slew changes both clocks alike.
    wall: u64,
    is_slewed: bool,
}

impl Clock {
    /// Returns the clocks of a machine that was started some time before the simulation.
    pub fn new(rng: &mut Rng) -> Self {
        Self {
            base: rng.between(1_000_000..1_000_000_000_000),
            since: 0,
            rate: 1_000_000 - DRIFT_MILLIONTHS + rng.below(2 * DRIFT_MILLIONTHS + 1),
            wall: START_UNIX_MS + rng.below(1_000_000),
            is_slewed: false,
        }
    }

    /// Returns what the clocks show at this simulated time.
    #[must_use]
    pub fn read(&self, time: u64) -> Now {
        let passed = time.saturating_sub(self.since);
        let mono = self.base + passed / 1000 * self.rate / 1000 + passed % 1000 * self.rate / 1_000_000;
        Now { mono, wall: self.wall + if self.is_slewed { mono } else { time } / 1000 }
    }

    /// Returns the first simulated time at which the monotonic clock shows `mono` or more.
    #[must_use]
    pub fn when(&self, mono: u64) -> u64 {
        let ahead = mono.saturating_sub(self.base);
        let mut time = self.since + ahead / 1000 * 1_000_000_000 / self.rate;
        while self.read(time).mono < mono {
            time += 1 + (mono - self.read(time).mono) / 2;
        }
        time
    }

    /// Restarts the monotonic clock at a low value, as the reboot of a machine does.
    pub fn reboot(&mut self, time: u64, rng: &mut Rng) {
        let wall = self.read(time).wall;
        self.base = rng.between(1_000_000..60_000_000);
        self.since = time;
        self.keep_wall(time, wall);
    }

    /// Lets both clocks advance by `rate` microseconds in each second from `time` on.
    pub fn slew(&mut self, time: u64, rate: u64) {
        let now = self.read(time);
        (self.base, self.since, self.rate, self.is_slewed) = (now.mono, time, rate, true);
        self.keep_wall(time, now.wall);
    }

    fn keep_wall(&mut self, time: u64, wall: u64) {
        self.wall = self.wall + wall - self.read(time).wall;
    }

    /// Stops the monotonic clock from `time` until `until`.
    pub fn stop(&mut self, time: u64, until: u64) {
        (self.base, self.since) = (self.read(time).mono, self.since.max(until));
    }

    /// Sets the wall clock to the true time.
    pub fn set_right(&mut self) {
        self.wall = START_UNIX_MS;
    }

    /// Sets the wall clock to the true time plus `error_ms`.
    pub fn set_wrong(&mut self, error_ms: i64) {
        self.wall = START_UNIX_MS.saturating_add_signed(error_ms);
    }

    /// Sets the wall clock to a random time.
    pub fn jump(&mut self, rng: &mut Rng) {
        self.wall = START_UNIX_MS / 2 + rng.below(START_UNIX_MS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_drifts_within_its_bound_and_when_is_the_inverse_of_read() {
        for seed in 0..50 {
            let mut rng = Rng::new(seed, 9);
            let mut clock = Clock::new(&mut rng);
            let start = clock.read(0).mono;
            let passed = clock.read(100_000_000).mono - start;
            assert!((99_500_000..=100_500_000).contains(&passed), "{passed}");
            for mono in [start, start + 20_000, start + 1_234_567] {
                let time = clock.when(mono);
                assert!(clock.read(time).mono >= mono && clock.read(time).mono < mono + 5);
            }
            let before = clock.read(2_000_000);
            clock.slew(2_000_000, SLOWEST_RATE);
            let after = clock.read(3_000_000);
            assert_eq!((after.mono - before.mono, after.wall - before.wall), (916_000, 916));
            clock.reboot(5_000_000, &mut rng);
            assert!(clock.read(5_000_000).mono < 60_000_000);
        }
    }
}
