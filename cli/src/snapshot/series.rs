//! The backups of one cluster in a directory: their names, and the deletion of old ones.
//!
//! Invariant: a backup is deleted only if its name has this cluster and an earlier time than the
//! new one. So other files, other clusters and a save that began later are safe. Only complete
//! backups of this cluster count as those that stay.
//!
//! Subtlety: a cluster's id follows from the addresses of its founders. So two clusters can have
//! the same id, and so has one that has lost all its disks and was founded again. The ids of data
//! directories are random, and tell these apart.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use quorate_protocol::backup::{Head, format_utc};

use super::file::{PARTIAL, failed, is_complete};
use crate::error::{CliError, REFUSED};

const EXTENSION: &str = ".quorate";

/// Creates the directory if it is missing, but not its parent, which may be an unmounted disk.
pub(super) fn prepare(directory: &Path) -> Result<(), CliError> {
    match DirBuilder::new().mode(0o700).create(directory) {
        Err(_) if directory.is_dir() => Ok(()),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            Err(CliError::usage(format!("{} is a file, and --keep needs a directory", directory.display())))
        }
        made => made.map_err(|error| failed(directory, &error)),
    }
}

/// The hidden file. It has the name of the first backup that it vouches for, and then the ids of
/// the cluster's data directories, each in a line.
fn ids_file(directory: &Path, head: &Head) -> PathBuf {
    directory.join(format!(".{:016x}.ids", head.cluster.0))
}

pub(super) fn is_claimed(directory: &Path, head: &Head) -> bool {
    ids_file(directory, head).metadata().is_ok_and(|file| file.len() > 0)
}

/// Records the ids of the cluster's data directories. Fails if the hidden file has only other ids.
pub(super) fn claim(directory: &Path, head: &Head, ids: &[&str]) -> Result<(), CliError> {
    let path = ids_file(directory, head);
    let failed = |error| failed(&path, &error);
    let mut file = File::options().read(true).append(true).create(true).open(&path).map_err(failed)?;
    let mut known = String::new();
    file.read_to_string(&mut known).map_err(failed)?;
    let new: Vec<&str> = ids.iter().copied().filter(|id| !known.contains(id)).collect();
    if new.len() == ids.len() && !known.is_empty() {
        let text = format!(
            "{} belongs to another cluster with the same id, or to this one before it was recreated; \
             choose another directory, or move its backups away and delete {}; nothing was saved",
            directory.display(),
            path.display()
        );
        return Err(CliError::new(REFUSED, text));
    }
    let first = known.is_empty().then(|| name(head));
    let lines: String = first.as_deref().into_iter().chain(new).flat_map(|line| [line, "\n"]).collect();
    file.write_all(lines.as_bytes()).map_err(failed)
}

/// Returns a name such as `5f0c1e2a9b7d3c44-20261229T030000Z.quorate`. Names sort by time.
pub(super) fn name(head: &Head) -> String {
    let time = format_utc(head.saved).replace(['-', ':'], "").replace(" UTC", "Z").replace(' ', "T");
    format!("{:016x}-{time}{EXTENSION}", head.cluster.0)
}

/// Returns true if `other` is a name that the same cluster has got at an earlier time.
fn is_earlier(other: &str, new: &str) -> bool {
    let form = |name: &str| {
        let (cluster, time) = name.split_once('-')?;
        Some((cluster.to_owned(), time.replace(|c: char| c.is_ascii_digit(), "0")))
    };
    other < new && form(other) == form(new)
}

/// Returns the files with an earlier name of this cluster and this further ending, oldest first.
fn earlier_files(directory: &Path, head: &Head, ending: &str) -> io::Result<Vec<PathBuf>> {
    let (new, mut files) = (name(head) + ending, Vec::new());
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(|name| is_earlier(name, &new)) && entry.path().is_file() {
            files.push(entry.path());
        }
    }
    files.retain(|path| !path.is_symlink());
    files.sort();
    Ok(files)
}

/// Deletes what killed saves have left, because it could fill the disk. A running save has locked
/// its file. A failure here must not prevent the backup.
pub(super) fn delete_leftovers(directory: &Path, head: &Head) {
    for path in earlier_files(directory, head, PARTIAL).unwrap_or_default() {
        let file = File::options().write(true).open(&path);
        if file.is_ok_and(|file| !matches!(file.try_lock(), Err(TryLockError::WouldBlock))) {
            let _ = fs::remove_file(path);
        }
    }
}

/// The earlier backups of a cluster in a directory, oldest first.
pub(super) struct Earlier {
    /// Those beyond the number that stay.
    pub(super) surplus: Vec<PathBuf>,
    /// Those from before the hidden file, which another cluster with the same id may have saved.
    pub(super) of_unknown_origin: Vec<PathBuf>,
    pub(super) incomplete: Vec<PathBuf>,
}

impl Earlier {
    /// The new backup, with `head`, is one of the `keep` that stay.
    pub(super) fn find(directory: &Path, head: &Head, keep: u32) -> io::Result<Self> {
        let ids = match fs::read_to_string(ids_file(directory, head)) {
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            read => read?,
        };
        let first = ids.lines().next().map(|name| directory.join(name));
        let (of_unknown_origin, own): (_, Vec<_>) = earlier_files(directory, head, "")?
            .into_iter()
            .partition(|path| first.as_ref().is_some_and(|first| path < first));
        let (mut surplus, mut incomplete) = (Vec::new(), Vec::new());
        for path in own {
            match is_complete(&path) {
                Ok(true) => surplus.push(path),
                // Another save has deleted it.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Ok(false) | Err(_) => incomplete.push(path),
            }
        }
        surplus.truncate(surplus.len().saturating_sub(keep as usize - 1));
        Ok(Self { surplus, of_unknown_origin, incomplete })
    }
}
