//! Reads messages, and tells the replica which parts of the files it should have loaded first.
//!
//! A read of a cold page stops the event loop until the disk answers. `shard/cold_messages.rs` says
//! how the replica avoids that.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::snapshot_chunks::FRAME;

use super::{Chunk, FileNumber, FileSlice, InChunk, Message, MessageStore, Trial, hash_of};
use crate::deliberate_bugs::Bug;
use crate::state::ordered_table::take_row;

/// When consumers have read half of a chunk, this many of the next chunks are loaded in advance.
const READ_AHEAD_CHUNKS: usize = 4;
/// A turn loads only the last so many of these chunks. A FETCH of scattered messages has passed the
/// earlier ones, and on a small node they would evict the pages that the next entry needs.
const TURN_READ_AHEAD_CHUNKS: usize = 4 * READ_AHEAD_CHUNKS;
/// So many adjacent messages in one load show that consumers read their chunk in order.
const ADJACENT_MIN: usize = 16;
/// A search ends its page when it has read at this many places of the files. A disk with 3,000
/// operations a second needs a tenth of a second for them.
const SEARCHED_PLACES_MAX: usize = 256;

impl Chunk {
    fn place(&self, range: core::ops::Range<usize>) -> InChunk<'_> {
        let (place, payload) = (self.mapped.place, &self.mapped.payload);
        InChunk { file: place.file, payload_offset: place.offset + FRAME as u64, payload, range }
    }
}

/// Stands for a message that cannot be read. The result of the caller is then not used.
fn unread_message() -> Message {
    Message { topic: 0, options: None, body: Bytes::new() }
}

impl MessageStore {
    /// Returns a copy of a message, which shares no memory with a file.
    ///
    /// If the file is damaged, the copy is wrong. No client receives it, because the engine stops
    /// without sending the results of the present `Engine::step`.
    pub(crate) fn get(&self, id: u64) -> Option<Message> {
        if let Some(row) = self.memory.rows.get(&id) {
            return Some(row.message.clone());
        }
        let (chunk, at) = self.chunks.find(id)?;
        let (reads, place) = (&mut *self.reads.borrow_mut(), chunk.place(chunk.row_range(at)));
        let (file, offsets) = (place.file, place.offsets());
        let is_cold = !reads.pages.contains(file, offsets.clone());
        if let Some(trial) = &mut reads.trial {
            place.add_to(&mut trial.slices);
            if is_cold && trial.may_skip {
                trial.has_skipped = true;
                return Some(unread_message());
            }
        } else if chunk.reads.replace(chunk.reads.get() + 1) % chunk.rows.len() == chunk.rows.len() / 2 {
            for (_, next) in self.chunks.rows.range(id + 1..).take(READ_AHEAD_CHUNKS) {
                next.place(0..next.mapped.payload.len()).add_to(&mut reads.ahead);
            }
        }
        if is_cold {
            reads.cold += 1;
            reads.pages.add(file, offsets);
        }
        reads.newest_file = reads.newest_file.max(file);

        let mut copy = Bytes::copy_from_slice(chunk.row(at));
        let is_intact = hash_of(&copy) == chunk.rows[at].hash || self.bug.is(Bug::PayloadsUnchecked);
        match take_row::<u64, Message>(&mut copy) {
            Ok((_, message)) if is_intact => Some(message),
            _ => {
                reads.damaged = Some(file);
                Some(unread_message())
            }
        }
    }

    /// Runs `read`, which changes nothing. With `may_skip`, it gets empty messages in place of cold
    /// ones.
    ///
    /// # Errors
    /// If a message was skipped. Returns what must be loaded before the next try.
    pub(crate) fn try_read<R>(&self, may_skip: bool, read: impl FnOnce() -> R) -> Result<R, Vec<FileSlice>> {
        self.reads.borrow_mut().trial = Some(Trial { slices: Vec::new(), may_skip, has_skipped: false });
        let result = read();
        let trial = self.reads.borrow_mut().trial.take();
        trial.filter(|trial| trial.has_skipped).map_or(Ok(result), |trial| Err(trial.slices))
    }

    /// Returns true if the search in `try_read` must end its page. Cold and loaded messages count
    /// alike, so that the next try ends no later.
    pub(crate) fn has_searched_enough(&self) -> bool {
        self.reads.borrow().trial.as_ref().is_some_and(|trial| trial.slices.len() >= SEARCHED_PLACES_MAX)
    }

    pub(crate) fn has_files(&self) -> bool {
        self.chunks.live > 0
    }

    fn place_in_file(&self, id: u64) -> Option<InChunk<'_>> {
        self.chunks.find(id).map(|(chunk, at)| chunk.place(chunk.row_range(at)))
    }

    /// Returns true if `get` of this message may have to wait for the disk.
    pub(crate) fn is_cold(&self, id: u64) -> bool {
        let place = self.place_in_file(id);
        place.is_some_and(|place| !self.reads.borrow().pages.contains(place.file, place.offsets()))
    }

    /// The parts of files that have these messages. Adjacent ones bring the rest of their chunk.
    /// Otherwise each FETCH of small messages would wait for a load of its own.
    pub(crate) fn slices_of(&self, mut ids: Vec<u64>) -> Vec<FileSlice> {
        ids.sort_unstable();
        ids.dedup();
        let mut slices = Vec::new();
        let mut adjacent = 0;
        for place in ids.into_iter().filter_map(|id| self.place_in_file(id)) {
            let rest = InChunk { range: place.range.start..place.payload.len(), ..place };
            let count = slices.len();
            place.add_to(&mut slices);
            adjacent = if slices.len() == count { adjacent + 1 } else { 1 };
            if adjacent == ADJACENT_MIN {
                rest.add_to(&mut slices);
            }
        }
        slices
    }

    pub(crate) fn note_loaded(&mut self, slices: &[FileSlice]) {
        for FileSlice { file, offset, bytes } in slices {
            self.reads.get_mut().pages.add(*file, *offset..offset + bytes.len() as u64);
        }
    }

    /// See `LoadedPages::age`.
    pub(crate) fn age_pages(&mut self) {
        self.reads.get_mut().pages.age();
    }

    /// Returns the number of messages that were read from cold pages since the last call.
    pub(crate) fn take_cold_reads(&mut self) -> usize {
        core::mem::take(&mut self.reads.get_mut().cold)
    }

    /// The highest number of a file from which a message was read; 0 if there is none.
    pub(crate) fn newest_read_file(&self) -> FileNumber {
        self.reads.borrow().newest_file
    }

    /// Returns the chunks that consumers will probably read next.
    pub(crate) fn take_read_ahead(&mut self) -> Vec<FileSlice> {
        let mut ahead = core::mem::take(&mut self.reads.get_mut().ahead);
        ahead.drain(..ahead.len().saturating_sub(TURN_READ_AHEAD_CHUNKS));
        ahead
    }

    /// Returns a file in which a read has found a damaged message, if there is one. Each damage is
    /// reported only once.
    pub(crate) fn take_damage(&mut self) -> Option<FileNumber> {
        self.reads.get_mut().damaged.take()
    }
}
