//! Takes back what the commands of a strict transaction have done to the keys.
//!
//! A row never changes, so it is enough to keep the rows from before the transaction. The rows that
//! it has written itself are known by their versions, and are not kept: each APPEND would otherwise
//! copy the whole value again.

use alloc::vec::Vec;
use core::ops::Range;
use quorate_protocol::database::Database;

use super::keyspace::Keyspaces;
use super::row::Row;
use crate::collections::hash_trie::Hashed;

/// The vectors keep their memory from one transaction to the next.
#[derive(Default)]
pub(super) struct UndoLog {
    /// The versions that the commands of the transaction give. Empty while nothing is recorded.
    versions: Range<u64>,
    /// The hashes of the names that have got a new row.
    written: Vec<(Database, u64)>,
    /// The rows from before the transaction that have left their table.
    removed: Vec<(Database, Row)>,
}

impl UndoLog {
    #[inline]
    pub(super) fn note_written(&mut self, database: Database, row: &Row) {
        if !self.versions.is_empty() {
            self.written.push((database, row.hash()));
        }
    }

    #[inline]
    pub(super) fn note_removed(&mut self, database: Database, row: Option<&Row>) {
        if let Some(row) =
            row.filter(|row| !self.versions.is_empty() && !self.versions.contains(&row.version()))
        {
            self.removed.push((database, row.clone()));
        }
    }

    pub(super) fn begin(&mut self, versions: Range<u64>) {
        self.versions = versions;
    }

    pub(super) fn clear(&mut self) {
        self.versions = 0..0;
        self.written.clear();
        self.removed.clear();
    }

    pub(super) fn undo(&mut self, spaces: &mut Keyspaces, time: u64) {
        let Self { versions, written, removed } = core::mem::take(self);
        for (database, hash) in written {
            let rows = spaces[database].rows_from(hash).map(|(row, _)| row);
            let new = rows
                .take_while(|row| row.hash() == hash)
                .find(|row| versions.contains(&row.version()))
                .cloned();
            if let Some(row) = new {
                spaces.change(database, |space| space.take(row.name()));
            }
        }
        for (database, row) in removed {
            spaces.change(database, |space| space.store(row, time));
        }
    }
}
