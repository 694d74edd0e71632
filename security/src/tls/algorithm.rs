//! The signature algorithms that a line of the secret can name.

use std::str::FromStr;

use crate::error::Error;

/// The algorithm of the CAs of one line, and of the certificates that they sign.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Algorithm {
    /// ECDSA with P-256 and SHA-256. A line that names no algorithm has this one.
    P256,
    /// ECDSA with P-384 and SHA-384.
    #[default]
    P384,
}

impl FromStr for Algorithm {
    type Err = Error;

    fn from_str(name: &str) -> Result<Algorithm, Error> {
        match name.trim().to_ascii_lowercase().as_str() {
            "p256" | "p-256" => Ok(Algorithm::P256),
            "p384" | "p-384" => Ok(Algorithm::P384),
            _ => Err(Error("this release knows the algorithms p256 and p384".to_owned())),
        }
    }
}
