//! Why a connection could not be opened or has ended, and whether another attempt can help.

use std::{fmt, io};

use quorate_protocol::reply::{Code, Failure};
use quorate_security::DialError;

use crate::error::Error;

/// The end of an attempt to use a node.
#[derive(Debug)]
pub(crate) enum ConnectionError {
    /// The node cannot be reached.
    Down(io::Error),
    /// The node's certificate is refused, or the node has no TLS.
    Untrusted(String),
    /// The node has refused the greeting, or a client session for lack of a login or a right.
    Login(Failure),
    /// The node has closed the connection with this reason.
    Goodbye(Failure),
    /// The connection broke, or the node cannot serve clients at present.
    Broken(io::Error),
}

impl ConnectionError {
    pub(super) fn late() -> Self {
        Self::Down(io::Error::other("no connection within the time limit"))
    }
}

impl From<DialError> for ConnectionError {
    fn from(error: DialError) -> Self {
        match error {
            DialError::Untrusted(why) => Self::Untrusted(why),
            DialError::Io(error) => Self::Down(error),
        }
    }
}

impl From<io::Error> for ConnectionError {
    fn from(error: io::Error) -> Self {
        Self::Broken(error)
    }
}

impl fmt::Display for ConnectionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Down(error) | Self::Broken(error) => error.fmt(f),
            Self::Untrusted(why) => f.write_str(why),
            Self::Login(failure) => failure.fmt(f),
            Self::Goodbye(failure) => f.write_str(&failure.text),
        }
    }
}

/// The results of one failed attempt at each node. One node alone must not make the calls of a
/// client fail, because it may be the only one with a wrong setting.
#[derive(Debug, Default)]
pub(super) struct Round {
    pub(super) attempts: usize,
    /// All nodes have the same users, so a retry does not help against this.
    wrong_login: Option<Failure>,
    /// A refusal that may be due to the settings of a single node.
    mismatch: Option<Error>,
    /// True if a node may serve the client later, for example after an election.
    may_recover: bool,
}

impl Round {
    /// Notes an attempt. Returns true if the node or the client has refused the other.
    pub(super) fn note(&mut self, address: &str, error: ConnectionError) -> bool {
        self.attempts += 1;
        match error {
            ConnectionError::Login(failure) | ConnectionError::Goodbye(failure)
                if matches!(failure.code, Code::NoAuth | Code::NoPerm) =>
            {
                self.wrong_login = Some(failure);
            }
            ConnectionError::Login(failure) if !failure.code.never_proposed() => {
                self.mismatch = Some(Error::Refused(failure));
            }
            ConnectionError::Untrusted(why) => {
                self.mismatch = Some(Error::Unreachable(format!("{address}: {why}")));
            }
            ConnectionError::Down(_) => return false,
            _ => {
                self.may_recover = true;
                return false;
            }
        }
        true
    }

    /// Returns the error for all calls, unless it is worth waiting for the next round.
    pub(super) fn refusal(self) -> Option<Error> {
        self.wrong_login.map(Error::Refused).or(self.mismatch.filter(|_| !self.may_recover))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login(code: Code) -> ConnectionError {
        ConnectionError::Login(Failure { code, text: String::new() })
    }

    fn refusal(errors: [ConnectionError; 2]) -> Option<Error> {
        let mut round = Round::default();
        errors.into_iter().for_each(|error| _ = round.note("a:1", error));
        round.refusal()
    }

    #[test]
    fn calls_fail_only_if_waiting_cannot_help() {
        let down = || ConnectionError::Down(io::Error::other("down"));
        let untrusted = || ConnectionError::Untrusted("untrusted".to_owned());
        assert_eq!(refusal([down(), login(Code::Loading)]), None);
        assert_eq!(refusal([untrusted(), login(Code::Loading)]), None);
        assert_eq!(refusal([untrusted(), down()]), Some(Error::Unreachable("a:1: untrusted".to_owned())));
        let wrong_password = refusal([login(Code::NoAuth), login(Code::Loading)]);
        assert_eq!(wrong_password.and_then(|error| error.code()), Some(Code::NoAuth));
    }
}
