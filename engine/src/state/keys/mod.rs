//! The keys of a shard, with their values, versions and deadlines.
//!
//! `row.rs` stores one key, and `keyspace.rs` those of a database. `write.rs`, `read.rs` and
//! `hashes.rs` execute commands, `scan.rs` lists names, `forecast.rs` says what commands would do,
//! `undo.rs` takes them back, and `eviction.rs` finds keys to evict. All functions here take
//! qualified keys.
//!
//! Invariants:
//! - The version of a key rises with every write and never repeats, even after DEL (`versions.rs`).
//! - A key expires at the first log entry whose shard time is past the key's deadline (`is_over` in
//!   `shard_time.rs`). A read that finds a key past its deadline waits for this entry. From this
//!   entry on, commands treat the key as missing. The entry also removes the key's row or, if many
//!   keys expire at once, a later entry does (`work_budget.rs`).
//! - A command takes effect completely, or is refused and changes nothing.
//!
//! Subtlety: keys are sorted by the hashes of their names, so one number can describe the progress
//! of SCAN.

pub mod eviction;
mod expired_count;
pub mod forecast;
pub mod full_keys;
mod hashes;
mod job_index;
mod job_keys;
mod keyspace;
mod level_2_estimates;
mod library_index;
mod library_keys;
pub(crate) mod prefixes;
pub(crate) mod rate_limit;
mod read;
mod row;
mod row_map;
mod scan;
mod section;
mod unchanged;
mod undo;
mod value;
mod versions;
mod write;

use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::database::{self, Database};
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::id::LogPos;
use quorate_protocol::limits::STORE_ROW;
use quorate_protocol::long_keys;
use quorate_protocol::op::{FencedSet, HashChange, JobSet, Moment, Op};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::wire::{Malformed, Wire};
use quorate_protocol::{key_read, leader_read, other_read, other_write};

use crate::collections::deferred_drop::DeferredDrop;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::hash::{Fields, wrong_type};
use crate::shard_time::{is_over, over_at};
use crate::state::inventory::{Item, Listed};
use crate::state::ordered_table::Table;
use crate::state::outcome::{Ctx, Outcome, Outcomes};
use crate::state::table_id::TableId;
use crate::state::tables::{Part, Tables, tables};
use crate::state::work_budget::{NEWEST_DEADLINES, WorkBudget};
use keyspace::{Deadlines, Keyspace, Keyspaces};
pub(crate) use row::check_key_row;
use row::{ByDeadline, Row};
use section::Touched;
use undo::UndoLog;
use value::Value;
use versions::Versions;

tables! {
    /// All keys of a shard.
    pub struct Keys {
        replicated {
            spaces: Keyspaces,
            /// The wall-clock time that corresponds to shard time 0, in milliseconds since 1970.
            /// Absolute deadlines (EXPIREAT) are converted to shard time with it.
            clock: Table<u8, i64> = Table::with_rows(TableId::WallClock, [(0, 0)]),
            versions: Versions,
        }
        local {
            /// The number of keys that were evicted since the node started.
            evicted: u64,
            /// The feature level of the latest log entry.
            level: FeatureLevel = FeatureLevel::FIRST,
            keeps_hashes_flat: bool,
            undo: UndoLog,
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

    /// Like `new`, for the copy on which a script runs. It lives too briefly to gain by turning
    /// large hashes into trees.
    #[must_use]
    pub fn for_script() -> Self {
        Self { keeps_hashes_flat: true, ..Self::default() }
    }

    /// Empties the copy of a script, and frees the memory of its keys at once.
    pub fn clear_copy(&mut self) {
        self.spaces.clear();
    }

    /// Enables a deliberate bug. The tests must then report an error, which proves that they would
    /// find a real bug of this kind.
    pub fn set_bug(&mut self, bug: ActiveBug) {
        self.bug = bug;
    }

    /// Sets the feature level, on which some replies and estimates depend.
    pub fn set_level(&mut self, level: FeatureLevel) {
        self.level = level;
    }

    /// The number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.spaces.iter().map(|(_, space)| space.len()).sum()
    }

    /// Returns true if there are no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of keys that have a deadline.
    #[must_use]
    pub fn len_with_deadline(&self) -> usize {
        self.spaces.iter().map(|(_, space)| space.len_with_deadline()).sum()
    }

    /// For each database in use: the number of its keys, and of those that have a deadline.
    pub fn sizes(&self) -> impl Iterator<Item = (Database, usize, usize)> {
        self.spaces.iter().map(|(database, space)| (database, space.len(), space.len_with_deadline()))
    }

    /// The memory that all keys use, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.spaces.bytes()
    }

    /// An estimate of the memory of long values and large hashes that `bytes` does not count.
    pub(crate) fn extra_bytes(&self) -> u64 {
        self.spaces.sections().map(|section| section.extra_bytes).sum()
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
        self.spaces.sections().any(|section| !section.absolute.is_empty())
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

    /// Returns the first key of each index of deadlines, with its deadline in shard time.
    fn earliest(&self) -> impl Iterator<Item = (u64, Database, &ByDeadline)> {
        self.spaces.iter().filter(|(_, space)| space.len_with_deadline() > 0).flat_map(
            move |(database, space)| {
                space.deadlines().into_iter().filter_map(move |rows| {
                    rows.first().map(|row| (self.shard_time((rows.kind)(row.deadline_ms())), database, row))
                })
            },
        )
    }

    /// The number of keys in a database at the shard time `time`. Expired keys may still have a
    /// row. If there are more than `max` new ones in an index, the result is `None`, and the next
    /// call continues to count them.
    #[must_use]
    pub fn count_live(&self, database: Database, time: u64, max: usize) -> Option<usize> {
        let space = &self.spaces[database];
        let mut live = space.len();
        for (at, Deadlines { of_sections, kind }) in space.deadlines().into_iter().enumerate() {
            let is_expired = |row: &ByDeadline| is_over(self.shard_time(kind(row.deadline_ms())), time);
            for (rows, section) in of_sections.into_iter().zip(space.sections()) {
                live -= section.expired[at].advance(rows, is_expired, max)?;
            }
        }
        Some(live)
    }

    /// The first shard time at which a key expires.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        self.earliest().map(|(deadline, ..)| over_at(deadline)).min()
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
            let expired = self.earliest().find(|(deadline, ..)| is_over(*deadline, ctx.time));
            let Some((_, database, row)) =
                expired.filter(|(.., row)| budget.take(long_keys::units(row.name())))
            else {
                break;
            };
            let key = self.key_of(database, row.name());
            self.remove(&key);
            self.cross_databases(Bug::ExpiryCrossesDatabases, &key);
            out.push(Outcome::Expired(key));
        }
    }

    /// Removes the keys that have expired last. Waiting reads and client caches learn of an expiry
    /// only by the removal.
    pub(crate) fn expire_newest(&mut self, ctx: &Ctx, out: &mut Outcomes) {
        let mut expired = Vec::new();
        for (database, space) in self.spaces.iter() {
            for (rows, now) in
                space.deadlines().into_iter().zip([ctx.time.saturating_add_signed(self.clock()), ctx.time])
            {
                let kind = rows.kind;
                let bound = Row::inline(b"", b"", false, 0, Some(kind(now)));
                let due = rows.before(&bound.by_deadline()).take(NEWEST_DEADLINES);
                let due = due.filter(|row| is_over(self.shard_time(kind(row.deadline_ms())), ctx.time));
                expired.extend(due.map(|row| self.key_of(database, row.name())));
            }
        }
        for key in expired {
            self.remove(&key);
            out.push(Outcome::Expired(key));
        }
    }

    /// Applies a command that reads or writes keys.
    pub fn apply(&mut self, ctx: &Ctx, op: Op) -> Reply {
        if self.needs_other_type(&op, ctx.time) {
            return wrong_type();
        }
        match op {
            // The caller has checked the fencing token, so a SET with FENCE is applied like any
            // other SET. For a SET with JOB, the caller then calls `tie_to_job`.
            Op::Set(op) | Op::FencedSet(FencedSet { set: op, .. }) | Op::JobSet(JobSet { set: op, .. }) => {
                self.set(ctx, op)
            }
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
            Op::RateLimit(op) => self.rate_limit(ctx, &op),
            Op::SetBit(op) => self.set_bit(ctx, &op),
            Op::Move(op) => self.move_key(ctx, op),
            Op::HashWrite(op)
                if self.bug.is(Bug::FieldDeleteTakesHash) && matches!(op.change, HashChange::Remove(_)) =>
            {
                self.del(ctx, &[op.key])
            }
            Op::HashWrite(op) => self.write_hash(ctx, &op),
            Op::FlushDb => self.flush(Some(Database::FIRST)),
            Op::FlushDbOf(database) => self.flush(Some(database)),
            Op::FlushAll => self.flush(None),
            key_read!() => self.read(&op, ctx.time),
            leader_read!() | other_read!() | other_write!() => {
                Reply::error(Code::Err, "this is not a command on keys")
            }
        }
    }

    /// No version before the log entry at this position is higher than the result.
    pub(crate) fn last_version(&self, at: LogPos) -> u64 {
        self.versions.at(at)
    }

    pub(crate) fn continue_versions_after(&mut self, version: u64) {
        self.versions.continue_after(version);
    }

    /// Notes the changes of `commands` commands from this log position on, until `keep_changes` or
    /// `undo_changes`.
    pub(crate) fn collect_changes(&mut self, at: LogPos, commands: usize) {
        let first = self.versions.at(at);
        self.undo.begin(first..first + commands as u64);
    }

    pub(crate) fn keep_changes(&mut self) {
        self.undo.clear();
    }

    /// Gives each changed key its former value, version and deadline.
    pub(crate) fn undo_changes(&mut self, time: u64) {
        self.undo.undo(&mut self.spaces, time);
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

    /// Returns the database and the plain name of a key.
    fn split<'a>(&self, key: &'a [u8]) -> (Database, &'a [u8]) {
        if self.level.has(LevelChange::Databases) { database::split(key) } else { (Database::FIRST, key) }
    }

    /// The inverse of `split`.
    fn key_of(&self, database: Database, name: &[u8]) -> Bytes {
        if self.level.has(LevelChange::Databases) { database.key(name) } else { Bytes::copy_from_slice(name) }
    }

    fn find(&self, key: &[u8]) -> Option<(&Row, &Touched)> {
        let (database, name) = self.split(key);
        self.spaces[database].find(name)
    }

    /// The row of a key, even if the key has expired.
    fn row(&self, key: &[u8]) -> Option<&Row> {
        self.find(key).map(|(row, _)| row)
    }

    /// The row of a key; `None` if the key does not exist or has expired. Notes that the key was
    /// used, because eviction prefers unused keys.
    fn live_row(&self, key: &[u8], time: u64) -> Option<&Row> {
        let (row, touched) = self.find(key)?;
        self.is_live(row, time).then(|| {
            touched.0.set(time);
            row
        })
    }

    /// Removes the row of a key if the key has expired. Such rows exist because each log entry
    /// removes only a limited number of expired keys.
    fn remove_expired(&mut self, ctx: &Ctx, key: &Bytes) {
        let has_expired_rows = self.earliest().any(|(deadline, ..)| is_over(deadline, ctx.time));
        if has_expired_rows && self.live_row(key, ctx.time).is_none() {
            self.remove(key);
        }
    }

    fn check_capacity(&self, growth: u64) -> Result<(), Reply> {
        let max_bytes = self.level.store_max_bytes();
        if self.bytes() + growth <= max_bytes {
            return Ok(());
        }
        // The leader checks this limit before it proposes a command. But a new leader may not have
        // applied all earlier log entries at that time, so the limit is checked again here.
        let text =
            format!("the keys of this shard use all {max_bytes} bytes; delete some, or let them expire");
        Err(Reply::error(Code::Err, text))
    }

    /// The memory of a key whose value has this length.
    fn cost(&self, key: &[u8], length: usize) -> u64 {
        (self.split(key).1.len() + length) as u64 + STORE_ROW
    }

    /// The bytes by which the memory grows if a key with the row `old` gets a value of this length.
    fn growth(&self, old: Option<&Row>, key: &[u8], length: usize) -> u64 {
        self.cost(key, length).saturating_sub(old.map_or(0, Row::cost))
    }

    /// A value from a log entry must pass `compact_value` first.
    fn put(&mut self, ctx: &Ctx, key: &Bytes, value: impl Into<Value>, deadline: Option<Moment>) {
        let version = self.versions.issue(ctx.at);
        self.store(ctx, key, |name| Row::new(name, value.into().stored_at(ctx.level), version, deadline));
    }

    /// `row` gets the plain name of the key.
    fn store(&mut self, ctx: &Ctx, key: &[u8], row: impl FnOnce(&[u8]) -> Row) {
        let (database, name) = self.split(key);
        let row = row(name);
        self.undo.note_written(database, &row);
        let old = self.spaces.change(database, |space| space.store(row, ctx.time));
        self.undo.note_removed(database, old.as_ref());
    }

    /// Removes and returns the row of a key.
    fn take(&mut self, key: &[u8]) -> Option<Row> {
        let (database, name) = self.split(key);
        let row = self.spaces.change(database, |space| space.take(name));
        self.undo.note_removed(database, row.as_ref());
        row
    }

    fn remove(&mut self, key: &[u8]) -> bool {
        self.take(key).is_some()
    }

    /// With this deliberate bug, removes the keys of the same name from the other databases.
    fn cross_databases(&mut self, bug: Bug, key: &[u8]) {
        if self.bug.is(bug) {
            let (own, name) = self.split(key);
            for other in database::DatabaseSet::ALL.iter().filter(|other| *other != own) {
                self.remove(&other.key(name));
            }
        }
    }

    /// Removes the keys of one database, or of all.
    fn flush(&mut self, only: Option<Database>) -> Reply {
        match only.filter(|_| !self.bug.is(Bug::FlushCrossesDatabases)) {
            _ if self.bug.is(Bug::LostFlush) => {}
            Some(database) => self.spaces.change(database, Keyspace::flush),
            None => self.spaces.for_each_mut(Keyspace::flush),
        }
        Reply::OK
    }

    /// Moves the rows that a flush removed to `deferred`, which frees their memory in slices.
    pub fn take_deferred_drops(&mut self, deferred: &mut DeferredDrop) {
        self.spaces.for_each_mut(|space| space.take_deferred_drops(deferred));
    }

    /// Moves all data to `deferred`, which frees the memory in slices. Freeing it at once
    /// would block the engine.
    pub fn discard(mut self, deferred: &mut DeferredDrop) {
        self.spaces.for_each_mut(|space| space.discard(deferred));
    }
}

impl Part for Keys {
    fn list_items(&self, items: &mut Vec<Listed>) {
        for (database, space) in self.spaces.iter() {
            for (row, _) in space.rows_from(0) {
                let (key, deadline) =
                    (self.key_of(database, row.name()), row.deadline().map(|at| self.shard_time(at)));
                let value = row.to_value();
                for (field, value) in Fields::of(if row.is_hash() { &value } else { &[] }) {
                    items.push(
                        Item::Field { key: key.clone(), field: field.into(), value: value.into() }
                            .until(deadline),
                    );
                }
                items.push(Item::Key { key, version: row.version(), value }.until(deadline));
            }
        }
    }

    fn load_row(&mut self, table: TableId, input: &mut Bytes) -> Result<(), Malformed> {
        let Some(database) = table.database() else { return self.load_unindexed(table, input) };
        let row = Row::take(input)?;
        self.spaces.change(database, |space| space.store(row, 0));
        Ok(())
    }
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod tree_tests;
