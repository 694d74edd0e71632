//! The keys that one database has in a shard, by their plain names, with the index of deadlines.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::Bytes;
use core::cell::Cell;
use core::ops::Index;
use quorate_protocol::database::{Database, DatabaseSet};
use quorate_protocol::op::Moment;
use quorate_protocol::wire::{Malformed, Wire};

use super::expired_count::ExpiredCount;
use super::job_index::JobIndex;
use super::library_index::LibraryIndex;
use super::row::{ByDeadline, Row};
use super::row_map::RowMap;
use crate::collections::deferred_drop::DeferredDrop;
use crate::state::ordered_table::{self, Rows, Table};
use crate::state::table_id::TableId;
use crate::state::tables::Tables;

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

/// Keys in the order of their deadlines, and the function that makes a `Moment` of each.
pub(super) type Deadlines<'a> = (&'a BTreeSet<ByDeadline>, fn(u64) -> Moment);

pub(super) struct Keyspace {
    pub rows: Table<Row, Touched, RowMap<ordered_table::Row<Touched>>>,
    /// The keys with a deadline in wall-clock time (EXPIREAT).
    pub absolute: BTreeSet<ByDeadline>,
    /// The keys with a deadline in shard time (EXPIRE).
    pub relative: BTreeSet<ByDeadline>,
    /// For `absolute` and for `relative`.
    pub expired: [ExpiredCount; 2],
    pub of_jobs: JobIndex,
    pub of_libraries: LibraryIndex,
    /// The indexes from before a flush, whose memory is not freed yet.
    dropped: DeferredDrop,
    /// The memory that the keys use.
    pub bytes: u64,
    /// The sum of `Row::extra_bytes`.
    pub extra_bytes: u64,
    /// The number of keys whose values are hashes.
    pub hashes: usize,
}

impl Keyspace {
    fn new(database: Database) -> Self {
        let (absolute, relative, expired, dropped) = Default::default();
        Self {
            rows: Table::new(TableId::of_keys(database)),
            absolute,
            relative,
            expired,
            of_jobs: JobIndex::default(),
            of_libraries: LibraryIndex::default(),
            dropped,
            bytes: 0,
            extra_bytes: 0,
            hashes: 0,
        }
    }

    #[inline]
    pub(super) fn find(&self, name: &[u8]) -> Option<(&Row, &Touched)> {
        self.rows.map().find(name).map(|(row, stored)| (row, &stored.value))
    }

    /// The rows whose hash is at least `hash`, in order.
    pub(super) fn rows_from(&self, hash: u64) -> impl Iterator<Item = (&Row, &Touched)> {
        self.rows.map().iter_from(hash).map(|(row, stored)| (row, &stored.value))
    }

    pub(super) fn deadlines(&self) -> [Deadlines<'_>; 2] {
        [(&self.absolute, Moment::Unix), (&self.relative, Moment::Shard)]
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
        let of_library = LibraryIndex::entry(&row);
        let old = self.rows.replace(row, Touched(Cell::new(touched)), |row| Row::named(row.name()));
        // The old row leaves the index first, because it may have the same place there.
        if let Some((old, _)) = &old {
            self.unindex(old);
        }
        self.of_libraries.add(of_library);
        if let Some((deadline, row)) = indexed {
            let (rows, expired) = self.deadlines_like(deadline);
            expired.note_added(&row);
            rows.insert(row);
        }
        old.map(|(old, _)| old)
    }

    /// Removes and returns the row of a key.
    pub(super) fn take(&mut self, name: &[u8]) -> Option<Row> {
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
        self.of_libraries.remove(row);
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
        self.dropped.push(core::mem::take(&mut self.of_jobs).into_rows().map(|row| row.value_len()));
        self.dropped.push(core::mem::take(&mut self.of_libraries).into_rows().map(|row| row.value_len()));
        self.expired = Default::default();
        self.bytes = 0;
        self.extra_bytes = 0;
        self.hashes = 0;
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

/// The keyspaces of all databases. Few are in use, and loops skip the others.
pub(super) struct Keyspaces {
    all: Box<[Keyspace]>,
    used: DatabaseSet,
    /// The sum over all.
    bytes: u64,
}

impl Default for Keyspaces {
    fn default() -> Self {
        Self {
            all: DatabaseSet::ALL.iter().map(Keyspace::new).collect(),
            used: DatabaseSet::default(),
            bytes: 0,
        }
    }
}

impl Keyspaces {
    #[inline]
    pub(super) fn change<R>(&mut self, database: Database, change: impl FnOnce(&mut Keyspace) -> R) -> R {
        self.used.insert(database);
        let space = &mut self.all[database.slot()];
        let other_bytes = self.bytes - space.bytes;
        let result = change(space);
        self.bytes = other_bytes + space.bytes;
        result
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn clear(&mut self) {
        for database in core::mem::take(&mut self.used).iter() {
            self.all[database.slot()] = Keyspace::new(database);
        }
        self.bytes = 0;
    }

    /// Returns every database that has keys, and perhaps some empty ones.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Database, &Keyspace)> {
        self.used.iter().map(|database| (database, &self[database]))
    }

    pub(super) fn for_each_mut(&mut self, mut visit: impl FnMut(&mut Keyspace)) {
        for database in self.used.iter() {
            self.change(database, &mut visit);
        }
    }
}

impl Index<Database> for Keyspaces {
    type Output = Keyspace;

    fn index(&self, database: Database) -> &Keyspace {
        &self.all[database.slot()]
    }
}

impl Tables for Keyspaces {
    fn digest(&self) -> u64 {
        self.iter().map(|(_, space)| Rows::digest(&space.rows)).fold(0, u64::wrapping_add)
    }

    fn for_each_table<'a>(&'a mut self, visit: &mut dyn FnMut(&'a mut dyn Rows)) {
        for space in &mut self.all {
            visit(&mut space.rows);
        }
    }
}
