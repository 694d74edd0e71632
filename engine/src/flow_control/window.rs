//! A limit for the bytes in flight that follows the speed of their way.
//!
//! Each confirmation moves the limit toward the bytes that the way carries in a target latency. A
//! confirmation counts in proportion to its size, so small requests do not disturb the estimate.
//!
//! Source: Shalunov et al., "Low Extra Delay Background Transport", RFC 6817.

/// The usual lower limit of a window. A slow disk needs batches of this size to be of use.
pub(crate) const WINDOW_BYTES_MIN: usize = 1 << 20;

#[derive(Debug, Clone)]
pub(crate) struct Window {
    limit_bytes: usize,
    min_bytes: usize,
    max_bytes: usize,
    in_flight_bytes: usize,
    /// The most bytes in flight since the way was idle or slow. The limit grows to twice this size
    /// at most, because a quick confirmation of few bytes says nothing about many.
    peak_bytes: usize,
}

impl Window {
    pub(crate) fn new(min_bytes: usize, limit_bytes: usize, max_bytes: usize) -> Self {
        Self { limit_bytes, min_bytes, max_bytes, in_flight_bytes: 0, peak_bytes: 0 }
    }

    pub(crate) fn limit_bytes(&self) -> usize {
        self.limit_bytes
    }

    pub(crate) fn in_flight_bytes(&self) -> usize {
        self.in_flight_bytes
    }

    pub(crate) fn set_max(&mut self, max_bytes: usize) {
        self.max_bytes = max_bytes;
        self.limit_bytes = self.limit_bytes.min(max_bytes);
    }

    /// Returns true if one more item may be sent, whatever its size.
    pub(crate) fn has_room(&self) -> bool {
        self.in_flight_bytes < self.limit_bytes
    }

    pub(crate) fn sent(&mut self, bytes: usize) {
        self.in_flight_bytes += bytes;
        self.peak_bytes = self.peak_bytes.max(self.in_flight_bytes);
    }

    /// Removes an item whose latency is unknown.
    pub(crate) fn forget(&mut self, bytes: usize) {
        self.in_flight_bytes -= bytes;
        if self.in_flight_bytes == 0 {
            self.peak_bytes = 0;
        }
    }

    pub(crate) fn confirmed(&mut self, bytes: usize, latency_us: u64, target_us: u64) {
        let carried_bytes = || {
            let carried = (bytes as u64).saturating_mul(target_us) / latency_us.max(1);
            usize::try_from(carried).unwrap_or(usize::MAX)
        };
        let proven_bytes = self.max_bytes.min(2 * self.peak_bytes);
        if latency_us > target_us {
            self.limit_bytes = self.limit_bytes.saturating_sub(bytes - carried_bytes()).max(self.min_bytes);
            self.peak_bytes = 0;
        } else if self.limit_bytes < proven_bytes {
            let grown_bytes = self.limit_bytes.saturating_sub(bytes).saturating_add(carried_bytes());
            self.limit_bytes = grown_bytes.min(proven_bytes);
        }
        self.forget(bytes);
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::VecDeque;

    use super::*;

    const TARGET_US: u64 = 300_000;

    /// Keeps the window full on a link with a round trip of 150 ms. Returns the last latency.
    fn saturate(window: &mut Window, bytes_per_us: u64) -> u64 {
        let (mut now, mut busy_until, mut latency_us, mut in_flight) = (0, 0, 0, VecDeque::new());
        for _ in 0..5000 {
            while window.has_room() {
                window.sent(100_000);
                busy_until = busy_until.max(now) + 100_000 / bytes_per_us;
                in_flight.push_back((now, busy_until + 150_000));
            }
            let (sent_us, confirmed_us) = in_flight.pop_front().expect("the window is full");
            now = confirmed_us;
            latency_us = confirmed_us - sent_us;
            window.confirmed(100_000, latency_us, TARGET_US);
        }
        window.forget(window.in_flight_bytes());
        latency_us
    }

    #[test]
    fn the_latency_of_a_full_link_approaches_the_target() {
        let mut window = Window::new(WINDOW_BYTES_MIN, WINDOW_BYTES_MIN, 64 << 20);
        for bytes_per_us in [12, 125, 6] {
            let latency_us = saturate(&mut window, bytes_per_us);
            assert!(latency_us.abs_diff(TARGET_US) < TARGET_US / 5, "{latency_us} at {bytes_per_us}");
        }
    }

    #[test]
    fn quick_small_items_do_not_open_the_window() {
        let mut window = Window::new(WINDOW_BYTES_MIN, WINDOW_BYTES_MIN, 64 << 20);
        for _ in 0..100_000 {
            window.sent(1000);
            window.confirmed(1000, 10, TARGET_US);
        }
        assert_eq!(window.limit_bytes(), WINDOW_BYTES_MIN);
    }
}
