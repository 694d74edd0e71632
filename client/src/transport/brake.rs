//! Spreads the repetitions of many requests over time, so that they do not delay a recovery.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::backoff::with_jitter;
use crate::clock::now;

const BATCH_REQUESTS: u32 = 64;
const BATCH_INTERVAL: Duration = Duration::from_millis(25);
/// Without this limit, requests whose callers have left would delay the others more and more.
const DELAY_MAX: Duration = Duration::from_secs(3);

/// Assigns requests to batches. The first batch has no delay.
#[derive(Debug, Default)]
pub(crate) struct Brake {
    last_batch: Mutex<Option<Batch>>,
}

#[derive(Debug)]
struct Batch {
    due_at: Instant,
    requests: u32,
}

impl Brake {
    /// Returns how long one more request must wait before it is sent again.
    pub(crate) fn next_delay(&self) -> Duration {
        self.delay_at(now())
    }

    fn delay_at(&self, time: Instant) -> Duration {
        let mut last_batch = self.last_batch.lock();
        last_batch.take_if(|batch| batch.due_at + BATCH_INTERVAL < time);
        let batch = last_batch.get_or_insert(Batch { due_at: time, requests: 0 });
        if batch.due_at > time + DELAY_MAX {
            return with_jitter(DELAY_MAX);
        }
        if batch.requests == BATCH_REQUESTS {
            *batch = Batch { due_at: batch.due_at + with_jitter(BATCH_INTERVAL), requests: 0 };
        }
        batch.requests += 1;
        batch.due_at.saturating_duration_since(time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_brake_delays_only_a_crowd_and_only_for_a_limited_time() {
        let (brake, time) = (Brake::default(), now());
        let delays: Vec<Duration> = (0..50_000).map(|_| brake.delay_at(time)).collect();
        let within = |ms| delays.iter().filter(|delay| delay.as_millis() <= ms).count();
        assert_eq!((within(0), within(3025)), (64, 50_000));
        assert!((2500..5200).contains(&within(1000)), "{}", within(1000));
        assert_eq!(brake.delay_at(time + Duration::from_secs(4)), Duration::ZERO);
    }
}
