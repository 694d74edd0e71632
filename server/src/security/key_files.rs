//! Reads the secret and the operator's certificate, at the start and again while the node runs.
//!
//! Invariants:
//! - A file that cannot be used leaves its last good content in force.
//! - The secret and the certificate change independently. So a broken certificate does not keep a
//!   removed secret valid.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use quorate_security::{Error, OwnCertificate, Secret};

use super::keys::Keys;
use super::settings::SecuritySettings;
use super::state::Security;

const RELOAD_INTERVAL: Duration = Duration::from_secs(5);
/// A change counts only if it is still there after this time. The first half of a file that is
/// being written may be valid: one line of two, or a chain without its intermediate CA.
const SETTLE_TIME: Duration = Duration::from_millis(200);

/// The files from which a node derives its keys.
pub(super) struct KeyFiles {
    secret: Watched<Secret>,
    own_certificate: Option<Watched<OwnCertificate>>,
    names: Vec<String>,
    /// The files of the secret and of the key.
    private_paths: Vec<PathBuf>,
}

impl KeyFiles {
    /// Reads the files. `names` are those of the derived certificate of the client port.
    pub(super) fn read(settings: &SecuritySettings, names: Vec<String>) -> Result<Self, Error> {
        let path = settings.secret_file.clone();
        let secret = Watched::new("secret", path.is_file(), move || Secret::read(&path))?;
        let mut private_paths = vec![settings.secret_file.clone()];
        let mut own_certificate = None;
        if let Some((chain, key)) = settings.own_certificate.clone() {
            private_paths.push(key.clone());
            let is_regular = chain.is_file() && key.is_file();
            let read = move || OwnCertificate::read(&chain, &key);
            own_certificate = Some(Watched::new("certificate", is_regular, read)?);
        }
        for path in &private_paths {
            warn_if_public(path);
        }
        Ok(Self { secret, own_certificate, names, private_paths })
    }

    pub(super) fn keys(&self) -> Result<Keys, Error> {
        let own = self.own_certificate.as_ref().map(|own| own.content.clone());
        Keys::derive(&self.secret.content, &self.names, own)
    }

    /// Keeps the keys of `security` up to date. It needs a thread of its own, because a read from a
    /// network file system can block for any time.
    pub(super) fn reload_for_ever(mut self, security: &Security) -> ! {
        loop {
            sleep(RELOAD_INTERVAL);
            self.reload(security);
        }
    }

    fn reload(&mut self, security: &Security) {
        let is_secret_new = self.secret.reload();
        let is_certificate_new = self.own_certificate.as_mut().is_some_and(Watched::reload);
        if is_secret_new || is_certificate_new {
            let keys = self.keys().expect("the names were valid at the start, and the files are checked");
            let lines = describe_lines(&keys);
            for path in &self.private_paths {
                warn_if_public(path);
            }
            security.replace_keys(keys);
            if is_secret_new {
                tracing::info!("the secret has changed: {lines}");
            }
            if is_certificate_new {
                tracing::info!("the certificate of --tls-cert has changed; new connections get the new one");
            }
        }
        let is_certificate_broken = self.own_certificate.as_ref().is_some_and(|own| own.error.is_some());
        security.set_has_broken_file(self.secret.error.is_some() || is_certificate_broken);
    }
}

/// Tells the log which lines the secret has, so that an operator can compare nodes.
pub(super) fn describe_lines(keys: &Keys) -> String {
    format!("this node signs with the fingerprint {}", keys.fingerprints.join(", and also accepts "))
}

fn warn_if_public(path: &Path) {
    // The group may read it: that is how Kubernetes gives a file to a process that is not root.
    if path.metadata().is_ok_and(|file| file.permissions().mode() & 0o006 != 0) {
        tracing::warn!("all users of this machine have access to {}; run chmod o-rw on it", path.display());
    }
}

/// The last good content of a file.
struct Watched<T> {
    what: &'static str,
    read: Box<dyn Fn() -> Result<T, Error> + Send>,
    /// False for a pipe, which can be read only once.
    is_regular: bool,
    content: T,
    /// Why the file cannot be used at present. It was logged.
    error: Option<Error>,
}

impl<T: PartialEq> Watched<T> {
    fn new(
        what: &'static str,
        is_regular: bool,
        read: impl Fn() -> Result<T, Error> + Send + 'static,
    ) -> Result<Self, Error> {
        Ok(Self { what, is_regular, content: read()?, read: Box::new(read), error: None })
    }

    /// Reads the file again. Returns true if the content has changed.
    fn reload(&mut self) -> bool {
        let Some(found) = self.read_settled_change() else { return false };
        let what = self.what;
        match found {
            Ok(content) => {
                if self.error.take().is_some() {
                    tracing::info!("the {what} can be read again");
                }
                let is_new = content != self.content;
                self.content = content;
                is_new
            }
            Err(error) => {
                tracing::error!("{error}; this node keeps the {what} that it has, but could not start again");
                self.error = Some(error);
                false
            }
        }
    }

    fn read_settled_change(&self) -> Option<Result<T, Error>> {
        let found = self.is_regular.then(&self.read)?;
        if found.as_ref() == self.error.as_ref().map_or(Ok(&self.content), Err) {
            return None;
        }
        sleep(SETTLE_TIME);
        (found == (self.read)()).then_some(found)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use parking_lot::Mutex;

    use super::*;

    /// A secret file that has the next of these contents at each read.
    fn file_with(contents: &[&str]) -> Watched<Secret> {
        let contents = Mutex::new(contents.iter().map(|text| Secret::parse(text)).collect::<VecDeque<_>>());
        Watched::new("secret", true, move || contents.lock().pop_front().unwrap()).unwrap()
    }

    #[test]
    fn the_valid_half_of_a_file_that_is_being_written_is_ignored() {
        let (old, new) = ("1".repeat(64), "2".repeat(64));
        let (before, after) = (format!("{old}\n{new}"), format!("{new}\n{old}"));
        let mut file = file_with(&[&before, &new, &after, &after, &after, &after]);
        assert!(!file.reload());
        assert_eq!(file.content, Secret::parse(&before).unwrap());
        assert!(file.reload());
        assert_eq!(file.content, Secret::parse(&after).unwrap());
        assert!(!file.reload());
    }

    #[test]
    fn a_repaired_file_with_the_old_content_is_no_change() {
        let old = "1".repeat(64);
        let mut file = file_with(&[&old, "", "", "", &old, &old]);
        for is_broken in [true, true, false] {
            assert!(!file.reload());
            assert_eq!(file.error.is_some(), is_broken);
            assert_eq!(file.content, Secret::parse(&old).unwrap());
        }
    }
}
