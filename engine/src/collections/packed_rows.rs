//! Sorted rows of `N` numbers, for millions of them. Equal rows may occur several times.
//!
//! The rows are in packed blocks (`packed_block.rs`), so that they need few bytes. A search is
//! binary, but tries the likely places first: the ends and the place of the last search, or, in a
//! `HashIndex`, the place at which an evenly distributed hash would stand.
//!
//! Invariants:
//! - The rows rise within each block, and from block to block. No row of a block is below its
//!   `fence`, and no row of an earlier block is above it. The first block's fence has no meaning.
//! - A block has between 1 and `BLOCK_ROWS_MAX` rows, and two adjacent ones have at least half of
//!   this maximum.
//! - The change of one row packs at most three blocks, and a wrong guess costs one comparison. So
//!   the work is bounded whatever rows clients choose.

use alloc::vec::Vec;
use core::cell::Cell;
use core::iter;

use crate::collections::packed_block::PackedBlock;
use crate::collections::paged_list::PagedList;

/// The first column of a `HashIndex` has this many bits.
const HASH_BITS: u32 = 32;

/// The number of a block, and the number of a row in this block. It may be the end of the block.
type Position = (usize, usize);

/// Each row has a hash below 2^32, and a number that leads to what was hashed.
pub(crate) type HashIndex = PackedRows<2, true>;

pub(crate) struct PackedRows<const N: usize, const IS_HASHED: bool = false> {
    blocks: PagedList<Block<N>>,
    len: usize,
    /// Where the last search has ended. Later changes may have moved the rows.
    recent: Cell<Position>,
}

struct Block<const N: usize> {
    /// The row that was first when the block was made. A search finds its block by these alone.
    fence: [u64; N],
    rows: PackedBlock<N>,
}

impl<const N: usize> Block<N> {
    fn of(rows: &[[u64; N]]) -> Self {
        Self { fence: rows[0], rows: PackedBlock::of(rows) }
    }
}

impl<const N: usize, const IS_HASHED: bool> Default for PackedRows<N, IS_HASHED> {
    fn default() -> Self {
        Self { blocks: PagedList::default(), len: 0, recent: Cell::default() }
    }
}

/// Like `slice::partition_point` for the numbers from `low` to `high`, but tries `guesses` first.
#[inline(always)]
fn partition_point<const GUESSES: usize>(
    mut low: usize,
    mut high: usize,
    guesses: [usize; GUESSES],
    is_before: impl Fn(usize) -> bool,
) -> usize {
    for at in guesses {
        if low == high {
            return low;
        }
        if (low..high).contains(&at) {
            (low, high) = if is_before(at) { (at + 1, high) } else { (low, at) };
        }
    }
    while low < high {
        let at = low.midpoint(high);
        (low, high) = if is_before(at) { (at + 1, high) } else { (low, at) };
    }
    low
}

/// Guesses at `center`, and at growing distances on both sides of it.
#[inline(always)]
fn around(center: usize, step: isize) -> [usize; 7] {
    [0, 1, -1, 3, -3, 9, -9].map(|steps| center.wrapping_add_signed(steps * step))
}

/// The first row that can begin with these numbers.
#[inline(always)]
fn first_with<const N: usize, const KEY: usize>(key: [u64; KEY]) -> [u64; N] {
    let mut row = [0; N];
    row[..KEY].copy_from_slice(&key);
    row
}

impl<const N: usize, const IS_HASHED: bool> PackedRows<N, IS_HASHED> {
    /// An insertion moves the later rows of its block, and a hash has many of them. The halves of a
    /// block are a little shorter than a power of two, so that the allocator rounds up little.
    /// Tests use small blocks, so that they get many.
    const BLOCK_ROWS_MAX: usize = match (cfg!(test), IS_HASHED) {
        (true, _) => 8,
        (false, true) => 120,
        (false, false) => 248,
    };

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub(crate) fn first(&self) -> Option<[u64; N]> {
        self.blocks.front().map(|block| block.rows.row(0))
    }

    /// The position after the last row that is below `key`.
    fn search(&self, key: &[u64; N]) -> Position {
        let count = self.blocks.len();
        if count == 0 {
            return (0, 0);
        }
        let is_before = |block: usize| self.blocks[block].fence < *key;
        if IS_HASHED {
            let block = partition_point(1, count, around(self.guess_block(key[0]), 1), is_before) - 1;
            let rows = &self.blocks[block].rows;
            let guesses = around(self.guess_row(block, key[0]), 3);
            return (block, partition_point(0, rows.len(), guesses, |at| rows.is_below(at, key)));
        }
        let (block, at) = self.recent.get();
        let block = partition_point(1, count, [block, block + 1, count - 1, 1], is_before) - 1;
        let rows = &self.blocks[block].rows;
        let guesses = [at, at.wrapping_sub(1), at + 1, rows.len() - 1, 0];
        let at = partition_point(0, rows.len(), guesses, |at| rows.is_below(at, key));
        self.recent.set((block, at));
        (block, at)
    }

    /// The lowest hash that belongs in a block.
    #[inline(always)]
    fn first_hash(&self, block: usize) -> u64 {
        if block == 0 { 0 } else { self.blocks.get(block).map_or(1 << HASH_BITS, |block| block.fence[0]) }
    }

    /// Begins at the first block, and moves three times by as many blocks as lie on average between
    /// the hash there and the wanted one.
    #[inline(always)]
    fn guess_block(&self, hash: u64) -> usize {
        let count = i64::try_from(self.blocks.len()).unwrap_or(0);
        (0..3).fold(0, |block: usize, _| {
            let distance = hash.wrapping_sub(self.first_hash(block)).cast_signed();
            let blocks = isize::try_from(distance.wrapping_mul(count) >> HASH_BITS).unwrap_or(0);
            block.saturating_add_signed(blocks)
        })
    }

    #[inline(always)]
    fn guess_row(&self, block: usize, hash: u64) -> usize {
        let (first, next) = (self.first_hash(block), self.first_hash(block + 1));
        let scaled = hash.wrapping_sub(first).wrapping_mul(self.blocks[block].rows.len() as u64);
        usize::try_from(scaled / next.wrapping_sub(first).max(1)).unwrap_or(0)
    }

    /// The rows from the first one on whose first columns are not below `key`.
    #[inline]
    pub(crate) fn rows_from<const KEY: usize>(
        &self,
        key: [u64; KEY],
    ) -> impl Iterator<Item = [u64; N]> + use<'_, N, IS_HASHED, KEY> {
        self.rows_at(self.search(&first_with(key)))
    }

    #[inline]
    fn rows_at(&self, (mut number, mut at): Position) -> impl Iterator<Item = [u64; N]> {
        let mut block = self.blocks.get(number);
        iter::from_fn(move || {
            if at == block?.rows.len() {
                (number, at) = (number + 1, 0);
                block = self.blocks.get(number);
            }
            at += 1;
            Some(block?.rows.row(at - 1))
        })
    }

    /// The rows whose first columns are below `key`, the highest first.
    #[inline]
    pub(crate) fn rows_below<const KEY: usize>(
        &self,
        key: [u64; KEY],
    ) -> impl Iterator<Item = [u64; N]> + use<'_, N, IS_HASHED, KEY> {
        let (mut number, mut at) = self.search(&first_with(key));
        let mut block = self.blocks.get(number);
        iter::from_fn(move || {
            if at == 0 {
                number = number.checked_sub(1)?;
                block = self.blocks.get(number);
                at = block?.rows.len();
            }
            at -= 1;
            Some(block?.rows.row(at))
        })
    }

    /// The rows that begin with these numbers.
    #[inline]
    pub(crate) fn rows_with<const KEY: usize>(
        &self,
        key: [u64; KEY],
    ) -> impl Iterator<Item = [u64; N]> + use<'_, N, IS_HASHED, KEY> {
        self.rows_from(key).take_while(move |row| row[..KEY] == key)
    }

    /// The first row that is not `is_before`. As in `slice::partition_point`, all rows that are
    /// must precede the others. That must also hold for removed rows.
    pub(crate) fn first_not(&self, is_before: impl Fn([u64; N]) -> bool) -> Option<[u64; N]> {
        let block = partition_point(1, self.blocks.len(), [], |at| is_before(self.blocks[at].fence)) - 1;
        let rows = &self.blocks.get(block)?.rows;
        self.rows_at((block, partition_point(0, rows.len(), [], |at| is_before(rows.row(at))))).next()
    }

    pub(crate) fn insert(&mut self, row: [u64; N]) {
        let (number, at) = self.search(&row);
        self.len += 1;
        let Some(block) = self.blocks.get_mut(number) else {
            self.blocks = PagedList::of(Block::of(&[row]));
            return;
        };
        block.rows.insert(at, row);
        if block.rows.len() > Self::BLOCK_ROWS_MAX {
            let rows = Vec::from_iter(block.rows.rows());
            self.repack(number, &rows);
        }
    }

    /// Inserts rising rows. Many that belong to the same block are packed together.
    pub(crate) fn insert_sorted(&mut self, mut rows: &[[u64; N]]) {
        while let Some((first, later)) = rows.split_first() {
            let (block, _) = self.search(first);
            let next = self.blocks.get(block + 1);
            let count = next.map_or(rows.len(), |next| rows.partition_point(|row| *row <= next.fence));
            if self.len == 0 || count <= Self::BLOCK_ROWS_MAX / 8 {
                self.insert(*first);
                rows = later;
                continue;
            }
            let mut merged = Vec::with_capacity(Self::BLOCK_ROWS_MAX + count);
            merged.extend(self.blocks[block].rows.rows());
            merged.extend_from_slice(&rows[..count]);
            merged.sort();
            self.repack(block, &merged);
            self.len += count;
            rows = &rows[count..];
        }
    }

    /// Replaces the rows of a block. If they are many, they are divided among half-full blocks.
    fn repack(&mut self, block: usize, mut rows: &[[u64; N]]) {
        let mut next_part = || {
            let len = if rows.len() > Self::BLOCK_ROWS_MAX { Self::BLOCK_ROWS_MAX / 2 } else { rows.len() };
            rows.split_off(..len).filter(|part| !part.is_empty())
        };
        self.blocks[block].rows = PackedBlock::of(next_part().unwrap_or_default());
        for (number, part) in (block + 1..).zip(iter::from_fn(next_part)) {
            self.blocks.insert(number, Block::of(part));
        }
    }

    /// Removes the first row that begins with these numbers, and returns it.
    pub(crate) fn remove<const KEY: usize>(&mut self, key: [u64; KEY]) -> Option<[u64; N]> {
        let (mut number, mut at) = self.search(&first_with(key));
        if at == self.blocks.get(number)?.rows.len() {
            (number, at) = (number + 1, 0);
        }
        let rows = &mut self.blocks.get_mut(number)?.rows;
        let row = Some(rows.row(at)).filter(|row| row[..KEY] == key)?;
        rows.remove(at);
        self.len -= 1;
        if rows.len() == 0 {
            self.blocks.remove(number);
        } else if rows.len() < Self::BLOCK_ROWS_MAX / 2 {
            self.merge_if_small(number);
        }
        Some(row)
    }

    fn merge_if_small(&mut self, block: usize) {
        let rows_of = |block| self.blocks.get(block).map(|block| &block.rows);
        let merged = [block.wrapping_sub(1), block].into_iter().find_map(|first| {
            let (one, other) = (rows_of(first)?, rows_of(first + 1)?);
            let is_small = one.len() + other.len() < Self::BLOCK_ROWS_MAX / 2;
            is_small.then(|| (first, Vec::from_iter(one.rows().chain(other.rows()))))
        });
        if let Some((first, rows)) = merged {
            self.repack(first, &rows);
            self.blocks.remove(first + 1);
        }
    }

    /// Returns all rows, and frees their memory step by step.
    pub(crate) fn into_rows(self) -> impl Iterator<Item = [u64; N]> {
        self.blocks.into_elements().flat_map(|block| (0..block.rows.len()).map(move |at| block.rows.row(at)))
    }

    /// Each item frees one block.
    pub(crate) fn into_blocks(self) -> impl Iterator<Item = ()> {
        self.blocks.into_elements().map(drop)
    }
}

impl<const N: usize, const IS_HASHED: bool> PartialEq for PackedRows<N, IS_HASHED> {
    fn eq(&self, other: &Self) -> bool {
        self.rows_from([]).eq(other.rows_from([]))
    }
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    fn random(number: u64) -> u64 {
        xxh3_64(&number.to_le_bytes())
    }

    fn check_blocks<const IS_HASHED: bool>(rows: &PackedRows<2, IS_HASHED>) {
        let max = PackedRows::<2, IS_HASHED>::BLOCK_ROWS_MAX;
        let lengths = Vec::from_iter((0..rows.blocks.len()).map(|block| rows.blocks[block].rows.len()));
        assert!(lengths.iter().all(|length| (1..=max).contains(length)), "{lengths:?}");
        assert!(lengths.windows(2).all(|pair| pair[0] + pair[1] >= max / 2), "{lengths:?}");
    }

    fn compare_with_a_vector<const IS_HASHED: bool>(row_of: fn(u64) -> [u64; 2]) {
        let (mut rows, mut model) = (PackedRows::<2, IS_HASHED>::default(), Vec::new());
        for step in 0..9000 {
            // The rows grow and shrink in turn, in rising, falling and random order.
            let number = [step, !step, random(step)][usize::try_from(step / 1000 % 3).unwrap()] % 300;
            let row = row_of(number);
            let at = model.partition_point(|other| *other < row);
            if step % 333 == 0 {
                let mut more = Vec::from_iter((0..step % 40).map(|n| row_of((number + n / 2) % 300)));
                more.sort_unstable();
                rows.insert_sorted(&more);
                model.extend(more);
                model.sort_unstable();
            } else if random(!step) % 10 < [8, 1, 0][usize::try_from(step / 400 % 3).unwrap()] {
                rows.insert(row);
                model.insert(at, row);
            } else {
                let removed = (model.get(at) == Some(&row)).then(|| model.remove(at));
                assert_eq!(rows.remove(row), removed);
            }
            assert_eq!((rows.len(), rows.first()), (model.len(), model.first().copied()));
            let key = row_of(random(step << 20) % 300);
            let (below, from) = model.split_at(model.partition_point(|other| *other < key));
            let count = if step % 100 == 0 { usize::MAX } else { 10 };
            assert!(rows.rows_from(key).take(count).eq(from.iter().copied().take(count)));
            assert!(rows.rows_below(key).take(count).eq(below.iter().copied().rev().take(count)));
            assert_eq!(rows.first_not(|row| row < key), from.first().copied());
            assert!(rows.rows_with([key[0]]).eq(model.iter().copied().filter(|row| row[0] == key[0])));
            check_blocks(&rows);
        }
        assert!(rows.into_rows().eq(model));
    }

    #[test]
    fn they_behave_as_a_sorted_vector_whatever_the_numbers_are() {
        let patterns: [fn(u64) -> [u64; 2]; 6] = [
            |n| [random(n) >> HASH_BITS, n],
            |n| [n, random(n) >> (n % 64)],
            |n| [7, n << 50],
            |n| [u64::from(u32::MAX) - n / 40, !n],
            |n| [n % 2 * u64::from(u32::MAX), n % 3 * (u64::MAX / 2)],
            |n| [random(n) >> (HASH_BITS + u32::try_from(n % 32).unwrap()), u64::MAX - n % 2 * 256],
        ];
        for row_of in patterns {
            compare_with_a_vector::<false>(row_of);
            compare_with_a_vector::<true>(row_of);
        }
    }

    #[test]
    fn a_guess_is_near_the_block_of_a_random_hash() {
        let mut index = HashIndex::default();
        (0..20_000).for_each(|n| index.insert([random(n) >> HASH_BITS, n]));
        let hashes = (0..1000).map(|n| random(!n) >> HASH_BITS);
        let misses = hashes.map(|hash| index.guess_block(hash).abs_diff(index.search(&[hash, 0]).0));
        let sum: usize = misses.sum();
        assert!(sum < 1500, "1000 guesses miss by {sum} blocks");
    }

    #[test]
    fn a_column_takes_the_bytes_of_its_differences() {
        let rows = Vec::from_iter((0..200).map(|n| [1 << 60, (1 << 40) + n, random(n) >> 32, n << 8]));
        let mut block = PackedBlock::of(&rows[..1]);
        rows.iter().enumerate().skip(1).for_each(|(at, row)| block.insert(at, *row));
        assert!(block.rows().eq(rows.iter().copied()));
        assert!(block.capacity_bytes() <= 200 * 7 * 9 / 8 + 16, "{}", block.capacity_bytes());
        (0..150).for_each(|_| block.remove(0));
        assert!(block.rows().eq(rows[150..].iter().copied()));
        assert!(block.capacity_bytes() <= 50 * 7 * 2, "{}", block.capacity_bytes());
    }
}
