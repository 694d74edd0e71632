//! The errors of this crate.

use std::{fmt, io};

/// Why a secret, a certificate or a typed value cannot be used. The text never quotes a secret or a
/// key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error(pub(crate) String);

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}

#[cfg(feature = "tls")]
impl From<rustls::Error> for Error {
    fn from(error: rustls::Error) -> Error {
        Error(format!("cannot set up TLS: {error}"))
    }
}

#[cfg(feature = "tls")]
impl From<rcgen::Error> for Error {
    fn from(error: rcgen::Error) -> Error {
        Error(format!("cannot make a certificate: {error}"))
    }
}

/// Why no socket could be opened.
#[derive(Debug)]
pub enum DialError {
    /// The node's certificate is refused, or TLS is needed and missing. Another attempt ends in the
    /// same way until a setting changes.
    Untrusted(String),
    /// The node is down, or the connection broke.
    Io(io::Error),
}

impl fmt::Display for DialError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DialError::Untrusted(why) => f.write_str(why),
            DialError::Io(error) => error.fmt(f),
        }
    }
}
