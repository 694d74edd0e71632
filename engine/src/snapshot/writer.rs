//! Encodes a snapshot in slices, between which the state may change.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::limits::SNAPSHOT_SLICE;
use quorate_protocol::snapshot_chunks::{self, FOOTER, FRAME, HEADER, Place, ROWS};
use quorate_protocol::wire::{Malformed, Wire};

use super::header::Header;
use super::read_back::ReadBack;
use crate::state::State;

/// Encodes a snapshot chunk by chunk.
pub struct Writer {
    header: Header,
    offset: u64,
    /// The position of the current table in `State::tables`.
    table: usize,
    rows: u64,
    digest: u64,
    is_complete: bool,
    read_back: Result<ReadBack, Malformed>,
}

impl Writer {
    /// Starts a snapshot of the state as it is now.
    pub fn new(header: Header, state: &mut State) -> Self {
        let header = header.with_level(state.level());
        for table in state.tables(header.level()) {
            table.begin_snapshot_scan();
        }
        let read_back = Ok(ReadBack::new(&header));
        Self { header, offset: 0, table: 0, rows: 0, digest: state.digest(), is_complete: false, read_back }
    }

    #[must_use]
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Returns the number of bytes that were encoded so far.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.offset
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.offset == 0
    }

    /// Returns the next bytes of the snapshot file and their offset in it. `None` when the file is
    /// complete.
    pub fn slice(&mut self, state: &mut State) -> Option<(u64, Bytes)> {
        self.slice_of(SNAPSHOT_SLICE, state)
    }

    /// Like `slice`, for about `bytes`, which must not exceed `SNAPSHOT_SLICE`.
    pub(crate) fn slice_of(&mut self, bytes: usize, state: &mut State) -> Option<(u64, Bytes)> {
        if self.is_complete {
            return None;
        }
        let start = self.offset;
        let mut out = Vec::with_capacity(bytes + bytes / 8);
        if start == 0 {
            let header = self.header.to_wire();
            self.chunk(HEADER, &header, &mut out);
        }
        let rows = out.len();
        out.extend_from_slice(&[0; FRAME]);
        let has_more = self.write_sections(state, rows + bytes, &mut out);
        self.offset += snapshot_chunks::complete(ROWS, self.place(), &mut out[rows..]);
        if !has_more {
            let mut footer = Vec::new();
            self.rows.put(&mut footer);
            self.digest.put(&mut footer);
            self.chunk(FOOTER, &footer, &mut out);
            self.is_complete = true;
        }
        let slice = Bytes::from(out);
        if let Ok(read_back) = &mut self.read_back
            && let Err(why) = read_back.feed(slice.clone(), state)
        {
            self.read_back = Err(why);
        }
        Some((start, slice))
    }

    /// Says why the slices so far would not load. Such a file must replace nothing.
    #[must_use]
    pub fn defect(&self) -> Option<&'static str> {
        self.read_back.as_ref().err().map(|why| why.0)
    }

    /// Appends the next rows to `out`, until it holds `target` bytes. Returns true if more rows
    /// follow.
    fn write_sections(&mut self, state: &mut State, target: usize, out: &mut Vec<u8>) -> bool {
        for table in state.tables(self.header.level()).into_iter().skip(self.table) {
            if out.len() >= target {
                return true;
            }
            table.id().number().put(out);
            let count_at = out.len();
            0u64.put(out);
            let (rows, has_more) = table.write_rows(target, out);
            out[count_at..count_at + 8].copy_from_slice(&rows.to_le_bytes());
            self.rows += rows;
            if has_more {
                return true;
            }
            self.table += 1;
        }
        false
    }

    fn chunk(&mut self, kind: u8, payload: &[u8], out: &mut Vec<u8>) {
        self.offset += snapshot_chunks::put(kind, payload, self.place(), out);
    }

    /// The numbers that the checksum of the next chunk covers.
    fn place(&self) -> Place {
        (self.header.shard, self.header.index, self.offset)
    }
}
