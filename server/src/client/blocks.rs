//! A queue of bytes in blocks of one size, for the input and output that wait for a slow client.
//!
//! One growing buffer would move again and again, and the allocator keeps each old copy resident
//! for seconds. The process would then need three times the memory that the connections count.
//! Blocks never move, and any connection can reuse those of another.

use std::collections::VecDeque;

pub(super) const BLOCK_BYTES: usize = 16 << 10;

/// Invariant: no block is empty, and all but the last one are full.
#[derive(Debug, Default)]
pub(super) struct Blocks {
    blocks: VecDeque<Vec<u8>>,
    /// The part of the first block that was removed.
    removed_bytes: usize,
    len: usize,
}

impl Blocks {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The memory of the blocks, without the free space of the last one.
    pub(super) fn held_bytes(&self) -> usize {
        self.removed_bytes + self.len
    }

    pub(super) fn push(&mut self, mut bytes: &[u8]) {
        self.len += bytes.len();
        if let Some(last) = self.blocks.back_mut() {
            let (fitting, rest) = bytes.split_at(bytes.len().min(BLOCK_BYTES - last.len()));
            last.extend_from_slice(fitting);
            bytes = rest;
        }
        for part in bytes.chunks(BLOCK_BYTES) {
            let mut block = Vec::with_capacity(BLOCK_BYTES);
            block.extend_from_slice(part);
            self.blocks.push_back(block);
        }
    }

    /// Returns the bytes in their order.
    pub(super) fn slices(&self) -> impl Iterator<Item = &[u8]> {
        let first = self.blocks.front().map(|block| &block[self.removed_bytes..]);
        first.into_iter().chain(self.blocks.iter().skip(1).map(Vec::as_slice))
    }

    /// Returns the first of the `slices`, or no bytes.
    pub(super) fn first(&self) -> &[u8] {
        self.slices().next().unwrap_or_default()
    }

    /// Removes the first `count` bytes, which must exist.
    pub(super) fn remove(&mut self, count: usize) {
        self.len -= count;
        self.removed_bytes += count;
        while let Some(first) = self.blocks.front()
            && first.len() <= self.removed_bytes
        {
            self.removed_bytes -= first.len();
            self.blocks.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_leave_in_their_order_and_free_their_blocks() {
        let sizes = [0, 1, BLOCK_BYTES - 1, BLOCK_BYTES, 7, 3 * BLOCK_BYTES + 5, BLOCK_BYTES + 1];
        let mut source = (0..=250).cycle();
        let (mut blocks, mut expected) = (Blocks::default(), Vec::new());
        for pushed in sizes {
            for removed in sizes {
                let bytes: Vec<u8> = source.by_ref().take(pushed).collect();
                blocks.push(&bytes);
                expected.extend(bytes);
                let removed = removed.min(expected.len());
                blocks.remove(removed);
                expected.drain(..removed);
                assert_eq!(blocks.slices().collect::<Vec<_>>().concat(), expected);
                assert_eq!(blocks.len(), expected.len());
                assert_eq!(blocks.blocks.len(), blocks.held_bytes().div_ceil(BLOCK_BYTES));
            }
        }
    }
}
