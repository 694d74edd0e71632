//! The results, progress and schedules that the libraries store. `state/library_keys.rs` has the
//! rules.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::database::Database;
use quorate_protocol::library_keys::LibraryKey;
use quorate_protocol::op::Op;
use quorate_protocol::reply::Reply;

use super::Keys;
use super::row::Row;
use crate::state::outcome::Ctx;

impl Keys {
    /// Applies FLUSHALL, or FLUSHDB for database 0, to all keys but those that `is_kept` names.
    pub(crate) fn flush_except(
        &mut self,
        ctx: &Ctx,
        op: Op,
        is_kept: impl Fn(LibraryKey<'_>) -> bool,
    ) -> Reply {
        let mut last = None;
        let rows = self.spaces[Database::FIRST].of_libraries.rows().filter(|row| {
            let key = LibraryKey::parse(row.name());
            last = last.filter(|(last, _)| Some(*last) == key).or_else(|| key.map(|key| (key, is_kept(key))));
            last.is_some_and(|(_, is_kept)| is_kept)
        });
        let kept: Vec<Row> = rows.cloned().collect();
        let reply = self.apply(ctx, op);
        self.spaces.change(Database::FIRST, |space| {
            for row in kept {
                space.store(row, ctx.time);
            }
        });
        reply
    }

    /// The memory of the keys that have the name and the database of a library's key.
    pub(crate) fn library_bytes(&self) -> u64 {
        self.spaces[Database::FIRST].of_libraries.bytes()
    }

    /// Returns the parts of a qualified key, if it has the name and the database of a library's key.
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
        let rows = self.spaces[Database::FIRST].of_libraries.of_base(base, version_max);
        rows.map(|row| (self.key_of(Database::FIRST, row.name()), row.version()))
    }
}
