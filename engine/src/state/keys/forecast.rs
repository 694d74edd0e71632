//! Says what commands would do to the keys, without doing it: how long their replies are, how the
//! memory changes, and how much work they take.
//!
//! A forecast follows the commands in order, and keeps what it knows of each key: above all its
//! length. So its time does not depend on the lengths of strings. For hashes, see `hashes.rs`.
//!
//! Invariants:
//! - Reply and memory are never too low. They are exact unless `is_exact` is false, which needs a
//!   condition or a sum on a key that an earlier command has changed, or a very long number.
//! - RATELIMIT, which no transaction contains, is only estimated. Its key has a small maximum size.
//! - Transactions are refused by these figures, so any change of them is a `LevelChange`.

mod hashes;
pub(crate) mod pending_values;

use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::string::ToString;
use bytes::Bytes;
use core::cmp::Ordering;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::limits::{INTEGER_BYTES_MAX, NUMBER_BYTES_MAX, VALUE_MAX};
use quorate_protocol::op::{
    Expiry, FencedSet, HashQuery, JobSet, MSet, Moment, Only, Op, RateLimit, Set, When,
};
use quorate_protocol::{key_read, leader_read, other_read, other_write};

use super::Keys;
use super::hashes::string_key;
use super::read::{MGET_ELEMENT_BYTES, selected};
use super::write::bit_place;
use crate::hash::Hash;
use crate::numbers::{decimal, parse_integer};
use crate::state::work_budget::NEW_BYTE_WORK;

/// A forecast computes the sums of INCRBYFLOAT for numbers of up to this many digits.
const COMPUTED_DIGITS_MAX: usize = 100;

/// The work of INCRBYFLOAT, if the longer number has this many digits.
fn sum_work(digits: usize) -> usize {
    4096 + 64 * digits + digits * digits / 24
}

/// The result of a condition; `None` if it is unknown.
type Known = Option<bool>;

/// What is known of a key.
#[derive(Debug, Clone)]
struct Key<'a> {
    exists: Known,
    /// The highest possible length of the value.
    len: usize,
    value: Option<Cow<'a, [u8]>>,
    version: Option<u64>,
    /// About the most digits that an unknown value has as a number.
    digits: usize,
    /// True if a reply or another key may share the memory of the value. A change then copies it.
    is_shared: bool,
    /// True if the value has no checksum, so that each new row hashes all of it.
    lacks_checksum: bool,
    /// The highest possible number of fields; 0 if the value is certainly no hash.
    fields: usize,
    /// The value, if it is a known hash.
    hash: Option<Hash>,
}

impl<'a> Key<'a> {
    const MISSING: Self = Self {
        exists: Some(false),
        len: 0,
        value: None,
        version: Some(0),
        digits: 0,
        is_shared: false,
        lacks_checksum: false,
        fields: 0,
        hash: None,
    };

    fn with_len(len: usize) -> Self {
        Self {
            exists: Some(true),
            len,
            value: None,
            version: None,
            digits: NUMBER_BYTES_MAX,
            is_shared: true,
            lacks_checksum: false,
            fields: 0,
            hash: None,
        }
    }

    fn with_value(value: impl Into<Cow<'a, [u8]>>) -> Self {
        let value = value.into();
        let key = Self::with_len(value.len());
        Self { value: Some(value), ..key }
    }

    fn is_missing(&self) -> Known {
        self.exists.map(|exists| !exists)
    }

    fn memory(&self, keys: &Keys, name: &[u8]) -> i64 {
        if self.exists == Some(false) { 0 } else { keys.cost(name, self.len).cast_signed() }
    }

    fn meets(&self, when: &When) -> Known {
        let is_equal = |other: &Bytes| {
            let differs = self.exists == Some(false) || other.len() > self.len;
            if differs { Some(false) } else { self.value.as_deref().map(|value| value == other) }
        };
        match when {
            When::Always => Some(true),
            When::Absent => self.is_missing(),
            When::Present => self.exists,
            When::Version(0) => self.is_missing(),
            When::Version(version) => self.version.map(|own| own == *version),
            When::Equal(other) => is_equal(other),
            When::NotEqual(other) => is_equal(other).map(|is_equal| !is_equal),
            // The leader has yet to check the ticket.
            When::Ticket(_) => self.is_missing().filter(|is_missing| !is_missing),
        }
    }

    fn digits(&self) -> usize {
        self.number().map_or(self.digits, decimal::digits)
    }

    /// The text to which INCR and INCRBYFLOAT add.
    fn number(&self) -> Option<&[u8]> {
        if self.exists == Some(false) { Some(b"0") } else { self.value.as_deref() }
    }
}

fn both(a: Known, b: Known) -> Known {
    if a == Some(false) || b == Some(false) { Some(false) } else { a.and(b) }
}

/// What the commands so far would do.
pub struct Forecast<'a> {
    /// The length of the values in the replies.
    pub reply_bytes: usize,
    /// The change of the memory of all keys.
    pub growth_bytes: i64,
    /// The most memory that a command needs beyond the present one.
    pub peak_bytes: i64,
    /// The work beyond that of the commands' own bytes, in examined bytes.
    pub work: usize,
    pub is_exact: bool,
    keys: &'a Keys,
    time: u64,
    /// Commands on longer hashes are only estimated.
    computed_hash_bytes_max: usize,
    changed: BTreeMap<&'a Bytes, Key<'a>>,
}

impl Keys {
    /// Returns what the commands would do at the shard time `time`. FLUSHALL and the commands that
    /// name no key are ignored.
    #[must_use]
    pub fn forecast<'a>(&'a self, commands: &'a [Op], time: u64) -> Forecast<'a> {
        let mut forecast = Forecast {
            reply_bytes: 0,
            growth_bytes: 0,
            peak_bytes: 0,
            work: 0,
            is_exact: true,
            keys: self,
            time,
            computed_hash_bytes_max: usize::MAX,
            changed: BTreeMap::new(),
        };
        for op in commands {
            forecast.add(op);
        }
        forecast
    }
}

impl<'a> Forecast<'a> {
    fn add(&mut self, op: &'a Op) {
        match string_key(op).map(|name| (name, self.get(name))).filter(|(_, old)| old.fields > 0) {
            None => self.execute(op),
            // The reply is WRONGTYPE.
            Some((_, Key { hash: Some(_), .. })) => {}
            Some((name, maybe_hash)) => {
                self.execute(op);
                self.write(name, |_| None, maybe_hash);
            }
        }
        self.peak_bytes = self.peak_bytes.max(self.growth_bytes);
    }

    fn execute(&mut self, op: &'a Op) {
        match op {
            Op::Set(op) | Op::FencedSet(FencedSet { set: op, .. }) | Op::JobSet(JobSet { set: op, .. }) => {
                self.set(op)
            }
            Op::MSet(op) => self.mset(op),
            Op::Append(op) => self.overwrite(&op.key, None, op.value.len()),
            Op::SetRange(op) if op.value.is_empty() => {}
            Op::SetRange(op) => {
                self.overwrite(
                    &op.key,
                    Some(usize::try_from(op.offset).unwrap_or(VALUE_MAX)),
                    op.value.len(),
                );
            }
            Op::SetBit(op) => self.overwrite(&op.key, Some(bit_place(op.offset).0), 1),
            Op::Incr(op) => self.incr(&op.key, op.by),
            Op::IncrByFloat(op) => self.incr_by_float(&op.key, &op.by),
            Op::RateLimit(op) => self.rate_limit(&op.key),
            Op::Rename(op) => self.rename(&op.from, &op.to, !op.absent),
            Op::Move(op) => self.rename(&op.from, &op.to, false),
            Op::Copy(op) => {
                self.share(&op.from);
                self.copy(&op.from, &op.to, op.replace);
            }
            Op::GetEx(op) => {
                self.reply_bytes += self.share(&op.key);
                self.set_deadline(&op.key, self.expires_now(op.expiry), Only::Always);
            }
            Op::Expire(op) => {
                let expiry = u64::try_from(op.ms).map_or(Expiry::At(Moment::Shard(0)), Expiry::After);
                self.set_deadline(&op.key, self.expires_now(expiry), op.only);
            }
            Op::ExpireAt(op) => self.set_deadline(&op.key, self.expires_now(Expiry::At(op.at)), op.only),
            Op::Persist(name) => self.set_deadline(name, Some(false), Only::Always),
            Op::Del(names) => {
                for name in names {
                    self.write(name, |_| Some(true), Key::MISSING);
                }
            }
            Op::DelEx(op) => self.write(&op.key, |old| old.meets(&op.when), Key::MISSING),
            Op::GetDel(name) => {
                self.reply_bytes += self.share(name);
                self.write(name, |_| Some(true), Key::MISSING);
            }
            key_read!() => self.read(op),
            Op::HashWrite(op) => self.write_hash(op),
            Op::FlushAll
            | Op::FlushDb
            | Op::FlushDbOf(_)
            | leader_read!()
            | other_read!()
            | other_write!() => {}
        }
    }

    fn read(&mut self, op: &Op) {
        match op {
            Op::Get(name) | Op::GetV(name) | Op::Stored(name) => self.reply_bytes += self.share(name),
            Op::StoredFields(op) => {
                self.reply_bytes += self.share(&op.key);
                self.work += crate::hash::tree_search_work(op.fields.as_deref().map_or(0, <[Bytes]>::len), 0);
            }
            Op::HashRead(op) => self.read_hash(&op.key, &op.query),
            Op::HashGetV(name) => self.read_hash(name, &HashQuery::All),
            Op::MGet(names) => {
                for name in names {
                    let bytes = if self.get(name).hash.is_some() { 0 } else { self.share(name) };
                    self.reply_bytes += MGET_ELEMENT_BYTES + bytes;
                }
            }
            Op::GetRange(op) => self.reply_bytes += self.range_len(op.start, op.end, self.get(&op.key).len),
            Op::BitCount(op) => {
                let per_byte = if op.in_bits { 8 } else { 1 };
                self.work += self.range_len(op.start, op.end, per_byte * self.get(&op.key).len) / per_byte;
            }
            _ => {}
        }
    }

    fn range_len(&self, start: i64, end: i64, len: usize) -> usize {
        // If only the start counts from the end, a shorter value can give a longer range.
        let may_be_longer = !self.is_exact && start < 0 && end >= 0;
        selected(if may_be_longer { 0 } else { start }, end, len).len()
    }

    fn get(&self, name: &Bytes) -> Key<'a> {
        self.changed.get(name).cloned().unwrap_or_else(|| self.applied(name))
    }

    /// A forecast is no use of a key, so it does not affect eviction.
    fn applied(&self, name: &Bytes) -> Key<'a> {
        let row = self.keys.row(name).filter(|row| self.keys.is_live(row, self.time));
        row.map_or(Key::MISSING, |row| Key {
            version: Some(row.version()),
            lacks_checksum: row.checksum().is_none(),
            ..row.to_hash().map_or_else(|| Key::with_value(row.value()), Key::with_hash)
        })
    }

    /// Notes that a reply or another key gets a value. Returns its length.
    fn share(&mut self, name: &Bytes) -> usize {
        if let Some(key) = self.changed.get_mut(name) {
            key.is_shared = true;
        }
        self.get(name).len
    }

    /// Returns `then` if the condition is true. If that is unknown, the result covers both.
    fn choose(&mut self, condition: Known, then: Key<'a>, otherwise: Key<'a>) -> Key<'a> {
        match condition {
            Some(true) => then,
            Some(false) => otherwise,
            None => {
                self.is_exact = false;
                let exists = then.exists.filter(|_| then.exists == otherwise.exists);
                Key {
                    exists,
                    fields: then.fields.max(otherwise.fields),
                    digits: then.digits().max(otherwise.digits()),
                    lacks_checksum: then.lacks_checksum || otherwise.lacks_checksum,
                    ..Key::with_len(then.len.max(otherwise.len))
                }
            }
        }
    }

    /// Counts the work of a new row with this value.
    fn store_again(&mut self, key: &Key<'_>) {
        if key.lacks_checksum || !self.keys.level.has(LevelChange::BlockHashes) {
            self.work += key.len;
        }
    }

    /// Replaces a key if it meets a condition.
    fn write(&mut self, name: &'a Bytes, condition: impl FnOnce(&Key<'a>) -> Known, new: Key<'a>) {
        let old = self.get(name);
        self.growth_bytes -= old.memory(self.keys, name);
        let new = self.choose(condition(&old), new, old);
        self.growth_bytes += new.memory(self.keys, name);
        self.changed.insert(name, new);
    }

    /// A deadline in the present millisecond removes a key unless the key has it already.
    fn expires_now(&self, expiry: Expiry) -> Known {
        let deadline = match expiry {
            Expiry::Never | Expiry::Keep => u64::MAX,
            Expiry::After(ms) => self.time.saturating_add(ms),
            Expiry::At(moment) => self.keys.shard_time(moment),
        };
        Some(deadline.cmp(&self.time)).filter(|order| order.is_ne()).map(Ordering::is_lt)
    }

    fn set(&mut self, op: &'a Set) {
        if op.get {
            self.reply_bytes += self.share(&op.key);
        }
        let new = self.choose(self.expires_now(op.expiry), Key::MISSING, Key::with_value(&op.value[..]));
        self.write(&op.key, |old| old.meets(&op.when), new);
    }

    fn mset(&mut self, op: &'a MSet) {
        let (mut is_done, mut needed_bytes) = (Some(true), self.growth_bytes);
        for (name, value) in &op.pairs {
            let old = self.get(name);
            is_done = if op.absent { both(is_done, old.is_missing()) } else { is_done };
            needed_bytes +=
                (self.keys.cost(name, value.len()).cast_signed() - old.memory(self.keys, name)).max(0);
        }
        if is_done != Some(false) {
            self.peak_bytes = self.peak_bytes.max(needed_bytes);
            for (name, value) in &op.pairs {
                self.write(name, |_| is_done, Key::with_value(&value[..]));
            }
        }
    }

    /// Without an offset, the bytes are appended.
    fn overwrite(&mut self, name: &'a Bytes, offset: Option<usize>, bytes: usize) {
        let old = self.get(name);
        let len = offset.unwrap_or(old.len).saturating_add(bytes).max(old.len);
        if len > VALUE_MAX && self.is_exact {
            return;
        }
        let len = len.min(VALUE_MAX);
        self.store_again(&old);
        // A value from before the commands often needs no copy, so its copy counts half.
        let copy_work = if self.changed.contains_key(name) { NEW_BYTE_WORK } else { NEW_BYTE_WORK / 2 };
        self.work += NEW_BYTE_WORK * (len - old.len) + if old.is_shared { copy_work * old.len } else { 0 };
        self.write(name, |_| Some(true), Key { is_shared: false, ..Key::with_len(len) });
    }

    fn incr(&mut self, name: &'a Bytes, by: i64) {
        match self.get(name).number().map(|text| parse_integer(text)?.checked_add(by)) {
            Some(Some(sum)) => {
                self.write(name, |_| Some(true), Key::with_value(sum.to_string().into_bytes()))
            }
            Some(None) => {}
            None => self.write(
                name,
                |_| None,
                Key { digits: INTEGER_BYTES_MAX, ..Key::with_len(INTEGER_BYTES_MAX) },
            ),
        }
    }

    /// No transaction has this command, so its memory may be an estimate. An existing key counts as
    /// unchanged, so that a full node goes on serving its callers.
    fn rate_limit(&mut self, name: &'a Bytes) {
        if self.get(name).exists != Some(true) {
            self.write(name, |_| Some(true), Key::with_len(RateLimit::BUCKET_BYTES_MAX));
        }
    }

    fn incr_by_float(&mut self, name: &'a Bytes, by: &Bytes) {
        let old = self.get(name);
        let digits = old.digits().max(decimal::digits(by));
        self.work += sum_work(digits);
        let Some(text) = old.number().filter(|_| digits <= COMPUTED_DIGITS_MAX) else {
            return self.write(name, |_| None, Key { digits, ..Key::with_len(NUMBER_BYTES_MAX) });
        };
        if let Ok(sum) = decimal::sum(text, by, self.keys.level) {
            self.write(name, |_| Some(true), Key::with_value(sum.into_bytes()));
        }
    }

    fn rename(&mut self, from: &'a Bytes, to: &'a Bytes, replaces: bool) {
        let is_done = self.copy(from, to, replaces);
        self.write(from, |_| both(is_done, Some(from != to)), Key::MISSING);
    }

    /// Returns whether `to` gets the value.
    fn copy(&mut self, from: &Bytes, to: &'a Bytes, replaces: bool) -> Known {
        let source = self.get(from);
        self.store_again(&source);
        let is_done = both(source.exists, if replaces { Some(true) } else { self.get(to).is_missing() });
        self.write(to, |_| is_done, Key { version: None, ..source });
        is_done
    }

    fn set_deadline(&mut self, name: &'a Bytes, expires_now: Known, only: Only) {
        let old = self.get(name);
        self.store_again(&old);
        let is_removed = both(expires_now, (only == Only::Always).then_some(true));
        let new = self.choose(is_removed, Key::MISSING, Key { version: None, ..old });
        self.write(name, |_| Some(true), new);
    }
}
