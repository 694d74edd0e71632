//! The file `SECURED` in a data directory: no node may start on it without a secret.
//!
//! So a lost flag never opens a cluster. The file is empty: it cannot be half written, and it needs
//! no free block on a full disk. Only an operator removes it.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

pub(crate) fn path(dir: &Path) -> PathBuf {
    dir.join("SECURED")
}

pub(crate) fn exists(dir: &Path) -> bool {
    // If the directory cannot be searched, the node cannot open its data either.
    path(dir).symlink_metadata().is_ok()
}

/// Creates the file, and returns when it is on stable storage.
pub(crate) fn write(dir: &Path) -> io::Result<()> {
    if !exists(dir) {
        File::options().write(true).create_new(true).mode(0o600).open(path(dir))?.sync_all()?;
    }
    // An earlier process may have been killed before this sync.
    File::open(dir)?.sync_all()
}

/// Returns why a node without a secret does not start on this directory.
pub(super) fn refusal(dir: &Path) -> String {
    format!(
        "data directory {} belongs to a cluster with a secret; start the node with --secret-file. If the secret \
         is lost, give all nodes a new one (quorate secret new). To open this node to everyone on purpose, \
         delete {}",
        dir.display(),
        path(dir).display()
    )
}
