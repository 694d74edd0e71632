//! Answers commands that read keys. The parameter `time` is the shard time of the read. It decides
//! which keys have expired.

use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;
use quorate_protocol::database::Database;
use quorate_protocol::limits::VALUES_MAX;
use quorate_protocol::op::{
    BitCount, ExpireTime, FillV, GetBit, GetRange, HashQuery, Home, Moment, Multi, Op, Scan, StoredFields,
    Ttl, WaitingRead,
};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::{key_write, leader_read, other_read, other_write};

use super::write::bit_place;
use super::{Keys, Row};
use crate::collections::compact_bytes::INLINE_VALUE_MAX;
use crate::hash::{self, Fields, Hash, wrong_type};
use crate::numbers::parse_integer;

/// Redis stores longer texts in an allocation of their own (OBJECT ENCODING).
const EMBEDDED_MAX: usize = 44;
/// Redis stores a hash with more fields or longer values in a table.
const LISTPACK_FIELDS_MAX: usize = 512;
const LISTPACK_VALUE_MAX: usize = 64;
/// No hash within both limits is longer.
const LISTPACK_BYTES_MAX: usize = LISTPACK_FIELDS_MAX * 2 * (LISTPACK_VALUE_MAX + 2);

/// What each key of an MGET counts toward the limit for the replies of a transaction.
pub(super) const MGET_ELEMENT_BYTES: usize = 32;

/// The value, its version, and 1 if it is a hash.
#[inline]
fn versioned_reply(row: Option<&Row>) -> Reply {
    let numbers = [row.map_or(0, Row::version), row.is_some_and(Row::is_hash).into()];
    Reply::Array([value_reply(row)].into_iter().chain(numbers.map(Reply::int)).collect())
}

impl Keys {
    /// Answers a command that reads keys.
    #[must_use]
    pub fn read(&self, op: &Op, time: u64) -> Reply {
        if self.needs_other_type(op, time) {
            return wrong_type();
        }
        let version = |key| Reply::int(self.version_and_deadline(key, time).0);
        match op {
            Op::Get(key) => self.value(key, time),
            Op::Stored(key)
            | Op::StoredFields(StoredFields { key, .. })
            | Op::GetV(key)
            | Op::FillV(FillV { key, .. })
            | Op::FillWithTicket(FillV { key, .. })
            | Op::GetVAfter(WaitingRead { name: key, .. }) => {
                let row = self.live_row(key, time);
                self.stored_part(op, row).unwrap_or_else(|| versioned_reply(row))
            }
            Op::MGet(keys) => self.values(keys, time, || Reply::Nil),
            Op::Gets(keys) => self.values(keys, time, wrong_type),
            Op::Versions(keys) => Reply::Array(keys.iter().map(version).collect()),
            Op::Exists(keys) => {
                Reply::int(keys.iter().filter(|key| self.live_row(key, time).is_some()).count() as u64)
            }
            Op::Strlen(key) => Reply::int(self.length(key, time) as u64),
            Op::GetRange(op) => self.range(op, time),
            Op::Type(key) => Reply::Status(
                self.live_row(key, time).map_or("none", |row| if row.is_hash() { "hash" } else { "string" }),
            ),
            Op::Ttl(Ttl { key, millis }) => {
                // The key exists until the millisecond of its deadline is over. During that
                // millisecond, PTTL returns 1, not 0.
                self.deadline_reply(key, time, |deadline| {
                    rounded((self.shard_time(deadline) - time).max(1), *millis)
                })
            }
            Op::ExpireTime(ExpireTime { key, millis }) => self.deadline_reply(key, time, |deadline| {
                let unix_ms = match deadline {
                    Moment::Unix(ms) => ms,
                    Moment::Shard(ms) => {
                        let ms = i64::try_from(ms).unwrap_or(i64::MAX).saturating_add(self.clock());
                        u64::try_from(ms).unwrap_or(0)
                    }
                };
                rounded(unix_ms, *millis)
            }),
            Op::GetBit(GetBit { key, offset }) => {
                let (at, mask) = bit_place(*offset);
                let byte = self.live_row(key, time).and_then(|row| row.value().get(at).copied());
                Reply::Int(i64::from(byte.unwrap_or(0) & mask != 0))
            }
            Op::BitCount(op) => self.bit_count(op, time),
            Op::Encoding(key) => {
                self.live_row(key, time).map_or(Reply::Nil, |row| Reply::text(encoding(row)))
            }
            Op::MemoryUsage(key) => self.live_row(key, time).map_or(Reply::Nil, |row| Reply::int(row.cost())),
            Op::HashRead(op) => self.read_hash(&op.key, &op.query, time),
            Op::HashGetV(key) | Op::HashGetVAfter(WaitingRead { name: key, .. }) => {
                match self.read_hash(key, &HashQuery::All, time) {
                    fields @ Reply::Map(_) => Reply::Array([fields, version(key)].into()),
                    error => error,
                }
            }
            Op::DbSize => self.size(Database::FIRST, time),
            Op::DbSizeOf(database) => self.size(*database, time),
            Op::Keys(scan) => self.keys_at_once(scan, time),
            Op::KeysAtOnce(pattern) => self.keys_at_once(&Scan::of_keys(pattern.clone()), time),
            Op::Scan(scan) => self.scan(scan, time, self.level),
            Op::Strict => Reply::OK,
            Op::Multi(multi) => self.exec_reads(multi, time),
            key_write!() | leader_read!() | other_read!() | other_write!() => {
                Reply::error(Code::Err, "this command does not read keys")
            }
        }
    }

    /// Answers DBSIZE at once. A leader calls `count_live` in slices instead.
    fn size(&self, database: Database, time: u64) -> Reply {
        Reply::int(self.count_live(database, time, usize::MAX).unwrap_or(0) as u64)
    }

    /// Applies a transaction (EXEC) that only reads.
    fn exec_reads(&self, multi: &Multi, time: u64) -> Reply {
        if !self.is_unchanged(&multi.watched, time) {
            return Reply::Nil;
        }
        let mut total_bytes = 0;
        let read = |op| {
            let bytes = self.reply_bytes(op, time);
            if bytes > 0 && total_bytes + bytes > VALUES_MAX {
                let text = format!("the replies would exceed {VALUES_MAX} bytes; request less at a time");
                return Reply::error(Code::TooBig, text);
            }
            total_bytes += bytes;
            self.read(op, time)
        };
        Reply::Array(multi.commands.0.iter().map(read).collect())
    }

    /// The size of the values that a command would return. Replies without values are small and
    /// count as 0.
    #[must_use]
    pub fn reply_bytes(&self, op: &Op, time: u64) -> usize {
        if let Op::HashRead(_) = op {
            return self.read(op, time).weight();
        }
        if let Op::Stored(key) | Op::StoredFields(StoredFields { key, .. }) = op {
            let row = self.live_row(key, time);
            return self
                .stored_part(op, row)
                .map_or_else(|| row.map_or(0, Row::value_len), |part| part.weight());
        }
        if let Op::HashGetV(key) = op {
            let stored = self.stored_hash(key, time).unwrap_or(Hash::MISSING);
            return hash::reply_bound_bytes(&HashQuery::All, stored.count(), stored.flat_bytes());
        }
        if let Op::GetRange(op) = op {
            return selected(op.start, op.end, self.length(&op.key, time)).len();
        }
        match op.home() {
            _ if !op.may_have_large_reply() => 0,
            Home::Each(_) => {
                op.keys().into_iter().map(|key| MGET_ELEMENT_BYTES + self.length(key, time)).sum()
            }
            _ => op.key().map_or(0, |key| self.length(key, time)),
        }
    }

    pub(super) fn length(&self, key: &Bytes, time: u64) -> usize {
        self.live_row(key, time).map_or(0, Row::value_len)
    }

    fn value(&self, key: &Bytes, time: u64) -> Reply {
        value_reply(self.live_row(key, time))
    }

    fn values(&self, keys: &[Bytes], time: u64, for_hash: fn() -> Reply) -> Reply {
        let rows: Vec<Option<&Row>> = keys.iter().map(|key| self.live_row(key, time)).collect();
        let strings = || rows.iter().flatten().filter(|row| !row.is_hash()).map(|row| row.value());
        if strings().map(<[u8]>::len).sum::<usize>() > VALUES_MAX {
            let text = format!("the values would exceed {VALUES_MAX} bytes; request fewer keys");
            return Reply::error(Code::TooBig, text);
        }
        // Short values are copied, all into one allocation.
        let is_short = |value: &&[u8]| value.len() <= INLINE_VALUE_MAX;
        let short: Vec<&[u8]> = strings().filter(is_short).collect();
        let mut joined = Bytes::from(short.concat());
        let reply = |row: Option<&Row>| match row.map(Row::value).filter(is_short) {
            _ if row.is_some_and(Row::is_hash) => for_hash(),
            Some(value) => Reply::Bulk(joined.split_to(value.len())),
            None => value_reply(row),
        };
        Reply::Array(rows.into_iter().map(reply).collect())
    }

    /// The reply is a copy. If it shared the value, the next change would copy all of that.
    fn range(&self, op: &GetRange, time: u64) -> Reply {
        let value = self.live_row(&op.key, time).map(Row::value).unwrap_or_default();
        Reply::Bulk(Bytes::copy_from_slice(&value[selected(op.start, op.end, value.len())]))
    }

    fn bit_count(&self, op: &BitCount, time: u64) -> Reply {
        let Some(row) = self.live_row(&op.key, time) else { return Reply::Int(0) };
        let bits_each = if op.in_bits { 1 } else { 8 };
        let range = selected(op.start, op.end, 8 * row.value().len() / bits_each);
        if range.is_empty() {
            return Reply::Int(0);
        }
        let (first, last) = (bits_each * range.start, bits_each * range.end - 1);
        let place = |bit: usize| bit / 8;
        let count = simd_popcnt::popcnt(&row.value()[place(first)..=place(last)]);
        // The first and the last byte may contain bits outside of the range.
        let before = row.value()[place(first)] & !(0xff >> (first % 8));
        let after = row.value()[place(last)] & (0x7f_u8 >> (last % 8));
        Reply::int(count - u64::from(before.count_ones() + after.count_ones()))
    }

    /// The reply to a command that asks for the deadline of a key: -1 if the key has none, and -2
    /// if it does not exist. Otherwise, `format` converts the deadline into the reply.
    fn deadline_reply(&self, key: &Bytes, time: u64, format: impl Fn(Moment) -> Reply) -> Reply {
        match self.live_row(key, time).map(Row::deadline) {
            None => Reply::Int(-2),
            Some(None) => Reply::Int(-1),
            Some(Some(deadline)) => format(deadline),
        }
    }
}

/// The positions from `start` to `end` among `len` ones. A negative position counts from the end.
pub(super) fn selected(start: i64, end: i64, len: usize) -> Range<usize> {
    let len = i64::try_from(len).unwrap_or(i64::MAX);
    let from_front = |at: i64| if at < 0 { len.saturating_add(at).max(0) } else { at };
    let backwards = start < 0 && end < 0 && start > end;
    let (start, end) = (from_front(start), from_front(end).min(len - 1));
    let place = |at: i64| usize::try_from(at).unwrap_or(0);
    if backwards || start > end { 0..0 } else { place(start)..place(end) + 1 }
}

/// Answers OBJECT ENCODING by the default settings of Redis.
fn encoding(row: &Row) -> &'static str {
    let is_short = |(name, value): (&[u8], &[u8])| name.len().max(value.len()) <= LISTPACK_VALUE_MAX;
    let is_small = |hash: Hash| {
        hash.count() <= LISTPACK_FIELDS_MAX
            && hash.flat_bytes() <= LISTPACK_BYTES_MAX
            && Fields::of(&hash.to_flat()).all(is_short)
    };
    match row.value() {
        _ if row.to_hash().is_some_and(is_small) => "listpack",
        _ if row.is_hash() => "hashtable",
        value if parse_integer(value).is_some() => "int",
        value if value.len() <= EMBEDDED_MAX => "embstr",
        _ => "raw",
    }
}

fn value_reply(row: Option<&Row>) -> Reply {
    row.map_or(Reply::Nil, |row| Reply::Bulk(row.to_value()))
}

/// Returns a time in milliseconds, or in seconds if `millis` is false. Seconds are rounded to the
/// nearest integer, as in Redis.
fn rounded(ms: u64, millis: bool) -> Reply {
    Reply::int(if millis { ms } else { (ms + 500) / 1000 })
}
