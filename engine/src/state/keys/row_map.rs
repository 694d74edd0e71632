//! The rows of a database, sorted by the hashes of their names, and then by their names.
//!
//! Invariant: `first` has the first row of each hash, and `collided` has all others. Clients can
//! choose many names with one hash, so these are in a tree.

use alloc::collections::{BTreeMap, btree_map};
use core::iter::{Chain, once};
use core::mem::{replace, swap};
use core::ops::Bound::{Excluded, Unbounded};
use xxhash_rust::xxh3::xxh3_64;

use super::row::Row;
use crate::collections::hash_trie::{self, HashTrie, Hashed, Occupied};
use crate::state::sorted_map::SortedMap;

/// A pass over many rows prefetches about as many as a processor can read at once.
pub(super) const PREFETCHED_ROWS: usize = 16;

pub(super) struct RowMap<V> {
    first: HashTrie<Row, V>,
    collided: BTreeMap<Row, V>,
}

impl<V> Default for RowMap<V> {
    fn default() -> Self {
        Self { first: HashTrie::default(), collided: BTreeMap::new() }
    }
}

impl<V> RowMap<V> {
    #[inline]
    pub(super) fn find(&self, name: &[u8]) -> Option<(&Row, &V)> {
        let (row, value) = self.first.get(xxh3_64(name))?;
        if row.name() == name { Some((row, value)) } else { self.collided.get_key_value(&Row::named(name)) }
    }

    /// The rows whose hash is at least `hash`.
    pub(super) fn iter_from(&self, hash: u64) -> impl Iterator<Item = (&Row, &V)> {
        self.with_collided(self.first.runs_from(hash).flatten())
    }

    fn with_collided<'a>(
        &'a self,
        firsts: impl Iterator<Item = &'a (Row, V)>,
    ) -> impl Iterator<Item = (&'a Row, &'a V)> {
        firsts.flat_map(|(row, value)| once((row, value)).chain(self.collided_after(row)))
    }

    /// The rows of `collided` that follow `row` and have its hash.
    fn collided_after<'a>(&'a self, row: &Row) -> impl Iterator<Item = (&'a Row, &'a V)> + use<'a, V> {
        let hash = row.hash();
        let later = (!self.collided.is_empty()).then(|| self.collided.range((Excluded(row), Unbounded)));
        later.unwrap_or_default().take_while(move |(other, _)| other.hash() == hash)
    }
}

impl<V> SortedMap<Row, V> for RowMap<V> {
    type Read<'a, T: 'a>
        = &'a T
    where
        V: 'a;

    fn len(&self) -> usize {
        self.first.len() + self.collided.len()
    }

    fn replace(&mut self, row: Row, value: V) -> Option<(Row, V)> {
        let Occupied { stored, mut refused } = self.first.try_insert((row, value)).err()?;
        if stored.0 == refused.0 {
            return Some(replace(stored, refused));
        }
        if refused.0 < stored.0 {
            swap(stored, &mut refused);
        }
        self.collided.replace(refused.0, refused.1)
    }

    fn remove_entry(&mut self, row: &Row) -> Option<(Row, V)> {
        if self.first.get(row.hash())?.0 != *row {
            return self.collided.remove_entry(row);
        }
        let next = self.collided_after(row).next().map(|(next, _)| next.clone());
        let removed = self.first.remove(row.hash());
        if let Some((next, value)) = next.and_then(|next| self.collided.remove_entry(&next)) {
            self.replace(next, value);
        }
        removed
    }

    fn iter_after<'a>(&'a self, cursor: Option<&'a Row>) -> impl Iterator<Item = (&'a Row, &'a V)>
    where
        V: 'a,
    {
        // If the first row of the cursor's hash was passed, the others of this hash come first.
        let passed =
            cursor.filter(|cursor| self.first.get(cursor.hash()).is_some_and(|(row, _)| row <= *cursor));
        let runs =
            self.first.runs_from(cursor.map_or(0, Row::hash)).flat_map(|run| run.chunks(PREFETCHED_ROWS));
        let firsts = runs.inspect(|run| run.iter().for_each(|(row, _)| row.prefetch())).flatten();
        let later = self.with_collided(firsts.skip(usize::from(passed.is_some())));
        passed.into_iter().flat_map(|cursor| self.collided_after(cursor)).chain(later)
    }
}

impl<V> IntoIterator for RowMap<V> {
    type Item = (Row, V);
    type IntoIter = Chain<hash_trie::IntoIter<Row, V>, btree_map::IntoIter<Row, V>>;

    fn into_iter(self) -> Self::IntoIter {
        self.first.into_iter().chain(self.collided)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_with_equal_hashes_keep_the_order_of_their_names() {
        let mut map = RowMap::default();
        let mut expected = BTreeMap::new();
        for step in 0..3000u64 {
            let [name, hash, action, ..] = xxh3_64(&step.to_le_bytes()).to_le_bytes();
            let row = Row::named(&[name % 5]).with_hash([0, 7, u64::MAX][usize::from(hash % 3)]);
            if action % 2 == 0 {
                assert_eq!(map.replace(row.clone(), step), expected.replace(row.clone(), step));
            } else {
                assert_eq!(map.remove_entry(&row), expected.remove_entry(&row));
            }
            assert_eq!(map.len(), expected.len());
            assert!(map.iter_after(None).eq(&expected));
            assert!(map.iter_after(Some(&row)).eq(expected.iter().filter(|(other, _)| **other > row)));
            assert!(map.iter_from(7).eq(expected.iter().filter(|(other, _)| other.hash() >= 7)));
        }
        assert_eq!(BTreeMap::from_iter(map), expected);
    }

    #[test]
    fn names_with_the_same_hash_are_different_rows() {
        let mut map = RowMap::default();
        for (name, value) in ["", "a", "b", "c"].into_iter().zip(0..) {
            map.replace(Row::named(name.as_bytes()).with_hash(xxh3_64(b"b")), value);
        }
        assert_eq!(map.find(b"b").map(|(_, value)| *value), Some(2));
        assert_eq!(map.remove_entry(&Row::named(b"b")).map(|(_, value)| value), Some(2));
        assert_eq!((map.find(b"b"), map.len()), (None, 3));
    }
}
