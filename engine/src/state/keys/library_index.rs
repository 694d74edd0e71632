//! Finds the results, progress and schedules of a database (`protocol/src/library_keys.rs`).

use alloc::collections::BTreeMap;
use core::iter::successors;
use quorate_protocol::library_keys::LibraryKey;
use xxhash_rust::xxh3::xxh3_64;

use super::row::Row;
use crate::collections::hash_trie::Hashed;

/// By the hash of the base, the version, and the hash of the name. Results come and go in the order
/// of their versions, so a write touches few nodes.
#[derive(Default)]
pub(super) struct LibraryIndex {
    rows: BTreeMap<[u64; 3], Row>,
}

impl LibraryIndex {
    /// The hash of the base, if the row has the name of a library's key.
    #[inline]
    pub(super) fn base_of(row: &Row) -> Option<u64> {
        LibraryKey::parse(row.name()).map(|key| xxh3_64(key.base))
    }

    pub(super) fn add(&mut self, base: u64, row: Row) {
        self.rows.insert([base, row.version(), row.hash()], row);
    }

    pub(super) fn remove(&mut self, base: u64, row: &Row) {
        self.rows.remove(&[base, row.version(), row.hash()]);
    }

    /// The keys of each base.
    pub(super) fn by_base(&self) -> impl Iterator<Item = impl Iterator<Item = &Row>> {
        let first_from = |base: u64| self.rows.range([base, 0, 0]..).next().map(|([base, ..], _)| *base);
        successors(first_from(0), move |base| first_from(base.checked_add(1)?))
            .map(|base| self.rows.range([base, 0, 0]..=[base, u64::MAX, u64::MAX]).map(|(_, row)| row))
    }

    /// The keys with this base whose version is at most `version_max`.
    pub(super) fn of_base<'a>(
        &'a self,
        base: &'a [u8],
        version_max: u64,
    ) -> impl DoubleEndedIterator<Item = &'a Row> {
        let hash = xxh3_64(base);
        let rows = self.rows.range([hash, 0, 0]..=[hash, version_max, u64::MAX]).map(|(_, row)| row);
        rows.filter(move |row| LibraryKey::parse(row.name()).is_some_and(|key| key.base == base))
    }

    pub(super) fn into_rows(self) -> impl Iterator<Item = Row> {
        self.rows.into_values()
    }
}
