//! Applies the commands that write keys.
//!
//! They follow the Redis 7.4 command reference. `tests/processes/third_party_tools.rs` compares the
//! replies with those of Redis.

use bytes::Bytes;
use quorate_protocol::limits::VALUE_MAX;
use quorate_protocol::op::{
    Append, Copy, DelEx, Expire, ExpireAt, Expiry, GetEx, Incr, IncrByFloat, MSet, Moment, Only, Rename, Set,
    SetBit, SetRange, When,
};
use quorate_protocol::reply::{Code, Reply};

use super::{Keys, Row, Value};
use crate::collections::compact_bytes::compact_value;
use crate::deliberate_bugs::Bug;
use crate::numbers::{SumError, decimal, parse_integer};
use crate::state::outcome::Ctx;

pub(super) const STRING_TOO_LONG: &str = "string exceeds maximum allowed size (proto-max-bulk-len)";

impl Keys {
    /// Applies SET with its condition and its deadline.
    pub(super) fn set(&mut self, ctx: &Ctx, op: Set) -> Reply {
        // The old row does not matter to a plain SET that fits even as a new key.
        let is_plain = matches!(
            op,
            Set { when: When::Always, get: false, expiry: Expiry::Never | Expiry::After(1..), .. }
        );
        let skips_lookup =
            is_plain && self.check_capacity(self.growth(None, &op.key, op.value.len())).is_ok();
        let old = if skips_lookup {
            None
        } else {
            self.remove_expired(ctx, &op.key);
            self.live_row(&op.key, ctx.time)
        };
        let old_value = op.get.then(|| old.map_or(Reply::Nil, |row| Reply::Bulk(row.to_value())));
        if !self.holds(&op.when, old) {
            return old_value.unwrap_or(Reply::Nil);
        }
        let (row, old) = (old, old.and_then(Row::deadline));
        let deadline = deadline(ctx, op.expiry, old);
        if self.bug.is(Bug::UnixDeadlineRefused) && matches!(deadline, Some(Moment::Unix(_))) {
            return Reply::error(Code::Err, "invalid expire time");
        }
        let deadline = deadline.map(|deadline| match deadline {
            Moment::Shard(ms) if self.bug.is(Bug::EarlyExpiry) => Moment::Shard(ms - 1),
            exact => exact,
        });
        if !skips_lookup && let Err(full) = self.check_capacity(self.growth(row, &op.key, op.value.len())) {
            return full;
        }
        self.put_until(ctx, &op.key, compact_value(op.value), deadline, old);
        self.cross_databases(Bug::OverwriteCrossesDatabases, &op.key);
        old_value.unwrap_or(Reply::OK)
    }

    /// Returns true if a key with this row meets the condition.
    pub(super) fn holds(&self, when: &When, row: Option<&Row>) -> bool {
        let is_equal = |value: &Bytes| {
            row.is_some_and(|row| row.value() == value) || self.bug.is(Bug::ValuesNotCompared)
        };
        self.bug.is(Bug::ConditionsIgnored)
            || match when {
                When::Always => true,
                When::Absent => row.is_none(),
                When::Present => row.is_some(),
                When::Version(version) => row.map_or(0, Row::version) == *version,
                When::Equal(value) => is_equal(value),
                When::NotEqual(value) => !is_equal(value),
                When::Ticket(_) => false,
            }
    }

    /// Applies DELEX. Returns 1 if it has deleted the key.
    pub(super) fn del_ex(&mut self, ctx: &Ctx, op: &DelEx) -> Reply {
        let row = self.live_row(&op.key, ctx.time);
        Reply::Int(i64::from(row.is_some() && self.holds(&op.when, row) && self.remove(&op.key)))
    }

    /// Applies MSET, MSETNX and SETNX. The last two write nothing if one of the keys exists.
    pub(super) fn mset(&mut self, ctx: &Ctx, op: MSet) -> Reply {
        let MSet { pairs, absent } = op;
        if absent && pairs.iter().any(|(key, _)| self.live_row(key, ctx.time).is_some()) {
            return Reply::Int(0);
        }
        let growth_of =
            |(key, value): &(Bytes, Bytes)| self.growth(self.live_row(key, ctx.time), key, value.len());
        let growth = pairs.iter().map(growth_of).sum();
        if let Err(full) = self.check_capacity(growth) {
            return full;
        }
        for (key, value) in pairs {
            self.put(ctx, &key, compact_value(value), None);
        }
        if absent { Reply::Int(1) } else { Reply::OK }
    }

    /// Applies DEL. Returns the number of keys that existed.
    pub(super) fn del(&mut self, ctx: &Ctx, keys: &[Bytes]) -> Reply {
        if self.bug.is(Bug::LostDelete) {
            return Reply::Int(1);
        }
        let mut removed = 0u64;
        for key in keys {
            self.remove_expired(ctx, key);
            removed += u64::from(self.remove(key));
            self.cross_databases(Bug::DeleteCrossesDatabases, key);
        }
        Reply::int(removed)
    }

    /// Applies INCR, INCRBY, DECR and DECRBY. A number is stored as its decimal digits.
    pub(super) fn incr(&mut self, ctx: &Ctx, op: Incr) -> Reply {
        self.remove_expired(ctx, &op.key);
        let old = self.live_row(&op.key, ctx.time);
        let deadline = old.and_then(Row::deadline);
        let Some(number) = old.map_or(Some(0), |row| parse_integer(row.value())) else {
            return Reply::error(Code::Err, "value is not an integer or out of range");
        };
        let Some(sum) = number.checked_add(op.by) else {
            return Reply::error(Code::Err, "increment or decrement would overflow");
        };
        let mut digits = itoa::Buffer::new();
        let value = digits.format(sum).as_bytes();
        if let Err(full) = self.check_capacity(self.growth(old, &op.key, value.len())) {
            return full;
        }
        let version = self.versions.issue(ctx.at);
        self.store(ctx, &op.key, |name| Row::inline(name, value, false, version, deadline));
        Reply::Int(sum)
    }

    /// Applies APPEND.
    pub(super) fn append(&mut self, ctx: &Ctx, op: &Append) -> Reply {
        let end = self.live_row(&op.key, ctx.time).map_or(0, |row| row.value().len());
        // The key is created even if the appended text is empty, as in Redis.
        self.overwrite(ctx, &op.key, end, &op.value)
    }

    /// Applies SETRANGE. If the new text is empty, then SETRANGE changes nothing.
    pub(super) fn set_range(&mut self, ctx: &Ctx, op: &SetRange) -> Reply {
        if op.value.is_empty() {
            return Reply::int(self.live_row(&op.key, ctx.time).map_or(0, |row| row.value().len()) as u64);
        }
        self.overwrite(ctx, &op.key, usize::try_from(op.offset).unwrap_or(usize::MAX), &op.value)
    }

    /// Writes `part` into the value of a key, from the position `offset` on. Returns the length of
    /// the new value.
    fn overwrite(&mut self, ctx: &Ctx, key: &Bytes, offset: usize, part: &[u8]) -> Reply {
        self.remove_expired(ctx, key);
        let old = self.live_row(key, ctx.time);
        let end = offset.saturating_add(part.len());
        let length = end.max(old.map_or(0, |row| row.value().len()));
        if length > VALUE_MAX {
            return Reply::error(Code::Err, STRING_TOO_LONG);
        }
        if let Err(full) = self.check_capacity(self.growth(old, key, length)) {
            return full;
        }
        let old = self.take(key);
        let (value, deadline) = old.map(|row| (row.to_stored(), row.deadline())).unwrap_or_default();
        // The old row is gone, so this copies a large value only if a reader still uses it.
        self.put(ctx, key, value.overwritten(offset, part, self.bug), deadline);
        Reply::int(length as u64)
    }

    /// Applies INCRBYFLOAT. A number is stored as its decimal digits.
    pub(super) fn incr_by_float(&mut self, ctx: &Ctx, op: &IncrByFloat) -> Reply {
        self.remove_expired(ctx, &op.key);
        let old = self.live_row(&op.key, ctx.time);
        let value = match decimal::sum(old.map_or(&b"0"[..], Row::value), &op.by, ctx.level) {
            Ok(sum) => Bytes::from(sum),
            Err(SumError::Invalid) => return Reply::error(Code::Err, "value is not a valid float"),
            Err(SumError::Infinite) => {
                return Reply::error(Code::Err, "increment would produce NaN or Infinity");
            }
        };
        let deadline = old.and_then(Row::deadline);
        if let Err(full) = self.check_capacity(self.growth(old, &op.key, value.len())) {
            return full;
        }
        self.put(ctx, &op.key, value.clone(), deadline);
        Reply::Bulk(value)
    }

    /// Applies SETBIT. Returns the old bit.
    pub(super) fn set_bit(&mut self, ctx: &Ctx, op: &SetBit) -> Reply {
        let (at, mask) = bit_place(op.offset);
        let old = self.live_row(&op.key, ctx.time).and_then(|row| row.value().get(at).copied()).unwrap_or(0);
        let new = if op.bit { old | mask } else { old & !mask };
        let reply = self.overwrite(ctx, &op.key, at, &[new]);
        if reply.failure().is_some() { reply } else { Reply::Int(i64::from(old & mask != 0)) }
    }

    /// Applies RENAME and RENAMENX. The deadline of the key is kept.
    pub(super) fn rename(&mut self, ctx: &Ctx, op: &Rename) -> Reply {
        let Some(row) = self.live_row(&op.from, ctx.time) else {
            return Reply::error(Code::Err, "no such key");
        };
        let (value, deadline) = (row.to_stored(), row.deadline());
        if op.absent && self.live_row(&op.to, ctx.time).is_some() && !self.bug.is(Bug::MoveOverwrites) {
            return Reply::Int(0);
        }
        self.remove(&op.from);
        self.put(ctx, &op.to, value, deadline);
        if op.absent { Reply::Int(1) } else { Reply::OK }
    }

    /// Applies MOVE, which is RENAMENX without the error for a missing key.
    pub(super) fn move_key(&mut self, ctx: &Ctx, Copy { from, to, .. }: Copy) -> Reply {
        Reply::Int((self.rename(ctx, &Rename { from, to, absent: true }) == Reply::Int(1)).into())
    }

    /// Applies COPY. The copy has the same deadline.
    pub(super) fn copy(&mut self, ctx: &Ctx, op: &Copy) -> Reply {
        let target = self.live_row(&op.to, ctx.time);
        let Some(row) = self.live_row(&op.from, ctx.time).filter(|_| op.replace || target.is_none()) else {
            return Reply::Int(0);
        };
        let (value, deadline) = (row.to_stored(), row.deadline());
        if let Err(full) = self.check_capacity(self.growth(target, &op.to, value.len())) {
            return full;
        }
        self.put(ctx, &op.to, value, deadline);
        Reply::Int(1)
    }

    /// Applies GETDEL: returns the value and removes the key.
    pub(super) fn get_del(&mut self, ctx: &Ctx, key: &Bytes) -> Reply {
        let Some(row) = self.live_row(key, ctx.time) else { return Reply::Nil };
        let value = row.to_value();
        self.remove(key);
        Reply::Bulk(value)
    }

    /// Applies GETEX: returns the value and changes the deadline.
    pub(super) fn get_ex(&mut self, ctx: &Ctx, op: GetEx) -> Reply {
        let Some(row) = self.live_row(&op.key, ctx.time) else { return Reply::Nil };
        let (value, old) = (row.to_stored(), row.deadline());
        let deadline = deadline(ctx, op.expiry, old);
        // As in Redis, GETEX PERSIST of a key without a deadline changes nothing, so the key keeps
        // its version. But if GETEX sets a deadline, then this is a change, even if the deadline
        // equals the old one.
        if deadline != old || op.expiry != Expiry::Never || row.job_tie().is_some() {
            self.put_until(ctx, &op.key, value.clone(), deadline, old);
        }
        Reply::Bulk(value.bytes)
    }

    /// Applies EXPIRE and PEXPIRE, whose deadline is relative to the present shard time.
    pub(super) fn expire_in(&mut self, ctx: &Ctx, op: &Expire) -> Reply {
        let deadline = u64::try_from(op.ms).map_or(0, |ms| ctx.time.saturating_add(ms));
        self.expire_on(ctx, &op.key, Moment::Shard(deadline), op.only)
    }

    /// Applies EXPIREAT and PEXPIREAT, whose deadline is a wall-clock time.
    pub(super) fn expire_at(&mut self, ctx: &Ctx, op: &ExpireAt) -> Reply {
        self.expire_on(ctx, &op.key, op.at, op.only)
    }

    fn expire_on(&mut self, ctx: &Ctx, key: &Bytes, deadline: Moment, only: Only) -> Reply {
        self.remove_expired(ctx, key);
        let Some(row) = self.live_row(key, ctx.time) else { return Reply::Int(0) };
        let old = row.deadline();
        let is_before = |a, b| self.shard_time(a) < self.shard_time(b);
        let earlier = old.is_none_or(|old| is_before(deadline, old));
        let condition = match only {
            Only::Always => true,
            Only::Absent => old.is_none(),
            Only::Present => old.is_some(),
            Only::Later => old.is_some_and(|old| is_before(old, deadline)),
            Only::Earlier => earlier,
            Only::PresentEarlier => old.is_some() && earlier,
        };
        if !condition {
            return Reply::Int(0);
        }
        let value = row.to_stored();
        self.put_until(ctx, key, value, Some(deadline), old);
        Reply::Int(1)
    }

    /// Applies PERSIST: removes the deadline of a key.
    pub(super) fn persist(&mut self, ctx: &Ctx, key: Bytes) -> Reply {
        self.remove_expired(ctx, &key);
        let Some(row) =
            self.live_row(&key, ctx.time).filter(|row| row.deadline().is_some() || row.job_tie().is_some())
        else {
            return Reply::Int(0);
        };
        let value = row.to_stored();
        self.put(ctx, &key, value, None);
        Reply::Int(1)
    }

    /// Writes a key. `old` is the deadline that the key had before this command. If the command
    /// sets a new deadline that has already passed, then the key is removed instead. An unchanged
    /// deadline is not checked here: it may lie in the present millisecond, during which the key
    /// still exists.
    fn put_until(
        &mut self,
        ctx: &Ctx,
        key: &Bytes,
        value: impl Into<Value>,
        deadline: Option<Moment>,
        old: Option<Moment>,
    ) {
        if deadline != old && deadline.is_some_and(|deadline| self.shard_time(deadline) <= ctx.time) {
            self.remove(key);
        } else {
            self.put(ctx, key, value, deadline);
        }
    }
}

/// The byte of a bit, and the bit within this byte. Offset 0 is the highest bit of the first byte.
pub(super) fn bit_place(offset: u64) -> (usize, u8) {
    (usize::try_from(offset / 8).unwrap_or(usize::MAX), 0x80 >> (offset % 8))
}

/// The deadline of a key after SET or GETEX. `old` is the deadline before the command.
fn deadline(ctx: &Ctx, expiry: Expiry, old: Option<Moment>) -> Option<Moment> {
    match expiry {
        Expiry::Never => None,
        Expiry::Keep => old,
        Expiry::After(ms) => Some(Moment::Shard(ctx.time.saturating_add(ms))),
        Expiry::At(moment) => Some(moment),
    }
}
