//! A secret file for the nodes of a test, and the CA file for their clients.

use std::fs;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use quorate_security::{Algorithm, Secret};

use crate::scratch::Scratch;

/// A secret file and its `ca.pem`, which are removed when the value is dropped.
#[derive(Debug)]
pub struct SecretFile {
    scratch: Scratch,
    secret: Secret,
}

impl SecretFile {
    /// Writes a random secret.
    #[must_use]
    pub fn generate() -> Self {
        Self::generate_for(Algorithm::default())
    }

    /// Writes a random secret of this algorithm. Release 0.2.0 reads only `P256`.
    #[must_use]
    pub fn generate_for(algorithm: Algorithm) -> Self {
        let mut this = Self { scratch: Scratch::new(), secret: Secret::generate() };
        this.replace(&[&Secret::generate_for(algorithm)]);
        this
    }

    /// Replaces both files, each in one step. The secret file gets the lines of these secrets.
    ///
    /// # Panics
    /// If there are more than two lines, or a file cannot be written.
    pub fn replace(&mut self, lines: &[&Secret]) {
        let text: String = lines.iter().map(|line| line.to_file_text()).collect();
        self.secret = Secret::parse(&text).expect("one or two lines");
        replace_file(&self.ca_path(), &self.secret.client_ca_pem());
        replace_file(&self.path(), &text);
    }

    /// The content of the secret file.
    #[must_use]
    pub fn secret(&self) -> &Secret {
        &self.secret
    }

    /// Root's password by the first line.
    #[must_use]
    pub fn password(&self) -> String {
        self.secret.root_password()
    }

    /// The path of the secret file.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.scratch.path().join("secret")
    }

    /// The path of the file with the client CA of each line.
    #[must_use]
    pub fn ca_path(&self) -> PathBuf {
        self.scratch.path().join("ca.pem")
    }
}

/// Replaces a file in one step by one that only its owner can read.
///
/// # Panics
/// If the file cannot be written.
pub fn replace_file(path: &Path, text: &str) {
    let next = path.with_extension("next");
    let file = fs::File::options().write(true).create_new(true).mode(0o600).open(&next);
    file.and_then(|mut file| file.write_all(text.as_bytes()))
        .and_then(|()| fs::rename(next, path))
        .expect("the directory is writable");
}
