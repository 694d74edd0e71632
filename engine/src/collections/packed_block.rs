//! A few rows of `N` numbers, each in as few bytes as its column needs.
//!
//! A column stores the differences from its base. So rising IDs and times take two or three bytes,
//! and a column whose numbers are all equal takes none. All rows have the same length, so each can
//! be read without the others.
//!
//! Invariant: `bytes` has `len` rows, and then `PADDING_BYTES`.

use alloc::vec::Vec;
use core::array::from_fn;

/// Each number is read and written as eight bytes, also the last one.
const PADDING_BYTES: usize = 8;

/// The highest difference that fits each number of bytes, up to eight. The rest of the table saves
/// a check of the index.
const MASKS: [u64; 16] = {
    let mut masks = [u64::MAX; 16];
    let mut width = 0;
    while width < 8 {
        masks[width] = (1 << (8 * width)) - 1;
        width += 1;
    }
    masks
};

#[inline(always)]
fn mask_of(width: u8) -> u64 {
    MASKS[usize::from(width) % MASKS.len()]
}

/// Has at most 255 rows of at most 31 numbers.
pub(super) struct PackedBlock<const N: usize> {
    bytes: Vec<u8>,
    bases: [u64; N],
    /// The bytes of each column, and their sum.
    widths: [u8; N],
    row_bytes: u8,
    len: u8,
}

/// Returns the base and the width for a column with numbers from `min` to `max`. There is room on
/// both sides, so that further numbers seldom need another base or width.
fn base_and_width(min: u64, max: u64) -> (u64, u8) {
    let bits = u64::BITS - (max - min).leading_zeros();
    let [width, ..] = bits.div_ceil(8).to_le_bytes();
    let room = mask_of(width) - (max - min);
    (if max <= mask_of(width) { 0 } else { min.saturating_sub(room / 4) }, width)
}

impl<const N: usize> PackedBlock<N> {
    pub(super) fn of(rows: &[[u64; N]]) -> Self {
        let first = rows.first().copied().unwrap_or([0; N]);
        let (mut mins, mut maxs) = (first, first);
        for row in rows {
            for column in 0..N {
                mins[column] = mins[column].min(row[column]);
                maxs[column] = maxs[column].max(row[column]);
            }
        }
        let columns: [(u64, u8); N] = from_fn(|column| base_and_width(mins[column], maxs[column]));
        let widths = columns.map(|(_, width)| width);
        let row_bytes = widths.iter().sum();
        let mut block = Self {
            bytes: alloc::vec![0; rows.len() * usize::from(row_bytes) + PADDING_BYTES],
            bases: columns.map(|(base, _)| base),
            widths,
            row_bytes,
            len: u8::try_from(rows.len()).expect("a block is short"),
        };
        for (at, row) in rows.iter().enumerate() {
            block.write(at, row);
        }
        block
    }

    #[inline(always)]
    pub(super) fn len(&self) -> usize {
        self.len.into()
    }

    #[inline(always)]
    fn start_of(&self, at: usize) -> usize {
        at * usize::from(self.row_bytes)
    }

    #[inline(always)]
    fn word(&self, offset: usize) -> [u8; 8] {
        *self.bytes[offset..].first_chunk().expect("the padding follows the last row")
    }

    #[inline(always)]
    fn read(&self, offset: usize, column: usize) -> u64 {
        self.bases[column].wrapping_add(u64::from_le_bytes(self.word(offset)) & mask_of(self.widths[column]))
    }

    /// Also overwrites up to eight bytes after the row.
    #[inline(always)]
    fn write(&mut self, at: usize, row: &[u64; N]) {
        let start = self.start_of(at);
        let mut rest = &mut self.bytes[start..];
        for (column, number) in row.iter().enumerate() {
            rest[..8].copy_from_slice(&number.wrapping_sub(self.bases[column]).to_le_bytes());
            rest = &mut rest[usize::from(self.widths[column])..];
        }
    }

    #[inline(always)]
    pub(super) fn row(&self, at: usize) -> [u64; N] {
        let mut offset = self.start_of(at);
        let mut row = [0; N];
        for (column, number) in row.iter_mut().enumerate() {
            *number = self.read(offset, column);
            offset += usize::from(self.widths[column]);
        }
        row
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = [u64; N]> {
        (0..self.len()).map(|at| self.row(at))
    }

    /// Like `self.row(at) < *key`, but reads only the columns that decide.
    #[inline(always)]
    pub(super) fn is_below(&self, at: usize, key: &[u64; N]) -> bool {
        let mut offset = self.start_of(at);
        for (column, wanted) in key.iter().enumerate() {
            let number = self.read(offset, column);
            if number != *wanted {
                return number < *wanted;
            }
            offset += usize::from(self.widths[column]);
        }
        false
    }

    pub(super) fn insert(&mut self, at: usize, row: [u64; N]) {
        let excess =
            |column: usize| row[column].wrapping_sub(self.bases[column]) & !mask_of(self.widths[column]);
        if (0..N).fold(0, |bits, column| bits | excess(column)) != 0 {
            let mut rows = Vec::with_capacity(self.len() + 1);
            rows.extend(self.rows());
            rows.insert(at, row);
            *self = Self::of(&rows);
            return;
        }
        let (start, next, end) = (self.start_of(at), self.start_of(at + 1), self.bytes.len());
        let new_end = end + usize::from(self.row_bytes);
        if new_end > self.bytes.capacity() {
            // Many blocks fill at the same pace. If each doubled, so would the memory of all.
            self.bytes.reserve_exact(new_end + new_end / 8 - end);
        }
        self.bytes.resize(new_end, 0);
        let following = self.word(start);
        self.bytes.copy_within(start..end, next);
        self.write(at, &row);
        self.bytes[next..][..8].copy_from_slice(&following);
        self.len += 1;
    }

    pub(super) fn remove(&mut self, at: usize) {
        self.bytes.drain(self.start_of(at)..self.start_of(at + 1));
        self.len -= 1;
        if self.bytes.capacity() > self.bytes.len() + self.bytes.len() / 3 + 64 {
            // After `shrink_to_fit`, the allocator might keep all the memory.
            self.bytes = self.bytes.clone();
        }
    }

    #[cfg(test)]
    pub(super) fn capacity_bytes(&self) -> usize {
        self.bytes.capacity()
    }
}
