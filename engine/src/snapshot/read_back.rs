//! Reads a snapshot while it is written, to find out whether it would load.
//!
//! To load it would need the memory of a second state. So this applies the loader's checks and
//! keeps no row: the limits of chunks, the encoding of each row, its references, and the digest.

use bytes::Bytes;
use quorate_protocol::snapshot_chunks::{Chunks, FOOTER, ROWS};
use quorate_protocol::wire::{Malformed, Wire};

use super::header::Header;
use super::loader::check_footer;
use crate::state::State;
use crate::state::keys::check_key_row;
use crate::state::queues::References;
use crate::state::tables::UNKNOWN_TABLE;

pub(super) struct ReadBack {
    chunks: Chunks,
    references: References,
    rows: u64,
    digest: u64,
}

impl ReadBack {
    pub(super) fn new(header: &Header) -> Self {
        Self {
            chunks: Chunks::new(header.shard, header.index),
            references: References::default(),
            rows: 0,
            digest: 0,
        }
    }

    /// Checks the next bytes of the file. The tables of `state` decode the rows.
    pub(super) fn feed(&mut self, bytes: Bytes, state: &mut State) -> Result<(), Malformed> {
        self.chunks.feed(bytes);
        while let Some((kind, mut payload)) = self.chunks.next()? {
            while kind == ROWS && !payload.is_empty() {
                self.check_section(&mut payload, state)?;
            }
            if kind == FOOTER {
                check_footer(payload, (self.rows, self.digest), state)?;
            }
        }
        Ok(())
    }

    fn check_section(&mut self, input: &mut Bytes, state: &mut State) -> Result<(), Malformed> {
        let (number, rows) = <(u64, u64)>::take(input)?;
        let (id, part) = state.find_table(number)?;
        let table = part.table(id).ok_or(UNKNOWN_TABLE)?;
        for _ in 0..rows {
            self.references.check(id, input)?;
            let hash =
                if id.database().is_some() { check_key_row(id, input) } else { table.check_row(input) };
            self.digest = self.digest.wrapping_add(hash?);
        }
        self.rows += rows;
        Ok(())
    }
}
