//! Creates the data directory of a node that is restored from a backup. The directory contains a
//! snapshot of each of its shards, and an empty journal.
//!
//! Invariants:
//! - The target must be empty or must not exist. If the restore fails, everything that it has
//!   created is removed again.
//! - The manifest names the snapshots. It is written only after the snapshots and the name of the
//!   directory are on stable storage. So after a power failure, either the directory is complete,
//!   or no node starts on it.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_engine::journal::{File as Name, Meta, ReplicaRecord, found_with};
use quorate_protocol::id::ShardId;

use super::data_directory::{OpenError, lock, sync_directory_names};
use super::file_operations::{Disk, if_exists};
use crate::security::marker_file;

/// A data directory that is being created. If the value is dropped before `finish`, the directory
/// is removed again.
#[derive(Debug)]
pub struct RestoreTarget {
    path: PathBuf,
    _lock: File,
    /// The files and directories to remove after a failure, in the order of their creation.
    created: Vec<PathBuf>,
}

impl RestoreTarget {
    /// Creates and locks the directory.
    ///
    /// # Errors
    /// Returns an error whose text says what to do.
    pub fn begin(path: &Path) -> Result<Self, OpenError> {
        let failed = |error| OpenError::Io(path.to_owned(), error);
        let mut created = Vec::new();
        match is_empty_dir(path).map_err(failed)? {
            None => {
                // The directories above the target may also be missing. They are created too, so
                // they must also be removed after a failure.
                created.extend(path.ancestors().take_while(|dir| !exists(dir)).map(Path::to_owned));
                created.reverse();
            }
            Some(true) => {}
            Some(false) => {
                let text = "is not empty; restore into a new directory, or move its files to another place";
                return Err(OpenError::Foreign(path.to_owned(), text.to_owned()));
            }
        }
        let mut unfinished = RemoveOnDrop(created);
        let inner = ["journal", "snapshots", "messages"].map(|inner| path.join(inner));
        for dir in [path.to_owned()].into_iter().chain(inner) {
            DirBuilder::new().recursive(true).mode(0o700).create(&dir).map_err(failed)?;
            if dir != path {
                unfinished.0.push(dir);
            }
        }
        unfinished.0.push(path.join("LOCK"));
        let lock = lock(path)?;
        Ok(Self { path: path.to_owned(), _lock: lock, created: std::mem::take(&mut unfinished.0) })
    }

    /// Writes a snapshot, or a file with queue messages. `next` returns the parts of its content,
    /// and `None` at the end. Returns the length of the file.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn write(&mut self, name: Name, mut next: impl FnMut() -> Option<Bytes>) -> io::Result<u64> {
        let path = self.path.join(name.path());
        self.created.push(path.clone());
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        let mut length = 0;
        while let Some(slice) = next() {
            file.write_all(&slice)?;
            length += slice.len() as u64;
        }
        file.sync_all()?;
        Ok(length)
    }

    /// Writes the file that keeps a node without a secret from starting on the directory.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn require_secret(&mut self) -> io::Result<()> {
        self.created.push(marker_file::path(&self.path));
        marker_file::write(&self.path)
    }

    /// Writes the last two files: the manifest, which names the snapshots, and the identity of the
    /// node. Only then can a node start on the directory.
    ///
    /// # Errors
    /// If the files cannot be written.
    pub fn finish(mut self, meta: &Meta, records: Vec<(ShardId, ReplicaRecord)>) -> io::Result<()> {
        for inner in ["snapshots", "messages"] {
            File::open(self.path.join(inner))?.sync_all()?;
        }
        sync_directory_names(&self.path)?;
        let mut ios = Vec::new();
        found_with(meta, records, &mut ios);
        self.created.extend([Name::Manifest, Name::Meta].map(|name| self.path.join(name.path())));
        Disk::new(&self.path).perform(&ios, &mut |_| false)?;
        self.created.clear();
        Ok(())
    }
}

impl Drop for RestoreTarget {
    fn drop(&mut self) {
        drop(RemoveOnDrop(std::mem::take(&mut self.created)));
    }
}

/// Removes these files and directories when it is dropped, the last one first.
struct RemoveOnDrop(Vec<PathBuf>);

impl Drop for RemoveOnDrop {
    fn drop(&mut self) {
        for path in self.0.drain(..).rev() {
            // An error is ignored, because no node starts on an incomplete data directory.
            let _ = if path.is_dir() { fs::remove_dir(path) } else { fs::remove_file(path) };
        }
    }
}

/// Returns true if a path exists. The empty path stands for the current directory, which always
/// exists.
fn exists(path: &Path) -> bool {
    path.as_os_str().is_empty() || path.exists()
}

/// Returns true if a directory is empty, apart from `lost+found`, and `None` if it does not exist.
fn is_empty_dir(path: &Path) -> io::Result<Option<bool>> {
    let Some(mut entries) = if_exists(fs::read_dir(path))? else { return Ok(None) };
    entries.try_fold(true, |empty, entry| Ok(empty && entry?.file_name() == "lost+found")).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unfinished_directory_is_removed_and_existing_files_stay() {
        let place = std::env::temp_dir().join(format!("quorate-restoring-{}", std::process::id()));
        let mut slices = [Bytes::from_static(b"abc")].into_iter();
        let dir = place.join("of").join("node1");
        let mut target = RestoreTarget::begin(&dir).expect("the directory can be created");
        let length =
            target.write(Name::Snapshot(ShardId(1), 5), || slices.next()).expect("the disk is writable");
        assert_eq!(length, 3);
        assert!(dir.join(Name::Snapshot(ShardId(1), 5).path()).exists());
        drop(target);
        assert!(!place.exists());

        fs::create_dir(&place).expect("the directory can be created");
        drop(RestoreTarget::begin(&place).expect("an empty directory is accepted"));
        let is_empty = is_empty_dir(&place).expect("the directory can be read");
        assert!(is_empty == Some(true), "the directory exists and is empty again");
        fs::write(place.join("mine"), "x").expect("the disk is writable");
        let refused = RestoreTarget::begin(&place).expect_err("the directory is not empty").to_string();
        assert!(refused.contains("is not empty; restore into a new directory"), "{refused}");
        assert!(place.join("mine").exists() && !place.join("LOCK").exists());
        fs::remove_dir_all(place).expect("the test owns the directory");
    }
}
