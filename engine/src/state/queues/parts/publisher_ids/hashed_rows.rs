//! The form in which the rows of hashed IDs lie in memory. It is part of no format.

use alloc::boxed::Box;

use crate::collections::packed_rows::PackedRows;
use crate::state::id_hash::IdHash;
use crate::state::ordered_table::Row;
use crate::state::queues::types::{HashedId, HashedKey, IdHolder, TenantHash};
use crate::state::sorted_map::SortedMap;

/// Each row has the topic, the deadline, the two halves of the hash, the message, the window and
/// the tenant.
#[derive(Default)]
pub(super) struct HashedRows(PackedRows<7>);

fn columns_of(key: &HashedKey) -> [u64; 4] {
    let [high, low] = key.hash.halves();
    [key.topic(), key.until.get(), high, low]
}

fn unpack([topic, until, high, low, message, window_s, tenant]: [u64; 7]) -> (HashedKey, HashedId) {
    let window_s = u32::try_from(window_s).unwrap_or(u32::MAX);
    let holder = IdHolder { message, tenant: TenantHash(tenant) };
    (HashedKey::new(topic, until, IdHash::from_halves([high, low])), HashedId { holder, window_s })
}

fn for_table((key, value): (HashedKey, HashedId)) -> (HashedKey, Row<HashedId, ()>) {
    (key, Row::without_hash(value))
}

impl HashedRows {
    pub(super) fn get(&self, key: &HashedKey) -> Option<HashedId> {
        self.0.rows_with(columns_of(key)).next().map(|row| unpack(row).1)
    }

    pub(super) fn rows_from(&self, first: HashedKey) -> impl Iterator<Item = (HashedKey, HashedId)> {
        self.0.rows_from(columns_of(&first)).map(unpack)
    }
}

impl SortedMap<HashedKey, Row<HashedId, ()>> for HashedRows {
    type Read<'a, T: 'a> = T;

    fn len(&self) -> usize {
        self.0.len()
    }

    fn replace(&mut self, key: HashedKey, row: Row<HashedId, ()>) -> Option<(HashedKey, Row<HashedId, ()>)> {
        let old = self.remove_entry(&key);
        let [topic, until, high, low] = columns_of(&key);
        let HashedId { holder, window_s } = row.value;
        self.0.insert([topic, until, high, low, holder.message, window_s.into(), holder.tenant.0]);
        old
    }

    fn remove_entry(&mut self, key: &HashedKey) -> Option<(HashedKey, Row<HashedId, ()>)> {
        self.0.remove(columns_of(key)).map(unpack).map(for_table)
    }

    fn iter_after<'a>(
        &'a self,
        cursor: Option<&'a HashedKey>,
    ) -> impl Iterator<Item = (HashedKey, Row<HashedId, ()>)>
    where
        Row<HashedId, ()>: 'a,
    {
        let rows = self.rows_from(cursor.copied().unwrap_or(HashedKey::first_of(0)));
        rows.skip_while(move |(key, _)| Some(key) == cursor).map(for_table)
    }
}

impl IntoIterator for HashedRows {
    type Item = (HashedKey, Row<HashedId, ()>);
    type IntoIter = Box<dyn Iterator<Item = Self::Item> + Send>;

    fn into_iter(self) -> Self::IntoIter {
        Box::new(self.0.into_rows().map(unpack).map(for_table))
    }
}
