//! Computes how much memory commands need, and finds keys that can be evicted.
//!
//! Subtlety: keys are sorted by the hashes of their names, so any range of them is a random sample.
//! To free memory, the leader takes such a sample and evicts keys that were not used for a long
//! time.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::limits::{NUMBER_BYTES_MAX, STORE_ROW, VALUE_MAX};
use quorate_protocol::op::{Change, FencedSet, MSet, Op, When};
use quorate_protocol::peer::Work;

use super::decimal;
use super::write::{bit_place, parse_integer};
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

/// An upper limit for the memory that a command may need for keys, in bytes. It is computed from
/// the command alone, which is fast. `growth_by` also looks at the present keys, and is more exact.
#[must_use]
pub fn most(work: &Work) -> u64 {
    let (bytes, rows) = work.needs();
    bytes as u64 + rows as u64 * STORE_ROW
}

impl Keys {
    /// The number of bytes by which a command would increase the memory of all keys if it were
    /// applied now. Returns 0 if the memory would decrease.
    #[must_use]
    pub fn growth_by(&self, op: &Op, time: u64) -> u64 {
        // If two commands of a transaction write the same key, then the sum may be higher than the
        // real growth. `memory_changes` also counts the memory that the commands free.
        let mut growth = 0;
        op.for_each_change(&mut |key, change| growth += self.growth_of(key, change, time));
        growth
    }

    fn growth_of(&self, key: &Bytes, change: Change<'_>, time: u64) -> u64 {
        let memory = |key: &Bytes| self.peek(key, time).map_or(0, |value| cost(key, value));
        let length = |key: &Bytes| self.peek(key, time).map_or(0, <[u8]>::len);
        let growth_to = |length: usize| (cost(key, b"") + length as u64).saturating_sub(memory(key));
        match change {
            Change::Set(value) => growth_to(value.len()),
            Change::Append(value) => growth_to(length(key) + value.len()),
            Change::Overwrite(_, value) if value.is_empty() => 0,
            Change::Overwrite(offset, value) => {
                let end = usize::try_from(offset).unwrap_or(VALUE_MAX).saturating_add(value.len());
                growth_to(end.min(VALUE_MAX).max(length(key)))
            }
            Change::Bit(offset) => growth_to(length(key).max(bit_place(offset).0 + 1)),
            Change::Add(by) => {
                let old = self.peek(key, time).map_or(Some(0), parse_integer);
                // An INCR that fails needs no memory.
                old.and_then(|old| old.checked_add(by)).map_or(0, |sum| growth_to(format!("{sum}").len()))
            }
            Change::AddFloat(by) if decimal::may_be_long(by, self.level) => growth_to(NUMBER_BYTES_MAX),
            // The sum has about as many digits as the longer of both numbers.
            Change::AddFloat(by) => growth_to(length(key).max(by.len()) + 1),
            Change::CopyFrom(from) => growth_to(length(from)),
            Change::MoveFrom(from) => growth_to(length(from)).saturating_sub(memory(from)),
            Change::Deadline | Change::Remove => 0,
        }
    }

    /// For each command of a transaction: the bytes by which it changes the memory of all keys.
    ///
    /// The memory that DEL, GETDEL, SET or MSET frees counts only for the last write of a key, and
    /// only if `may_count` returns true for the key.
    #[must_use]
    pub fn memory_changes(&self, commands: &[Op], time: u64, may_count: impl Fn(&Bytes) -> bool) -> Vec<i64> {
        // `growth_by` has already counted the memory that RENAME frees.
        let renamed =
            commands.iter().filter_map(|op| if let Op::Rename(op) = op { Some(&op.from) } else { None });
        let mut seen: BTreeSet<Bytes> = renamed.cloned().collect();
        let mut changes = Vec::new();
        for op in commands.iter().rev() {
            let mut freed = |key: &Bytes, new: Option<&[u8]>| {
                let old = self.peek(key, time).filter(|_| seen.insert(key.clone()) && may_count(key));
                let cost_with = |value: Option<&[u8]>| value.map_or(0, |value| cost(key, value));
                cost_with(old).saturating_sub(cost_with(new))
            };
            let freed: u64 = match op {
                Op::Del(keys) => keys.iter().map(|key| freed(key, None)).sum(),
                Op::GetDel(key) => freed(key, None),
                Op::Set(set) | Op::FencedSet(FencedSet { set, .. }) if set.when == When::Always => {
                    freed(&set.key, Some(&set.value))
                }
                Op::MSet(MSet { pairs, absent: false }) => {
                    pairs.iter().rev().map(|(key, value)| freed(key, Some(value))).sum()
                }
                _ => 0,
            };
            seen.extend(op.writes().iter().cloned());
            changes.push(self.growth_by(op, time).cast_signed() - freed.cast_signed());
        }
        changes.reverse();
        changes
    }

    /// The value of a key. Unlike other reads, this one does not count as a use of the key, so it
    /// does not affect eviction.
    fn peek(&self, key: &Bytes, time: u64) -> Option<&[u8]> {
        self.row(key).filter(|row| self.is_live(row, time)).map(Row::value)
    }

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
