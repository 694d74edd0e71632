//! The keys of one shard that a node caches, with their number in each state.

use alloc::collections::BTreeMap;
use bytes::Bytes;

use super::mesi_states::State;

#[derive(Debug, Clone, Copy)]
pub(super) struct CachedKey {
    /// The number of the grant.
    pub(super) number: u64,
    pub(super) state: State,
}

#[derive(Debug, Clone, Default)]
pub(super) struct CachedKeys {
    pub(super) keys: BTreeMap<Bytes, CachedKey>,
    /// The number of cached keys in each state (M, E, S and I).
    counts: [usize; 4],
}

impl CachedKeys {
    pub(super) fn get(&self, key: &Bytes) -> Option<&CachedKey> {
        self.keys.get(key)
    }

    pub(super) fn insert(&mut self, key: Bytes, cached: CachedKey) {
        self.counts[cached.state as usize] += 1;
        if let Some(old) = self.keys.insert(key, cached) {
            self.counts[old.state as usize] -= 1;
        }
    }

    pub(super) fn remove(&mut self, key: &Bytes) -> Option<CachedKey> {
        let cached = self.keys.remove(key)?;
        self.counts[cached.state as usize] -= 1;
        Some(cached)
    }

    pub(super) fn pop_first(&mut self) -> Option<(Bytes, CachedKey)> {
        let (key, cached) = self.keys.pop_first()?;
        self.counts[cached.state as usize] -= 1;
        Some((key, cached))
    }

    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(super) fn in_state(&self, state: State) -> usize {
        self.counts[state as usize]
    }
}
