//! A map from the names of cached keys, for millions of them.
//!
//! A B-tree of names would read a name from memory at each step of a search, and a hash table would
//! pause the engine when it grows. So this is a trie of hashes, with the names beside the values.
//!
//! Invariant: a key is in at most one of the two maps. Clients can choose names with equal hashes,
//! so a hash alone never identifies a key.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

use crate::collections::hash_trie::{HashTrie, Occupied};

#[derive(Debug, Clone)]
pub(super) struct KeyMap<V> {
    pub(super) by_hash: HashTrie<u64, (Box<[u8]>, V)>,
    /// The keys whose hash belonged to another key when they were inserted.
    pub(super) collided: BTreeMap<Box<[u8]>, V>,
}

impl<V> Default for KeyMap<V> {
    fn default() -> Self {
        Self { by_hash: HashTrie::default(), collided: BTreeMap::new() }
    }
}

/// Unit tests use few hashes, so that they meet collisions.
fn hash(key: &[u8]) -> u64 {
    if cfg!(test) { xxh3_64(key) % 4 } else { xxh3_64(key) }
}

impl<V> KeyMap<V> {
    pub(super) fn get(&self, key: &[u8]) -> Option<&V> {
        if self.len() == 0 {
            return None;
        }
        match self.by_hash.get(hash(key)) {
            Some((_, (name, value))) if **name == *key => Some(value),
            _ => self.collided.get(key),
        }
    }

    /// Returns the old value.
    pub(super) fn insert(&mut self, key: &[u8], value: V) -> Option<V> {
        match self.by_hash.try_insert((hash(key), (key.into(), value))) {
            Ok(()) => self.collided.remove(key),
            Err(Occupied { stored: (_, stored), refused: (_, (name, value)) }) => {
                if stored.0 == name {
                    Some(core::mem::replace(&mut stored.1, value))
                } else {
                    self.collided.insert(name, value)
                }
            }
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Option<V> {
        if self.len() == 0 {
            return None;
        }
        match self.by_hash.get(hash(key)) {
            Some((hash, (name, _))) if **name == *key => {
                self.by_hash.remove(*hash).map(|(_, (_, value))| value)
            }
            _ => self.collided.remove(key),
        }
    }

    /// Removes any key.
    pub(super) fn pop(&mut self) -> Option<(Box<[u8]>, V)> {
        self.by_hash.pop_last().map(|(_, entry)| entry).or_else(|| self.collided.pop_first())
    }

    pub(super) fn len(&self) -> usize {
        self.by_hash.len() + self.collided.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_with_equal_hashes_stay_apart() {
        let (mut map, mut expected) = (KeyMap::default(), BTreeMap::new());
        for step in 0..2000u64 {
            let [name, action, ..] = xxh3_64(&step.to_le_bytes()).to_le_bytes();
            let key = [name % 16];
            assert_eq!(map.get(&key), expected.get(&key));
            if action % 2 == 0 {
                assert_eq!(map.insert(&key, step), expected.insert(key, step));
            } else {
                assert_eq!(map.remove(&key), expected.remove(&key));
            }
            assert_eq!(map.len(), expected.len());
        }
        while let Some((key, value)) = map.pop() {
            assert_eq!(expected.remove(&*key), Some(value));
        }
        assert!(expected.is_empty());
    }
}
