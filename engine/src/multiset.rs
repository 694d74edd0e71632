//! A sorted set of numbers that may repeat. Equal numbers share one entry.

use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Multiset(BTreeMap<u64, u32>);

impl Multiset {
    pub(crate) fn first(&self) -> Option<u64> {
        self.0.first_key_value().map(|(number, _)| *number)
    }

    pub(crate) fn insert(&mut self, number: u64) {
        *self.0.entry(number).or_default() += 1;
    }

    /// Removes one occurrence of a number.
    pub(crate) fn remove(&mut self, number: u64) {
        let Entry::Occupied(mut count) = self.0.entry(number) else { return };
        *count.get_mut() -= 1;
        if *count.get() == 0 {
            count.remove();
        }
    }

    pub(crate) fn into_distinct(self) -> impl Iterator<Item = u64> + Send + 'static {
        self.0.into_keys()
    }
}
