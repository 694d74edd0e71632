//! Issues the versions of keys.
//!
//! A version is the log position of its write, unless a restore has skipped beyond the positions
//! (`restore_skip.rs`). Each entry then counts its offsets from the last version, so versions rise
//! no faster than commands arrive.

use quorate_protocol::id::{Index, LogPos};

use crate::state::ordered_table::Table;
use crate::state::table_id::TableId;
use crate::state::tables::tables;

tables! {
    pub(super) struct Versions {
        replicated {
            /// The highest version that is no log position. Has a row only in a restored cluster.
            last: Table<u8, u64> = Table::new(TableId::LastVersion),
        }
        local {
            /// The last entry that has changed `last`, and its value before.
            entry: Option<(Index, u64)>,
        }
    }
}

impl Versions {
    /// The version that a write at this position gives.
    #[inline]
    pub(super) fn at(&self, position: LogPos) -> u64 {
        let Some(&last) = self.last.get(&0) else { return position.serial() };
        let first = self.entry.filter(|(index, _)| *index == position.index).map_or(last, |(_, first)| first);
        position.serial().max(first.saturating_add(position.offset.into()))
    }

    /// Like `at`, for a write that takes place.
    #[inline]
    pub(super) fn issue(&mut self, position: LogPos) -> u64 {
        let version = self.at(position);
        if version > position.serial() {
            self.entry = Some((position.index, version - u64::from(position.offset)));
            self.last.insert(0, version);
        }
        version
    }

    pub(super) fn continue_after(&mut self, version: u64) {
        self.entry = None;
        self.last.insert(0, version);
    }
}
