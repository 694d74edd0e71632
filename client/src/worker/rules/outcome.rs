//! Which NACK a delivery gets if its job is not done.

use std::time::Duration;

use crate::queues::Nack;

const DELAY_MAX: Duration = Duration::from_secs(300);

/// How a delivery ends. Each text is the cause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The transaction has included the ACK.
    Committed,
    /// QWAIT has ended the delivery.
    Waiting,
    /// The cluster has said that the delivery is over.
    Lost,
    /// The worker stops, or the commit had a conflict.
    Returned,
    /// The worker cannot tell whether a commit has taken effect. If so, its NACK changes nothing.
    Unknown(String),
    Postponed(Duration),
    /// A lock of the job was lost, or has met a deadlock.
    LockLost(String),
    /// The job has not got a lock within the `lock_wait` of its app.
    LockBusy(Duration, String),
    NoRoom(String),
    Retry(Duration, String),
    Failed(String),
    /// The library has found a mistake, or the handler has not caught a failure for good.
    Rejected(String),
    /// The application's own `Reject`, which is a decision and no error.
    RejectedByHandler(String),
}

impl Outcome {
    /// The name that all libraries use.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Committed => "committed",
            Self::Waiting => "waiting",
            Self::Lost => "lost",
            Self::Returned => "returned",
            Self::Unknown(_) => "unknown",
            Self::Postponed(_) => "postponed",
            Self::LockLost(_) => "lock_lost",
            Self::LockBusy(..) => "lock_busy",
            Self::NoRoom(_) => "no_room",
            Self::Retry(..) => "retry",
            Self::Failed(_) => "failed",
            Self::Rejected(_) | Self::RejectedByHandler(_) => "rejected",
        }
    }

    /// Returns the reason, if the outcome counts toward a dead letter.
    pub(crate) fn failure(&self) -> Option<&str> {
        match self {
            Self::Retry(_, reason)
            | Self::Failed(reason)
            | Self::Rejected(reason)
            | Self::RejectedByHandler(reason) => Some(reason),
            _ => None,
        }
    }

    /// Returns the reason, if the outcome would make the job a dead letter.
    pub(crate) fn final_failure(&self, is_last_attempt: bool) -> Option<&str> {
        self.failure()
            .filter(|_| is_last_attempt || matches!(self, Self::Rejected(_) | Self::RejectedByHandler(_)))
    }
}

/// `random` is between 0 and 1.
pub(crate) fn nack_for(outcome: Outcome, attempt: u32, is_dead_letter: bool, random: f64) -> Option<Nack> {
    let nack = Nack::default();
    Some(match outcome {
        Outcome::Committed => return None,
        Outcome::Waiting | Outcome::Lost => return None,
        Outcome::Returned | Outcome::Unknown(_) => nack.keep(),
        Outcome::Postponed(delay) => nack.keep().delay(delay),
        Outcome::LockLost(_) => nack.keep().delay(doubled_delay(0, random)),
        Outcome::LockBusy(delay, reason) => nack.keep().delay(delay).reason(reason),
        Outcome::NoRoom(reason) => {
            nack.keep().delay(doubled_delay(attempt.saturating_sub(1), random)).reason(reason)
        }
        Outcome::Retry(delay, reason) => nack.delay(delay).reason(reason),
        Outcome::Rejected(reason) | Outcome::RejectedByHandler(reason) if !is_dead_letter => {
            nack.dead().reason(reason)
        }
        // A dead letter cannot become one again.
        Outcome::Failed(reason) | Outcome::Rejected(reason) | Outcome::RejectedByHandler(reason) => {
            nack.backoff().reason(reason)
        }
    })
}

/// One second, doubled so many times. A jitter of up to a quarter keeps jobs that end together from
/// returning together.
pub(super) fn doubled_delay(times: u32, random: f64) -> Duration {
    Duration::from_secs(1 << times.min(10)).mul_f64(1.0 + random / 4.0).min(DELAY_MAX)
}
