//! The file `LOCK`, which lets one node or several readers use a data directory.
//!
//! A node writes its process id into the file. The id stays after the node has ended, so it means
//! something only while the file is locked exclusively.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

/// Why a data directory cannot be locked. The text continues "the directory is".
#[derive(Debug)]
pub enum LockError {
    /// A node uses the directory. Its process id is missing if it has not written it yet.
    Node(Option<u32>),
    /// Other processes read the directory.
    Readers,
    /// The file system has no locks, like NFS without its lock service.
    Unsupported(io::Error),
}

impl LockError {
    /// Returns what to do for an operator who wants to run a node on the directory.
    pub(super) fn advice_for_nodes(&self) -> &'static str {
        match self {
            Self::Node(_) => "stop that node, or give this one its own --data-dir",
            Self::Readers => "wait until that process has ended",
            Self::Unsupported(_) => "choose a --data-dir on a local disk or a block volume",
        }
    }

    /// Returns what to do for an operator who wants to save the data of the directory.
    pub(crate) fn advice_for_readers(&self) -> &'static str {
        match self {
            Self::Unsupported(_) => "copy the directory of the stopped node to a local disk",
            _ => "stop that node, or save a running cluster with `quorate snapshot save`",
        }
    }
}

impl fmt::Display for LockError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(Some(process)) => write!(f, "in use by process {process}"),
            Self::Node(None) => write!(f, "in use by another process"),
            Self::Readers => {
                write!(f, "being read by another process, such as quorate-server check or salvage")
            }
            Self::Unsupported(error) => write!(f, "on a file system that cannot lock files: {error}"),
        }
    }
}

/// Locks the file for a process that changes the directory.
pub(super) fn lock_exclusively(file: &File) -> Result<(), LockError> {
    match flock(file, FlockOperation::NonBlockingLockExclusive) {
        Err(Errno::WOULDBLOCK) => lock_shared(file).and(Err(LockError::Readers)),
        result => result.map_err(|error| LockError::Unsupported(error.into())),
    }
}

/// Locks the file for a process that only reads the directory.
pub(super) fn lock_shared(mut file: &File) -> Result<(), LockError> {
    match flock(file, FlockOperation::NonBlockingLockShared) {
        Err(Errno::WOULDBLOCK) => {
            let mut text = String::new();
            Err(LockError::Node(file.read_to_string(&mut text).ok().and_then(|_| text.trim().parse().ok())))
        }
        result => result.map_err(|error| LockError::Unsupported(error.into())),
    }
}
