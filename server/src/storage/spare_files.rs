//! Reuses message files whose messages were all consumed.
//!
//! While consumers work through a backlog, a node removes a file for each one that it creates. To
//! free blocks and allocate them again is slow, above all on virtual disks and with the mount
//! option `discard`, and commits wait for it. So a removed file stays for a moment as a spare file,
//! and the next new file overwrites it.
//!
//! Invariants:
//! - A file is not reused while it is mapped into memory or has a second name.
//! - A spare file has its old name. So after a crash, it is removed like any file that no snapshot
//!   needs. It gets its new name before it is overwritten.
//! - Old contents may remain after the new ones. They do no harm, because a snapshot names each
//!   chunk that it needs, with its checksum.

use std::collections::VecDeque;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::file_operations::{if_exists, remove_if_exists};

/// The maximum size of all spare files together.
const SPARE_BYTES_MAX: u64 = 128 << 20;
/// A spare file is removed if no new file needs it within this time.
const SPARE_LIFETIME_US: u64 = 3_000_000;

#[derive(Debug)]
struct SpareFile {
    path: PathBuf,
    bytes: u64,
    until_us: u64,
}

/// The spare files of a node, oldest first.
#[derive(Debug, Default)]
pub(super) struct SpareFiles(VecDeque<SpareFile>);

impl SpareFiles {
    /// Makes a file that is not mapped a spare file. Returns false if it must be removed instead.
    pub(super) fn add(&mut self, now_us: u64, path: &Path) -> io::Result<bool> {
        self.0.retain(|spare| spare.path != path);
        let Some(meta) = if_exists(fs::metadata(path))? else { return Ok(false) };
        let bytes: u64 = self.0.iter().map(|spare| spare.bytes).sum();
        if meta.nlink() > 1 || bytes + meta.len() > SPARE_BYTES_MAX {
            return Ok(false);
        }
        self.0.push_back(SpareFile {
            path: path.to_owned(),
            bytes: meta.len(),
            until_us: now_us + SPARE_LIFETIME_US,
        });
        Ok(true)
    }

    /// Must be called before a message file is opened for writing. If the file is new, gives its
    /// name to a spare file and returns true. When the file is complete, the caller must call
    /// `limit_old_contents`.
    pub(super) fn reuse(&mut self, path: &Path) -> io::Result<bool> {
        // A new replica of a shard begins with the same file numbers as the one before.
        if let Some(at) = self.0.iter().position(|spare| spare.path == path) {
            remove_if_exists(path)?;
            self.0.remove(at);
        }
        let Some(spare) = self.0.front() else { return Ok(false) };
        if fs::exists(path)? {
            return Ok(false);
        }
        let renamed = if_exists(fs::rename(&spare.path, path))?;
        self.0.pop_front();
        Ok(renamed.is_some())
    }

    /// Gives up the spare files that were not needed in time. The caller must remove them.
    pub(super) fn take_expired(&mut self, now_us: u64) -> Vec<PathBuf> {
        let count = self.0.partition_point(|spare| spare.until_us <= now_us);
        self.0.drain(..count).map(|spare| spare.path).collect()
    }
}

/// Cuts a reused file after its new contents of `length` bytes, if they fill less than half of it.
pub(super) fn limit_old_contents(file: &fs::File, length: u64) -> io::Result<()> {
    if file.metadata()?.len() > 2 * length { file.set_len(length) } else { Ok(()) }
}
