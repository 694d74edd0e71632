//! The entries of a log, stored in chunks of equal size. So no operation becomes slower when the
//! log grows.
//!
//! Invariant: all chunks except the last are full. So the chunk of an entry can be computed from
//! the position of the entry. When the oldest entries are removed, the first chunk keeps empty
//! entries in their place (their number is `removed`), until the whole chunk can be removed.
//!
//! A single ring buffer would be simpler. But it would copy all entries whenever it must grow,
//! which could block the node for too long.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use raft::eraftpb::Entry as RawEntry;

use crate::collections::deferred_drop::DeferredDrop;

/// The number of entries in a full chunk.
const CHUNK: usize = 256;

#[derive(Default)]
struct Chunk {
    entries: Vec<RawEntry>,
    /// The memory size of the entries in this chunk, without those that were removed.
    bytes: usize,
}

/// The log entries that a replica has in memory.
#[derive(Default)]
pub(super) struct Entries {
    chunks: VecDeque<Chunk>,
    removed: usize,
    len: usize,
    bytes: usize,
}

impl Entries {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the approximate memory size of the entries in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the entry at a position, counted from 0.
    pub(super) fn get(&self, place: usize) -> Option<&RawEntry> {
        let at = place + self.removed;
        self.chunks.get(at / CHUNK)?.entries.get(at % CHUNK)
    }

    /// Returns the entries in a range of positions.
    pub(super) fn range(
        &self,
        places: core::ops::Range<usize>,
    ) -> impl DoubleEndedIterator<Item = &RawEntry> {
        places.map(|place| self.get(place).expect("the range is within the log"))
    }

    pub(super) fn push(&mut self, entry: RawEntry) {
        if self.chunks.back().is_none_or(|chunk| chunk.entries.len() == CHUNK) {
            self.chunks.push_back(Chunk::default());
        }
        let size = size_of_entry(&entry);
        let chunk = self.chunks.back_mut().expect("there is a chunk with space");
        chunk.bytes += size;
        chunk.entries.push(entry);
        self.bytes += size;
        self.len += 1;
    }

    /// Removes the first `count` entries. `deferred` frees their memory later, in slices.
    pub(super) fn drop_front(&mut self, count: usize, deferred: &mut DeferredDrop) {
        assert!(count <= self.len, "the log has at least `count` entries");
        self.len -= count;
        let mut to = self.removed + count;
        let mut whole = Vec::new();
        while to >= CHUNK {
            let chunk = self.chunks.pop_front().expect("`len` counts the entries of all chunks");
            self.bytes -= chunk.bytes;
            whole.push(chunk.entries);
            self.removed = 0;
            to -= CHUNK;
        }
        defer_drop(whole, deferred);
        if let Some(first) = self.chunks.front_mut() {
            let part: Vec<_> = first.entries[self.removed..to].iter_mut().map(core::mem::take).collect();
            let size: usize = part.iter().map(size_of_entry).sum();
            first.bytes -= size;
            self.bytes -= size;
            defer_drop(alloc::vec![part], deferred);
        }
        self.removed = to;
    }

    /// Removes all entries except the first `len`. `deferred` frees their memory later, in slices.
    pub(super) fn truncate(&mut self, len: usize, deferred: &mut DeferredDrop) {
        let mut over = self.len.saturating_sub(len);
        self.len -= over;
        while over > 0 {
            let last = self.chunks.back_mut().expect("`len` counts the entries of all chunks");
            let from = last.entries.len() - over.min(last.entries.len());
            let part = last.entries.split_off(from);
            over -= part.len();
            // If there is only one chunk, entries may have been removed from its front before.
            // `bytes` does not include their sizes any more, so they are not subtracted again.
            let removed = if self.chunks.len() == 1 { self.removed.saturating_sub(from) } else { 0 };
            let size: usize = part[removed..].iter().map(size_of_entry).sum();
            let last = self.chunks.back_mut().expect("the last chunk exists");
            last.bytes -= size;
            self.bytes -= size;
            if last.entries.is_empty() {
                self.chunks.pop_back();
            }
            defer_drop(alloc::vec![part], deferred);
        }
    }
}

fn defer_drop(entries: Vec<Vec<RawEntry>>, deferred: &mut DeferredDrop) {
    deferred.push(entries.into_iter().flatten().map(|entry| entry.data.len()));
}

/// Returns the approximate memory size of an entry in bytes.
pub(super) fn size_of_entry(entry: &RawEntry) -> usize {
    size_of::<RawEntry>() + entry.data.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes the same random changes to `Entries` and to a plain list, and compares them.
    #[test]
    fn chunked_entries_behave_like_a_list() {
        let (mut entries, mut plain, mut deferred) =
            (Entries::default(), VecDeque::new(), DeferredDrop::default());
        let mut random = 7u64;
        let mut next = 0u64;
        for _ in 0..4000 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let count = usize::try_from(random >> 33).expect("31 bits") % 700;
            match random >> 61 {
                0 => {
                    let count = count.min(plain.len());
                    plain.drain(..count);
                    entries.drop_front(count, &mut deferred);
                }
                1 => {
                    plain.truncate(count * 3);
                    entries.truncate(count * 3, &mut deferred);
                }
                _ => {
                    for _ in 0..count / 4 {
                        next += 1;
                        let data = alloc::vec![0; count % 9].into();
                        let entry = RawEntry { index: next, data, ..RawEntry::default() };
                        plain.push_back(entry.clone());
                        entries.push(entry);
                    }
                }
            }
            assert_eq!(entries.len(), plain.len());
            assert_eq!(entries.bytes(), plain.iter().map(size_of_entry).sum::<usize>());
            assert!(entries.range(0..entries.len()).eq(plain.iter()));
            assert_eq!(entries.get(plain.len()), None);
        }
    }

    #[test]
    fn a_long_log_is_dropped_in_slices() {
        let (mut entries, mut deferred) = (Entries::default(), DeferredDrop::default());
        for index in 0..100_000 {
            entries.push(RawEntry { index, ..RawEntry::default() });
        }
        entries.drop_front(99_900, &mut deferred);
        let mut turns = Vec::new();
        while !deferred.is_empty() {
            turns.push(deferred.drop_some());
        }
        assert!(turns.len() > 20 && turns.iter().sum::<usize>() > 99_800, "{turns:?}");
    }
}
