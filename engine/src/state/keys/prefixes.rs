//! What the leader's indexes of prefixes read of the keys (`shard/leader/prefixes/`).
//!
//! None of these reads counts as a use of a key for eviction.

use bytes::Bytes;
use quorate_protocol::database::Database;
use quorate_protocol::op::Moment;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{Keys, Row};
use crate::collections::hash_trie::Hashed;

/// A string key that has not expired.
#[derive(Clone, Copy)]
pub(crate) struct LiveString<'a>(&'a Row);

impl<'a> LiveString<'a> {
    pub(crate) fn name(self) -> &'a [u8] {
        self.0.name()
    }

    pub(crate) fn value(self) -> Bytes {
        self.0.to_value()
    }

    /// The length of the name and the value.
    pub(crate) fn bytes(self) -> usize {
        self.0.name().len() + self.0.value_len()
    }

    /// A hash of the name and the value.
    pub(crate) fn digest(self) -> u64 {
        xxh3_64_with_seed(self.0.name(), self.0.checksum().unwrap_or_else(|| xxh3_64(self.0.value())))
    }

    /// Unless it is written, the key exists at least until this shard time.
    pub(crate) fn lives_until(self) -> u64 {
        match self.0.deadline() {
            Some(Moment::Shard(ms)) => ms,
            None if self.0.job_tie().is_none() => u64::MAX,
            // The wall clock can be set, and a job can end.
            _ => 0,
        }
    }
}

impl Keys {
    fn as_live_string<'a>(&self, row: &'a Row, time: u64) -> Option<LiveString<'a>> {
        (!row.is_hash() && self.is_live(row, time)).then_some(LiveString(row))
    }

    pub(crate) fn live_string(&self, database: Database, name: &[u8], time: u64) -> Option<LiveString<'_>> {
        self.as_live_string(self.spaces[database].find(name)?.0, time)
    }

    /// Examines `count` rows in the order of their hashes, from the hash `from` on, and calls
    /// `visit` with those that are live strings. Returns the hash of the next row, if there is one.
    pub(crate) fn visit_strings(
        &self,
        database: Database,
        (from, count): (u64, usize),
        time: u64,
        mut visit: impl FnMut(LiveString<'_>),
    ) -> Option<u64> {
        let mut rows = self.spaces[database].search_from(from);
        rows.by_ref().take(count).filter_map(|row| self.as_live_string(row, time)).for_each(&mut visit);
        rows.next().map(Hashed::hash)
    }
}
