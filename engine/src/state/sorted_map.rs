//! What a `Table` needs of the structure that holds its rows.

use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;
use core::borrow::Borrow;
use core::ops::Bound;

#[expect(clippy::len_without_is_empty, reason = "only `Table` calls it")]
pub trait SortedMap<K, V>: Default + IntoIterator<Item = (K, V)> {
    /// How `iter_after` returns a key or a value: as a reference, or as a copy if the map has
    /// another form of it.
    type Read<'a, T: 'a>: Borrow<T>
    where
        Self: 'a,
        K: 'a,
        V: 'a;

    fn len(&self) -> usize;

    /// Inserts an entry. Returns the one that it replaces, with its stored key.
    fn replace(&mut self, key: K, value: V) -> Option<(K, V)>;

    fn remove_entry(&mut self, key: &K) -> Option<(K, V)>;

    /// Returns the entries after `cursor` in order, or all without one.
    fn iter_after<'a>(
        &'a self,
        cursor: Option<&'a K>,
    ) -> impl Iterator<Item = (Self::Read<'a, K>, Self::Read<'a, V>)>
    where
        V: 'a;
}

impl<K: Ord + Clone, V> SortedMap<K, V> for BTreeMap<K, V> {
    type Read<'a, T: 'a>
        = &'a T
    where
        K: 'a,
        V: 'a;

    fn len(&self) -> usize {
        self.len()
    }

    fn replace(&mut self, key: K, value: V) -> Option<(K, V)> {
        match self.entry(key.clone()) {
            Entry::Vacant(place) => {
                place.insert(value);
                None
            }
            Entry::Occupied(old) => {
                let old = old.remove_entry();
                self.insert(key, value);
                Some(old)
            }
        }
    }

    fn remove_entry(&mut self, key: &K) -> Option<(K, V)> {
        self.remove_entry(key)
    }

    fn iter_after<'a>(&'a self, cursor: Option<&'a K>) -> impl Iterator<Item = (&'a K, &'a V)>
    where
        V: 'a,
    {
        self.range((cursor.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
    }
}
