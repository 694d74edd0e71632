//! Errors of calls: the reason, and whether the command may have taken effect.

use quorate_protocol::cause::Cause;
use quorate_protocol::reply::{Code, Failure, Reply};

/// The reason why a call failed.
///
/// | variant | did the command take effect? | what to do |
/// |---|---|---|
/// | `Refused` | no | follow the error text; if [`Error::is_retryable`], retry |
/// | `InDoubt` | perhaps, now or later | read the state before you retry |
/// | `Lost` | its effect ended with the connection | retry |
/// | `Timeout` | no | retry, or allow more time |
/// | `Unreachable`, `Closed` | no | check that a node runs; create a new client |
/// | `Usage` | no | correct the call |
/// | `Unexpected` | yes | the server is newer than this client |
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Error {
    /// The cluster rejected the command. The failure has a code and a text that says what to do.
    Refused(Failure),
    /// The outcome is unknown: the command may or may not take effect.
    InDoubt(String),
    /// The effect of the request ended with the connection on which it was sent. For example, a
    /// lock that belongs to the connection is released.
    Lost(String),
    /// No reply arrived in time. The command had no effect: it was a read, or it was never sent.
    Timeout,
    /// No node could be reached, or their certificates are refused.
    Unreachable(String),
    /// The client is closed.
    Closed,
    /// The arguments of the call are wrong.
    Usage(String),
    /// The client cannot decode the reply.
    Unexpected(Box<Reply>),
}

impl Error {
    /// Returns whether the command certainly had no effect and a retry may succeed: `CLUSTERDOWN`,
    /// `TRYAGAIN`, `BUSY`, `LOADING`.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        self.code().is_some_and(Code::never_proposed)
    }

    /// Returns the code of a `Refused` error.
    #[must_use]
    pub fn code(&self) -> Option<Code> {
        if let Self::Refused(failure) = self { Some(failure.code) } else { None }
    }

    /// Returns whether this is a `Refused` error with this [cause](Failure::cause).
    #[must_use]
    pub fn has_cause(&self, cause: Cause) -> bool {
        matches!(self, Self::Refused(failure) if failure.cause() == Some(cause))
    }
}

impl core::fmt::Display for Error {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Refused(failure) => write!(f, "the cluster rejected the command: {failure}"),
            Self::InDoubt(why) => {
                write!(f, "the command may have taken effect; read the state before you retry: {why}")
            }
            Self::Lost(why) => write!(f, "the request ended with its connection; retry: {why}"),
            Self::Timeout => write!(f, "no reply in time; the command had no effect; retry"),
            Self::Unreachable(why) => {
                write!(f, "cannot connect to any node; check that one is running: {why}")
            }
            Self::Closed => write!(f, "this client is closed; create a new one"),
            Self::Usage(what) => write!(f, "{what}"),
            Self::Unexpected(reply) => {
                write!(f, "cannot decode the reply; this client may be too old: {reply:?}")
            }
        }
    }
}

impl std::error::Error for Error {}
