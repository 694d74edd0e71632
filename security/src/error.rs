//! The error of this crate.

use std::fmt;

/// Why a secret, a certificate or a name cannot be used. The text never quotes a secret or a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error(pub(crate) String);

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}

impl From<rustls::Error> for Error {
    fn from(error: rustls::Error) -> Error {
        Error(format!("cannot set up TLS: {error}"))
    }
}

impl From<rcgen::Error> for Error {
    fn from(error: rcgen::Error) -> Error {
        Error(format!("cannot make a certificate: {error}"))
    }
}
