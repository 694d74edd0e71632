//! The margin for clocks that run at different rates. Every lease for reads uses it.
//!
//! chrony corrects a clock by slewing it, by default by up to 8.33 %, and that also changes the
//! monotonic clock. So each clock may run 8.4 % fast or slow, and may change its rate at any time.

/// While the fastest clock counts 100, the slowest counts at least this: 0.916 / 1.084 = 0.845.
const SLOWEST_PERCENT: u64 = 84;

/// Returns a time that has passed on every clock before `time_us` has passed on any.
pub(crate) const fn shortened(time_us: u64) -> u64 {
    time_us / 100 * SLOWEST_PERCENT
}

/// Returns a time that has passed on no clock before `time_us` has passed on all.
pub(crate) const fn lengthened(time_us: u64) -> u64 {
    time_us.div_ceil(SLOWEST_PERCENT) * 100
}
