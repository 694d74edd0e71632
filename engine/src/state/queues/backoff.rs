//! The delay of a message after a failure.

use super::Queues;
use super::rows::DeliveryKey;
use crate::deliberate_bugs::Bug;

const FIRST_DELAY_MS: u64 = 1000;
const DELAY_MAX_MS: u64 = 300_000;

impl Queues {
    /// The delay that QSET BACKOFF gives after this number of failures, if the topic has any.
    pub(super) fn delay_of_topic(&self, (group, _): DeliveryKey, failures: u32) -> Option<u64> {
        let backoff = &self.settings(group).backoff;
        backoff.get((failures as usize).saturating_sub(1)).or(backoff.last()).copied()
    }

    /// The delay for NACK BACKOFF, of a delivery that is about to fail.
    pub(super) fn backoff_ms(&self, key: DeliveryKey) -> u64 {
        let row = self.deliveries.get(key).expect("a leased message has a row");
        let earlier = if self.bug.is(Bug::BackoffCountsAttempts) { row.attempt - 1 } else { row.failures };
        self.delay_of_topic(key, earlier.saturating_add(1)).unwrap_or_else(|| doubled_ms(earlier, key.1))
    }
}

/// Adds up to a quarter, so that jobs that fail together do not return together. All replicas must
/// get the same delay, so this part is a hash.
fn doubled_ms(times: u32, id: u64) -> u64 {
    let delay_ms = FIRST_DELAY_MS << times.min(10);
    let hash = xxhash_rust::xxh3::xxh3_64_with_seed(&id.to_le_bytes(), times.into());
    (delay_ms + hash % (delay_ms / 4)).min(DELAY_MAX_MS)
}
