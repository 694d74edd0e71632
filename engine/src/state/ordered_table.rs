//! An ordered table for replicated state. Each row has a key and a value.
//!
//! The digest shows whether two replicas have the same rows. A *walk* reads all rows for a
//! snapshot. It takes several steps, between which the table may change.
//!
//! All state that must be equal on all replicas is stored in `Table`s. Indexes, for example the
//! sorted deadlines of leases, are computed from the tables, also when a snapshot is loaded.
//!
//! Invariants:
//! - `digest` is the sum of the hashes of all rows, modulo 2^64. It depends on the contents alone.
//!   When a row changes, only this row is hashed again.
//! - A walk returns every row as it was when the walk began, although the table changes meanwhile.
//!
//! Subtlety: if a row changes before the walk has reached it, then the table saves the old value
//! for the walk. If the row did not exist when the walk began, then the table saves `None`, and the
//! walk skips the row. If all rows are removed at once (`remove_all`), then the walk continues over
//! the removed rows.

use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Bound;
use quorate_protocol::wire::{Malformed, Wire};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::deferred_drop::DeferredDrop;

struct Row<V> {
    hash: u64,
    value: V,
}

struct Walk<K, V> {
    /// The last key that was written to the snapshot. The snapshot continues after it.
    cursor: Option<K>,
    /// For each row that has changed before it was written to the snapshot: its value when the
    /// snapshot began, or `None` if the row did not exist then.
    saved: BTreeMap<K, Option<V>>,
    /// The rows that `remove_all` has removed before the snapshot was complete. The snapshot
    /// continues with them, and ignores later changes of the table. `None` if the rows were not
    /// removed.
    frozen: Option<BTreeMap<K, Row<V>>>,
}

/// A table whose rows are sorted by key. `seed` is the ID of the table (`Rows::id`). It is part of
/// the hash of every row, so two different tables have different digests even if their rows are
/// equal.
pub struct Table<K, V> {
    seed: u64,
    rows: BTreeMap<K, Row<V>>,
    digest: u64,
    walk: Option<Walk<K, V>>,
    /// Rows that `remove_all` has removed, but whose memory is not freed yet.
    dropped: Vec<BTreeMap<K, Row<V>>>,
    scratch: Vec<u8>,
}

impl<K: Ord + Clone + Wire, V: Clone + Wire> Table<K, V> {
    /// Creates an empty table. `seed` is its ID.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { seed, rows: BTreeMap::new(), digest: 0, walk: None, dropped: Vec::new(), scratch: Vec::new() }
    }

    /// The sum of the hashes of all rows. Tables with equal digests have equal rows.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// The number of rows.
    #[must_use]
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns true if the table has no rows.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// The value of `key`.
    #[must_use]
    pub fn get(&self, key: &K) -> Option<&V> {
        self.rows.get(key).map(|row| &row.value)
    }

    /// Returns true if `key` has a row.
    #[must_use]
    pub fn contains(&self, key: &K) -> bool {
        self.rows.contains_key(key)
    }

    /// All rows in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.rows.iter().map(|(key, row)| (key, &row.value))
    }

    /// The first row in key order.
    #[must_use]
    pub fn first(&self) -> Option<(&K, &V)> {
        self.rows.first_key_value().map(|(key, row)| (key, &row.value))
    }

    /// The rows whose keys are within `bounds`, in key order.
    pub fn range(&self, bounds: impl core::ops::RangeBounds<K>) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.rows.range(bounds).map(|(key, row)| (key, &row.value))
    }

    /// Inserts or replaces a row. Returns the old value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let hash = self.hash(&key, &value);
        self.digest = self.digest.wrapping_add(hash);
        let old = self.rows.insert(key.clone(), Row { hash, value });
        if let Some(row) = &old {
            self.digest = self.digest.wrapping_sub(row.hash);
        }
        let old = old.map(|row| row.value);
        self.save_old_row(&key, || old.clone());
        old
    }

    /// Removes a row. Returns its value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let row = self.rows.remove(key)?;
        self.digest = self.digest.wrapping_sub(row.hash);
        self.save_old_row(key, || Some(row.value.clone()));
        Some(row.value)
    }

    /// Changes the value of `key` in place. Returns the result of `change`, or `None` if the key
    /// has no row.
    pub fn change<R>(&mut self, key: &K, change: impl FnOnce(&mut V) -> R) -> Option<R> {
        if self.walk.is_some() {
            let old = self.rows.get(key)?.value.clone();
            self.save_old_row(key, || Some(old));
        }
        let row = self.rows.get_mut(key)?;
        let result = change(&mut row.value);
        let hash = hash_row(self.seed, &mut self.scratch, key, &row.value);
        self.digest = self.digest.wrapping_sub(row.hash).wrapping_add(hash);
        row.hash = hash;
        Some(result)
    }

    fn hash(&mut self, key: &K, value: &V) -> u64 {
        hash_row(self.seed, &mut self.scratch, key, value)
    }

    /// Saves the old value of a changed row for the walk that writes a snapshot. Does nothing if
    /// the walk has already passed the key, or if an older value was saved.
    fn save_old_row(&mut self, key: &K, old: impl FnOnce() -> Option<V>) {
        let Some(walk) = self.walk.as_mut().filter(|walk| walk.frozen.is_none()) else { return };
        let ahead = walk.cursor.as_ref().is_none_or(|cursor| key > cursor);
        if ahead && !walk.saved.contains_key(key) {
            walk.saved.insert(key.clone(), old());
        }
    }

    /// Begins a walk over all rows, for a snapshot. The next calls of `walk` return the rows as
    /// they are now, even if the table changes in between. An unfinished earlier walk is cancelled.
    pub fn begin_walk(&mut self) {
        self.cancel_walk();
        self.walk = Some(Walk { cursor: None, saved: BTreeMap::new(), frozen: None });
    }

    fn cancel_walk(&mut self) {
        self.dropped.extend(self.walk.take().and_then(|walk| walk.frozen));
    }

    /// Removes all rows at once. To free their memory would take long; `take_deferred_drops` does
    /// it later.
    pub fn remove_all(&mut self) {
        let rows = core::mem::take(&mut self.rows);
        self.digest = 0;
        match &mut self.walk {
            Some(walk) if walk.frozen.is_none() => walk.frozen = Some(rows),
            _ => self.dropped.push(rows),
        }
    }

    /// Moves the rows that `remove_all` has removed to `deferred`, which frees their memory in
    /// small steps. `weight` returns the number of bytes that a value frees.
    pub fn take_deferred_drops(
        &mut self,
        deferred: &mut DeferredDrop,
        weight: impl Fn(&V) -> usize + Copy + Send + 'static,
    ) where
        K: Send + 'static,
        V: Send + 'static,
    {
        for rows in self.dropped.drain(..) {
            deferred.push(rows.into_values().map(move |row| weight(&row.value)));
        }
    }

    /// Continues the walk that `begin_walk` has begun: passes the next rows to `show`, until `show`
    /// returns false. Returns true if rows remain for another call.
    pub fn walk(&mut self, mut show: impl FnMut(&K, &V) -> bool) -> bool {
        let Some(mut walk) = self.walk.take() else { return false };
        let Walk { cursor, saved, frozen } = &mut walk;
        let rows = frozen.as_ref().unwrap_or(&self.rows);
        let after = cursor.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        // This searches the tree only for the first row. The iterator then moves from row to row,
        // which is fast.
        let mut live = rows.range((after, Bound::Unbounded)).peekable();
        let shown = loop {
            let is_saved = match (live.peek(), saved.first_key_value()) {
                (None, None) => break None,
                (Some((key, _)), Some((saved, _))) => saved <= *key,
                (live, _) => live.is_none(),
            };
            let (key, wants_more) = if is_saved {
                let (key, old) = saved.pop_first().expect("the row was just seen");
                live.next_if(|(live, _)| **live == key);
                let wants_more = old.is_none_or(|old| show(&key, &old));
                (Cow::Owned(key), wants_more)
            } else {
                let (key, row) = live.next().expect("the row was just seen");
                (Cow::Borrowed(key), show(key, &row.value))
            };
            if !wants_more {
                break Some(key.into_owned());
            }
        };
        let has_more = shown.is_some();
        walk.cursor = shown;
        self.walk = Some(walk);
        if !has_more {
            self.cancel_walk();
        }
        has_more
    }

    /// Moves all rows to `deferred`, which frees their memory in small steps. Freeing a large table
    /// at once would block the engine. `weight` returns the number of bytes that a value frees.
    pub fn discard(
        mut self,
        deferred: &mut DeferredDrop,
        weight: impl Fn(&V) -> usize + Copy + Send + 'static,
    ) where
        K: Send + 'static,
        V: Send + 'static,
    {
        self.take_deferred_drops(deferred, weight);
        deferred.push(self.rows.into_values().map(move |row| weight(&row.value)));
        let frozen = self.walk.as_mut().and_then(|walk| walk.frozen.take()).unwrap_or_default();
        deferred.push(frozen.into_values().map(move |row| weight(&row.value)));
        let saved = self.walk.map(|walk| walk.saved).unwrap_or_default();
        deferred.push(saved.into_iter().map(|_| 0));
    }
}

/// The operations on a table that snapshots need. With this trait, a snapshot treats all tables in
/// the same way, whatever the types of their keys and values.
pub trait Rows {
    /// The ID of the table, which precedes its rows in a snapshot.
    fn id(&self) -> u64;

    /// The number of rows, for estimates of size. 0 if the table counts its size itself.
    fn count(&self) -> usize {
        0
    }

    /// Removes all rows.
    fn clear(&mut self);

    /// Begins a walk over all rows, for a snapshot. The next calls of `show` return the rows as
    /// they are now, even if the table changes in between. An unfinished earlier walk is cancelled.
    fn begin_walk(&mut self);

    /// Cancels the walk that `begin_walk` has begun, if it is not finished.
    fn end_walk(&mut self);

    /// Continues the walk that `begin_walk` has begun: appends the next rows to `out` in key order,
    /// until `out` holds `target` bytes. Returns the number of appended rows, and whether more rows
    /// follow.
    fn show(&mut self, target: usize, out: &mut Vec<u8>) -> (u64, bool);
}

impl<K: Ord + Clone + Wire, V: Clone + Wire> Rows for Table<K, V> {
    fn id(&self) -> u64 {
        self.seed
    }

    fn count(&self) -> usize {
        self.len()
    }

    fn clear(&mut self) {
        *self = Self::new(self.seed);
    }

    fn begin_walk(&mut self) {
        Self::begin_walk(self);
    }

    fn end_walk(&mut self) {
        self.cancel_walk();
    }

    fn show(&mut self, target: usize, out: &mut Vec<u8>) -> (u64, bool) {
        let mut rows = 0;
        let has_more = self.walk(|key, value| {
            key.put(out);
            value.put(out);
            rows += 1;
            out.len() < target
        });
        (rows, has_more)
    }
}

/// Reads one row that `Rows::show` has written.
///
/// # Errors
/// If the bytes are malformed.
pub fn take_row<K: Wire, V: Wire>(input: &mut Bytes) -> Result<(K, V), Malformed> {
    Ok((K::take(input)?, V::take(input)?))
}

/// Reads one row from a snapshot and inserts it into the table.
///
/// # Errors
/// If the bytes are malformed.
pub fn load_row<K: Ord + Clone + Wire, V: Clone + Wire>(
    table: &mut Table<K, V>,
    input: &mut Bytes,
) -> Result<(), Malformed> {
    let (key, value) = take_row(input)?;
    table.insert(key, value);
    Ok(())
}

fn hash_row<K: Wire, V: Wire>(seed: u64, scratch: &mut Vec<u8>, key: &K, value: &V) -> u64 {
    scratch.clear();
    key.put(scratch);
    value.put(scratch);
    let hash = xxh3_64_with_seed(scratch, seed);
    // The buffer is reused for the next row. If it has grown for a large value, most of its memory
    // is freed with the next small one. (A client may change a large value often.)
    scratch.shrink_to(scratch.len().max(64 << 10));
    hash
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest_from_rows(table: &Table<u64, u64>) -> u64 {
        digest_with_seed(table, 7)
    }

    fn digest_with_seed(table: &Table<u64, u64>, seed: u64) -> u64 {
        table.iter().fold(0, |sum, (k, v)| sum.wrapping_add(hash_row(seed, &mut Vec::new(), k, v)))
    }

    #[test]
    fn the_digest_depends_on_contents_and_not_on_history() {
        let (mut a, mut b) = (Table::new(7), Table::new(7));
        for n in 0..100u64 {
            a.insert(n, n * n);
            b.insert(99 - n, 0);
        }
        for n in 0..100u64 {
            b.change(&n, |v| *v = n * n);
        }
        assert_eq!(a.digest(), b.digest());
        assert_eq!(a.digest(), digest_from_rows(&a));
        a.remove(&5);
        assert_ne!(a.digest(), b.digest());
        assert_eq!(a.digest(), digest_from_rows(&a));
    }

    #[test]
    fn a_walk_shows_the_rows_as_they_were_when_it_began() {
        for removes_all in [false, true] {
            walk_over_changes(removes_all);
        }
    }

    fn walk_over_changes(removes_all: bool) {
        let mut table = Table::new(1);
        for n in (0..100u64).step_by(2) {
            table.insert(n, n);
        }
        let before: Vec<_> = table.iter().map(|(k, v)| (*k, *v)).collect();
        let mut seen = Vec::new();
        table.begin_walk();
        let mut step = 0;
        let mut shown = 0;
        while table.walk(|k, v| {
            seen.push((*k, *v));
            shown += 1;
            shown % 3 > 0
        }) {
            step += 1;
            if removes_all && step == 5 {
                table.remove_all();
                assert_eq!((table.len(), table.digest()), (0, 0));
            }
            // These changes affect rows before and after the position that the walk has reached.
            // The walk must still return the old rows.
            table.insert(step, 1000);
            table.remove(&(100 - step));
            table.change(&50, |v| *v += 1);
        }
        assert_eq!(seen, before);
        assert_eq!(table.digest(), digest_with_seed(&table, 1));
        let mut deferred = DeferredDrop::default();
        table.take_deferred_drops(&mut deferred, |_| 0);
        assert_eq!(!deferred.is_empty(), removes_all, "removed rows are dropped later");
    }
}
