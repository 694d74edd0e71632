//! Loads the rows of a snapshot chunk. The chunk consists of sections, each with rows of one table.

use bytes::Bytes;
use quorate_protocol::wire::{Malformed, Wire};

use crate::state::State;

/// The cost of loading a row, in addition to its size in bytes.
const ROW_COST: usize = 512;
/// The cost of the header of a section. Without it, a chunk with very many sections without rows
/// could block the engine.
const HEADER_COST: usize = 16;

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
            while *budget > 0 && self.rows > 0 {
                let before = self.bytes.len();
                part.load_row(table, &mut self.bytes)?;
                *budget = budget.saturating_sub(ROW_COST + before - self.bytes.len());
                self.rows -= 1;
                loaded += 1;
            }
        }
        Ok(loaded)
    }
}
