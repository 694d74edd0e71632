//! Finds the results, progress and schedules of a database (`protocol/src/library_keys.rs`).

use alloc::collections::BTreeMap;
use quorate_protocol::library_keys::LibraryKey;
use xxhash_rust::xxh3::xxh3_64;

use super::row::Row;
use crate::collections::hash_trie::Hashed;

/// By the hash of the base, the version, and the hash of the name. Results come and go in the order
/// of their versions, so a write touches few nodes.
#[derive(Default)]
pub(super) struct LibraryIndex {
    rows: BTreeMap<[u64; 3], Row>,
    bytes: u64,
}

fn place_of(row: &Row) -> Option<[u64; 3]> {
    LibraryKey::parse(row.name()).map(|key| [xxh3_64(key.base), row.version(), row.hash()])
}

impl LibraryIndex {
    /// Returns what `add` needs of a row, before the table takes it.
    #[inline]
    pub(super) fn entry(row: &Row) -> Option<([u64; 3], Row)> {
        place_of(row).map(|place| (place, row.clone()))
    }

    #[inline]
    pub(super) fn add(&mut self, entry: Option<([u64; 3], Row)>) {
        if let Some((place, row)) = entry {
            self.bytes += row.cost();
            self.rows.insert(place, row);
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, row: &Row) {
        if !self.rows.is_empty()
            && let Some(place) = place_of(row)
        {
            self.bytes -= row.cost();
            self.rows.remove(&place);
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The keys with the same base follow each other.
    pub(super) fn rows(&self) -> impl Iterator<Item = &Row> {
        self.rows.values()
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
