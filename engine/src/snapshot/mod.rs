//! Writes and loads snapshots of a shard's state.
//!
//! A snapshot is written in slices while the state changes, and loaded in pieces.
//!
//! ```text
//!  file: chunks (protocol/src/snapshot_chunks.rs): header, rows, rows, …, footer
//!
//!  header (kind 1): "QSNP", version u8, shard u16, index u64, term u64, shard time u64,
//!                   configuration
//!  rows   (kind 2): sections of one table each: table u64, rows u64,
//!                   the rows (key, value) in key order
//!  footer (kind 3): rows u64 in the whole file, digest u64 of the state
//! ```
//!
//! Integers are little-endian. All fields use the encoding of `protocol/src/wire.rs`. A chunk is
//! valid only in the file of its shard and index. The file does not contain messages that are in
//! message files (`state/queues/message_store.rs`). It names them instead.
//!
//! Invariants:
//! - The rows are those of the state at the index in the header, even if the state changes while
//!   they are written.
//! - A snapshot is valid only with its footer, and only if the loaded state has the digest of the
//!   footer.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use core::cmp::Ordering;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{Index, ShardId, Term};
use quorate_protocol::limits::SNAPSHOT_SLICE as SLICE;
use quorate_protocol::snapshot_chunks::{self, Chunks, FOOTER, FRAME, HEADER, MessageChunks, Place, ROWS};
use quorate_protocol::wire::{Malformed, Wire};
use quorate_protocol::wire_struct;

use crate::deferred_drop::DeferredDrop;
use crate::persistent_types::{Configuration, Meta};
use crate::state::queues::{FileNumber, MappedChunk};
use crate::state::{Sections, State};

/// The version of the snapshot format at feature level 1. Each further level has the next version.
const FIRST_VERSION: u8 = 9;
const MAGIC: u32 = u32::from_le_bytes(*b"QSNP");

wire_struct! {
    /// The header of a snapshot file: its first chunk.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Header {
        /// Always "QSNP". This marks the file as a snapshot.
        pub magic: u32,
        /// The version of the snapshot format.
        pub version: u8,
        pub shard: ShardId,
        /// The index of the last log entry that the state contains.
        pub index: Index,
        /// The term of the last log entry that the state contains.
        pub term: Term,
        /// The shard time of the state, in milliseconds.
        pub time: u64,
        /// The set of replicas of the shard at `index`.
        pub conf: Configuration,
    }
}

impl Header {
    /// Creates a header of feature level 1. `Writer` gives it the level of the state.
    #[must_use]
    pub fn new(shard: ShardId, at: (Index, Term), time: u64, conf: Configuration) -> Self {
        Self { magic: MAGIC, version: FIRST_VERSION, shard, index: at.0, term: at.1, time, conf }
    }

    fn decode(payload: Bytes, of: (ShardId, Index)) -> Result<Self, Malformed> {
        if payload.get(4).is_some_and(|version| compare(*version) == Ordering::Greater) {
            return Err(Malformed("a newer release has written it; use that release, or a later one"));
        }
        let header = Self::from_wire(payload)?;
        if header.magic != MAGIC || compare(header.version).is_ne() || (header.shard, header.index) != of {
            return Err(Malformed("the snapshot belongs to another release, shard or index"));
        }
        Ok(header)
    }

    /// The feature level of the state, which determines the tables and their rows.
    #[must_use]
    pub fn level(&self) -> FeatureLevel {
        level_of(self.version)
    }
}

fn level_of(version: u8) -> FeatureLevel {
    FeatureLevel(version.saturating_sub(FIRST_VERSION - 1).into())
}

/// Compares a version with the range of versions that this release reads.
fn compare(version: u8) -> Ordering {
    let level = level_of(version);
    level.cmp(&level.clamp(FeatureLevel::FIRST, FeatureLevel::NEWEST))
}

/// Encodes a snapshot chunk by chunk.
pub struct Writer {
    header: Header,
    offset: u64,
    table: usize,
    rows: u64,
    digest: u64,
    is_complete: bool,
}

impl Writer {
    /// Starts a snapshot of the state as it is now.
    pub fn new(header: Header, state: &mut State) -> Self {
        let version = FIRST_VERSION - 1 + u8::try_from(state.level().0).expect("there are few levels");
        let header = Header { version, ..header };
        state.begin_walk();
        Self { header, offset: 0, table: 0, rows: 0, digest: state.digest(), is_complete: false }
    }

    #[must_use]
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Returns the number of bytes that were encoded so far.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.offset
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.offset == 0
    }

    /// Returns the next bytes of the snapshot file and their offset in it. `None` when the file is
    /// complete.
    pub fn slice(&mut self, state: &mut State) -> Option<(u64, Bytes)> {
        if self.is_complete {
            return None;
        }
        let start = self.offset;
        let mut out = Vec::with_capacity(SLICE + SLICE / 8);
        if start == 0 {
            let header = self.header.to_wire();
            self.chunk(HEADER, &header, &mut out);
        }
        let rows = out.len();
        out.extend_from_slice(&[0; FRAME]);
        let (count, more) = state.show(self.header.level(), &mut self.table, rows + SLICE, &mut out);
        self.rows += count;
        self.offset += snapshot_chunks::complete(ROWS, self.place(), &mut out[rows..]);
        if !more {
            let mut footer = Vec::new();
            self.rows.put(&mut footer);
            self.digest.put(&mut footer);
            self.chunk(FOOTER, &footer, &mut out);
            self.is_complete = true;
        }
        Some((start, out.into()))
    }

    fn chunk(&mut self, kind: u8, payload: &[u8], out: &mut Vec<u8>) {
        self.offset += snapshot_chunks::put(kind, payload, self.place(), out);
    }

    /// The numbers that the checksum of the next chunk covers.
    fn place(&self) -> Place {
        (self.header.shard, self.header.index, self.offset)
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
        }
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

    /// Loads the added bytes. The work reduces `budget` (see `State::load`), and ends when nothing
    /// is left of it. Returns true when the snapshot is complete. Bytes after its end are not read.
    ///
    /// # Errors
    /// If the snapshot is damaged.
    pub fn work(&mut self, budget: &mut usize) -> Result<bool, Malformed> {
        while *budget > 0 && !self.complete {
            if !self.sections.is_empty() {
                self.rows += self.state.load(&mut self.sections, budget)?;
                continue;
            }
            let Some((kind, payload)) = self.chunks.next()? else { break };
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

    /// The first step of `load_messages`: loads the messages whose checksums are correct.
    pub(crate) fn load_sound_messages(
        &mut self,
        files: &BTreeMap<FileNumber, Bytes>,
    ) -> Result<(), Malformed> {
        load_chunks(&mut self.state, self.chunks.of().0, files)
    }

    /// The second step of `load_messages`: checks that no message is missing.
    pub(crate) fn check_messages(&self) -> Result<(), Malformed> {
        let lacks_chunks = self.state.queues.lacks_chunks();
        if lacks_chunks { Err(Malformed("a message file is damaged or missing")) } else { Ok(()) }
    }

    /// Moves the loaded state to `deferred`, which drops it in small steps.
    pub fn discard(self, deferred: &mut DeferredDrop) {
        self.state.discard(deferred);
    }

    fn finish(&mut self, mut payload: Bytes) -> Result<(), Malformed> {
        let (rows, digest) = (u64::take(&mut payload)?, u64::take(&mut payload)?);
        if rows != self.rows || digest != self.state.digest() {
            return Err(Malformed("the rows of the snapshot do not match its footer"));
        }
        if !self.state.has_counters() {
            return Err(Malformed("the snapshot lacks a counter"));
        }
        self.complete = true;
        Ok(())
    }

    /// Returns the header and the loaded state.
    ///
    /// # Panics
    /// If the snapshot is not complete.
    #[must_use]
    pub fn into_state(self) -> (Header, State) {
        assert!(self.complete, "the snapshot is complete");
        (self.header.expect("a complete snapshot has a header"), self.state)
    }
}

/// Loads the sound chunks of message files that the snapshot in `state` names.
pub(crate) fn load_chunks(
    state: &mut State,
    shard: ShardId,
    files: &BTreeMap<FileNumber, Bytes>,
) -> Result<(), Malformed> {
    for (&file, bytes) in files {
        for chunk in MessageChunks::new(shard, bytes.clone()) {
            state.queues.load_chunk(MappedChunk::new(file, chunk))?;
        }
    }
    Ok(())
}

/// Returns the kind and the payload of the chunk at an offset of a snapshot file, if it is sound.
pub(crate) fn chunk_at(file: &Bytes, (shard, index): (ShardId, Index), offset: usize) -> Option<(u8, Bytes)> {
    let &[l0, l1, l2, l3, c0, c1, c2, c3, kind] = file.get(offset..)?.first_chunk::<FRAME>()?;
    let payload = file[offset + FRAME..].get(..u32::from_le_bytes([l0, l1, l2, l3]) as usize)?;
    let checksum = snapshot_chunks::checksum(kind, payload, (shard, index, offset as u64));
    (checksum == u32::from_le_bytes([c0, c1, c2, c3])).then(|| (kind, file.slice_ref(payload)))
}

/// Returns the header of a snapshot file if it is sound, even if the rest of the file is not.
pub(crate) fn read_header(file: &Bytes, shard: ShardId, index: Index) -> Option<Header> {
    let (HEADER, payload) = chunk_at(file, (shard, index), 0)? else { return None };
    Header::decode(payload, (shard, index)).ok()
}

/// Compares the version of a snapshot file with the versions that this release reads. Returns
/// `None` if the beginning of the file is damaged.
#[must_use]
pub fn compare_version(file: &Bytes, shard: ShardId, index: Index) -> Option<Ordering> {
    let (HEADER, payload) = chunk_at(file, (shard, index), 0)? else { return None };
    // In every version of the format, the header begins with "QSNP" and the version number. So this
    // release can always read the version.
    let version = payload.get(4).filter(|_| payload.starts_with(&MAGIC.to_le_bytes()))?;
    Some(compare(*version))
}

/// Checks all checksums of a snapshot file, and returns its header. Does not decode the data of the
/// shard.
///
/// # Errors
/// If the file is damaged or incomplete.
pub fn check(file: &Bytes, shard: ShardId, index: Index) -> Result<Header, Malformed> {
    check_until_damage(file, shard, index, &mut 0)
}

/// Checks all checksums of a snapshot file, and returns its header. If the file is damaged,
/// `offset` is then the beginning of the first damaged chunk.
///
/// # Errors
/// If the file is damaged or incomplete.
pub fn check_until_damage(
    file: &Bytes,
    shard: ShardId,
    index: Index,
    offset: &mut usize,
) -> Result<Header, Malformed> {
    let mut header = None;
    loop {
        let at = *offset;
        let frame = file.get(at..).and_then(|rest| rest.first_chunk::<FRAME>());
        let Some(&[l0, l1, l2, l3, c0, c1, c2, c3, kind]) = frame else {
            return Err(Malformed("the snapshot ends without its footer"));
        };
        let length = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
        let Some(payload) = file.get(at + FRAME..).and_then(|rest| rest.get(..length)) else {
            return Err(Malformed("the snapshot ends within a chunk"));
        };
        if snapshot_chunks::checksum(kind, payload, (shard, index, at as u64))
            != u32::from_le_bytes([c0, c1, c2, c3])
        {
            return Err(Malformed("a chunk of the snapshot is damaged"));
        }
        match (kind, header) {
            (HEADER, None) => {
                let found = Header::from_wire(file.slice(at + FRAME..at + FRAME + length))?;
                if found.magic != MAGIC || compare(found.version).is_ne() {
                    return Err(Malformed("the snapshot belongs to another release"));
                }
                header = Some(found);
            }
            (ROWS, Some(found)) => header = Some(found),
            (FOOTER, Some(found)) => return Ok(found),
            _ => return Err(Malformed("a chunk of the snapshot is not in its place")),
        }
        *offset += FRAME + length;
    }
}

#[cfg(test)]
mod tests;
