//! An ordered table for replicated state. Each row has a key and a value.
//!
//! The digest shows whether two replicas have the same rows. A snapshot scan reads all rows in
//! slices, between which the table may change.
//!
//! All state that must be equal on all replicas is stored in `Table`s. Indexes, for example the
//! sorted deadlines of leases, are computed from the tables, also when a snapshot is loaded.
//!
//! Invariants:
//! - `digest` is the sum of the hashes of all rows, modulo 2^64. It depends on the contents alone.
//!   When a row changes, only this row is hashed again.
//! - A snapshot scan returns every row as it was when the scan began.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use core::borrow::Borrow;
use core::marker::PhantomData;
use quorate_protocol::wire::{Malformed, Wire};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::collections::deferred_drop::DeferredDrop;
use crate::state::sorted_map::SortedMap;
use crate::state::table_id::TableId;

/// Estimates of size assume that an encoded row has this length. Tables count what exceeds it.
pub const ORDINARY_ROW_BYTES: u64 = 128;
/// The memory of such a row with its indexes, for example of a lock.
pub const ROW_MEMORY_BYTES: u64 = 256;

/// One slice of a snapshot scan skips at most this many rows that are newer than the snapshot. This
/// is more than a turn inserts, so the scan ends even while keys are loaded in their order.
const SKIPPED_ROWS_MAX: usize = 32_768;

/// A value, and its row's part of the digest.
pub struct Row<V, H = u64> {
    hash: H,
    pub(crate) value: V,
}

impl<V> Row<V, ()> {
    pub(crate) fn without_hash(value: V) -> Self {
        Self { hash: (), value }
    }
}

/// What a row keeps of its hash: `u64`, or `()` if rows are so short that to hash one again is
/// better than 8 more bytes.
pub trait StoredHash: Send + 'static {
    fn new(hash: u64) -> Self;

    fn get(&self) -> Option<u64>;
}

impl StoredHash for u64 {
    fn new(hash: u64) -> Self {
        hash
    }

    fn get(&self) -> Option<u64> {
        Some(*self)
    }
}

impl StoredHash for () {
    fn new(_: u64) {}

    fn get(&self) -> Option<u64> {
        None
    }
}

struct SnapshotScan<K, V, M> {
    /// The last key that was written to the snapshot. The snapshot continues after it.
    cursor: Option<K>,
    /// For each row that has changed before it was written to the snapshot: its value when the
    /// snapshot began, or `None` if the row did not exist then.
    saved: BTreeMap<K, Option<V>>,
    /// The rows that `remove_all` has removed before the snapshot was complete. The snapshot
    /// continues with them, and ignores later changes of the table. `None` if the rows were not
    /// removed.
    frozen: Option<M>,
}

/// A table whose rows are sorted by key. Its ID is part of the hash of every row, so two tables
/// have different digests even if their rows are equal.
pub struct Table<K, V, M = BTreeMap<K, Row<V>>, H = u64> {
    id: TableId,
    rows: M,
    digest: u64,
    /// See `Rows::excess_bytes`.
    excess_bytes: u64,
    scan: Option<SnapshotScan<K, V, M>>,
    /// Rows that `remove_all` has removed, but whose memory is not freed yet.
    dropped: Vec<M>,
    scratch: Vec<u8>,
    stored_hash: PhantomData<H>,
}

impl<K: Ord + Clone + Wire, V: Clone + Wire> Table<K, V> {
    #[must_use]
    pub fn with_rows(id: TableId, rows: impl IntoIterator<Item = (K, V)>) -> Self {
        let mut table = Self::new(id);
        for (key, value) in rows {
            table.insert(key, value);
        }
        table
    }

    #[must_use]
    pub fn get(&self, key: &K) -> Option<&V> {
        self.rows.get(key).map(|row| &row.value)
    }

    #[must_use]
    pub fn contains(&self, key: &K) -> bool {
        self.rows.contains_key(key)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.rows.iter().map(|(key, row)| (key, &row.value))
    }

    #[must_use]
    pub fn first(&self) -> Option<(&K, &V)> {
        self.rows.first_key_value().map(|(key, row)| (key, &row.value))
    }

    pub fn range(&self, bounds: impl core::ops::RangeBounds<K>) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.rows.range(bounds).map(|(key, row)| (key, &row.value))
    }

    /// Inserts or replaces a row. Returns the old value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let row = self.count_row(&key, value);
        let old = self.rows.insert(key.clone(), row);
        if let Some(row) = &old {
            self.digest = self.digest.wrapping_sub(row.hash);
            subtract_excess(&mut self.excess_bytes, self.id, &mut self.scratch, &key, &row.value);
        }
        let old = old.map(|row| row.value);
        self.save_old_row(&key, || (key.clone(), old.clone()));
        old
    }

    /// Changes the value of `key` in place. Returns the result of `change`, or `None` if the key
    /// has no row.
    pub fn change<R>(&mut self, key: &K, change: impl FnOnce(&mut V) -> R) -> Option<R> {
        if self.scan.is_some() {
            let old = self.rows.get(key)?.value.clone();
            self.save_old_row(key, || (key.clone(), Some(old)));
        }
        let row = self.rows.get_mut(key)?;
        subtract_excess(&mut self.excess_bytes, self.id, &mut self.scratch, key, &row.value);
        let result = change(&mut row.value);
        let hash = hash_row(self.id, &mut self.scratch, key, &row.value);
        self.excess_bytes += excess(self.id, &self.scratch);
        self.digest = self.digest.wrapping_sub(row.hash).wrapping_add(hash);
        row.hash = hash;
        Some(result)
    }
}

impl<K: Ord + Clone + Wire, V: Clone + Wire, M: SortedMap<K, Row<V, H>>, H: StoredHash> Table<K, V, M, H> {
    #[must_use]
    pub fn new(id: TableId) -> Self {
        Self {
            id,
            rows: M::default(),
            digest: 0,
            excess_bytes: 0,
            scan: None,
            dropped: Vec::new(),
            scratch: Vec::new(),
            stored_hash: PhantomData,
        }
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn map(&self) -> &M {
        &self.rows
    }

    /// Like `insert`, for keys that contain more than is compared: replaces the key too. `bare`
    /// returns an equal key without this content, which a snapshot scan keeps for a new row.
    pub fn replace(&mut self, key: K, value: V, bare: impl FnOnce(&K) -> K) -> Option<(K, V)> {
        let row = self.count_row(&key, value);
        let scanned = self.scan.is_some().then(|| key.clone());
        if let Some((old_key, old)) = self.rows.replace(key, row) {
            return Some(self.uncount_row(old_key, old));
        }
        if let Some(key) = scanned {
            self.save_old_row(&key, || (bare(&key), None));
        }
        None
    }

    /// Adds a new row to the digest and to `excess_bytes`.
    fn count_row(&mut self, key: &K, value: V) -> Row<V, H> {
        let hash = hash_row(self.id, &mut self.scratch, key, &value);
        self.digest = self.digest.wrapping_add(hash);
        self.excess_bytes += excess(self.id, &self.scratch);
        Row { hash: H::new(hash), value }
    }

    /// Removes a row. Returns its value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        self.remove_entry(key).map(|(_, value)| value)
    }

    /// Removes a row. Returns it with the stored key, which may contain more than `key` does.
    pub fn remove_entry(&mut self, key: &K) -> Option<(K, V)> {
        let (key, row) = self.rows.remove_entry(key)?;
        Some(self.uncount_row(key, row))
    }

    /// Called for a row that has left the table.
    fn uncount_row(&mut self, key: K, row: Row<V, H>) -> (K, V) {
        let hash = row.hash.get().unwrap_or_else(|| hash_row(self.id, &mut self.scratch, &key, &row.value));
        self.digest = self.digest.wrapping_sub(hash);
        subtract_excess(&mut self.excess_bytes, self.id, &mut self.scratch, &key, &row.value);
        self.save_old_row(&key, || (key.clone(), Some(row.value.clone())));
        (key, row.value)
    }

    /// Saves the old value of a changed row for the snapshot scan. Does nothing if the scan has
    /// already passed the key, or if an older value was saved.
    fn save_old_row(&mut self, key: &K, old: impl FnOnce() -> (K, Option<V>)) {
        let Some(scan) = self.scan.as_mut().filter(|scan| scan.frozen.is_none()) else { return };
        let ahead = scan.cursor.as_ref().is_none_or(|cursor| key > cursor);
        if ahead && !scan.saved.contains_key(key) {
            let (key, value) = old();
            scan.saved.insert(key, value);
        }
    }

    fn cancel_scan(&mut self) {
        self.dropped.extend(self.scan.take().and_then(|scan| scan.frozen));
    }

    /// Removes all rows at once. To free their memory would take long; `take_deferred_drops` does
    /// it later.
    pub fn remove_all(&mut self) {
        let rows = core::mem::take(&mut self.rows);
        self.digest = 0;
        self.excess_bytes = 0;
        match &mut self.scan {
            Some(scan) if scan.frozen.is_none() => scan.frozen = Some(rows),
            _ => self.dropped.push(rows),
        }
    }

    /// Moves the rows that `remove_all` has removed to `deferred`, which frees their memory in
    /// slices. `weight` returns the number of bytes that a row frees.
    pub fn take_deferred_drops(
        &mut self,
        deferred: &mut DeferredDrop,
        weight: impl Fn(&K, &V) -> usize + Copy + Send + 'static,
    ) where
        K: Send + 'static,
        V: Send + 'static,
        M::IntoIter: Send + 'static,
    {
        for rows in self.dropped.drain(..) {
            deferred.push(rows.into_iter().map(move |(key, row)| weight(&key, &row.value)));
        }
    }

    /// Passes the next rows of the snapshot scan to `visit`, until it returns false. Returns true
    /// if rows remain for another call.
    fn continue_scan(&mut self, mut visit: impl FnMut(&K, &V) -> bool) -> bool {
        let Some(mut scan) = self.scan.take() else { return false };
        let SnapshotScan { cursor, saved, frozen } = &mut scan;
        let rows = frozen.as_ref().unwrap_or(&self.rows);
        let mut live = rows.iter_after(cursor.as_ref()).peekable();
        let mut skipped = 0;
        let last = loop {
            let is_saved = match (live.peek(), saved.first_key_value()) {
                (None, None) => break None,
                (Some((key, _)), Some((saved, _))) => saved <= Borrow::<K>::borrow(key),
                (live, _) => live.is_none(),
            };
            if is_saved {
                let (key, old) = saved.pop_first().expect("the row was just seen");
                live.next_if(|(live, _)| *Borrow::<K>::borrow(live) == key);
                skipped += usize::from(old.is_none());
                let wants_more = old.map_or(skipped < SKIPPED_ROWS_MAX, |old| visit(&key, &old));
                if !wants_more {
                    break Some(key);
                }
            } else {
                let (key, row) = live.next().expect("the row was just seen");
                let (key, row): (&K, &Row<V, H>) = (key.borrow(), row.borrow());
                if !visit(key, &row.value) {
                    break Some(key.clone());
                }
            }
        };
        drop(live);
        let has_more = last.is_some();
        scan.cursor = last;
        self.scan = Some(scan);
        if !has_more {
            self.cancel_scan();
        }
        has_more
    }

    /// Moves all rows to `deferred`, which frees their memory in slices. Freeing a large table
    /// at once would block the engine. `weight` returns the number of bytes that a row frees.
    pub fn discard(
        &mut self,
        deferred: &mut DeferredDrop,
        weight: impl Fn(&K, &V) -> usize + Copy + Send + 'static,
    ) where
        K: Send + 'static,
        V: Send + 'static,
        M::IntoIter: Send + 'static,
    {
        self.remove_all();
        if let Some(SnapshotScan { saved, frozen, .. }) = self.scan.take() {
            self.dropped.extend(frozen);
            discard(saved, deferred);
        }
        self.take_deferred_drops(deferred, weight);
    }
}

/// A table, whatever the types of its keys and values.
pub trait Rows {
    fn id(&self) -> TableId;

    /// The sum of the hashes of all rows.
    fn digest(&self) -> u64;

    /// The number of rows, for estimates of size. 0 if the table counts its size itself.
    fn count(&self) -> usize {
        0
    }

    /// The bytes by which rows are longer than `ORDINARY_ROW_BYTES`, for example for long names. 0
    /// if the table counts its size itself.
    fn excess_bytes(&self) -> u64 {
        0
    }

    fn clear(&mut self);

    /// Moves all rows to `deferred`, which frees their memory in slices.
    fn discard_rows(&mut self, deferred: &mut DeferredDrop);

    /// From now on, `write_rows` returns the present rows, even if the table changes. Cancels an
    /// unfinished earlier scan.
    fn begin_snapshot_scan(&mut self);

    fn cancel_snapshot_scan(&mut self);

    /// Appends the next rows of the snapshot scan to `out` in key order, until `out` holds `target`
    /// bytes. Returns the number of appended rows, and whether more rows follow.
    fn write_rows(&mut self, target: usize, out: &mut Vec<u8>) -> (u64, bool);

    /// Inserts a row that `write_rows` has written.
    ///
    /// # Errors
    /// If the bytes are malformed.
    fn load_row(&mut self, input: &mut Bytes) -> Result<(), Malformed>;

    /// Decodes a row as `load_row` does, but only returns its part of the digest.
    ///
    /// # Errors
    /// If the bytes are malformed.
    fn check_row(&mut self, input: &mut Bytes) -> Result<u64, Malformed>;
}

impl<K, V, M, H: StoredHash> Rows for Table<K, V, M, H>
where
    K: Ord + Clone + Wire + Send + 'static,
    V: Clone + Wire + Send + 'static,
    M: SortedMap<K, Row<V, H>, IntoIter: Send + 'static>,
{
    fn id(&self) -> TableId {
        self.id
    }

    fn digest(&self) -> u64 {
        self.digest
    }

    fn count(&self) -> usize {
        self.len()
    }

    fn excess_bytes(&self) -> u64 {
        self.excess_bytes
    }

    fn clear(&mut self) {
        *self = Self::new(self.id);
    }

    fn discard_rows(&mut self, deferred: &mut DeferredDrop) {
        self.discard(deferred, |_, _| 0);
    }

    fn begin_snapshot_scan(&mut self) {
        self.cancel_scan();
        self.scan = Some(SnapshotScan { cursor: None, saved: BTreeMap::new(), frozen: None });
    }

    fn cancel_snapshot_scan(&mut self) {
        self.cancel_scan();
    }

    fn write_rows(&mut self, target: usize, out: &mut Vec<u8>) -> (u64, bool) {
        let mut rows = 0;
        let has_more = self.continue_scan(|key, value| {
            key.put(out);
            value.put(out);
            rows += 1;
            out.len() < target
        });
        (rows, has_more)
    }

    fn load_row(&mut self, input: &mut Bytes) -> Result<(), Malformed> {
        // Only a type with a destructor can refer to the input. Steps are many, and copy their
        // texts.
        let may_share = core::mem::needs_drop::<(K, V)>() && self.id != TableId::StepEntries;
        let (key, value) = if may_share { take_copied_row(input)? } else { take_row(input)? };
        self.replace(key, value, K::clone);
        Ok(())
    }

    fn check_row(&mut self, input: &mut Bytes) -> Result<u64, Malformed> {
        take_row::<K, V>(input).map(|(key, value)| hash_row(self.id, &mut self.scratch, &key, &value))
    }
}

/// Moves small items, such as the entries of an index, to `deferred`, which frees them in slices.
pub(crate) fn discard(items: impl IntoIterator<IntoIter: Send + 'static>, deferred: &mut DeferredDrop) {
    deferred.push(items.into_iter().map(|_| 0));
}

/// Reads one row that `Rows::write_rows` has written.
///
/// # Errors
/// If the bytes are malformed.
pub fn take_row<K: Wire, V: Wire>(input: &mut Bytes) -> Result<(K, V), Malformed> {
    Ok((K::take(input)?, V::take(input)?))
}

/// Like `take_row`, but the row shares no memory with other rows. Otherwise one short text would
/// keep a whole piece of the snapshot in memory.
pub(crate) fn take_copied_row<K: Wire, V: Wire>(input: &mut Bytes) -> Result<(K, V), Malformed> {
    let rows = input.clone();
    take_row::<K, V>(input)?;
    take_row(&mut Bytes::copy_from_slice(&rows[..rows.len() - input.len()]))
}

pub(super) fn excess(table: TableId, row: &[u8]) -> u64 {
    if table.database().is_some() { 0 } else { (row.len() as u64).saturating_sub(ORDINARY_ROW_BYTES) }
}

/// To store the length of each row would cost memory. So a row that goes is encoded again, but only
/// if the table has a long row.
fn subtract_excess<K: Wire, V: Wire>(
    sum: &mut u64,
    table: TableId,
    scratch: &mut Vec<u8>,
    key: &K,
    value: &V,
) {
    if *sum > 0 {
        scratch.clear();
        key.put(scratch);
        value.put(scratch);
        *sum = sum.saturating_sub(excess(table, scratch));
    }
}

/// Leaves the encoded row in `scratch`.
pub(super) fn hash_row<K: Wire, V: Wire>(table: TableId, scratch: &mut Vec<u8>, key: &K, value: &V) -> u64 {
    scratch.clear();
    key.put_for_digest(scratch);
    value.put(scratch);
    let hash = xxh3_64_with_seed(scratch, table.number());
    // The buffer is reused for the next row. If it has grown for a large value, most of its memory
    // is freed with the next small one. (A client may change a large value often.)
    scratch.shrink_to(scratch.len().max(64 << 10));
    hash
}

#[cfg(test)]
impl<K, V, M, H> PartialEq for Table<K, V, M, H> {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest_from_rows(table: &Table<u64, u64>) -> u64 {
        table.iter().fold(0, |sum, (k, v)| sum.wrapping_add(hash_row(table.id, &mut Vec::new(), k, v)))
    }

    #[test]
    fn the_digest_depends_on_contents_and_not_on_history() {
        let (mut a, mut b) = (Table::new(TableId::Keys), Table::new(TableId::Keys));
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
    fn a_snapshot_scan_returns_the_rows_as_they_were_when_it_began() {
        for removes_all in [false, true] {
            scan_over_changes(removes_all);
        }
    }

    #[test]
    fn a_snapshot_scan_skips_new_rows_in_several_slices() {
        let mut table = Table::with_rows(TableId::Keys, [(0, 0u64), (u64::MAX, 0)]);
        table.begin_snapshot_scan();
        for key in 1..=2 * SKIPPED_ROWS_MAX as u64 {
            table.insert(key, 0);
        }
        let slices = [(); 3].map(|()| table.write_rows(usize::MAX, &mut Vec::new()));
        assert_eq!(slices, [(1, true), (0, true), (1, false)]);
    }

    fn scan_over_changes(removes_all: bool) {
        let mut table = Table::new(TableId::Keys);
        for n in (0..100u64).step_by(2) {
            table.insert(n, n);
        }
        let before: Vec<_> = table.iter().map(|(k, v)| (*k, *v)).collect();
        let mut seen = Vec::new();
        table.begin_snapshot_scan();
        let mut slice = 0;
        let mut visited = 0;
        while table.continue_scan(|k, v| {
            seen.push((*k, *v));
            visited += 1;
            visited % 3 > 0
        }) {
            slice += 1;
            if removes_all && slice == 5 {
                table.remove_all();
                assert_eq!((table.len(), table.digest()), (0, 0));
            }
            // These changes affect rows before and after the position that the scan has reached.
            // The scan must still return the old rows.
            table.insert(slice, 1000);
            table.remove(&(100 - slice));
            table.change(&50, |v| *v += 1);
        }
        assert_eq!(seen, before);
        assert_eq!(table.digest(), digest_from_rows(&table));
        let mut deferred = DeferredDrop::default();
        table.take_deferred_drops(&mut deferred, |_, _| 0);
        assert_eq!(!deferred.is_empty(), removes_all, "removed rows are dropped later");
    }

    #[test]
    fn the_bytes_of_long_rows_are_counted() {
        // A row has 12 bytes beside its text.
        let text = |excess: usize| Bytes::from(alloc::vec![0; 116 + excess]);
        let mut table = Table::with_rows(TableId::Scripts, [(1u64, text(0)), (2, text(1000)), (3, text(50))]);
        assert_eq!(table.excess_bytes(), 1050);
        table.insert(2, text(7));
        table.change(&1, |value| *value = text(200));
        table.change(&3, |value| *value = Bytes::new());
        assert_eq!(table.excess_bytes(), 207);
        table.remove(&1);
        assert_eq!(table.excess_bytes(), 7);
        table.remove_all();
        assert_eq!(table.excess_bytes(), 0);
    }
}
