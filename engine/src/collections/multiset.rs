//! A sorted set of values that may repeat. Equal values are stored once, with a count.

use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Multiset<T = u64>(BTreeMap<T, u32>);

impl<T> Default for Multiset<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: Copy + Ord + Send + 'static> Multiset<T> {
    pub(crate) fn distinct(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn contains(&self, value: T) -> bool {
        self.0.contains_key(&value)
    }

    /// Returns each value once.
    pub(crate) fn values(&self) -> impl Iterator<Item = T> {
        self.0.keys().copied()
    }

    pub(crate) fn first(&self) -> Option<T> {
        self.0.first_key_value().map(|(value, _)| *value)
    }

    pub(crate) fn insert(&mut self, value: T) {
        *self.0.entry(value).or_default() += 1;
    }

    /// Removes one occurrence of a value.
    pub(crate) fn remove(&mut self, value: T) {
        let Entry::Occupied(mut count) = self.0.entry(value) else { return };
        *count.get_mut() -= 1;
        if *count.get() == 0 {
            count.remove();
        }
    }

    pub(crate) fn into_distinct(self) -> impl Iterator<Item = T> + Send + 'static {
        self.0.into_keys()
    }
}
