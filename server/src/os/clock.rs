//! The clock: the only module that reads the time.

use std::cell::Cell;
use std::time::{Duration, UNIX_EPOCH};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use quorate_engine::effect::Now;
use rustix::time::{ClockId, Timespec, clock_gettime};

use super::platform::LEASE_CLOCK;

thread_local! {
    static SIMULATED: Cell<Option<Now>> = const { Cell::new(None) };
}

/// For tests: sets the time that the calling thread sees. `None` returns to the system's clocks.
pub fn simulate(now: Option<Now>) {
    SIMULATED.set(now);
}

/// Returns the current time. `mono` (`LEASE_CLOCK`) never jumps, so leases and time limits use it.
/// `wall` (Unix time) can be changed by an operator, so it is used only for absolute times, such as
/// the deadline of EXPIREAT.
#[must_use]
pub fn now() -> Now {
    Now { mono: mono(), wall: wall_us() / 1000 }
}

/// Returns the current time of `LEASE_CLOCK` in microseconds, like `now().mono`.
#[must_use]
pub fn mono() -> u64 {
    SIMULATED.get().map_or_else(|| micros(&clock_gettime(LEASE_CLOCK)), |now| now.mono)
}

/// Returns the processor time that the calling thread has used, in microseconds.
#[must_use]
pub fn thread_cpu_us() -> u64 {
    micros(&clock_gettime(ClockId::ThreadCPUTime))
}

/// Returns the processor time of the process in user mode and in the kernel, in microseconds.
#[must_use]
pub fn process_cpu_us() -> [i64; 2] {
    let usage = getrusage(UsageWho::RUSAGE_SELF);
    usage.map_or([0; 2], |usage| [usage.user_time(), usage.system_time()].map(|time| time.num_microseconds()))
}

/// Returns the wall-clock time as seconds since 1970 and the microseconds of the present second.
#[must_use]
pub fn wall() -> (u64, u64) {
    let micros = wall_us();
    (micros / 1_000_000, micros % 1_000_000)
}

/// Unlike rustix, the standard library asks libc, so tests/tools/record can set this clock.
fn wall_us() -> u64 {
    let real = || UNIX_EPOCH.elapsed().map_or(0, |time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX));
    SIMULATED.get().map_or_else(real, |now| now.wall * 1000)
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

/// Returns the value that `mono` will have after `time`.
#[must_use]
pub fn after(time: Duration) -> u64 {
    mono().saturating_add(u64::try_from(time.as_micros()).unwrap_or(u64::MAX))
}
