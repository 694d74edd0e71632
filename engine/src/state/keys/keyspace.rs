//! The keys that one database has in a shard.
//!
//! In database 0, the keys with the names of results, progress and schedules have a section of
//! their own. So a flush that leaves them takes no time (`library_keys.rs`).
//!
//! Invariant: each order is that of all keys together. Both sections have the same table ID, so
//! replies, digests and old snapshots do not depend on the division.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use core::iter::from_fn;
use core::ops::Index;
use quorate_protocol::database::{Database, DatabaseSet};
use quorate_protocol::op::Moment;

use super::library_index::LibraryIndex;
use super::row::{ByDeadline, Row};
use super::row_map::PREFETCHED_ROWS;
use super::section::{Section, Touched};
use crate::collections::deferred_drop::DeferredDrop;
use crate::state::ordered_table::Rows;
use crate::state::tables::Tables;

/// Joins two sorted sequences.
fn merged<T>(
    [first, second]: [impl Iterator<Item = T>; 2],
    precedes: impl Fn(&T, &T) -> bool,
) -> impl Iterator<Item = T> {
    let (mut first, mut second) = (first.peekable(), second.peekable());
    from_fn(move || {
        second.next_if(|next| first.peek().is_none_or(|other| precedes(next, other))).or_else(|| first.next())
    })
}

/// The keys with one kind of deadline.
pub(super) struct Deadlines<'a> {
    pub of_sections: [&'a BTreeSet<ByDeadline>; 2],
    pub kind: fn(u64) -> Moment,
}

impl<'a> Deadlines<'a> {
    #[inline]
    pub(super) fn first(&self) -> Option<&'a ByDeadline> {
        self.of_sections.into_iter().filter_map(BTreeSet::first).min()
    }

    /// The keys before `bound`, the latest first.
    pub(super) fn before(&self, bound: &ByDeadline) -> impl Iterator<Item = &'a ByDeadline> + use<'a> {
        merged(self.of_sections.map(|rows| rows.range(..bound).rev()), |a, b| a > b)
    }
}

pub(super) struct Keyspace {
    ordinary: Section,
    of_libraries: Section,
    /// Has the keys of `of_libraries`.
    library_index: LibraryIndex,
    is_first: bool,
}

impl Keyspace {
    fn new(database: Database) -> Self {
        Self {
            ordinary: Section::new(database),
            of_libraries: Section::new(database),
            library_index: LibraryIndex::default(),
            is_first: database == Database::FIRST,
        }
    }

    pub(super) fn sections(&self) -> [&Section; 2] {
        [&self.ordinary, &self.of_libraries]
    }

    pub(super) fn len(&self) -> usize {
        self.ordinary.rows.len() + self.of_libraries.rows.len()
    }

    pub(super) fn len_with_deadline(&self) -> usize {
        self.ordinary.len_with_deadline() + self.of_libraries.len_with_deadline()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.ordinary.bytes + self.library_bytes()
    }

    #[cfg(test)]
    pub(super) fn pretend_bytes(&mut self, bytes: u64) {
        self.ordinary.bytes = bytes;
    }

    pub(super) fn library_bytes(&self) -> u64 {
        self.of_libraries.bytes
    }

    pub(super) fn library_index(&self) -> &LibraryIndex {
        &self.library_index
    }

    pub(super) fn has_hashes(&self) -> bool {
        self.ordinary.hashes + self.of_libraries.hashes > 0
    }

    #[inline]
    pub(super) fn find(&self, name: &[u8]) -> Option<(&Row, &Touched)> {
        self.ordinary.find(name).or_else(|| self.of_libraries.find(name))
    }

    /// The rows whose hash is at least `hash`, in order.
    pub(super) fn rows_from(&self, hash: u64) -> impl Iterator<Item = (&Row, &Touched)> {
        merged(self.sections().map(|section| section.rows_from(hash)), |a, b| a.0 < b.0)
    }

    /// Like `rows_from`, for a caller that reads the names of many rows.
    pub(super) fn search_from(&self, hash: u64) -> impl Iterator<Item = &Row> {
        let mut rows = self.rows_from(hash).map(|(row, _)| row);
        let next_run = move || {
            let run: [_; PREFETCHED_ROWS] = core::array::from_fn(|_| rows.next());
            run.iter().flatten().for_each(|row| row.prefetch_name());
            run[0].map(|_| run)
        };
        from_fn(next_run).flatten().flatten()
    }

    /// The absolute deadlines, and then the relative ones.
    #[inline]
    pub(super) fn deadlines(&self) -> [Deadlines<'_>; 2] {
        [
            Deadlines { of_sections: self.sections().map(|section| &section.absolute), kind: Moment::Unix },
            Deadlines { of_sections: self.sections().map(|section| &section.relative), kind: Moment::Shard },
        ]
    }

    pub(super) fn first_bound_to(&self, job: u64) -> Option<&Row> {
        let firsts = self.sections().into_iter().filter_map(|section| section.of_jobs.first_bound_to(job));
        firsts.min_by_key(|row| row.version())
    }

    /// The spare keys, the oldest first.
    pub(super) fn spare(&self) -> impl Iterator<Item = &Row> {
        merged(self.sections().map(|section| section.of_jobs.spare()), |a, b| a.version() < b.version())
    }

    /// Adds a row, in place of the one with the same name. Returns that one.
    #[inline]
    pub(super) fn store(&mut self, row: Row, touched: u64) -> Option<Row> {
        let Some(base) = LibraryIndex::base_of(&row).filter(|_| self.is_first) else {
            return self.ordinary.store(row, touched);
        };
        let old = self.of_libraries.store(row.clone(), touched);
        if let Some(old) = &old {
            self.library_index.remove(base, old);
        }
        self.library_index.add(base, row);
        old
    }

    /// Removes and returns the row of a key.
    pub(super) fn take(&mut self, name: &[u8]) -> Option<Row> {
        self.ordinary.take(name).or_else(|| {
            let row = self.of_libraries.take(name)?;
            self.library_index.remove(LibraryIndex::base_of(&row)?, &row);
            Some(row)
        })
    }

    /// Removes all keys but those with the names of the libraries.
    pub(super) fn flush_ordinary(&mut self) {
        self.ordinary.flush();
    }

    pub(super) fn flush(&mut self) {
        self.ordinary.flush();
        self.of_libraries.flush();
        self.of_libraries.drop_later(core::mem::take(&mut self.library_index).into_rows());
    }

    pub(super) fn take_deferred_drops(&mut self, deferred: &mut DeferredDrop) {
        self.ordinary.take_deferred_drops(deferred);
        self.of_libraries.take_deferred_drops(deferred);
    }

    pub(super) fn discard(&mut self, deferred: &mut DeferredDrop) {
        self.flush();
        self.ordinary.discard(deferred);
        self.of_libraries.discard(deferred);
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
        let other_bytes = self.bytes - space.bytes();
        let result = change(space);
        self.bytes = other_bytes + space.bytes();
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

    pub(super) fn sections(&self) -> impl Iterator<Item = &Section> {
        self.iter().flat_map(|(_, space)| space.sections())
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
        self.sections().map(|section| Rows::digest(&section.rows)).fold(0, u64::wrapping_add)
    }

    fn for_each_table<'a>(&'a mut self, visit: &mut dyn FnMut(&'a mut dyn Rows)) {
        for space in &mut self.all {
            visit(&mut space.ordinary.rows);
            if space.is_first {
                visit(&mut space.of_libraries.rows);
            }
        }
    }
}
