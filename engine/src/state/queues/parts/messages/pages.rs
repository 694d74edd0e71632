//! Which pages of the message files are probably in the page cache.
//!
//! The engine cannot ask the operating system. So a page counts as *loaded* for a while after the
//! server has loaded it, and as *cold* otherwise.
//!
//! Invariant: this decides only when a message is read, and never the result of a log entry.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;

const PAGE_BYTES: u64 = 4096;
/// One word of the bitmap has this many pages.
const WORD_PAGES: u64 = u64::BITS as u64;

/// The number of a message file. Each shard numbers its own files.
pub type FileNumber = u64;

/// Adjacent bytes of a mapped message file, which the disk can read at once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileSlice {
    pub file: FileNumber,
    pub offset: u64,
    /// Access to these bytes may cause a read from the disk.
    pub bytes: Bytes,
}

/// What the reads of the store have noted.
#[derive(Default)]
pub(super) struct Reads {
    pub(super) pages: LoadedPages,
    pub(super) trial: Option<Trial>,
    /// The messages that were read from cold pages, until `take_cold_reads` reports them.
    pub(super) cold: usize,
    /// The chunks that consumers will probably read next.
    pub(super) ahead: Vec<FileSlice>,
    pub(super) newest_file: FileNumber,
    /// A file in which a message had a wrong hash, until `take_damage` reports it.
    pub(super) damaged: Option<FileNumber>,
}

/// A call of `MessageStore::try_read` in progress.
pub(super) struct Trial {
    pub(super) slices: Vec<FileSlice>,
    pub(super) may_skip: bool,
    pub(super) has_skipped: bool,
}

/// Some bytes of a chunk's payload.
pub(super) struct InChunk<'a> {
    pub file: FileNumber,
    /// The offset of `payload` in the file.
    pub payload_offset: u64,
    pub payload: &'a Bytes,
    pub range: Range<usize>,
}

impl InChunk<'_> {
    pub(super) fn offsets(&self) -> Range<u64> {
        self.payload_offset + self.range.start as u64..self.payload_offset + self.range.end as u64
    }

    /// Adds these bytes to `slices`. The last slice grows if it is near them in the same chunk.
    pub(super) fn add_to(mut self, slices: &mut Vec<FileSlice>) {
        let offsets = self.offsets();
        if let Some(last) = slices.last().filter(|last| last.file == self.file)
            && let Some(start) = last.offset.checked_sub(self.payload_offset)
            && let Ok(start) = usize::try_from(start)
            && start < self.payload.len()
            && last.offset < offsets.end + PAGE_BYTES
            && offsets.start < last.offset + last.bytes.len() as u64 + PAGE_BYTES
        {
            self.range = self.range.start.min(start)..self.range.end.max(start + last.bytes.len());
            slices.pop();
        }
        let offset = self.offsets().start;
        slices.push(FileSlice { file: self.file, offset, bytes: self.payload.slice(self.range) });
    }
}

/// One bit for each loaded page, by the file and the number of the word.
type Bitmap = BTreeMap<(FileNumber, u64), u64>;

#[derive(Default)]
pub(super) struct LoadedPages {
    recent: Bitmap,
    older: Bitmap,
}

/// The number and the bits of each word that has pages of these bytes.
fn words(offsets: Range<u64>) -> impl Iterator<Item = (u64, u64)> {
    let first = offsets.start / PAGE_BYTES;
    let last = offsets.end.saturating_sub(1).max(offsets.start) / PAGE_BYTES;
    (first / WORD_PAGES..=last / WORD_PAGES).map(move |word| {
        let low = first.saturating_sub(word * WORD_PAGES);
        let high = (last - word * WORD_PAGES).min(WORD_PAGES - 1);
        (word, (u64::MAX << low) & (u64::MAX >> (WORD_PAGES - 1 - high)))
    })
}

impl LoadedPages {
    pub(super) fn add(&mut self, file: FileNumber, offsets: Range<u64>) {
        for (word, bits) in words(offsets) {
            *self.recent.entry((file, word)).or_default() |= bits;
        }
    }

    pub(super) fn contains(&self, file: FileNumber, offsets: Range<u64>) -> bool {
        words(offsets).all(|(word, bits)| {
            let lacks = |bitmap: &Bitmap, bits: u64| bits & !bitmap.get(&(file, word)).unwrap_or(&0);
            let missing = lacks(&self.recent, bits);
            missing == 0 || lacks(&self.older, missing) == 0
        })
    }

    /// A page is cold again after two calls.
    pub(super) fn age(&mut self) {
        self.older = core::mem::take(&mut self.recent);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_pages_count_as_loaded_for_two_periods() {
        let mut pages = LoadedPages::default();
        pages.add(1, 63 * PAGE_BYTES + 9..130 * PAGE_BYTES);
        pages.age();
        pages.add(1, 130 * PAGE_BYTES..130 * PAGE_BYTES + 1);
        assert!(pages.contains(1, 63 * PAGE_BYTES..131 * PAGE_BYTES));
        assert!(!pages.contains(1, 63 * PAGE_BYTES - 1..64 * PAGE_BYTES));
        assert!(!pages.contains(1, 130 * PAGE_BYTES..131 * PAGE_BYTES + 1));
        assert!(!pages.contains(2, 64 * PAGE_BYTES..65 * PAGE_BYTES));
        pages.age();
        assert!(!pages.contains(1, 64 * PAGE_BYTES..65 * PAGE_BYTES));
        assert!(pages.contains(1, 130 * PAGE_BYTES..131 * PAGE_BYTES));
    }

    #[test]
    fn near_bytes_of_a_chunk_share_a_slice() {
        let payload = Bytes::from(alloc::vec![0; 50_000]);
        let mut slices = Vec::new();
        for (payload_offset, range) in
            [(9, 5000..5100), (9, 5100..5200), (9, 1000..1100), (9, 49_000..50_000), (50_018, 0..10)]
        {
            InChunk { file: 1, payload_offset, payload: &payload, range }.add_to(&mut slices);
        }
        let places: Vec<_> = slices.iter().map(|slice| (slice.offset, slice.bytes.len())).collect();
        assert_eq!(places, [(1009, 4200), (49_009, 1000), (50_018, 10)]);
    }
}
