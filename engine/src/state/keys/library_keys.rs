//! The results, progress and schedules that the libraries store. `state/library_keys.rs` has the
//! rules.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::database::{Database, DatabaseSet};
use quorate_protocol::library_keys::LibraryKey;
use quorate_protocol::op::Op;
use quorate_protocol::reply::Reply;

use super::Keys;
use crate::state::outcome::Ctx;

impl Keys {
    /// Applies FLUSHALL, or FLUSHDB for database 0, to all keys but those that `is_kept` names. It
    /// takes time only for each base, and for the keys of a base without a topic.
    pub(crate) fn flush_except(
        &mut self,
        ctx: &Ctx,
        op: Op,
        is_kept: impl Fn(LibraryKey<'_>) -> bool,
    ) -> Reply {
        let (mut keeps_any, mut others) = (false, Vec::new());
        for rows in self.spaces[Database::FIRST].library_index().by_base() {
            for (row, key) in rows.filter_map(|row| Some((row, LibraryKey::parse(row.name())?))) {
                if is_kept(LibraryKey { schedule: None, ..key }) {
                    keeps_any = true;
                    break;
                }
                if key.schedule.is_some() && is_kept(key) {
                    keeps_any = true;
                } else {
                    others.push(row.clone());
                }
            }
        }
        if !keeps_any {
            return self.apply(ctx, op);
        }
        if matches!(op, Op::FlushAll) {
            DatabaseSet::ALL.iter().skip(1).for_each(|database| _ = self.flush(Some(database)));
        }
        self.spaces.change(Database::FIRST, |space| {
            space.flush_ordinary();
            others.iter().for_each(|row| _ = space.take(row.name()));
        });
        Reply::OK
    }

    /// The memory of the keys that have the name and the database of a library's key.
    pub(crate) fn library_bytes(&self) -> u64 {
        self.spaces[Database::FIRST].library_bytes()
    }

    /// Returns the parts of a qualified key, if it has the name and the database of a library's
    /// key.
    pub(crate) fn as_library_key<'a>(&self, key: &'a [u8]) -> Option<LibraryKey<'a>> {
        let (database, name) = self.split(key);
        LibraryKey::parse(name).filter(|_| database == Database::FIRST)
    }

    /// The keys with this base whose version is at most `version_max`, with their versions.
    pub(crate) fn library_keys<'a>(
        &'a self,
        base: &'a [u8],
        version_max: u64,
    ) -> impl DoubleEndedIterator<Item = (Bytes, u64)> {
        let rows = self.spaces[Database::FIRST].library_index().of_base(base, version_max);
        rows.map(|row| (self.key_of(Database::FIRST, row.name()), row.version()))
    }
}
