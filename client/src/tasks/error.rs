//! The errors of tasks, and those with which a handler chooses how its job ends.

use std::error::Error as StdError;
use std::fmt::{self, Display, Formatter};
use std::time::Duration;

use crate::error::Error;
use crate::worker::failure::{Choice, HandlerFailure, report_choice, report_refusal};

/// Any error. The operator `?` converts the usual error types to it, also `anyhow::Error`.
pub type BoxError = Box<dyn StdError + Send + Sync>;

/// Why a call of a task, of a handle or of a job has failed.
///
/// A handler should pass on with `?` each error that it does not know.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum TaskError {
    /// A request has failed, or its arguments are wrong.
    Client(Error),
    /// A value does not fit its type, or JSON would change it. The text has the path of the field.
    InvalidValue(String),
    /// The job of a handle, or one that a test has run, is a dead letter.
    #[non_exhaustive]
    JobFailed {
        /// The reason of its last failure.
        reason: String,
    },
    /// The job of a handle is done, was removed, has expired or is unknown, and has no result.
    #[non_exhaustive]
    JobGone {
        /// What the history knows about its end.
        reason: String,
    },
    /// A step or a child has failed for good, so the handler can compensate for its earlier steps.
    /// If the handler returns this error, the job becomes a dead letter.
    #[non_exhaustive]
    StepFailed {
        /// The name of the step or of the spawn.
        name: String,
        /// The text of its error.
        reason: String,
    },
    /// A signal has not come in time. If the handler returns this error, the job becomes a dead
    /// letter.
    #[non_exhaustive]
    WaitTimeout {
        /// The name of the signal.
        name: String,
        /// The handler has once gone on after this timeout, so no retry waits again.
        is_stored: bool,
    },
    /// This delivery is over without a failure, usually because the job now waits. Whatever the
    /// handler returns no longer counts.
    Suspended,
    /// This delivery has failed, for example in a step that will be retried. Whatever the handler
    /// returns no longer counts.
    #[non_exhaustive]
    DeliveryFailed {
        /// The text that stays with the job.
        reason: String,
    },
    /// Only from [`From`], for a handler with this error type.
    Reject(Reject),
    /// Only from [`From`], for a handler with this error type.
    Retry(Retry),
    /// Only from [`From`], for a handler with this error type.
    Postpone(Postpone),
}

pub(super) const STORED_NOTE: &str = " (this failure is stored, because the handler made another call after it, so a \
     retry repeats it; publish a new job, or rename the call)";

impl Display for TaskError {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Client(error) => report_refusal(error),
            Self::StepFailed { .. } | Self::WaitTimeout { .. } => report_choice(Choice::Fatal),
            Self::Suspended | Self::DeliveryFailed { .. } => report_choice(Choice::Decided),
            _ => {}
        }
        match self {
            Self::Client(error) => error.fmt(f),
            Self::InvalidValue(text) | Self::JobGone { reason: text } => f.write_str(text),
            Self::JobFailed { reason } => write!(f, "the job has become a dead letter: {reason}"),
            Self::StepFailed { name, reason } => write!(f, "{name:?} has failed: {reason}"),
            Self::WaitTimeout { name, is_stored } => {
                write!(
                    f,
                    "the signal {name:?} has not come in time{}",
                    if *is_stored { STORED_NOTE } else { "" }
                )
            }
            Self::Suspended => f.write_str("the job is suspended"),
            Self::DeliveryFailed { reason } => write!(f, "this attempt of the job has failed: {reason}"),
            Self::Reject(error) => error.fmt(f),
            Self::Retry(error) => error.fmt(f),
            Self::Postpone(error) => error.fmt(f),
        }
    }
}

impl StdError for TaskError {}

impl From<Error> for TaskError {
    fn from(error: Error) -> Self {
        Self::Client(error)
    }
}

macro_rules! choosing_error {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        ///
        /// It also counts within another error: as its source, or as a `context` of anyhow. It does
        /// not count as the argument of `context`, or after a conversion to a `String`.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct $name {
            text: String,
            choice: Choice,
        }

        impl Display for $name {
            fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
                report_choice(self.choice);
                f.write_str(&self.text)
            }
        }

        impl StdError for $name {}

        impl From<$name> for TaskError {
            fn from(error: $name) -> Self {
                Self::$name(error)
            }
        }
    };
}

choosing_error! {
    /// An error that no retry can help. From a handler, it makes the job a dead letter at once.
    /// From the function of a step, it makes the step return [`TaskError::StepFailed`].
    Reject
}

choosing_error! {
    /// An error that fails the job, which runs again after a given delay instead of the backoff.
    Retry
}

choosing_error! {
    /// An error that lets the job run again after a delay, without a failure.
    Postpone
}

impl Reject {
    /// Takes a text or an error, so it also works as in `map_err(Reject::new)`.
    #[must_use]
    pub fn new(reason: impl Display) -> Self {
        // With `#`, an error of anyhow includes its sources.
        Self { text: format!("{reason:#}"), choice: Choice::Reject }
    }
}

impl Retry {
    /// The delay counts as at most 400 days.
    #[must_use]
    pub fn after(delay: Duration, reason: impl Display) -> Self {
        Self { text: format!("{reason:#}"), choice: Choice::Retry(delay) }
    }
}

impl Postpone {
    /// The delay counts as at most 400 days.
    #[must_use]
    pub fn by(delay: Duration) -> Self {
        Self { text: "the job is postponed".into(), choice: Choice::Postpone(delay) }
    }
}

/// The error types of handlers: each that converts to [`BoxError`], and `Box<dyn Error>`. That
/// includes [`TaskError`], `String`, and the errors of anyhow, eyre and thiserror.
///
/// The compiler infers `Kind`, which only keeps the two implementations apart.
#[diagnostic::on_unimplemented(
    note = "the error of a task's handler must implement `std::error::Error`, or convert to `tasks::BoxError`"
)]
pub trait HandlerError<Kind> {
    #[doc(hidden)]
    fn boxed(self) -> Box<dyn StdError>;
}

impl<E: Into<BoxError>> HandlerError<BoxError> for E {
    fn boxed(self) -> Box<dyn StdError> {
        Into::<BoxError>::into(self)
    }
}

impl HandlerError<()> for Box<dyn StdError> {
    fn boxed(self) -> Box<dyn StdError> {
        self
    }
}

impl From<TaskError> for HandlerFailure {
    fn from(error: TaskError) -> Self {
        Self::of(&error)
    }
}
