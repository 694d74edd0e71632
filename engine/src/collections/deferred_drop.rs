//! Drops large data structures in slices, so that the node is never blocked for long.
//!
//! Dropping a state with a million table rows, or a long log, takes a large part of a second. The
//! owner of such a structure pushes it into a `DeferredDrop` instead, and the engine drops a part
//! of it in each turn (one round of inputs and effects).
//!
//! Invariant: a turn drops at most `BYTES_PER_TURN`. Only the last item may exceed this limit.

use alloc::boxed::Box;
use alloc::collections::VecDeque;

/// In one turn (one round of inputs and effects), the engine drops about this many bytes. This
/// takes about a millisecond.
const BYTES_PER_TURN: usize = 1 << 20;
/// Each dropped item counts as this many bytes more than its size, because freeing even a small
/// item takes time.
const ITEM_OVERHEAD_BYTES: usize = 256;

/// Large data structures that wait to be dropped in slices. Each of them is an iterator: every
/// call of `next` drops one item of the structure, and returns the size of this item in bytes.
#[derive(Default)]
pub struct DeferredDrop(VecDeque<Box<dyn Iterator<Item = usize> + Send>>);

impl DeferredDrop {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a data structure. Every call of `items.next` must drop one item of the structure, and
    /// return the size of this item in bytes.
    pub fn push(&mut self, mut items: impl Iterator<Item = usize> + Send + 'static) {
        // Most structures have fewer than four items. These are dropped at once.
        if (0..4).all(|_| items.next().is_some()) {
            self.0.push_back(Box::new(items));
        }
    }

    /// Moves the contents of another `DeferredDrop` into this one.
    pub fn append(&mut self, other: &mut Self) {
        self.0.append(&mut other.0);
    }

    /// Drops as many items as one turn may drop, and returns their number.
    pub fn drop_some(&mut self) -> usize {
        let (mut budget, mut dropped) = (BYTES_PER_TURN, 0);
        while budget > 0
            && let Some(items) = self.0.front_mut()
        {
            match items.next() {
                Some(bytes) => {
                    dropped += 1;
                    budget = budget.saturating_sub(ITEM_OVERHEAD_BYTES + bytes);
                }
                None => _ = self.0.pop_front(),
            }
        }
        dropped
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn a_turn_drops_a_limited_number_of_bytes() {
        let mut deferred = DeferredDrop::default();
        deferred.push(vec![0u64; 10_000].into_iter().map(|_| 0));
        deferred.push(vec![0u64; 10].into_iter().map(|_| BYTES_PER_TURN));
        let mut turns = vec![];
        while !deferred.is_empty() {
            turns.push(deferred.drop_some());
        }
        assert_eq!(turns[..2], [BYTES_PER_TURN / ITEM_OVERHEAD_BYTES; 2], "small items");
        assert!(
            turns[3..].iter().all(|&dropped| dropped <= 1),
            "large items are dropped one by one: {turns:?}"
        );
        assert!(turns.iter().sum::<usize>() >= 10_010 - 8, "all items are dropped: {turns:?}");
    }
}
