//! Keys that a flush removes together, by their plain names, with their indexes.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::Bytes;
use core::cell::Cell;
use quorate_protocol::database::Database;
use quorate_protocol::op::Moment;
use quorate_protocol::wire::{Malformed, Wire};

use super::expired_count::ExpiredCount;
use super::job_index::JobIndex;
use super::row::{ByDeadline, Row};
use super::row_map::RowMap;
use crate::collections::deferred_drop::DeferredDrop;
use crate::state::ordered_table::{self, Table};
use crate::state::table_id::TableId;

/// The shard time at which a command last used a key on this replica. Replicas may differ in this
/// time, so it is not part of the replicated state: snapshots and digests do not contain it.
#[derive(Debug, Clone, Default)]
pub(super) struct Touched(pub Cell<u64>);

impl Wire for Touched {
    fn put(&self, _: &mut Vec<u8>) {}

    fn take(_: &mut Bytes) -> Result<Self, Malformed> {
        Ok(Self::default())
    }
}

pub(super) struct Section {
    pub rows: Table<Row, Touched, RowMap<ordered_table::Row<Touched>>>,
    /// The keys with a deadline in wall-clock time (EXPIREAT).
    pub absolute: BTreeSet<ByDeadline>,
    /// The keys with a deadline in shard time (EXPIRE).
    pub relative: BTreeSet<ByDeadline>,
    /// For `absolute` and for `relative`.
    pub expired: [ExpiredCount; 2],
    pub of_jobs: JobIndex,
    /// The indexes from before a flush, whose memory is not freed yet.
    dropped: DeferredDrop,
    /// The memory that the keys use.
    pub bytes: u64,
    /// The sum of `Row::extra_bytes`.
    pub extra_bytes: u64,
    /// The number of keys whose values are hashes.
    pub hashes: usize,
}

impl Section {
    pub(super) fn new(database: Database) -> Self {
        let (absolute, relative, expired, dropped) = Default::default();
        Self {
            rows: Table::new(TableId::of_keys(database)),
            absolute,
            relative,
            expired,
            of_jobs: JobIndex::default(),
            dropped,
            bytes: 0,
            extra_bytes: 0,
            hashes: 0,
        }
    }

    #[inline]
    pub(super) fn find(&self, name: &[u8]) -> Option<(&Row, &Touched)> {
        // An empty section costs no hashing.
        if self.rows.is_empty() {
            return None;
        }
        self.rows.map().find(name).map(|(row, stored)| (row, &stored.value))
    }

    /// The rows whose hash is at least `hash`, in order.
    pub(super) fn rows_from(&self, hash: u64) -> impl Iterator<Item = (&Row, &Touched)> {
        self.rows.map().iter_from(hash).map(|(row, stored)| (row, &stored.value))
    }

    pub(super) fn len_with_deadline(&self) -> usize {
        self.absolute.len() + self.relative.len()
    }

    /// Adds a row, in place of the one with the same name. Returns that one.
    pub(super) fn store(&mut self, row: Row, touched: u64) -> Option<Row> {
        self.bytes += row.cost();
        self.extra_bytes += row.extra_bytes();
        self.hashes += usize::from(row.is_hash());
        self.of_jobs.add(&row);
        let indexed = row.deadline().map(|deadline| (deadline, row.by_deadline()));
        let old = self.rows.replace(row, Touched(Cell::new(touched)), |row| Row::named(row.name()));
        // The old row leaves the index first, because it may have the same place there.
        if let Some((old, _)) = &old {
            self.unindex(old);
        }
        if let Some((deadline, row)) = indexed {
            let (rows, expired) = self.deadlines_like(deadline);
            expired.note_added(&row);
            rows.insert(row);
        }
        old.map(|(old, _)| old)
    }

    /// Removes and returns the row of a key.
    pub(super) fn take(&mut self, name: &[u8]) -> Option<Row> {
        if self.rows.is_empty() {
            return None;
        }
        let (row, _) = self.rows.remove_entry(&Row::named(name))?;
        self.unindex(&row);
        Some(row)
    }

    /// Removes a row that has left the table from the sums and the indexes.
    fn unindex(&mut self, row: &Row) {
        self.bytes -= row.cost();
        self.extra_bytes = self.extra_bytes.saturating_sub(row.extra_bytes());
        self.hashes -= usize::from(row.is_hash());
        self.of_jobs.remove(row);
        if let Some(deadline) = row.deadline() {
            let (rows, expired) = self.deadlines_like(deadline);
            let row = row.by_deadline();
            expired.note_removed(&row);
            let existed = rows.remove(&row);
            assert!(existed, "every deadline is indexed");
        }
    }

    fn deadlines_like(&mut self, deadline: Moment) -> (&mut BTreeSet<ByDeadline>, &mut ExpiredCount) {
        match deadline {
            Moment::Unix(_) => (&mut self.absolute, &mut self.expired[0]),
            Moment::Shard(_) => (&mut self.relative, &mut self.expired[1]),
        }
    }

    /// Removes all keys. Freeing a million rows takes a large part of a second, so it is done later
    /// in slices.
    pub(super) fn flush(&mut self) {
        self.rows.remove_all();
        for deadlines in [&mut self.absolute, &mut self.relative].map(core::mem::take) {
            self.dropped.push(deadlines.into_iter().map(|row| row.value_len()));
        }
        let of_jobs = core::mem::take(&mut self.of_jobs);
        self.drop_later(of_jobs.into_rows());
        self.expired = Default::default();
        self.bytes = 0;
        self.extra_bytes = 0;
        self.hashes = 0;
    }

    /// Frees the rows of an index in slices.
    pub(super) fn drop_later(&mut self, rows: impl Iterator<Item = Row> + Send + 'static) {
        self.dropped.push(rows.map(|row| row.value_len()));
    }

    pub(super) fn take_deferred_drops(&mut self, deferred: &mut DeferredDrop) {
        self.rows.take_deferred_drops(deferred, |row, _| row.value_len());
        deferred.append(&mut self.dropped);
    }

    pub(super) fn discard(&mut self, deferred: &mut DeferredDrop) {
        self.rows.discard(deferred, |row, _| row.value_len());
        self.flush();
        self.take_deferred_drops(deferred);
    }
}
