//! The clock: the only module that reads the time.

use std::time::Duration;

use quorate_engine::effect::Now;
use rustix::time::{ClockId, Timespec, clock_gettime};

/// Returns the current time. `mono` (CLOCK_BOOTTIME) never jumps, so leases and time limits use it.
/// `wall` (Unix time) can be changed by an operator, so it is used only for absolute times, such as
/// the deadline of EXPIREAT.
#[must_use]
pub fn now() -> Now {
    let mono = clock_gettime(ClockId::Boottime);
    let wall = clock_gettime(ClockId::Realtime);
    Now { mono: micros(&mono), wall: micros(&wall) / 1000 }
}

/// Returns the current time of CLOCK_BOOTTIME in microseconds, like `now().mono`.
#[must_use]
pub fn mono() -> u64 {
    micros(&clock_gettime(ClockId::Boottime))
}

/// Returns the processor time that the calling thread has used, in microseconds.
#[must_use]
pub fn thread_cpu_us() -> u64 {
    micros(&clock_gettime(ClockId::ThreadCPUTime))
}

/// Returns the wall-clock time as seconds since 1970 and the microseconds of the present second.
#[must_use]
pub fn wall() -> (u64, u64) {
    let micros = micros(&clock_gettime(ClockId::Realtime));
    (micros / 1_000_000, micros % 1_000_000)
}

fn micros(time: &Timespec) -> u64 {
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    let nanos = u64::try_from(time.tv_nsec).unwrap_or(0);
    seconds * 1_000_000 + nanos / 1000
}

/// Returns the time from `now` until `mono`; zero if `mono` has passed.
#[must_use]
pub fn until(mono: u64, now: Now) -> Duration {
    Duration::from_micros(mono.saturating_sub(now.mono))
}
