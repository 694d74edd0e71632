//! A sorted map and a sorted set for elements that mostly leave in the order in which they came.
//!
//! Messages, leases and requests get rising numbers, and the oldest ones are removed first. A
//! `BTreeMap` is slow at this: it compares each new key with whole nodes, and moves elements
//! between nodes at most removals. `DequeMap` stores its elements in ring buffers (blocks). A
//! search takes constant time at both ends, and at or after the key of the last search. Otherwise
//! it is binary. An insertion or removal within a block moves up to half of the block.
//!
//! A snapshot fills some indexes in random order, which the running node has filled in rising
//! order. They must not need more memory then. So a full block passes an element on to a near block
//! with room, and is split only if there is none. The blocks are then about 95 % full.
//!
//! Invariants:
//! - The keys rise within each block, and from block to block.
//! - A block has at most `BLOCK` elements. All blocks but the first and the last have at least a
//!   quarter of that, which limits the unused memory and the number of blocks.
//! - A block is empty only if it is the only one.

use alloc::collections::VecDeque;
use core::cell::Cell;
use core::ops::{Bound, Index, RangeBounds};

use crate::collections::paged_list::PagedList;

/// The maximum number of elements in a block. Tests use small blocks, so that they get many.
const BLOCK: usize = if cfg!(test) { 8 } else { 64 };

/// A full block looks for room in this many blocks on each side.
const NEAR_BLOCKS: usize = 8;

/// The number of a block, and the number of an element in this block.
type Position = (usize, usize);

/// A sorted map. Its methods behave like those of `BTreeMap`.
#[derive(Debug, Clone)]
pub struct DequeMap<K, V> {
    blocks: PagedList<VecDeque<(K, V)>>,
    len: usize,
    /// Where the last search has ended. Later changes may have moved the elements.
    recent: Cell<Position>,
}

impl<K, V> Default for DequeMap<K, V> {
    fn default() -> Self {
        Self { blocks: PagedList::default(), len: 0, recent: Cell::default() }
    }
}

impl<K: Ord, V> DequeMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn first_key_value(&self) -> Option<(&K, &V)> {
        self.blocks.front()?.front().map(|(key, value)| (key, value))
    }

    pub(crate) fn last_key_value(&self) -> Option<(&K, &V)> {
        self.blocks.back()?.back().map(|(key, value)| (key, value))
    }

    /// Returns the position of a key. If the key is missing, the error says where it belongs.
    #[inline(always)]
    fn search(&self, key: &K) -> Result<Position, Position> {
        let recent = self.recent.get();
        if self.is_at(key, recent) { Ok(recent) } else { self.search_further(key) }
    }

    #[inline(always)]
    fn is_at(&self, key: &K, (block, at): Position) -> bool {
        self.blocks.get(block).and_then(|elements| elements.get(at)).is_some_and(|(other, _)| other == key)
    }

    /// Like `search`, for another key than that of the last search.
    fn search_further(&self, key: &K) -> Result<Position, Position> {
        let (block, at) = self.recent.get();
        if self.is_at(key, (block, at + 1)) {
            self.recent.set((block, at + 1));
            return Ok((block, at + 1));
        }
        if self.is_at(key, (0, 0)) {
            self.recent.set((0, 0));
            return Ok((0, 0));
        }
        if self.last_key_value().is_none_or(|(last, _)| last < key) {
            return Err(self.end());
        }
        self.binary_search(key)
    }

    /// Like `search`, for a key that is not above the last one.
    fn binary_search(&self, key: &K) -> Result<Position, Position> {
        let is_before = |block: &VecDeque<(K, V)>| block.back().is_some_and(|(last, _)| last < key);
        let block = if is_before(&self.blocks[0]) { self.blocks.partition_point(is_before) } else { 0 };
        let elements = &self.blocks[block];
        let at = if *key <= elements[0].0 { 0 } else { elements.partition_point(|(other, _)| other < key) };
        self.recent.set((block, at));
        if elements[at].0 == *key { Ok((block, at)) } else { Err((block, at)) }
    }

    /// The position after the last element.
    fn end(&self) -> Position {
        self.blocks.back().map_or((0, 0), |last| (self.blocks.len() - 1, last.len()))
    }

    /// See `BTreeMap::contains_key`.
    pub fn contains_key(&self, key: &K) -> bool {
        self.search(key).is_ok()
    }

    /// See `BTreeMap::get`.
    pub fn get(&self, key: &K) -> Option<&V> {
        let (block, at) = self.search(key).ok()?;
        Some(&self.blocks[block][at].1)
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let (block, at) = self.search(key).ok()?;
        Some(&mut self.blocks[block][at].1)
    }

    /// See `BTreeMap::insert`.
    #[inline]
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.blocks.back_mut() {
            Some(last) if last.len() < BLOCK && last.back().is_none_or(|(other, _)| *other < key) => {
                last.push_back((key, value));
                self.len += 1;
                None
            }
            _ => self.insert_anywhere(key, value),
        }
    }

    fn insert_anywhere(&mut self, key: K, value: V) -> Option<V> {
        let (block, at) = match self.search(&key) {
            Ok((block, at)) => return Some(core::mem::replace(&mut self.blocks[block][at].1, value)),
            Err(position) => self.make_room(position),
        };
        let elements = &mut self.blocks[block];
        if at == elements.len() {
            elements.push_back((key, value));
        } else {
            elements.insert(at, (key, value));
        }
        self.len += 1;
        None
    }

    /// Makes room if the block at this position is full. Returns where the new element belongs
    /// then.
    fn make_room(&mut self, (block, at): Position) -> Position {
        const HALF: usize = BLOCK / 2;
        // Rising keys before later ones fill their blocks too. A snapshot is loaded in this order.
        if at == 0 && block > 0 && self.has_room(block - 1) {
            return (block - 1, self.blocks[block - 1].len());
        }
        if self.has_room(block) {
            return (block, at);
        }
        if at == BLOCK || self.len == 0 {
            self.blocks.push_back(VecDeque::with_capacity(self.len.min(BLOCK)));
            return self.end();
        }
        let mut near =
            (1..=NEAR_BLOCKS).flat_map(|distance| [block.wrapping_sub(distance), block + distance]);
        match near.find(|other| self.has_room(*other)) {
            Some(earlier) if earlier < block => {
                // A new first element of a block can also be the last one of the block before it.
                let (block, at) = if at == 0 { (block - 1, BLOCK) } else { (block, at) };
                for to in earlier..block {
                    let moved = self.blocks[to + 1].pop_front();
                    self.blocks[to].extend(moved);
                }
                (block, at - 1)
            }
            Some(later) => {
                for from in (block..later).rev() {
                    let moved = self.blocks[from].pop_back().expect("the block is full");
                    self.blocks[from + 1].push_front(moved);
                }
                (block, at)
            }
            None => {
                let second_half = self.blocks[block].split_off(HALF);
                self.blocks.insert(block + 1, second_half);
                if at <= HALF { (block, at) } else { (block + 1, at - HALF) }
            }
        }
    }

    fn has_room(&self, block: usize) -> bool {
        self.blocks.get(block).is_some_and(|elements| elements.len() < BLOCK)
    }

    /// See `BTreeMap::remove`.
    #[inline]
    pub fn remove(&mut self, key: &K) -> Option<V> {
        match self.blocks.front_mut() {
            Some(first) if first.len() > 1 && first[0].0 == *key => {
                self.len -= 1;
                first.pop_front().map(|(_, value)| value)
            }
            _ => self.remove_anywhere(key),
        }
    }

    fn remove_anywhere(&mut self, key: &K) -> Option<V> {
        let (block, at) = self.search(key).ok()?;
        let elements = &mut self.blocks[block];
        let removed = if at == 0 { elements.pop_front() } else { elements.remove(at) };
        self.len -= 1;
        if elements.is_empty() && self.len > 0 {
            self.blocks.remove(block);
        } else if elements.len() < BLOCK / 4 && block > 0 && block + 1 < self.blocks.len() {
            self.refill(block);
        }
        removed.map(|(_, value)| value)
    }

    /// Moves elements from the next block to a block that has too few. Moves all of them if they
    /// fit.
    fn refill(&mut self, block: usize) {
        let mut next = core::mem::take(&mut self.blocks[block + 1]);
        let elements = &mut self.blocks[block];
        elements.reserve_exact(BLOCK - elements.len());
        if elements.len() + next.len() <= BLOCK {
            elements.append(&mut next);
            self.blocks.remove(block + 1);
        } else {
            elements.extend(next.drain(..BLOCK / 2));
            self.blocks[block + 1] = next;
        }
    }

    /// Returns the elements within `bounds`. There are none if the bounds are in the wrong order.
    pub(crate) fn range(&self, bounds: impl RangeBounds<K>) -> Range<'_, K, V> {
        let before = |key| self.search(key).unwrap_or_else(|position| position);
        let after = |key| self.search(key).map_or_else(|position| position, |(block, at)| (block, at + 1));
        let start = match bounds.start_bound() {
            Bound::Included(key) => before(key),
            Bound::Excluded(key) => after(key),
            Bound::Unbounded => (0, 0),
        };
        let end = match bounds.end_bound() {
            Bound::Included(key) => after(key),
            Bound::Excluded(key) => before(key),
            Bound::Unbounded => self.end(),
        };
        Range { blocks: &self.blocks, start, end }
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        self.blocks.iter_mut().flatten().map(|(key, value)| (&*key, value))
    }

    pub(crate) fn into_elements(self) -> impl Iterator<Item = (K, V)> {
        self.blocks.into_elements().flatten()
    }
}

/// An iterator over elements of a `DequeMap`, in the order of their keys.
pub(crate) struct Range<'a, K, V> {
    blocks: &'a PagedList<VecDeque<(K, V)>>,
    start: Position,
    end: Position,
}

impl<'a, K, V> Iterator for Range<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        while self.start < self.end {
            let (block, at) = self.start;
            if let Some((key, value)) = self.blocks[block].get(at) {
                self.start = (block, at + 1);
                return Some((key, value));
            }
            self.start = (block + 1, 0);
        }
        None
    }
}

impl<K, V> DoubleEndedIterator for Range<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        while self.start < self.end {
            let (block, at) = self.end;
            if at > 0 {
                self.end = (block, at - 1);
                let (key, value) = &self.blocks[block][at - 1];
                return Some((key, value));
            }
            self.end = (block - 1, self.blocks[block - 1].len());
        }
        None
    }
}

impl<K: Ord, V> Index<&K> for DequeMap<K, V> {
    type Output = V;

    fn index(&self, key: &K) -> &V {
        self.get(key).expect("the key is in the map")
    }
}

/// A sorted set. Its methods behave like those of `BTreeSet`.
#[derive(Debug, Clone)]
pub(crate) struct DequeSet<K>(DequeMap<K, ()>);

impl<K> Default for DequeSet<K> {
    fn default() -> Self {
        Self(DequeMap::default())
    }
}

impl<K: Ord> DequeSet<K> {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn first(&self) -> Option<&K> {
        self.0.first_key_value().map(|(key, ())| key)
    }

    pub(crate) fn last(&self) -> Option<&K> {
        self.0.last_key_value().map(|(key, ())| key)
    }

    pub(crate) fn contains(&self, key: &K) -> bool {
        self.0.contains_key(key)
    }

    pub(crate) fn insert(&mut self, key: K) -> bool {
        self.0.insert(key, ()).is_none()
    }

    pub(crate) fn remove(&mut self, key: &K) -> bool {
        self.0.remove(key).is_some()
    }

    pub(crate) fn range(&self, bounds: impl RangeBounds<K>) -> impl DoubleEndedIterator<Item = &K> {
        self.0.range(bounds).map(|(key, ())| key)
    }

    pub(crate) fn into_keys(self) -> impl Iterator<Item = K> {
        self.0.into_elements().map(|(key, ())| key)
    }
}

impl<K: Ord, V: PartialEq> PartialEq for DequeMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.range(..).eq(other.range(..))
    }
}

impl<K: Ord> PartialEq for DequeSet<K> {
    fn eq(&self, other: &Self) -> bool {
        self.range(..).eq(other.range(..))
    }
}

impl<K: Ord> Eq for DequeSet<K> {}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_deque_map_behaves_like_a_btree_map() {
        let mut seed = 1u64;
        let mut below = |n: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) % n
        };
        let (mut map, mut model) = (DequeMap::default(), BTreeMap::new());
        for step in 0..60_000 {
            // The map grows and shrinks in turn, with rising, falling and random keys.
            let key = [step % 200, 199 - step % 200, below(200)][usize::try_from(step / 1000 % 3).unwrap()];
            if below(10) < [9, 1, 5, 0][usize::try_from(step / 1000 % 4).unwrap()] {
                assert_eq!(map.insert(key, step), model.insert(key, step));
            } else {
                assert_eq!(map.remove(&key), model.remove(&key));
            }
            let (from, length) = (below(200), 1 + below(30));
            let mut bound = |key| match below(3) {
                0 => Bound::Included(key),
                1 => Bound::Excluded(key),
                _ => Bound::Unbounded,
            };
            let bounds = (bound(from), bound(from + length));
            assert!(map.range(bounds).eq(model.range(bounds)));
            assert!(map.range(bounds).rev().eq(model.range(bounds).rev()));
            assert_eq!((map.len(), map.get(&from)), (model.len(), model.get(&from)));
            assert_eq!(map.first_key_value(), model.first_key_value());
            assert_eq!(map.last_key_value(), model.last_key_value());
            let (blocks, count) = (&map.blocks, map.blocks.len());
            assert!((0..count).all(|block| blocks[block].capacity() <= BLOCK));
            assert!((1..count.saturating_sub(1)).all(|block| blocks[block].len() >= BLOCK / 4));
        }
    }

    #[test]
    fn keys_in_any_order_fill_the_blocks() {
        let orders: [fn(u64) -> u64; 4] = [
            |n| n,
            |n| u64::MAX - n,
            |n| (n % 7) << 32 | n,
            |n| xxhash_rust::xxh3::xxh3_64(&n.to_le_bytes()),
        ];
        for (number, key_of) in orders.into_iter().enumerate() {
            let mut map = DequeMap::default();
            for n in 0..10_000 {
                map.insert(key_of(n), ());
            }
            let capacity: usize = map.blocks.iter_mut().map(|block| block.capacity()).sum();
            assert!(capacity <= 10_800, "order {number} needs room for {capacity} elements");
        }
    }
}
