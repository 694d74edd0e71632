//! The recent deliveries that count toward a rate.
//!
//! Invariant: no window of a rate has more deliveries than the rate permits, wherever it begins.
//! Deliveries count in batches, each until a window after its last one. So a group that is served
//! evenly may stay below its rate by one batch.

use alloc::vec::Vec;
use quorate_protocol::op::Rate;
use quorate_protocol::wire_newtype;

use crate::shard_time::is_over;

const BATCHES_PER_WINDOW: u64 = 32;
/// Only changes of the window lead to this many batches.
const BATCHES_MAX: usize = 64;

wire_newtype! {
    /// The deliveries that count toward a rate, in batches, the oldest first: the shard time of the
    /// last delivery, and their number.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct RateWindow(pub Vec<(u64, u32)>);
}

impl RateWindow {
    /// If the rate is used up: the shard time after which the oldest batch counts no more.
    pub(crate) fn used_up_until(&self, rate: Option<Rate>) -> Option<u64> {
        let (rate, (oldest, _)) = (rate?, self.0.first()?);
        let used: u32 = self.0.iter().map(|(_, count)| count).sum();
        (used >= rate.count).then(|| oldest.saturating_add(rate.window_ms))
    }

    /// The shard time after which no batch counts.
    pub(crate) fn end(&self, rate: Option<Rate>) -> Option<u64> {
        Some(self.0.last()?.0.saturating_add(rate?.window_ms))
    }

    pub(crate) fn forget_old(&mut self, rate: Option<Rate>, now: u64) {
        self.0
            .retain(|(time, _)| rate.is_some_and(|rate| !is_over(time.saturating_add(rate.window_ms), now)));
    }

    /// Forgets the batches that have left the window, and counts a new delivery.
    pub(crate) fn count_delivery(&mut self, rate: Rate, now: u64) {
        self.forget_old(Some(rate), now);
        let batch = |time: u64| time / rate.window_ms.div_ceil(BATCHES_PER_WINDOW).max(1);
        let is_full = self.0.len() >= BATCHES_MAX;
        match self.0.last_mut() {
            Some((time, count)) if is_full || batch(*time) == batch(now) => {
                *time = now;
                *count += 1;
            }
            _ => self.0.push((now, 1)),
        }
    }
}
