//! A map whose keys are sorted by their hashes, for millions of them.
//!
//! A search in a large B-tree waits for the main memory at each of its lower levels. A hash table
//! has no order, and pauses the engine when it grows. Here the first bits of a hash select a leaf,
//! and the next bits say about where the key stands in it. So a search mostly reads one place.
//!
//! Invariants:
//! - No two keys have the same hash. Callers store further keys with that hash elsewhere.
//! - A leaf is sorted, and has at most `LEAF_LEN_MAX` entries. So the work of a call is bounded
//!   even if clients choose the hashes: at most 15 branches, and one leaf.

use alloc::boxed::Box;
use alloc::vec::{self, Vec};
use core::mem::take;

/// The number of bits of a hash that select the child of a branch.
const BRANCH_BITS: u32 = 4;
const CHILDREN: usize = 1 << BRANCH_BITS;
const LEAF_LEN_MAX: usize = 128;
/// A branch with this many entries becomes a leaf again.
const MERGED_LEN_MAX: usize = LEAF_LEN_MAX / 2;

/// A key that knows its hash.
pub(crate) trait Hashed {
    fn hash(&self) -> u64;
}

impl Hashed for u64 {
    fn hash(&self) -> u64 {
        *self
    }
}

#[derive(Debug, Clone)]
enum Node<K, V> {
    Leaf(Vec<(K, V)>),
    Branch(Box<[Self; CHILDREN]>),
}

#[derive(Debug, Clone)]
pub(crate) struct HashTrie<K, V> {
    root: Node<K, V>,
    len: usize,
}

impl<K, V> Default for HashTrie<K, V> {
    fn default() -> Self {
        Self { root: Node::Leaf(Vec::new()), len: 0 }
    }
}

/// Selects one of `count` equal ranges by the bits of `hash` after the first `used_bits`.
#[inline]
fn range_of(hash: u64, used_bits: u32, count: usize) -> usize {
    let [first, ..] = (hash << used_bits).to_be_bytes();
    (usize::from(first) * count) >> u8::BITS
}

/// Like `binary_search`, but begins where an evenly distributed hash would stand.
#[inline]
fn search<K: Hashed, V>(leaf: &[(K, V)], hash: u64, used_bits: u32) -> Result<usize, usize> {
    let mut at = range_of(hash, used_bits, leaf.len());
    while leaf.get(at).is_some_and(|(key, _)| key.hash() < hash) {
        at += 1;
    }
    while at > 0 && leaf[at - 1].0.hash() >= hash {
        at -= 1;
    }
    if leaf.get(at).is_some_and(|(key, _)| key.hash() == hash) { Ok(at) } else { Err(at) }
}

/// All leaves fill at the same pace. If they doubled, so would the memory of the whole map.
fn capacity_for(len: usize) -> usize {
    (len + len / 8).next_multiple_of(4)
}

impl<K: Hashed, V> HashTrie<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the leaf for a hash, and the number of bits that have selected it.
    #[inline]
    fn leaf(&self, hash: u64) -> (&[(K, V)], u32) {
        let mut node = &self.root;
        let mut used_bits = 0;
        loop {
            match node {
                Node::Leaf(leaf) => return (leaf, used_bits),
                Node::Branch(children) => node = &children[range_of(hash, used_bits, CHILDREN)],
            }
            used_bits += BRANCH_BITS;
        }
    }

    #[inline]
    pub(crate) fn get(&self, hash: u64) -> Option<&(K, V)> {
        let (leaf, used_bits) = self.leaf(hash);
        search(leaf, hash, used_bits).ok().map(|at| &leaf[at])
    }

    /// Adds an entry, unless its hash is taken.
    pub(crate) fn try_insert(&mut self, entry: (K, V)) -> Result<(), Occupied<'_, K, V>> {
        let hash = entry.0.hash();
        let mut node = &mut self.root;
        let mut used_bits = 0;
        let leaf = loop {
            node.split_if_full(used_bits);
            match node {
                Node::Leaf(leaf) => break leaf,
                Node::Branch(children) => node = &mut children[range_of(hash, used_bits, CHILDREN)],
            }
            used_bits += BRANCH_BITS;
        };
        match search(leaf, hash, used_bits) {
            Ok(at) => Err(Occupied { stored: &mut leaf[at], refused: entry }),
            Err(at) => {
                if leaf.len() == leaf.capacity() {
                    leaf.reserve_exact(capacity_for(leaf.len() + 1) - leaf.len());
                }
                leaf.insert(at, entry);
                self.len += 1;
                Ok(())
            }
        }
    }

    pub(crate) fn remove(&mut self, hash: u64) -> Option<(K, V)> {
        self.root.remove(hash, 0).inspect(|_| self.len -= 1)
    }

    pub(crate) fn pop_last(&mut self) -> Option<(K, V)> {
        self.remove(self.root.last_hash()?)
    }

    /// Returns the entries from a hash on, in order, as runs that lie together in memory.
    pub(crate) fn runs_from(&self, hash: u64) -> impl Iterator<Item = &[(K, V)]> {
        let mut next = Some(hash);
        core::iter::from_fn(move || {
            let hash = next?;
            let (leaf, used_bits) = self.leaf(hash);
            next = (hash | (u64::MAX >> used_bits)).checked_add(1);
            let (Ok(first) | Err(first)) = search(leaf, hash, used_bits);
            Some(&leaf[first..])
        })
    }
}

/// Two entries with the same hash. The caller may swap them.
pub(crate) struct Occupied<'a, K, V> {
    pub stored: &'a mut (K, V),
    pub refused: (K, V),
}

impl<K: Hashed, V> Node<K, V> {
    /// The hashes of a full leaf differ, so enough of their bits are unused.
    #[inline]
    fn split_if_full(&mut self, used_bits: u32) {
        if let Self::Leaf(leaf) = self
            && leaf.len() == LEAF_LEN_MAX
        {
            *self = Self::branch_of(take(leaf), used_bits);
        }
    }

    #[cold]
    fn branch_of(entries: Vec<(K, V)>, used_bits: u32) -> Self {
        let mut rest = entries.into_iter();
        Self::Branch(Box::new(core::array::from_fn(|child| {
            let len = rest
                .as_slice()
                .partition_point(|(key, _)| range_of(key.hash(), used_bits, CHILDREN) == child);
            let mut leaf = Vec::with_capacity(capacity_for(len));
            leaf.extend(rest.by_ref().take(len));
            Self::Leaf(leaf)
        })))
    }

    fn remove(&mut self, hash: u64, used_bits: u32) -> Option<(K, V)> {
        match self {
            Self::Leaf(leaf) => {
                let entry = leaf.remove(search(leaf, hash, used_bits).ok()?);
                if leaf.capacity() > 2 * leaf.len() + 4 {
                    // After `shrink_to`, the allocator might keep the whole block.
                    let mut smaller = Vec::with_capacity(capacity_for(leaf.len()));
                    smaller.append(leaf);
                    *leaf = smaller;
                }
                Some(entry)
            }
            Self::Branch(children) => {
                let child = &mut children[range_of(hash, used_bits, CHILDREN)];
                let entry = child.remove(hash, used_bits + BRANCH_BITS)?;
                if let Some(leaf) = Self::merge_if_small(children) {
                    *self = Self::Leaf(leaf);
                }
                Some(entry)
            }
        }
    }

    fn merge_if_small(children: &mut [Self; CHILDREN]) -> Option<Vec<(K, V)>> {
        let len = children.iter().try_fold(0, |len, child| match child {
            Self::Leaf(leaf) if len + leaf.len() <= MERGED_LEN_MAX => Some(len + leaf.len()),
            _ => None,
        })?;
        let mut merged = Vec::with_capacity(len);
        for child in children {
            if let Self::Leaf(leaf) = child {
                merged.append(leaf);
            }
        }
        Some(merged)
    }

    fn last_hash(&self) -> Option<u64> {
        match self {
            Self::Leaf(leaf) => leaf.last().map(|(key, _)| key.hash()),
            Self::Branch(children) => children.iter().rev().find_map(Self::last_hash),
        }
    }
}

/// Returns the entries in any order, and frees the map step by step.
pub(crate) struct IntoIter<K, V> {
    leaf: vec::IntoIter<(K, V)>,
    nodes: Vec<Node<K, V>>,
}

impl<K, V> IntoIterator for HashTrie<K, V> {
    type Item = (K, V);
    type IntoIter = IntoIter<K, V>;

    fn into_iter(self) -> Self::IntoIter {
        IntoIter { leaf: vec::IntoIter::default(), nodes: [self.root].into() }
    }
}

impl<K, V> Iterator for IntoIter<K, V> {
    type Item = (K, V);

    fn next(&mut self) -> Option<(K, V)> {
        while self.leaf.as_slice().is_empty() {
            match self.nodes.pop()? {
                Node::Leaf(leaf) => self.leaf = leaf.into_iter(),
                Node::Branch(children) => self.nodes.extend(*children),
            }
        }
        self.leaf.next()
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    fn random(number: u64) -> u64 {
        xxh3_64(&number.to_le_bytes())
    }

    /// The entries for which a node has memory. A branch counts as one for each child.
    fn capacity(node: &Node<u64, u64>) -> usize {
        match node {
            Node::Leaf(leaf) => leaf.capacity(),
            Node::Branch(children) => CHILDREN + children.iter().map(capacity).sum::<usize>(),
        }
    }

    #[test]
    fn it_behaves_as_a_sorted_map_whatever_the_hashes_are() {
        let patterns: [fn(u64) -> u64; 5] = [random, |n| n, |n| !n, |n| n << 52, |n| random(n) >> (n % 64)];
        for hash_of in patterns {
            let mut trie = HashTrie::default();
            let mut expected = BTreeMap::new();
            for step in 0..30_000 {
                let hash = hash_of(random(step) % 4000);
                let grows = step / 10_000 != 1;
                if random(!step).is_multiple_of(20) == grows {
                    assert_eq!(trie.remove(hash), expected.remove_entry(&hash));
                } else {
                    let old = trie.try_insert((hash, step)).err();
                    let old = old.map(|taken| core::mem::replace(taken.stored, taken.refused).1);
                    assert_eq!(old, expected.insert(hash, step));
                }
                assert_eq!(trie.get(hash).map(|entry| &entry.1), expected.get(&hash));
                assert_eq!(trie.len(), expected.len());
                if step % 200 == 0 {
                    let entries = trie.runs_from(hash).flatten().map(|(key, value)| (key, value));
                    assert!(entries.eq(expected.range(hash..)));
                    assert!(trie.runs_from(0).all(|run| run.len() <= LEAF_LEN_MAX));
                }
            }
            assert_eq!(BTreeMap::from_iter(trie.clone()), expected);
            while let Some(last) = expected.pop_last() {
                assert_eq!(trie.pop_last(), Some(last));
            }
            assert!(capacity(&trie.root) <= 4);
        }
    }

    #[test]
    fn its_memory_follows_the_number_of_entries() {
        let mut trie = HashTrie::default();
        for n in 1..=50_000 {
            assert!(trie.try_insert((random(n), n)).is_ok());
            assert!(n % 1000 > 0 || capacity(&trie.root) < trie.len() * 3 / 2, "{n}");
        }
        for n in 1..50_000 {
            trie.remove(random(n));
            assert!(n % 1000 > 0 || capacity(&trie.root) < trie.len() * 3, "{n}");
        }
    }
}
