//! A map whose values exist only while they are in use.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

#[derive(Debug)]
pub(crate) struct WeakMap<K, V>(Mutex<HashMap<K, Weak<V>>>);

impl<K, V> Default for WeakMap<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash, V: Default> WeakMap<K, V> {
    /// Returns the value that others use for this key, or a new one.
    pub(crate) fn get(&self, key: K) -> Arc<V> {
        let mut map = self.0.lock();
        if map.len() == map.capacity() {
            map.retain(|_, value| value.strong_count() > 0);
            // With this room, the cost of the search is spread over many calls.
            let used = map.len();
            map.reserve(used);
        }
        let entry = map.entry(key).or_default();
        entry.upgrade().unwrap_or_else(|| {
            let value = Arc::default();
            *entry = Arc::downgrade(&value);
            value
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_values_in_use_stay() {
        let map = WeakMap::<u32, u8>::default();
        let used = map.get(0);
        (1..10_000).for_each(|key| drop(map.get(key)));
        assert!(Arc::ptr_eq(&used, &map.get(0)));
        assert!(map.0.lock().len() < 10);
    }
}
