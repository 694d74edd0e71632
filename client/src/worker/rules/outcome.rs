//! Which NACK a delivery gets if its job is not done.

use std::time::Duration;

use crate::queues::Nack;

const DELAY_MAX: Duration = Duration::from_secs(300);

/// Why a job is not done. Each text is a reason, which stays with the job.
pub(crate) enum Outcome {
    /// The worker stops, the commit had a conflict, or its result is unknown.
    Returned,
    Postponed(Duration),
    /// A lock of the job was lost, or has met a deadlock.
    LockLost,
    NoRoom(String),
    Retry(Duration, String),
    Failed(String),
    Rejected(String),
}

/// `random` is between 0 and 1.
pub(crate) fn nack_for(outcome: Outcome, attempt: u32, is_dead_letter: bool, random: f64) -> Nack {
    let nack = Nack::default();
    match outcome {
        Outcome::Returned => nack.keep(),
        Outcome::Postponed(delay) => nack.keep().delay(delay),
        Outcome::LockLost => nack.keep().delay(doubled_delay(0, random)),
        Outcome::NoRoom(reason) => {
            nack.keep().delay(doubled_delay(attempt.saturating_sub(1), random)).reason(reason)
        }
        Outcome::Retry(delay, reason) => nack.delay(delay).reason(reason),
        Outcome::Rejected(reason) if !is_dead_letter => nack.dead().reason(reason),
        // A dead letter cannot become one again.
        Outcome::Failed(reason) | Outcome::Rejected(reason) => nack.backoff().reason(reason),
    }
}

/// One second, doubled so many times. A jitter of up to a quarter keeps jobs that end together from
/// returning together.
pub(crate) fn doubled_delay(times: u32, random: f64) -> Duration {
    Duration::from_secs(1 << times.min(10)).mul_f64(1.0 + random / 4.0).min(DELAY_MAX)
}
