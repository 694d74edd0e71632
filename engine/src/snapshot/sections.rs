//! Loads the rows of a snapshot chunk. The chunk consists of sections, each with rows of one table.
//!
//! Rows in the order of their keys would leave the nodes of a tree half empty. A table that the
//! running node has filled in random order would then need more memory than it had. So each third
//! row of such a table is loaded a little later, into the gaps.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::wire::{Malformed, Wire};

use crate::state::State;
use crate::state::keys::check_key_row;
use crate::state::table_id::TableId;
use crate::state::tables::{Part, UNKNOWN_TABLE};

/// The cost of loading a row, in addition to its size in bytes.
const ROW_COST: usize = 512;
/// The cost of the header of a section. Without it, a chunk with very many sections without rows
/// could block the engine.
const HEADER_COST: usize = 16;
/// This many rows are loaded together, of which one in `LATE_ROW_PERIOD` comes after the others.
const BATCH_ROWS: u64 = 768;
const LATE_ROW_PERIOD: u64 = 3;

/// The part of a snapshot chunk that is not loaded yet.
#[derive(Debug, Default)]
pub(crate) struct Sections {
    bytes: Bytes,
    /// The current section: the number of its table, and how many of its rows are not loaded yet.
    table: u64,
    rows: u64,
}

impl Sections {
    pub(crate) fn new(bytes: Bytes) -> Self {
        Self { bytes, table: 0, rows: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns true if all rows are loaded. If the chunk is too short, then no bytes are left but
    /// rows are missing, and the result is false.
    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.rows == 0
    }

    /// Loads rows into `state` until `budget` is used up, and returns their number. The next call
    /// continues.
    ///
    /// # Errors
    /// If the bytes are malformed.
    pub(crate) fn load(&mut self, state: &mut State, budget: &mut usize) -> Result<u64, Malformed> {
        let mut loaded = 0;
        while *budget > 0 && !self.is_empty() {
            if self.rows == 0 {
                (self.table, self.rows) = Wire::take(&mut self.bytes)?;
                *budget = budget.saturating_sub(HEADER_COST);
                continue;
            }
            let (table, part) = state.find_table(self.table)?;
            loaded += self.load_batch(table, part, budget)?;
        }
        Ok(loaded)
    }

    fn load_batch(
        &mut self,
        table: TableId,
        part: &mut dyn Part,
        budget: &mut usize,
    ) -> Result<u64, Malformed> {
        let fills_gaps = has_random_keys(table);
        let (mut loaded, mut late_rows) = (0, Vec::new());
        while *budget > 0 && self.rows > 0 && loaded < BATCH_ROWS {
            let before = self.bytes.len();
            if fills_gaps && loaded % LATE_ROW_PERIOD == 1 {
                late_rows.push(self.bytes.clone());
                skip_row(table, part, &mut self.bytes)?;
            } else {
                part.load_row(table, &mut self.bytes)?;
            }
            *budget = budget.saturating_sub(ROW_COST + before - self.bytes.len());
            self.rows -= 1;
            loaded += 1;
        }
        late_rows.iter_mut().try_for_each(|row| part.load_row(table, row))?;
        Ok(loaded)
    }
}

/// Returns true if the keys of a table have names that clients choose. Its rows must load in any
/// order.
fn has_random_keys(table: TableId) -> bool {
    use TableId::{
        LastServed, LockHolds, PublisherIds, StepEntries, Tenants, TenantsServed, Topics, Uniques,
    };
    table.database().is_some()
        || [LockHolds, Topics, LastServed, PublisherIds, Uniques, TenantsServed, Tenants, StepEntries]
            .contains(&table)
}

fn skip_row(table: TableId, part: &mut dyn Part, input: &mut Bytes) -> Result<(), Malformed> {
    if table.database().is_some() {
        return check_key_row(table, input).map(drop);
    }
    part.table(table).ok_or(UNKNOWN_TABLE)?.check_row(input).map(drop)
}
