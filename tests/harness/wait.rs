//! Waits for states, and measures durations.

use std::time::Duration;

/// The longest time that `poll` waits. It is much longer than any expected time, so that slow
/// machines do not fail the tests.
pub(super) const POLL_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the time of a monotonic clock in milliseconds, to measure durations.
#[must_use]
pub fn millis() -> u64 {
    micros() / 1000
}

/// Like `millis`, in microseconds.
#[must_use]
pub fn micros() -> u64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    let part = |n: i64| u64::try_from(n).unwrap_or(0);
    part(time.tv_sec) * 1_000_000 + part(time.tv_nsec) / 1000
}

/// Calls `check` until it returns a value. `what` names the awaited condition in the panic message.
///
/// # Panics
/// If `check` returns no value in time.
pub fn poll<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    for _ in 0..POLL_TIMEOUT.as_millis() / POLL_INTERVAL.as_millis() {
        if let Some(value) = check() {
            return value;
        }
        std::thread::park_timeout(POLL_INTERVAL);
    }
    panic!("timed out after {POLL_TIMEOUT:?} while waiting for: {what}");
}
