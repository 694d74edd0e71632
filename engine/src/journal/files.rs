//! The files of a data directory, the operations on them, and reports of their damage.

use alloc::format;
use alloc::string::String;
use bytes::Bytes;
use quorate_protocol::id::{Index, ShardId};

/// A file of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum File {
    /// The identity of the directory.
    Meta,
    /// The manifest: all replica records, and the segments that must exist.
    Manifest,
    /// The member list.
    Members,
    Segment(u64),
    /// A snapshot of a shard at an index of its log.
    Snapshot(ShardId, Index),
    /// A file with queue messages of a shard, and its number.
    Messages(ShardId, u64),
}

impl File {
    /// Returns the path of the file within the data directory.
    #[must_use]
    pub fn path(self) -> String {
        match self {
            Self::Meta => "meta".into(),
            Self::Manifest => "hardstate".into(),
            Self::Members => "members".into(),
            Self::Segment(number) => format!("journal/{number:020}.seg"),
            Self::Snapshot(shard, index) => format!("snapshots/{:05}-{index:020}.snap", shard.0),
            Self::Messages(shard, number) => format!("messages/{:05}-{number:020}.msg", shard.0),
        }
    }
}

/// A part of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FilePart {
    pub file: File,
    pub offset: u64,
    /// The length in bytes. If the file ends earlier, the part is shorter.
    pub length: u64,
}

/// An I/O operation. The caller performs operations in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Io {
    /// Create a file with this size. The caller may reuse an old segment file without erasing it,
    /// because old records are not valid in a new segment.
    Create { file: File, size: u64 },
    /// Write these bytes to the file at this offset.
    Write {
        /// The file. It is created if it does not exist.
        file: File,
        offset: u64,
        bytes: Bytes,
    },
    /// Wait until everything that was written to the file is on stable storage. This includes the
    /// name of the file, so that a new file cannot vanish in a crash.
    Sync { file: File },
    /// Remove the file, if it exists. The removal is not synced. If a crash undoes it, the next
    /// start ignores the file and removes it again.
    Remove { file: File },
}

/// Damaged or missing data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    pub file: File,
    pub offset: u64,
    /// A description of the damage.
    pub what: String,
}

impl core::fmt::Display for Damage {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let Self { file, offset, what } = self;
        write!(f, "{} is damaged at offset {offset}: {what}", file.path())
    }
}
