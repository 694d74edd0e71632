//! The estimates by which a transaction is checked before `LevelChange::TransactionForecast`.
//!
//! They can be far too high or too low. But they decide results in stored logs, so they never
//! change, and nothing else uses them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::limits::{INTEGER_BYTES_MAX, NUMBER_BYTES_MAX, STORE_MAX_AT_LEVEL_6, VALUE_MAX};
use quorate_protocol::op::{Change, FencedSet, MSet, Op, When};

use super::write::bit_place;
use super::{Keys, Row};
use crate::numbers::{decimal, parse_integer};

impl Keys {
    /// Returns whether the keys stay within their limit, and the size of the values in the replies.
    pub(crate) fn level_2_estimates(&self, commands: &[Op], time: u64) -> (bool, usize) {
        (self.has_room(commands, time), self.estimated_reply_bytes(commands, time))
    }

    fn has_room(&self, commands: &[Op], time: u64) -> bool {
        let mut room = STORE_MAX_AT_LEVEL_6.cast_signed() - self.bytes().cast_signed();
        let growth: u64 = commands.iter().map(|op| self.growth_by(op, time)).sum();
        growth.cast_signed() <= room
            || self.memory_changes(commands, time).into_iter().all(|change| {
                room -= change;
                room >= 0
            })
    }

    fn estimated_reply_bytes(&self, commands: &[Op], time: u64) -> usize {
        let mut grown: BTreeMap<&Bytes, usize> = BTreeMap::new();
        let mut bytes = 0;
        for op in commands {
            if op.may_have_large_reply() {
                bytes += op.keys().into_iter().filter_map(|key| grown.get(key)).sum::<usize>();
                bytes += op.key().map_or_else(|| self.reply_bytes(op, time), |key| self.length(key, time));
            }
            let more = added_bytes(op);
            if more > 0 {
                for key in op.keys() {
                    *grown.entry(key).or_default() += more;
                }
            }
        }
        bytes
    }

    /// The number of bytes by which a command would increase the memory of all keys if it were
    /// applied now. Returns 0 if the memory would decrease.
    fn growth_by(&self, op: &Op, time: u64) -> u64 {
        // If two commands of a transaction write the same key, then the sum may be higher than the
        // real growth. `memory_changes` also counts the memory that the commands free.
        let mut growth = 0;
        op.for_each_change(&mut |key, change| growth += self.growth_of(key, change, time));
        growth
    }

    fn growth_of(&self, key: &Bytes, change: Change<'_>, time: u64) -> u64 {
        let memory = |key: &Bytes| self.peek(key, time).map_or(0, |value| self.cost(key, value.len()));
        let length = |key: &Bytes| self.peek(key, time).map_or(0, <[u8]>::len);
        let growth_to = |length: usize| self.cost(key, length).saturating_sub(memory(key));
        match change {
            Change::Set(value) => growth_to(value.len()),
            Change::SetUpTo(bytes) => growth_to(bytes),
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
            Change::Deadline | Change::Remove | Change::Fields(_) => 0,
        }
    }

    /// For each command of a transaction: the bytes by which it changes the memory of all keys.
    ///
    /// The memory that DEL, GETDEL, SET or MSET frees counts only for the last write of a key.
    fn memory_changes(&self, commands: &[Op], time: u64) -> Vec<i64> {
        // `growth_by` has already counted the memory that RENAME frees.
        let renamed =
            commands.iter().filter_map(|op| if let Op::Rename(op) = op { Some(&op.from) } else { None });
        let mut seen: BTreeSet<Bytes> = renamed.cloned().collect();
        let mut changes = Vec::new();
        for op in commands.iter().rev() {
            let mut freed = |key: &Bytes, new: Option<&[u8]>| {
                let old = self.peek(key, time).filter(|_| seen.insert(key.clone()));
                let cost_with = |value: Option<&[u8]>| value.map_or(0, |value| self.cost(key, value.len()));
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
}

fn added_bytes(op: &Op) -> usize {
    let mut bytes = 0;
    op.for_each_change(&mut |key, change| {
        bytes += key.len()
            + match change {
                Change::Set(value) | Change::Append(value) => value.len(),
                Change::Overwrite(offset, value) => {
                    usize::try_from(offset).unwrap_or(VALUE_MAX).min(VALUE_MAX) + value.len()
                }
                Change::SetUpTo(bytes) => bytes,
                Change::Add(_) => INTEGER_BYTES_MAX,
                Change::AddFloat(_) => 2 * INTEGER_BYTES_MAX,
                Change::Bit(_) | Change::CopyFrom(_) => VALUE_MAX,
                Change::MoveFrom(_) => 0,
                Change::Deadline | Change::Remove | Change::Fields(_) => return,
            };
    });
    bytes
}
