//! The present keys of a node, and what the node allows.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::sync::watch;

use super::keys::Keys;
use super::settings::Allow;

const EVERYONE: &str = "everyone";

/// The security of one node. The default is that of a node without a secret, on loopback.
#[derive(Debug, Default)]
pub struct Security {
    /// `None` without a secret.
    keys: Option<watch::Sender<Arc<Keys>>>,
    allowed: Vec<Allow>,
    open_to: String,
    changes: watch::Sender<()>,
    reloads: AtomicU64,
    has_broken_file: AtomicBool,
}

impl Security {
    /// Creates the security of a node with a secret.
    #[must_use]
    pub fn new(keys: Keys, allowed: &[Allow]) -> Self {
        Self {
            keys: Some(watch::Sender::new(Arc::new(keys))),
            allowed: allowed.to_vec(),
            open_to: Allow::list(allowed),
            ..Self::default()
        }
    }

    /// Creates the security of a node without a secret. `is_local` if it listens only on loopback.
    pub(super) fn without_secret(is_local: bool, allowed: &[Allow]) -> Self {
        let open_to = if is_local { "" } else { EVERYONE }.to_owned();
        Self { allowed: allowed.to_vec(), open_to, ..Self::default() }
    }

    /// Returns true if the node has a secret. This never changes while the node runs.
    #[must_use]
    pub fn has_secret(&self) -> bool {
        self.keys.is_some()
    }

    /// Returns the present keys, or `None` without a secret.
    #[must_use]
    pub fn keys(&self) -> Option<Arc<Keys>> {
        self.keys.as_ref().map(|keys| Arc::clone(&keys.borrow()))
    }

    /// Returns a receiver that is notified whenever the keys have changed from now on.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Returns true if `--allow` names `what`, or the node has no secret.
    #[must_use]
    pub fn allows(&self, what: Allow) -> bool {
        !self.has_secret() || self.lists(what)
    }

    /// Returns true if `--allow` names `what`, with or without a secret.
    #[must_use]
    pub fn lists(&self, what: Allow) -> bool {
        self.allowed.contains(&what)
    }

    /// Returns the value of `open_to` in INFO: the values of `--allow`, or `everyone` for a node
    /// without a secret that listens beyond loopback. Otherwise it is empty.
    #[must_use]
    pub fn open_to(&self) -> &str {
        &self.open_to
    }

    /// Returns each reason for which a node may lack protection, with true if it applies.
    pub(crate) fn exposures(&self) -> impl Iterator<Item = (&'static str, bool)> {
        let allowed = Allow::ALL.map(|what| (what.name(), self.allowed.contains(&what)));
        [("no-secret", self.open_to == EVERYONE)].into_iter().chain(allowed)
    }

    /// Replaces the keys of a node that has a secret.
    pub(crate) fn replace_keys(&self, new: Keys) {
        if let Some(keys) = &self.keys {
            keys.send_replace(Arc::new(new));
            self.changes.send_replace(());
            self.reloads.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns how often the keys have changed.
    pub(crate) fn reloads(&self) -> u64 {
        self.reloads.load(Ordering::Relaxed)
    }

    /// Returns true while the node keeps older keys, because it cannot use one of their files.
    pub(crate) fn has_broken_file(&self) -> bool {
        self.has_broken_file.load(Ordering::Relaxed)
    }

    pub(super) fn set_has_broken_file(&self, is_broken: bool) {
        self.has_broken_file.store(is_broken, Ordering::Relaxed);
    }
}
