//! The two sizes of a log, by which snapshots become due.

/// The size of a part of the log. As a position, it is all that the node has written before.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LogSize {
    /// What a start must replay.
    pub entry_bytes: u64,
    /// The same with the unused rest of the last block of each commit.
    pub disk_bytes: u64,
}

impl LogSize {
    pub(crate) fn add_entries(&mut self, bytes: u64) {
        self.entry_bytes += bytes;
        self.disk_bytes += bytes;
    }

    pub(crate) fn since(self, earlier: Self) -> Self {
        Self {
            entry_bytes: self.entry_bytes - earlier.entry_bytes,
            disk_bytes: self.disk_bytes - earlier.disk_bytes,
        }
    }
}
