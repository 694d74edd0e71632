//! Pauses between retries.

use std::hash::{BuildHasher, Hasher};
use std::time::Duration;

/// The pause before the first retry. Before each further retry, the pause is twice as long.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(20);
/// The longest pause before a retry.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Growing pauses between retries. They are partly random, so that many clients do not reconnect at
/// the same time.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    doublings: u32,
}

impl Backoff {
    /// Returns the next pause: 20 ms, doubling up to 1 s, minus a random part of up to one half.
    pub(crate) fn next(&mut self) -> Duration {
        let full = RETRY_PAUSE_MIN.saturating_mul(1 << self.doublings).min(RETRY_PAUSE_MAX);
        self.doublings = (self.doublings + 1).min(6);
        with_jitter(full)
    }
}

/// Shortens a pause by a random part of up to one half.
pub(crate) fn with_jitter(full: Duration) -> Duration {
    let jitter = std::hash::RandomState::new().build_hasher().finish() % 512;
    full - full.mul_f64(f64::from(u32::try_from(jitter).expect("below 512")) / 1024.0)
}
