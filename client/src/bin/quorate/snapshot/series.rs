//! The backups of one cluster in a directory: their names, and the deletion of old ones.
//!
//! Invariant: a file is deleted only if its name has this cluster and an earlier time than the new
//! backup. So other files, other clusters and a save that began later are safe.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use quorate_protocol::backup::{Head, Piece, format_utc};
use quorate_protocol::id::Index;

use super::file::{PARTIAL, Pieces, failed};
use crate::error::CliError;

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

/// Returns the log index of shard 0 in a backup, or `None` if the file does not begin like one.
fn first_index(path: &Path) -> Option<Index> {
    let mut pieces = Pieces::open(path).ok()?;
    loop {
        if let Piece::Part(part) = pieces.next().ok()?? {
            return Some(part.index);
        }
    }
}

/// The files that a new backup replaces.
#[derive(Debug, Default)]
pub(super) struct Outdated {
    /// The backups beyond the number to keep, and what killed saves have left.
    pub(super) surplus: Vec<PathBuf>,
    /// Earlier backups with more of the log than the cluster has. They must stay: a cluster that
    /// has lost all its disks and was founded again has the same id, but none of the data.
    pub(super) ahead: Vec<PathBuf>,
}

impl Outdated {
    /// `head` and `index` are those of the new backup, which is one of the `keep` that stay.
    pub(super) fn find(directory: &Path, head: &Head, index: Index, keep: u32) -> io::Result<Self> {
        let (new, mut outdated, mut earlier) = (name(head), Self::default(), Vec::new());
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            if !is_earlier(name.strip_suffix(PARTIAL).unwrap_or(&name), &new) || !entry.file_type()?.is_file()
            {
                continue;
            }
            match first_index(&entry.path()) {
                _ if name.ends_with(PARTIAL) => outdated.surplus.push(entry.path()),
                Some(own) if own > index => outdated.ahead.push(entry.path()),
                Some(_) => earlier.push(entry.path()),
                None => {}
            }
        }
        earlier.sort();
        earlier.truncate(earlier.len().saturating_sub(keep as usize - 1));
        outdated.surplus.extend(earlier);
        Ok(outdated)
    }
}
