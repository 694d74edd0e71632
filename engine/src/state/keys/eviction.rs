//! Finds keys that can be evicted, and evicts them.
//!
//! Subtlety: keys are sorted by the hashes of their names, so any range of them is a random sample.
//! To free memory, the leader takes such a sample and evicts keys that were not used for a long
//! time.

use bytes::Bytes;

use super::{Keys, Row, cost};

/// A key of a random sample, which the leader may evict.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sample {
    /// The name of the key.
    pub key: Bytes,
    /// The version of the key when the sample was taken.
    pub version: u64,
    /// The memory that the key uses, in bytes.
    pub cost: u64,
    /// The shard time at which a command last used the key on this replica.
    pub touched: u64,
}

impl Keys {
    /// The memory that the eviction of a key would free, in bytes. It is 0 if the key does not have
    /// this version any more, because it was written or removed.
    #[must_use]
    pub fn cost_of(&self, key: &Bytes, version: u64) -> u64 {
        let row = self.row(key).filter(|row| row.version() == version);
        row.map_or(0, |row| cost(key, row.value()))
    }

    /// Returns up to `count` keys in the order of their hashes, from the hash `from` on. After the
    /// key with the highest hash, it continues with the lowest one.
    pub fn sample(&self, from: u64, count: usize) -> impl Iterator<Item = Sample> {
        let from = Row::first_with(from);
        let rows = self.rows.range(from.clone()..).chain(self.rows.range(..from));
        rows.take(count).map(|(row, touched)| Sample {
            key: Bytes::copy_from_slice(row.name()),
            version: row.version(),
            cost: cost(row.name(), row.value()),
            touched: touched.0.get(),
        })
    }

    /// Evicts keys to free memory. `keys` contains their names, and the versions that
    /// they had when the leader selected them. If a key was written since then, it has a newer
    /// version and is not removed.
    pub fn evict(&mut self, keys: &[(Bytes, u64)]) {
        for (key, version) in keys {
            let same = self.row(key).is_some_and(|row| row.version() == *version);
            if same && self.remove(key) {
                self.evicted += 1;
            }
        }
    }

    /// The number of keys that were evicted since the node started.
    #[must_use]
    pub fn evicted(&self) -> u64 {
        self.evicted
    }
}
