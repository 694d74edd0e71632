//! Finds keys that can be evicted, and evicts them.
//!
//! Subtlety: keys are sorted by the hashes of their names, so any range of them is a random sample.
//! To free memory, the leader takes such a sample and evicts keys that were not used for a long
//! time.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::database::DatabaseSet;

use super::{Keys, Row};
use crate::collections::hash_trie::Hashed;
use crate::deliberate_bugs::Bug;

/// A key of a random sample, which the leader may evict.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sample {
    /// The qualified key.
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
        row.map_or(0, Row::cost)
    }

    /// The memory of the keys outside these databases.
    #[must_use]
    pub fn bytes_outside(&self, databases: DatabaseSet) -> u64 {
        self.spaces
            .iter()
            .filter(|(database, _)| !databases.contains(*database))
            .map(|(_, space)| space.bytes())
            .sum()
    }

    /// Returns the keys of these databases in the order of their hashes, from the hash `from` on.
    /// After the key with the highest hash, it continues with the lowest one.
    pub fn sample(&self, databases: DatabaseSet, from: u64) -> impl Iterator<Item = Sample> {
        let spaces = self
            .spaces
            .iter()
            .filter(|(database, _)| databases.contains(*database) || self.bug.is(Bug::DurableKeysEvicted));
        let mut sources: Vec<_> = spaces
            .map(|(database, space)| {
                let lower = space.rows_from(0).take_while(move |(row, _)| row.hash() < from);
                (database, space.rows_from(from).chain(lower).peekable())
            })
            .collect();
        core::iter::from_fn(move || {
            let heads = sources.iter_mut().filter_map(|source| Some((source.1.peek()?.0.hash(), source)));
            let (_, (database, rows)) = heads.min_by_key(|(hash, _)| hash.wrapping_sub(from))?;
            let (row, touched) = rows.next()?;
            let key = self.key_of(*database, row.name());
            Some(Sample { key, version: row.version(), cost: row.cost(), touched: touched.0.get() })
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
                self.cross_databases(Bug::EvictionCrossesDatabases, key);
            }
        }
    }

    /// The number of keys that were evicted since the node started.
    #[must_use]
    pub fn evicted(&self) -> u64 {
        self.evicted
    }
}
