//! Sorts millions of rows of numbers in short steps, and with little memory.
//!
//! To insert random rows into a large index takes a read of the main memory for each. A load
//! therefore collects them here, and then appends them to the index in their order.
//!
//! Every `RUN_ROWS` rows are sorted and packed into a *run*. `take_lowest` merges the runs, and
//! frees them as it goes. So the rows never need much more memory than in their index.
//!
//! Invariant: `heads` has the lowest row of each run that is not used up, and `runs` its others.

use alloc::boxed::Box;
use alloc::collections::BinaryHeap;
use alloc::collections::binary_heap::PeekMut;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::iter;

use crate::collections::deferred_drop::DeferredDrop;
use crate::collections::packed_rows::PackedRows;

/// To sort this many rows takes well below a millisecond. Tests use short runs, to get many.
const RUN_ROWS: usize = if cfg!(test) { 20 } else { 8192 };
/// `take_lowest` returns at most this many rows.
const TAKEN_ROWS_MAX: usize = if cfg!(test) { 30 } else { 2048 };

#[derive(Default)]
pub(crate) struct Sorter<const N: usize> {
    unsorted: Vec<[u64; N]>,
    runs: Vec<Box<dyn Iterator<Item = [u64; N]> + Send>>,
    /// Each row comes with the number of its run.
    heads: BinaryHeap<Reverse<([u64; N], usize)>>,
}

impl<const N: usize> Sorter<N> {
    pub(crate) fn is_empty(&self) -> bool {
        self.unsorted.is_empty() && self.heads.is_empty()
    }

    pub(crate) fn push(&mut self, row: [u64; N]) {
        self.unsorted.push(row);
        if self.unsorted.len() == RUN_ROWS {
            self.end_run();
        }
    }

    fn end_run(&mut self) {
        if self.unsorted.is_empty() {
            return;
        }
        self.unsorted.sort_unstable();
        let mut packed = PackedRows::<N>::default();
        packed.insert_sorted(&self.unsorted);
        self.unsorted.clear();
        let mut run = packed.into_rows();
        self.heads.extend(run.next().map(|head| Reverse((head, self.runs.len()))));
        self.runs.push(Box::new(run));
    }

    /// Removes the next few rows, and returns them in their order.
    pub(crate) fn take_lowest(&mut self) -> Vec<[u64; N]> {
        self.end_run();
        let rows = iter::from_fn(|| self.pop()).take(TAKEN_ROWS_MAX).collect();
        if self.is_empty() {
            *self = Self::default();
        }
        rows
    }

    fn pop(&mut self) -> Option<[u64; N]> {
        let mut lowest = self.heads.peek_mut()?;
        let Reverse((row, run)) = *lowest;
        match self.runs[run].next() {
            Some(next) => *lowest = Reverse((next, run)),
            None => _ = PeekMut::pop(lowest),
        }
        Some(row)
    }

    /// Moves the runs to `deferred`, which frees their memory in slices.
    pub(crate) fn discard(self, deferred: &mut DeferredDrop) {
        deferred.push(self.runs.into_iter().map(|_| RUN_ROWS * size_of::<u64>()));
    }
}

/// Tests compare states only when their loads have ended.
#[cfg(test)]
impl<const N: usize> PartialEq for Sorter<N> {
    fn eq(&self, other: &Self) -> bool {
        self.is_empty() && other.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    #[test]
    fn it_returns_all_rows_in_order_and_in_short_steps() {
        let mut sorter = Sorter::default();
        for count in [0, 1, 19, 20, 21, 1000] {
            let mut rows = Vec::from_iter((0..count).map(|n: u64| [xxh3_64(&n.to_le_bytes()) % 99, n % 2]));
            rows.iter().for_each(|row| sorter.push(*row));
            let steps = Vec::from_iter(iter::from_fn(|| (!sorter.is_empty()).then(|| sorter.take_lowest())));
            rows.sort_unstable();
            assert_eq!(steps.concat(), rows);
            assert!(steps.iter().all(|step| step.len() <= TAKEN_ROWS_MAX));
            assert_eq!(sorter.unsorted.capacity() + sorter.runs.capacity(), 0);
        }
    }
}
