//! Loads a snapshot in slices, so that a large one does not block the engine.

use alloc::collections::BTreeMap;
use bytes::Bytes;
use core::sync::atomic::{AtomicU64, Ordering};
use quorate_protocol::id::{Index, ShardId};
use quorate_protocol::snapshot_chunks::{Chunks, FOOTER, HEADER, MessageChunks, ROWS};
use quorate_protocol::wire::{Malformed, Wire};

use super::header::Header;
use super::sections::Sections;
use crate::collections::deferred_drop::DeferredDrop;
use crate::persistent_types::Meta;
use crate::state::State;
use crate::state::queues::{FileNumber, MappedChunk};

/// Where loaders add up the bytes that they have read, so that another thread can show progress.
#[derive(Debug, Clone, Copy, Default)]
pub struct LoadCounter(pub Option<&'static AtomicU64>);

impl LoadCounter {
    fn add(self, bytes: usize) {
        if let Some(counter) = self.0 {
            counter.fetch_add(bytes as u64, Ordering::Relaxed);
        }
    }
}

/// Loads a snapshot piece by piece into a new state.
pub struct Loader {
    chunks: Chunks,
    header: Option<Header>,
    state: State,
    /// The rows of the current chunk that are not loaded into `state` yet.
    sections: Sections,
    /// True if the input is a file that is mapped into memory. The state then gets copies of the
    /// bytes, so that it does not depend on the file.
    is_mapped: bool,
    rows: u64,
    complete: bool,
    counter: LoadCounter,
}

impl Loader {
    /// Creates a loader for the snapshot of a shard at an index.
    #[must_use]
    pub fn new(shard: ShardId, index: Index, meta: &Meta) -> Self {
        Self {
            chunks: Chunks::new(shard, index),
            header: None,
            state: State::empty(shard, meta),
            sections: Sections::default(),
            is_mapped: false,
            rows: 0,
            complete: false,
            counter: LoadCounter::default(),
        }
    }

    pub fn set_counter(&mut self, counter: LoadCounter) {
        self.counter = counter;
    }

    /// Declares that the input is a file that is mapped into memory. The loaded state then gets
    /// copies of the bytes, so that it does not depend on the file.
    pub fn copy_input(&mut self) {
        self.is_mapped = true;
    }

    /// Returns the state as far as it is loaded. Queue messages that are stored outside of the
    /// snapshot file may still be missing.
    pub fn state(&mut self) -> &mut State {
        &mut self.state
    }

    /// Adds the next bytes and loads them. Returns true when the snapshot is complete.
    ///
    /// # Errors
    /// If the snapshot is damaged.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<bool, Malformed> {
        self.take(Bytes::copy_from_slice(bytes));
        let mut budget = usize::MAX;
        self.work(&mut budget)
    }

    /// Adds the next bytes, which `work` loads later.
    pub fn take(&mut self, bytes: Bytes) {
        self.chunks.feed(bytes);
    }

    /// The number of bytes that were added and are not loaded yet.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.chunks.waiting() + self.sections.len()
    }

    /// Returns true if `work` has anything to load.
    #[must_use]
    pub fn has_work(&self) -> bool {
        !self.sections.is_empty() || self.chunks.has_next()
    }

    /// Loads the added bytes. The work reduces `budget` (see `Sections::load`), and ends when
    /// nothing is left of it. Returns true when the snapshot is complete. Bytes after its end are
    /// not read.
    ///
    /// # Errors
    /// If the snapshot is damaged.
    pub fn work(&mut self, budget: &mut usize) -> Result<bool, Malformed> {
        while *budget > 0 && !self.complete {
            if !self.sections.is_empty() {
                self.rows += self.sections.load(&mut self.state, budget)?;
                continue;
            }
            let Some((kind, payload)) = self.chunks.next()? else { break };
            self.counter.add(payload.len());
            // Computing the checksum of a chunk takes time too, so it uses a part of the budget.
            *budget = budget.saturating_sub(payload.len() / 8);
            match kind {
                HEADER if self.header.is_none() => {
                    let header = Header::decode(payload, self.chunks.of())?;
                    self.state.set_snapshot_level(header.level());
                    self.header = Some(header);
                }
                ROWS if self.header.is_some() && !self.complete => {
                    let payload = if self.is_mapped { Bytes::copy_from_slice(&payload) } else { payload };
                    self.sections = Sections::new(payload);
                }
                FOOTER if self.header.is_some() && !self.complete => self.finish(payload)?,
                _ => return Err(Malformed("a chunk of the snapshot is not in its place")),
            }
        }
        Ok(self.complete)
    }

    /// Loads the queue messages that are not in the snapshot file itself, but in the message files
    /// that it names. `files` contains these files, mapped into memory.
    ///
    /// # Errors
    /// If messages are missing or damaged.
    pub fn load_messages(&mut self, files: &BTreeMap<FileNumber, Bytes>) -> Result<(), Malformed> {
        self.load_sound_messages(files)?;
        self.check_messages()
    }

    /// The first phase of `load_messages`: loads the messages whose checksums are correct.
    pub(crate) fn load_sound_messages(
        &mut self,
        files: &BTreeMap<FileNumber, Bytes>,
    ) -> Result<(), Malformed> {
        load_chunks(&mut self.state, self.chunks.of().0, files, self.counter)
    }

    /// The second phase of `load_messages`: checks that no message is missing.
    pub(crate) fn check_messages(&self) -> Result<(), Malformed> {
        let lacks_chunks = self.state.queues.store().lacks_chunks();
        if lacks_chunks { Err(Malformed("a message file is damaged or missing")) } else { Ok(()) }
    }

    /// Moves the loaded state to `deferred`, which drops it in slices.
    pub fn discard(self, deferred: &mut DeferredDrop) {
        self.state.discard(deferred);
    }

    fn finish(&mut self, payload: Bytes) -> Result<(), Malformed> {
        check_footer(payload, (self.rows, self.state.digest()), &mut self.state)?;
        self.complete = true;
        Ok(())
    }

    /// Returns the header and the loaded state. It first builds the indexes that are not complete,
    /// so a caller that must not block calls `Queues::finish_load` before.
    ///
    /// # Panics
    /// If the snapshot is not complete.
    #[must_use]
    pub fn into_state(mut self) -> (Header, State) {
        assert!(self.complete, "the snapshot is complete");
        self.state.queues.finish_load(&mut usize::MAX.clone());
        self.state.share_downtime();
        (self.header.expect("a complete snapshot has a header"), self.state)
    }
}

/// Compares the footer with the number and the digest of the rows that were read.
pub(super) fn check_footer(mut payload: Bytes, read: (u64, u64), state: &mut State) -> Result<(), Malformed> {
    if <(u64, u64)>::take(&mut payload)? != read {
        return Err(Malformed("the rows of the snapshot do not match its footer"));
    }
    if state.has_counters() { Ok(()) } else { Err(Malformed("the snapshot lacks a counter")) }
}

/// Loads the sound chunks of message files that the snapshot in `state` names, and completes the
/// indexes.
pub(crate) fn load_chunks(
    state: &mut State,
    shard: ShardId,
    files: &BTreeMap<FileNumber, Bytes>,
    counter: LoadCounter,
) -> Result<(), Malformed> {
    for (&file, bytes) in files {
        for chunk in MessageChunks::new(shard, bytes.clone()) {
            counter.add(chunk.payload.len());
            state.queues.load_chunk(MappedChunk::new(file, chunk))?;
        }
    }
    state.queues.finish_load(&mut usize::MAX.clone());
    Ok(())
}
