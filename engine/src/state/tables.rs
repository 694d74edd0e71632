//! Declares the tables of a part of the state once. Digests, snapshots and the freeing of memory
//! loop over them.
//!
//! A new table needs an entry in `table_id.rs` and a field in `tables!`. If an index refers to its
//! rows, it also needs an arm in `Part::load_row`.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::wire::Malformed;

use crate::collections::deferred_drop::DeferredDrop;
use crate::state::inventory::Listed;
use crate::state::ordered_table::Rows;
use crate::state::table_id::TableId;

pub(crate) const UNKNOWN_TABLE: Malformed = Malformed("unknown table");

/// A table, or a struct with tables.
pub(crate) trait Tables {
    /// The sum of the hashes of all rows.
    fn digest(&self) -> u64;

    fn for_each_table<'a>(&'a mut self, visit: &mut dyn FnMut(&'a mut dyn Rows));

    fn table(&mut self, id: TableId) -> Option<&mut dyn Rows> {
        let mut found = None;
        self.for_each_table(&mut |table| {
            if table.id() == id {
                found = Some(table);
            }
        });
        found
    }

    /// Loads a row to which no index refers.
    fn load_unindexed(&mut self, id: TableId, input: &mut Bytes) -> Result<(), Malformed> {
        self.table(id).ok_or(UNKNOWN_TABLE)?.load_row(input)
    }

    /// Moves all rows to `deferred`. The indexes still refer to them.
    fn discard_tables(&mut self, deferred: &mut DeferredDrop) {
        self.for_each_table(&mut |table| table.discard_rows(deferred));
    }
}

impl<T: Rows> Tables for T {
    fn digest(&self) -> u64 {
        Rows::digest(self)
    }

    fn for_each_table<'a>(&'a mut self, visit: &mut dyn FnMut(&'a mut dyn Rows)) {
        visit(self);
    }
}

/// A part of the state, such as the locks. Its rows refer to no other part.
pub(crate) trait Part: Tables {
    /// Loads a row from a snapshot, and adds it to the indexes.
    ///
    /// # Errors
    /// If the row is malformed, or refers to a missing row.
    fn load_row(&mut self, table: TableId, input: &mut Bytes) -> Result<(), Malformed>;

    /// Adds what clients have stored in this part, for an `Inventory`.
    fn list_items(&self, _: &mut Vec<Listed>) {}

    /// Returns true if the rows exist that the part has from its beginning.
    fn has_counters(&self) -> bool {
        true
    }
}

/// Declares a struct, and implements `Tables` and `Default` for it.
///
/// The `replicated` fields are tables, or structs with tables. The `local` fields are not part of
/// digests and snapshots; most of them are indexes. A field without `= value` starts with its
/// default value.
macro_rules! tables {
    (
        $(#[$meta:meta])*
        $vis:vis struct $name:ident {
            replicated {
                $($(#[$table_meta:meta])* $table_vis:vis $table:ident: $table_type:ty $(= $table_value:expr)?,)*
            }
            $(local {
                $($(#[$local_meta:meta])* $local_vis:vis $local:ident: $local_type:ty $(= $local_value:expr)?,)*
            })?
        }
    ) => {
        $(#[$meta])*
        $vis struct $name {
            $($(#[$table_meta])* $table_vis $table: $table_type,)*
            $($($(#[$local_meta])* $local_vis $local: $local_type,)*)?
        }

        impl Default for $name {
            fn default() -> Self {
                Self {
                    $($table: tables!(@value $($table_value)?),)*
                    $($($local: tables!(@value $($local_value)?),)*)?
                }
            }
        }

        impl $crate::state::tables::Tables for $name {
            fn digest(&self) -> u64 {
                0u64$(.wrapping_add($crate::state::tables::Tables::digest(&self.$table)))*
            }

            fn for_each_table<'a>(
                &'a mut self,
                visit: &mut dyn FnMut(&'a mut dyn $crate::state::ordered_table::Rows),
            ) {
                $($crate::state::tables::Tables::for_each_table(&mut self.$table, visit);)*
            }
        }
    };
    (@value) => { Default::default() };
    (@value $value:expr) => { $value };
}

pub(crate) use tables;
