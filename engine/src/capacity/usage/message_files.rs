//! How much of the message files of a replica is in use.

use crate::capacity::thresholds::NEARLY_EMPTY_PARTS;

/// A file with at least one live message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MessageFile {
    pub number: u64,
    pub live_bytes: u64,
    pub deleted_bytes: u64,
}

impl MessageFile {
    pub(crate) fn is_nearly_empty(self) -> bool {
        self.live_bytes <= (self.live_bytes + self.deleted_bytes) / NEARLY_EMPTY_PARTS
    }

    fn is_emptier_than(self, other: Self) -> bool {
        u128::from(self.live_bytes) * u128::from(other.deleted_bytes)
            < u128::from(other.live_bytes) * u128::from(self.deleted_bytes)
    }
}

/// The sums over all files.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct MessageFileUsage {
    pub live_bytes: u64,
    pub deleted_bytes: u64,
    /// The part of `deleted_bytes` in nearly empty files.
    pub nearly_empty_bytes: u64,
    pub emptiest: Option<MessageFile>,
    /// The files without a live message. The next snapshot removes them.
    pub unused_bytes: u64,
    /// The most that the replica writes to one file.
    pub file_max_bytes: u64,
}

impl MessageFileUsage {
    pub(crate) fn add(&mut self, file: MessageFile) {
        self.live_bytes += file.live_bytes;
        self.deleted_bytes += file.deleted_bytes;
        if file.is_nearly_empty() {
            self.nearly_empty_bytes += file.deleted_bytes;
        }
        if self.emptiest.is_none_or(|emptiest| file.is_emptier_than(emptiest)) {
            self.emptiest = Some(file);
        }
    }
}

/// The room of a node for deleted messages, and for their compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CompactionRoom {
    /// What is free before any file must go.
    pub free_bytes: u64,
    /// What the copies of live messages may take, until a snapshot removes their old file.
    pub copy_bytes: u64,
    /// What is missing of the margin of the histories.
    pub missing_bytes: u64,
}

impl CompactionRoom {
    pub(crate) const AMPLE: Self = Self { free_bytes: u64::MAX, copy_bytes: u64::MAX, missing_bytes: 0 };
}
