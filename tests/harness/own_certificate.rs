//! An operator's own CA and certificate, as the program `openssl` makes them.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::external_programs::is_installed;
use crate::process::run;
use crate::scratch::Scratch;

/// The files `ca.pem`, `tls.crt` and `tls.key` for the name localhost.
#[derive(Debug)]
pub struct CertificateFiles {
    scratch: Scratch,
}

impl CertificateFiles {
    /// Makes the files. `algorithm` is that of the node's key, for example `rsa:2048`. Returns
    /// `None` if openssl is not installed.
    ///
    /// # Panics
    /// If openssl fails.
    #[must_use]
    pub fn generate(algorithm: &str) -> Option<Self> {
        if !is_installed("openssl", Command::new("openssl").arg("version")) {
            return None;
        }
        let scratch = Scratch::new();
        let ca = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=operator -keyout ca.key -out ca.pem";
        let node = format!(
            "-newkey {algorithm} -subj /CN=node -keyout tls.key -out tls.crt -CA ca.pem -CAkey ca.key \
             -addext subjectAltName=DNS:localhost -addext basicConstraints=critical,CA:FALSE"
        );
        for arguments in [ca, &node] {
            let mut openssl = Command::new("openssl");
            openssl.args(["req", "-x509", "-nodes"]).args(arguments.split(' ')).current_dir(scratch.path());
            let output = run(&mut openssl, "");
            assert_eq!(output.code, Some(0), "{output:?}");
        }
        Some(Self { scratch })
    }

    /// The directory with the files.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.scratch.path()
    }

    /// The path of one of the files.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory().join(name)
    }
}
