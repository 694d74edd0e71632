//! The keys of a shard, with their values, versions and deadlines.
//!
//! `write.rs` changes keys, `read.rs` reads them, `scan.rs` lists their names, and `memory.rs`
//! computes how much memory a command needs and which keys can be evicted.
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

mod decimal;
mod long_float;
pub mod memory;
mod read;
mod scan;
mod write;

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use core::cell::Cell;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::limits::{STORE_MAX, STORE_ROW, VALUES_MAX};
use quorate_protocol::op::{FencedSet, Moment, Op};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::wire::{Malformed, Wire};
use quorate_protocol::{key_read, other_read, other_write, wire_struct};
use xxhash_rust::xxh3::xxh3_64;

use crate::compact_bytes::{compact_bytes, compact_value};
use crate::deferred_drop::DeferredDrop;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::shard_time::{is_over, over_at};
use crate::state::ordered_table::{Table, take_row};
use crate::state::outcome::{Ctx, Outcome, Outcomes};
use crate::state::table_id::TableId;
use crate::state::tables::{Part, Tables, tables};
use crate::state::work_budget::WorkBudget;

/// The shard time at which a command last used a key on this replica. Replicas may differ in this
/// time, so it is not part of the replicated state: snapshots do not contain it, and comparisons of
/// rows ignore it.
#[derive(Debug, Clone, Default)]
pub struct Touched(Cell<u64>);

impl PartialEq for Touched {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Touched {}

impl Wire for Touched {
    fn put(&self, _: &mut Vec<u8>) {}

    fn take(_: &mut Bytes) -> Result<Self, Malformed> {
        Ok(Self::default())
    }
}

wire_struct! {
    /// The value of a key, and the data that is stored with it.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Row {
        /// The value.
        pub value: Bytes,
        /// The log position of the last write, as a number (`LogPos::serial`).
        pub version: u64,
        /// The time after which the key expires; `None` if it never expires.
        pub deadline: Option<Moment>,
        /// The shard time at which a command last used the key. Eviction prefers keys that were not
        /// used for long.
        pub touched: Touched,
    }
}

/// The name of a key, with its hash. Names are sorted by their hashes. Snapshots contain only the
/// name, because the hash can be computed from it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    hash: u64,
    key: Bytes,
}

impl Name {
    fn of(key: &Bytes) -> Self {
        Self { hash: xxh3_64(key), key: key.clone() }
    }
}

impl Wire for Name {
    fn put(&self, out: &mut Vec<u8>) {
        self.key.put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        Ok(Self::of(&Bytes::take(input)?))
    }
}

tables! {
    /// All keys of a shard.
    pub struct Keys {
        replicated {
            rows: Table<Name, Row> = Table::new(TableId::Keys),
            /// The wall-clock time that corresponds to shard time 0, in milliseconds since 1970.
            /// Absolute deadlines (EXPIREAT) are converted to shard time with it.
            clock: Table<u8, i64> = Table::with_rows(TableId::WallClock, [(0, 0)]),
        }
        local {
            /// The keys with a deadline, sorted by their deadlines.
            deadlines: BTreeSet<(Moment, Bytes)>,
            /// Entries of `deadlines` that FLUSHALL has removed, but whose memory is not freed yet.
            dropped: Vec<BTreeSet<(Moment, Bytes)>>,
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
        self.deadlines.len()
    }

    /// The memory that all keys use, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns true if a key has not expired at the shard time `time`.
    fn is_live(&self, row: &Row, time: u64) -> bool {
        row.deadline.is_none_or(|deadline| !is_over(self.shard_time(deadline), time))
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
        matches!(self.deadlines.first(), Some((Moment::Unix(_), _)))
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

    /// Returns two deadlines with their keys: the earliest one that was set in shard time (EXPIRE),
    /// and the earliest one that was set in wall-clock time (EXPIREAT). The second one is converted
    /// to shard time.
    fn earliest(&self) -> impl Iterator<Item = (u64, &Bytes)> {
        let relative = (Moment::Shard(0), Bytes::new());
        let heads = [self.deadlines.range(..&relative).next(), self.deadlines.range(&relative..).next()];
        heads.into_iter().flatten().map(|(moment, key)| (self.shard_time(*moment), key))
    }

    /// The number of keys that have expired at the shard time `time`, but still have a row.
    fn expired_rows(&self, time: u64) -> usize {
        let relative = (Moment::Shard(0), Bytes::new());
        let has_passed = |(moment, _): &&(Moment, Bytes)| is_over(self.shard_time(*moment), time);
        let kinds = [self.deadlines.range(..&relative), self.deadlines.range(&relative..)];
        kinds.into_iter().map(|deadlines| deadlines.take_while(has_passed).count()).sum()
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
            self.rows
                .get(&Name::of(key))
                .is_some_and(|row| self.is_live(row, time) && !self.is_live(row, later))
        };
        self.next_deadline().is_some_and(|deadline| deadline <= later) && op.keys().iter().any(expires)
    }

    /// Removes expired keys, but only as many as `budget` permits for one log entry. Later entries
    /// remove the rest.
    pub fn expire(&mut self, ctx: &Ctx, budget: &mut WorkBudget, out: &mut Outcomes) {
        loop {
            let expired = self.earliest().find(|(deadline, _)| is_over(*deadline, ctx.time));
            let Some(key) = expired.map(|(_, key)| key.clone()).filter(|_| budget.take(1)) else { break };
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
        self.live_row(key, time)
            .map_or((0, None), |row| (row.version, row.deadline.map(|deadline| self.shard_time(deadline))))
    }

    /// The row of a key; `None` if the key does not exist or has expired. Records that the key was
    /// used, because eviction prefers unused keys.
    fn live_row(&self, key: &Bytes, time: u64) -> Option<&Row> {
        let row = self.rows.get(&Name::of(key)).filter(|row| self.is_live(row, time))?;
        row.touched.0.set(time);
        Some(row)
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

    fn put(&mut self, ctx: &Ctx, key: &Bytes, value: Bytes, deadline: Option<Moment>) {
        let touched = Touched(Cell::new(ctx.time));
        let row = Row { value: compact_value(value), version: ctx.at.serial(), deadline, touched };
        if let Some(row) = self.replace(key, row) {
            self.remove(key);
            self.add(compact_bytes(key.clone()), row);
        }
    }

    /// Replaces the row of a key in place, which needs only one search in the table. If this is not
    /// possible, returns the new row, and the caller must insert it. This happens if the key has no
    /// row yet, or if the old or the new row has a deadline, because the index of deadlines must
    /// then change too.
    fn replace(&mut self, key: &Bytes, row: Row) -> Option<Row> {
        if row.deadline.is_some() {
            return Some(row);
        }
        let length = row.value.len() as u64;
        let mut new = Some(row);
        let old_length = self.rows.change(&Name::of(key), |row| {
            let old_length = row.value.len() as u64;
            if row.deadline.is_none()
                && let Some(new) = new.take()
            {
                *row = new;
            }
            old_length
        });
        if new.is_none() {
            self.bytes = self.bytes + length - old_length.unwrap_or(0);
        }
        new
    }

    /// Changes the value of an existing key. Its deadline stays the same.
    fn change_value(&mut self, ctx: &Ctx, key: &Bytes, change: impl FnOnce(Bytes) -> Bytes) {
        let lengths = self.rows.change(&Name::of(key), |row| {
            let old_length = row.value.len() as u64;
            row.value = change(core::mem::take(&mut row.value));
            (row.version, row.touched) = (ctx.at.serial(), Touched(Cell::new(ctx.time)));
            (old_length, row.value.len() as u64)
        });
        let (old_length, length) = lengths.expect("the caller has seen the key");
        self.bytes = self.bytes + length - old_length;
    }

    fn add(&mut self, key: Bytes, row: Row) {
        self.bytes += cost(&key, &row.value);
        if let Some(deadline) = row.deadline {
            self.deadlines.insert((deadline, key.clone()));
        }
        self.rows.insert(Name::of(&key), row);
    }

    fn remove(&mut self, key: &Bytes) -> bool {
        let Some(row) = self.rows.remove(&Name::of(key)) else { return false };
        self.bytes -= cost(key, &row.value);
        if let Some(deadline) = row.deadline {
            let existed = self.deadlines.remove(&(deadline, key.clone()));
            assert!(existed, "every deadline is indexed");
        }
        true
    }

    /// Applies FLUSHALL. Freeing the memory of a million rows takes a large part of a second, so it
    /// is done later in small steps.
    fn flush(&mut self) -> Reply {
        if self.bug.is(Bug::LostFlush) {
            return Reply::OK;
        }
        self.rows.remove_all();
        self.dropped.push(core::mem::take(&mut self.deadlines));
        self.bytes = 0;
        Reply::OK
    }

    /// Moves the rows that FLUSHALL removed to `deferred`, which frees their memory in small steps.
    pub fn take_deferred_drops(&mut self, deferred: &mut DeferredDrop) {
        self.rows.take_deferred_drops(deferred, |row| row.value.len());
        for deadlines in self.dropped.drain(..) {
            deferred.push(deadlines.into_iter().map(|_| 0));
        }
    }

    /// Moves all data to `deferred`, which frees the memory in small steps. Freeing it at once
    /// would block the engine.
    pub fn discard(mut self, deferred: &mut DeferredDrop) {
        self.take_deferred_drops(deferred);
        self.rows.discard(deferred, |row| row.value.len());
        deferred.push(self.deadlines.into_iter().map(|_| 0));
    }
}

impl Part for Keys {
    fn load_row(&mut self, table: TableId, input: &mut Bytes) -> Result<(), Malformed> {
        if table != TableId::Keys {
            return self.load_unindexed(table, input);
        }
        let (key, row) = take_row::<Bytes, Row>(input)?;
        self.add(compact_bytes(key), Row { value: compact_value(row.value), ..row });
        Ok(())
    }
}

/// The replies that a read-only transaction has collected so far. All its replies together may have
/// `VALUES_MAX` bytes.
#[derive(Default)]
struct Replies(Vec<Reply>);

impl Replies {
    /// Returns an error if the replies collected so far and the next one, of `more` bytes, together
    /// exceed `VALUES_MAX`.
    fn refusal(&self, more: usize) -> Option<Reply> {
        if more == 0 || more + self.0.iter().map(Reply::weight).sum::<usize>() <= VALUES_MAX {
            return None;
        }
        let text = format!("the replies would exceed {VALUES_MAX} bytes; request less at a time");
        Some(Reply::error(Code::TooBig, text))
    }
}

fn cost(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64 + STORE_ROW
}

#[cfg(test)]
mod tests;
