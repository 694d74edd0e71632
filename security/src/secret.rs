//! The cluster secret: the content of a secret file.

use std::fmt;
use std::path::Path;

use ring::digest::{SHA256, digest};

use crate::authority::{Audience, Authority};
use crate::error::Error;
use crate::files;
use crate::seed::Seed;

/// One line of 64 hex digits, or two during a rotation. The first signs, and both are accepted.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    first: Seed,
    second: Option<Seed>,
}

impl Secret {
    /// Makes a random secret of one line.
    pub fn generate() -> Secret {
        Secret { first: Seed::generate(), second: None }
    }

    /// Parses the content of a secret file. Empty lines and white space around a line are ignored.
    pub fn parse(text: &str) -> Result<Secret, Error> {
        Secret::parse_lines(text).map_err(|fault| invalid("the secret", &fault))
    }

    /// Reads a secret file.
    pub fn read(path: &Path) -> Result<Secret, Error> {
        Secret::parse_lines(&files::read("secret file", path)?)
            .map_err(|fault| invalid(&format!("the secret file {}", path.display()), &fault))
    }

    fn parse_lines(text: &str) -> Result<Secret, String> {
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).zip(1..);
        let mut seeds = lines
            .filter(|(line, _)| !line.is_empty())
            .map(|(line, number)| Seed::parse(line).map_err(|fault| format!("line {number} {fault}")));
        let first = seeds.next().ok_or("it is empty")??;
        let second = seeds.next().transpose()?;
        match seeds.next() {
            None => Ok(Secret { first, second }),
            Some(_) => Err("it has more than two lines".into()),
        }
    }

    /// Returns the content of a secret file with this secret.
    pub fn to_file_text(&self) -> String {
        self.seeds().map(|seed| seed.to_hex() + "\n").collect()
    }

    /// Returns root's password by the first line.
    pub fn root_password(&self) -> String {
        self.first.root_password()
    }

    /// Returns the SHA-256 of root's password by each line.
    pub fn root_password_hashes(&self) -> Vec<[u8; 32]> {
        let hash = |seed: &Seed| digest(&SHA256, seed.root_password().as_bytes());
        self.seeds().map(|seed| hash(seed).as_ref().try_into().expect("SHA-256 has 32 bytes")).collect()
    }

    /// Returns the certificate of the client CA of each line, in PEM format.
    pub fn client_ca_pem(&self) -> String {
        self.accepted(Audience::Clients).map(|authority| authority.certificate().pem()).collect()
    }

    /// Returns 16 hex digits for each line, by which logs tell secrets apart. They are public: the
    /// subject of the line's client CA ends with them.
    pub fn fingerprints(&self) -> Vec<String> {
        self.accepted(Audience::Clients).map(|authority| authority.fingerprint).collect()
    }

    pub(crate) fn signer(&self, audience: Audience) -> Authority {
        Authority::derive(&self.first, audience)
    }

    pub(crate) fn accepted(&self, audience: Audience) -> impl Iterator<Item = Authority> {
        self.seeds().map(move |seed| Authority::derive(seed, audience))
    }

    fn seeds(&self) -> impl Iterator<Item = &Seed> {
        std::iter::once(&self.first).chain(&self.second)
    }
}

fn invalid(what: &str, fault: &str) -> Error {
    Error(format!(
        "{what} is not valid: {fault}. It must be a line of 64 hex digits, as from `openssl rand -hex 32`, \
         or two such lines"
    ))
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secret").finish_non_exhaustive()
    }
}
