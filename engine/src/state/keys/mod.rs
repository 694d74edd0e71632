//! The keys of a shard, with their values, versions and deadlines.
//!
//! `row.rs` stores one key, `write.rs` changes keys, `read.rs` reads them, `scan.rs` lists their
//! names, `forecast.rs` says what commands would do, and `eviction.rs` finds keys to evict.
//!
//! Invariants:
//! - The version of a key is the log position of its last write, as a number (`LogPos::serial`). It
//!   rises with every write and never repeats, even after DEL.
//! - A key expires at the first log entry whose shard time is past the key's deadline (`is_over` in
//!   `shard_time.rs`). A read that finds a key past its deadline waits for this entry. From this
//!   entry on, commands treat the key as missing. The entry also removes the key's row or, if many
//!   keys expire at once, a later entry does (`work_budget.rs`).
//! - A command takes effect completely, or is refused and changes nothing.
//!
//! Subtlety: keys are sorted by the hashes of their names, so one number can describe the progress
//! of SCAN.

mod backup_restore;
mod decimal;
pub mod eviction;
pub mod forecast;
mod level_2_estimates;
mod long_float;
mod read;
mod row;
mod scan;
mod value;
mod write;

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use core::cell::Cell;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::limits::{STORE_MAX, STORE_ROW};
use quorate_protocol::op::{FencedSet, Moment, Op};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::wire::{Malformed, Wire};
use quorate_protocol::{key_read, other_read, other_write};

use crate::deferred_drop::DeferredDrop;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::shard_time::{is_over, over_at};
use crate::state::ordered_table::Table;
use crate::state::outcome::{Ctx, Outcome, Outcomes};
use crate::state::table_id::TableId;
use crate::state::tables::{Part, Tables, tables};
use crate::state::work_budget::WorkBudget;
pub(crate) use row::check_key_row;
use row::{ByDeadline, Row};
use value::Value;

/// The shard time at which a command last used a key on this replica. Replicas may differ in this
/// time, so it is not part of the replicated state: snapshots and digests do not contain it.
#[derive(Debug, Clone, Default)]
struct Touched(Cell<u64>);

impl Wire for Touched {
    fn put(&self, _: &mut Vec<u8>) {}

    fn take(_: &mut Bytes) -> Result<Self, Malformed> {
        Ok(Self::default())
    }
}

/// The keys with a deadline in wall-clock time (EXPIREAT), and those with one in shard time.
type Deadlines = [BTreeSet<ByDeadline>; 2];

const DEADLINE_KINDS: [fn(u64) -> Moment; 2] = [Moment::Unix, Moment::Shard];

tables! {
    /// All keys of a shard.
    pub struct Keys {
        replicated {
            rows: Table<Row, Touched> = Table::new(TableId::Keys),
            /// The wall-clock time that corresponds to shard time 0, in milliseconds since 1970.
            /// Absolute deadlines (EXPIREAT) are converted to shard time with it.
            clock: Table<u8, i64> = Table::with_rows(TableId::WallClock, [(0, 0)]),
        }
        local {
            deadlines: Deadlines,
            /// Entries of `deadlines` that FLUSHALL has removed, but whose memory is not freed yet.
            dropped: Vec<BTreeSet<ByDeadline>>,
            /// The memory that all keys use.
            bytes: u64,
            /// The number of keys that were evicted since the node started.
            evicted: u64,
            /// The feature level of the latest log entry.
            level: FeatureLevel = FeatureLevel::FIRST,
            bug: ActiveBug,
        }
    }
}

impl Keys {
    /// Creates a table without keys.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Enables a deliberate bug. The tests must then report an error, which proves that they would
    /// find a real bug of this kind.
    pub fn set_bug(&mut self, bug: ActiveBug) {
        self.bug = bug;
    }

    /// Sets the feature level, on which some replies and estimates depend.
    pub(super) fn set_level(&mut self, level: FeatureLevel) {
        self.level = level;
    }

    /// The number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns true if there are no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// The number of keys that have a deadline.
    #[must_use]
    pub fn len_with_deadline(&self) -> usize {
        self.deadlines.iter().map(BTreeSet::len).sum()
    }

    /// The memory that all keys use, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns true if a key has not expired at the shard time `time`.
    fn is_live(&self, row: &Row, time: u64) -> bool {
        row.deadline().is_none_or(|deadline| !is_over(self.shard_time(deadline), time))
    }

    /// The wall-clock time that corresponds to shard time 0, in milliseconds since 1970.
    #[must_use]
    pub fn clock(&self) -> i64 {
        *self.clock.get(&0).expect("the row exists from the beginning")
    }

    /// Sets the wall-clock time that corresponds to shard time 0. The deadlines of EXPIREAT are
    /// wall-clock times, so this changes the shard time at which they pass.
    pub fn set_clock(&mut self, unix_ms: i64) {
        self.clock.insert(0, unix_ms);
    }

    /// Returns true if any key has a deadline in wall-clock time (EXPIREAT).
    #[must_use]
    pub fn has_absolute_deadlines(&self) -> bool {
        !self.deadlines[0].is_empty()
    }

    /// Converts a deadline to shard time.
    fn shard_time(&self, moment: Moment) -> u64 {
        match moment {
            Moment::Shard(ms) => ms,
            Moment::Unix(ms) => {
                let ms = i64::try_from(ms).unwrap_or(i64::MAX).saturating_sub(self.clock());
                u64::try_from(ms).unwrap_or(0)
            }
        }
    }

    /// Returns two deadlines in shard time, with their keys: the earliest one that was set in
    /// wall-clock time (EXPIREAT), and the earliest one that was set in shard time (EXPIRE).
    fn earliest(&self) -> impl Iterator<Item = (u64, &ByDeadline)> {
        let heads = self.deadlines.iter().zip(DEADLINE_KINDS);
        heads.filter_map(|(rows, kind)| {
            rows.first().map(|row| (self.shard_time(kind(row.deadline_ms())), row))
        })
    }

    /// The number of keys that have expired at the shard time `time`, but still have a row.
    fn expired_rows(&self, time: u64) -> usize {
        let count = |(rows, kind): (&BTreeSet<ByDeadline>, fn(u64) -> Moment)| {
            rows.iter().take_while(|row| is_over(self.shard_time(kind(row.deadline_ms())), time)).count()
        };
        self.deadlines.iter().zip(DEADLINE_KINDS).map(count).sum()
    }

    /// The first shard time at which a key expires.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        self.earliest().map(|(deadline, _)| over_at(deadline)).min()
    }

    /// Returns true if a key that the command names exists at the shard time `time`, but has
    /// expired at the shard time `later`. A read of the key then gives different replies at these
    /// two times.
    #[must_use]
    pub fn expires_between(&self, op: &Op, time: u64, later: u64) -> bool {
        let expires = |key: &&Bytes| {
            self.row(key).is_some_and(|row| self.is_live(row, time) && !self.is_live(row, later))
        };
        self.next_deadline().is_some_and(|deadline| deadline <= later) && op.keys().iter().any(expires)
    }

    /// Removes expired keys, but only as many as `budget` permits for one log entry. Later entries
    /// remove the rest.
    pub fn expire(&mut self, ctx: &Ctx, budget: &mut WorkBudget, out: &mut Outcomes) {
        loop {
            let expired = self.earliest().find(|(deadline, _)| is_over(*deadline, ctx.time));
            let Some((_, row)) = expired.filter(|_| budget.take(1)) else { break };
            let key = Bytes::copy_from_slice(row.name());
            self.remove(&key);
            out.push(Outcome::Expired(key));
        }
    }

    /// Applies a command that reads or writes keys.
    pub fn apply(&mut self, ctx: &Ctx, op: Op) -> Reply {
        match op {
            // The caller has checked the fencing token, so a SET with FENCE is applied like any
            // other SET.
            Op::Set(op) | Op::FencedSet(FencedSet { set: op, .. }) => self.set(ctx, op),
            Op::MSet(op) => self.mset(ctx, op),
            Op::Del(keys) => self.del(ctx, &keys),
            Op::DelEx(op) => self.del_ex(ctx, &op),
            Op::Incr(op) => self.incr(ctx, op),
            Op::Append(op) => self.append(ctx, &op),
            Op::SetRange(op) => self.set_range(ctx, &op),
            Op::GetDel(key) => self.get_del(ctx, &key),
            Op::GetEx(op) => self.get_ex(ctx, op),
            Op::Expire(op) => self.expire_in(ctx, &op),
            Op::ExpireAt(op) => self.expire_at(ctx, &op),
            Op::Persist(key) => self.persist(ctx, key),
            Op::Rename(op) => self.rename(ctx, &op),
            Op::Copy(op) => self.copy(ctx, &op),
            Op::IncrByFloat(op) => self.incr_by_float(ctx, &op),
            Op::SetBit(op) => self.set_bit(ctx, &op),
            Op::FlushAll => self.flush(),
            key_read!() => self.read(&op, ctx.time),
            other_read!() | other_write!() => Reply::error(Code::Err, "this is not a command on keys"),
        }
    }

    /// Returns true if no key of a WATCH has changed since the WATCH: all of them still have the
    /// versions in `watched`. Otherwise EXEC executes nothing.
    #[must_use]
    pub fn is_unchanged(&self, watched: &[(Bytes, u64)], time: u64) -> bool {
        watched.iter().all(|(key, version)| self.version_and_deadline(key, time).0 == *version)
            || self.bug.is(Bug::WatchIgnored)
    }

    /// The version of a key, and its deadline in shard time. The result is `(0, None)` if the key
    /// does not exist.
    #[must_use]
    pub fn version_and_deadline(&self, key: &Bytes, time: u64) -> (u64, Option<u64>) {
        self.live_row(key, time).map_or((0, None), |row| {
            (row.version(), row.deadline().map(|deadline| self.shard_time(deadline)))
        })
    }

    /// The row of a key, even if the key has expired.
    fn row(&self, key: &[u8]) -> Option<&Row> {
        Row::find(&self.rows, key).map(|(row, _)| row)
    }

    /// The row of a key; `None` if the key does not exist or has expired. Records that the key was
    /// used, because eviction prefers unused keys.
    fn live_row(&self, key: &[u8], time: u64) -> Option<&Row> {
        let (row, touched) = Row::find(&self.rows, key)?;
        self.is_live(row, time).then(|| {
            touched.0.set(time);
            row
        })
    }

    /// Removes the row of a key if the key has expired. Such rows exist because each log entry
    /// removes only a limited number of expired keys.
    fn remove_expired(&mut self, ctx: &Ctx, key: &Bytes) {
        let has_expired_rows = self.earliest().any(|(deadline, _)| is_over(deadline, ctx.time));
        if has_expired_rows && self.live_row(key, ctx.time).is_none() {
            self.remove(key);
        }
    }

    fn check_capacity(&self, growth: u64) -> Result<(), Reply> {
        if self.bytes + growth <= STORE_MAX {
            return Ok(());
        }
        // The leader checks this limit before it proposes a command. But a new leader may not have
        // applied all earlier log entries at that time, so the limit is checked again here.
        let text =
            format!("the keys of this shard use all {STORE_MAX} bytes; delete some, or let them expire");
        Err(Reply::error(Code::Err, text))
    }

    /// A value from a log entry must pass `compact_value` first.
    fn put(&mut self, ctx: &Ctx, key: &Bytes, value: impl Into<Value>, deadline: Option<Moment>) {
        self.store(Row::new(key, value.into().stored_at(ctx.level), ctx.at.serial(), deadline), ctx.time);
    }

    /// Adds a row, in place of the one with the same name.
    fn store(&mut self, row: Row, touched: u64) {
        self.bytes += cost(row.name(), row.value());
        let indexed = row.deadline().map(|deadline| (deadline, row.by_deadline().clone()));
        let old = self.rows.replace(row, Touched(Cell::new(touched)), |row| Row::named(row.name()));
        // The old row leaves the index first, because it may have the same place there.
        if let Some((old, _)) = old {
            self.unindex(&old);
        }
        if let Some((deadline, row)) = indexed {
            self.deadlines_like(deadline).insert(row);
        }
    }

    /// Removes and returns the row of a key.
    fn take(&mut self, key: &[u8]) -> Option<Row> {
        let (row, _) = self.rows.remove_entry(&Row::named(key))?;
        self.unindex(&row);
        Some(row)
    }

    fn remove(&mut self, key: &[u8]) -> bool {
        self.take(key).is_some()
    }

    /// Removes a row that has left the table from `bytes` and `deadlines`.
    fn unindex(&mut self, row: &Row) {
        self.bytes -= cost(row.name(), row.value());
        if let Some(deadline) = row.deadline() {
            let existed = self.deadlines_like(deadline).remove(row.by_deadline());
            assert!(existed, "every deadline is indexed");
        }
    }

    fn deadlines_like(&mut self, deadline: Moment) -> &mut BTreeSet<ByDeadline> {
        &mut self.deadlines[usize::from(matches!(deadline, Moment::Shard(_)))]
    }

    /// Applies FLUSHALL. Freeing the memory of a million rows takes a large part of a second, so it
    /// is done later in small steps.
    fn flush(&mut self) -> Reply {
        if self.bug.is(Bug::LostFlush) {
            return Reply::OK;
        }
        self.rows.remove_all();
        self.dropped.extend(core::mem::take(&mut self.deadlines));
        self.bytes = 0;
        Reply::OK
    }

    /// Moves the rows that FLUSHALL removed to `deferred`, which frees their memory in small steps.
    pub fn take_deferred_drops(&mut self, deferred: &mut DeferredDrop) {
        self.rows.take_deferred_drops(deferred, |row, _| row.value().len());
        for deadlines in self.dropped.drain(..) {
            deferred.push(deadlines.into_iter().map(|row| row.value().len()));
        }
    }

    /// Moves all data to `deferred`, which frees the memory in small steps. Freeing it at once
    /// would block the engine.
    pub fn discard(mut self, deferred: &mut DeferredDrop) {
        self.rows.discard(deferred, |row, _| row.value().len());
        self.dropped.extend(core::mem::take(&mut self.deadlines));
        self.take_deferred_drops(deferred);
    }
}

impl Part for Keys {
    fn load_row(&mut self, table: TableId, input: &mut Bytes) -> Result<(), Malformed> {
        if table != TableId::Keys {
            return self.load_unindexed(table, input);
        }
        let row = Row::take(input)?;
        self.store(row, 0);
        Ok(())
    }
}

fn cost(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64 + STORE_ROW
}

#[cfg(test)]
mod tests;
