//! The keys of one shard that a node caches, with their number in each state.

use super::key_map::KeyMap;
use super::mesi_states::State;

#[derive(Debug, Clone, Copy)]
pub(super) struct CachedKey {
    /// The number of the grant. A leader counts from 1, so it never reaches 2^62.
    pub(super) number: u64,
    pub(super) state: State,
}

impl CachedKey {
    /// Both fields in one word make the state of a key a fifth smaller.
    fn pack(self) -> u64 {
        self.number << 2 | self.state as u64
    }

    pub(super) fn unpack(packed: u64) -> Self {
        let states = [State::Invalid, State::Shared, State::Exclusive, State::Modified];
        Self { number: packed >> 2, state: states[(packed & 3) as usize] }
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct CachedKeys {
    pub(super) keys: KeyMap<u64>,
    /// The number of cached keys in each state (M, E, S and I).
    counts: [usize; 4],
}

impl CachedKeys {
    pub(super) fn get(&self, key: &[u8]) -> Option<CachedKey> {
        self.keys.get(key).copied().map(CachedKey::unpack)
    }

    pub(super) fn insert(&mut self, key: &[u8], cached: CachedKey) {
        self.counts[cached.state as usize] += 1;
        if let Some(old) = self.keys.insert(key, cached.pack()) {
            self.uncount(old);
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Option<CachedKey> {
        self.keys.remove(key).map(|packed| self.uncount(packed))
    }

    /// Removes any key.
    pub(super) fn pop(&mut self) -> Option<CachedKey> {
        self.keys.pop().map(|(_, packed)| self.uncount(packed))
    }

    fn uncount(&mut self, packed: u64) -> CachedKey {
        let cached = CachedKey::unpack(packed);
        self.counts[cached.state as usize] -= 1;
        cached
    }

    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn in_state(&self, state: State) -> usize {
        self.counts[state as usize]
    }
}
