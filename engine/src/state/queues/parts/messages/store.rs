//! Stores the messages of a shard: the newest ones in memory, older ones in message files.
//!
//! When the messages in memory need much space, the replica writes them to a new message file and
//! maps this file into memory (`shard/message_files.rs`). From then on, the store needs only 24
//! bytes of memory for each of them. The messages themselves are in the page cache of the operating
//! system, which frees this memory when it is needed.
//!
//! ```text
//!  message file: chunks (protocol/src/snapshot_chunks.rs) of the kind MESSAGES, each with
//!                rows (ID u64, message) in the order of their IDs
//! ```
//!
//! Invariants:
//! - Replicated state contains the messages, but not whether they are in memory or in a file. So
//!   this affects neither digests nor replies.
//! - The ID ranges of two chunks do not overlap, and the IDs of messages in memory are outside of
//!   these ranges.
//! - For every message in a file, the store has a hash in memory. Whenever the message is used, its
//!   bytes are copied first, and then the copy is checked. To check the file once would not
//!   suffice, because the operating system may read it from the disk again at any time. If the hash
//!   is wrong, then `take_damage` reports it, and the engine stops without sending the results of
//!   the present `Engine::step`.

mod reads;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::{Bytes, BytesMut};
use core::cell::{Cell, RefCell};
use core::ops::Bound::{Excluded, Included, Unbounded};
use core::ops::Range;
use quorate_protocol::id::ShardId;
use quorate_protocol::snapshot_chunks::{self, FRAME, MESSAGES, MessageChunk};
use quorate_protocol::wire::{Malformed, Wire};
use quorate_protocol::wire_struct;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::pages::{FileNumber, FileSlice, InChunk, Reads, Trial};
use super::rows::Message;
use crate::collections::compact_bytes::compact_bytes;
use crate::collections::deferred_drop::DeferredDrop;
use crate::collections::deque_map::DequeMap;
use crate::deliberate_bugs::ActiveBug;
use crate::state::ordered_table::{Rows, take_row};
use crate::state::table_id::TableId;
use crate::state::tables::tables;

/// A chunk of a message file is complete when its messages have at least this many bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// The approximate memory of a message besides its body, in bytes.
const MEMORY_OVERHEAD_BYTES: usize = 128;
/// The size of a buffer that the bodies of new messages share.
const BUFFER_BYTES: usize = 64 << 10;
/// The limit for all shared buffers is twice the memory of the messages, plus this size.
const SPARE_BUFFER_BYTES: usize = 1 << 20;

/// The place of a chunk (a part of a message file) on the disk of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkPlace {
    pub file: FileNumber,
    pub offset: u64,
    /// The length of the chunk, including its frame (length, checksum and kind).
    pub length: u64,
}

/// A chunk (a part of a message file) that is mapped into memory. Until a new file is synced and
/// mapped, `payload` refers to the buffer from which the chunk is written.
#[derive(Debug, Clone)]
pub struct MappedChunk {
    pub place: ChunkPlace,
    /// The checksum that precedes the payload in the file.
    pub checksum: u32,
    pub payload: Bytes,
    /// For each message, whether it was deleted when `MessageStore::chunks` has returned the chunk.
    /// `None` if none was.
    pub deleted: Option<Arc<[bool]>>,
}

impl MappedChunk {
    /// Describes a chunk in the message file with the number `file`.
    #[must_use]
    pub fn new(file: FileNumber, chunk: MessageChunk) -> Self {
        let MessageChunk { offset, checksum, payload } = chunk;
        let place = ChunkPlace { file, offset, length: (FRAME + payload.len()) as u64 };
        Self { place, checksum, payload, deleted: None }
    }

    /// If the chunk belongs to `file`, lets it refer to `bytes`, the mapping of this file.
    ///
    /// # Panics
    /// If the mapping ends before the chunk.
    pub fn use_mapping(&mut self, file: FileNumber, bytes: &Bytes) {
        if self.place.file == file {
            let start = usize::try_from(self.place.offset).expect("a mapped file fits in memory") + FRAME;
            self.payload = bytes.slice(start..start + self.payload.len());
        }
    }
}

wire_struct! {
    /// Refers to a chunk. A snapshot contains one such row for each chunk, instead of the messages
    /// in it. The key of the row is the ID of the chunk's first message.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ChunkRow {
        /// The checksum and the length of the chunk's payload. With them, the chunk is found in the
        /// message files when the snapshot is loaded.
        pub checksum: u32,
        pub length: u32,
        /// The positions of the deleted messages in the chunk, counted from 0. The file still
        /// contains these messages, but they must not be loaded.
        pub deleted: Vec<u32>,
        /// The sum of the hashes of the messages that are not deleted. With it, damage is detected
        /// when the chunk is loaded.
        pub digest: u64,
    }
}

impl ChunkRow {
    /// Returns true if a payload differs at most in the deleted messages (`blanks.rs`).
    fn has_same_messages(&self, payload: &Bytes) -> bool {
        decode(payload).is_ok_and(|rows| {
            let live = rows.iter().zip(0..).filter(|(_, at)| self.deleted.binary_search(at).is_err());
            live.fold(0, |sum: u64, ((row, _), _)| sum.wrapping_add(row.hash)) == self.digest
        })
    }
}

fn hash_of(row: &[u8]) -> u64 {
    xxh3_64_with_seed(row, TableId::Messages.number())
}

/// The messages in memory.
#[derive(Default)]
struct Memory {
    rows: DequeMap<u64, MemoryRow>,
    bytes: usize,
    /// The sum of the hashes of all messages.
    digest: u64,
    scan: Option<SnapshotScan>,
    scratch: Vec<u8>,
    /// The unused rest of the newest shared buffer.
    buffer: BytesMut,
    /// The first and the last ID in each shared buffer that may still be in use, oldest first.
    buffers: VecDeque<(u64, u64)>,
}

struct MemoryRow {
    hash: u64,
    message: Message,
}

/// The progress of a snapshot that copies the messages in memory in several slices. It ends with
/// the message `last`. Messages that are added later have higher IDs and are not part of it.
struct SnapshotScan {
    cursor: Option<u64>,
    last: u64,
    /// Messages that were deleted before the snapshot has read them. The snapshot must still
    /// contain them, because it shows the state at its beginning.
    deleted: BTreeMap<u64, Message>,
}

impl Memory {
    /// Copies a short body out of its log entry. New messages share buffers, because to allocate
    /// and free each body would take longer than to copy it.
    fn copy_body(&mut self, id: u64, body: Bytes) -> Bytes {
        let is_new = self.buffers.back().is_none_or(|(_, last)| id > *last);
        if !is_new || body.is_empty() || body.len() >= BUFFER_BYTES / 16 {
            return compact_bytes(body);
        }
        match self.buffers.back_mut() {
            Some((_, last)) if body.len() <= self.buffer.capacity() => *last = id,
            _ => {
                self.release_buffers();
                self.buffer = BytesMut::with_capacity(BUFFER_BYTES);
                self.buffers.push_back((id, id));
            }
        }
        self.buffer.extend_from_slice(&body);
        self.buffer.split().freeze()
    }

    /// A single message keeps its whole buffer in memory. So if the buffers are mostly unused, the
    /// messages in the two oldest ones get memory of their own.
    fn release_buffers(&mut self) {
        if self.buffers.len() * BUFFER_BYTES <= 2 * self.bytes + SPARE_BUFFER_BYTES {
            return;
        }
        for (first, last) in self.buffers.drain(..2) {
            let ids: Vec<u64> = self.rows.range(first..=last).map(|(id, _)| *id).collect();
            for id in &ids {
                let body = &mut self.rows.get_mut(id).expect("the row was just seen").message.body;
                *body = compact_bytes(core::mem::take(body));
            }
        }
    }

    fn insert(&mut self, id: u64, message: Message) {
        let mut message = Message { body: self.copy_body(id, message.body), ..message };
        message.compact_details();
        self.scratch.clear();
        id.put(&mut self.scratch);
        message.put(&mut self.scratch);
        let hash = hash_of(&self.scratch);
        // The buffer is reused for the next message. If it has grown for a large message, most of
        // its memory is freed.
        self.scratch.shrink_to(64 << 10);
        self.bytes += message.payload_bytes() as usize + MEMORY_OVERHEAD_BYTES;
        self.digest = self.digest.wrapping_add(hash);
        let before = self.rows.insert(id, MemoryRow { hash, message });
        assert!(before.is_none(), "message IDs are never reused");
    }

    fn remove(&mut self, id: u64) -> Option<MemoryRow> {
        let row = self.rows.remove(&id)?;
        self.bytes -= row.message.payload_bytes() as usize + MEMORY_OVERHEAD_BYTES;
        self.digest = self.digest.wrapping_sub(row.hash);
        if let Some(scan) = &mut self.scan
            && id <= scan.last
            && scan.cursor.is_none_or(|cursor| id > cursor)
        {
            scan.deleted.insert(id, row.message.clone());
        }
        self.release_buffers();
        Some(row)
    }
}

/// The messages in message files.
#[derive(Default)]
struct Chunks {
    /// The loaded chunks, by the ID of their first message.
    rows: DequeMap<u64, Chunk>,
    /// Chunks to which the loaded snapshot refers, and that are not loaded yet, by the ID of their
    /// first message.
    missing: BTreeMap<u64, ChunkRow>,
    /// The sum of the hashes of all messages in chunks, including the chunks that are not loaded
    /// yet.
    digest: u64,
    files: BTreeMap<FileNumber, FileUse>,
    /// The number of messages in all loaded chunks, without the deleted ones.
    live: usize,
    /// The rows of the chunks that are not written to the present snapshot yet. They are in
    /// reverse order, because `write_rows` takes the next one from the end.
    scan: Vec<(u64, ChunkRow)>,
}

/// A loaded chunk. It has at least one message that is not deleted.
struct Chunk {
    mapped: MappedChunk,
    rows: Box<[FileRow]>,
    /// The number of messages that are not deleted. At 0, the chunk is removed.
    live: usize,
    digest: u64,
    /// How often a message was read. Each consumer group reads all messages once.
    reads: Cell<usize>,
    /// The position of the message that was found last. Usually it or the next one is needed again.
    recent: Cell<usize>,
}

#[derive(Debug, Clone, Copy)]
struct FileRow {
    id: u64,
    hash: u64,
    /// The offset of the encoded message in the chunk's payload. It ends where the next one begins.
    offset: u32,
    /// `Message::payload_bytes`, or `DELETED`.
    payload_bytes: u32,
}

impl FileRow {
    /// An `Option` would need 8 more bytes for each message.
    const DELETED: u32 = u32::MAX;

    fn is_live(&self) -> bool {
        self.payload_bytes != Self::DELETED
    }
}

/// The chunks of a file that have messages, and the bytes of the messages that are not deleted.
#[derive(Debug, Clone, Copy, Default)]
struct FileUse {
    chunks: usize,
    live: u64,
}

impl Chunk {
    fn find(&self, id: u64) -> Option<usize> {
        let near = (self.recent.get()..self.rows.len()).take(2).find(|at| self.rows[*at].id == id);
        let at = near.or_else(|| self.rows.binary_search_by_key(&id, |row| row.id).ok())?;
        self.recent.set(at);
        self.rows[at].is_live().then_some(at)
    }

    /// The place of a message with its ID in the payload.
    fn row_range(&self, at: usize) -> Range<usize> {
        let end = self.rows.get(at + 1).map_or(self.mapped.payload.len(), |next| next.offset as usize);
        self.rows[at].offset as usize..end
    }

    /// The bytes of a message with its ID, as they are encoded in the file.
    fn row(&self, at: usize) -> &[u8] {
        &self.mapped.payload[self.row_range(at)]
    }

    /// The positions of the messages that are not deleted.
    fn live_rows(&self) -> impl Iterator<Item = usize> {
        (0..self.rows.len()).filter(|at| self.rows[*at].is_live())
    }

    fn live_bytes(&self) -> u64 {
        self.live_rows().map(|at| self.row(at).len() as u64).sum()
    }

    fn with_deletions(&self) -> MappedChunk {
        let deleted =
            (self.live < self.rows.len()).then(|| self.rows.iter().map(|row| !row.is_live()).collect());
        MappedChunk { deleted, ..self.mapped.clone() }
    }

    fn snapshot_row(&self) -> ChunkRow {
        let deleted = self.rows.iter().zip(0..).filter(|(row, _)| !row.is_live()).map(|(_, at)| at);
        let deletions = self.rows.len() - self.live;
        ChunkRow {
            checksum: self.mapped.checksum,
            length: u32::try_from(self.mapped.payload.len()).expect("a chunk is short"),
            deleted: deleted.take(deletions).collect(),
            digest: self.digest,
        }
    }
}

/// Decodes the messages of a chunk, and computes their hashes, with which later reads detect
/// damage.
fn decode(payload: &Bytes) -> Result<Vec<(FileRow, Message)>, Malformed> {
    let mut rest = payload.clone();
    let mut rows: Vec<(FileRow, Message)> = Vec::new();
    while !rest.is_empty() {
        let start = payload.len() - rest.len();
        let (id, message) = take_row::<u64, Message>(&mut rest)?;
        let row = &payload[start..payload.len() - rest.len()];
        if rows.last().is_some_and(|(last, _)| last.id >= id) {
            return Err(Malformed("the messages of a chunk are not in order"));
        }
        let number = |n: usize| u32::try_from(n).map_err(|_| Malformed("a chunk of messages is too long"));
        rows.push((
            FileRow {
                id,
                hash: hash_of(row),
                offset: number(start)?,
                payload_bytes: message.payload_bytes(),
            },
            message,
        ));
    }
    if rows.is_empty() { Err(Malformed("a chunk without messages")) } else { Ok(rows) }
}

impl Chunks {
    fn find(&self, id: u64) -> Option<(&Chunk, usize)> {
        let chunk = self.rows.range(..=id).next_back()?.1;
        Some((chunk, chunk.find(id)?))
    }

    fn insert(&mut self, chunk: Chunk) {
        let file = self.files.entry(chunk.mapped.place.file).or_default();
        file.chunks += 1;
        file.live += chunk.live_bytes();
        self.digest = self.digest.wrapping_add(chunk.digest);
        self.live += chunk.live;
        let before = self.rows.insert(chunk.rows[0].id, chunk);
        assert!(before.is_none(), "chunks do not overlap");
    }

    fn remove(&mut self, first: u64) -> Option<Chunk> {
        let chunk = self.rows.remove(&first)?;
        let file = self.files.get_mut(&chunk.mapped.place.file).expect("every chunk belongs to a file");
        file.chunks -= 1;
        self.live -= chunk.live;
        file.live -= chunk.live_bytes();
        if file.chunks == 0 {
            self.files.remove(&chunk.mapped.place.file);
        }
        self.digest = self.digest.wrapping_sub(chunk.digest);
        Some(chunk)
    }

    /// Deletes a message. Returns false if no chunk contains it.
    fn delete(&mut self, id: u64) -> bool {
        let Some((&first, _)) = self.rows.range(..=id).next_back() else { return false };
        let chunk = self.rows.get_mut(&first).expect("the chunk was just seen");
        let Some(at) = chunk.find(id) else { return false };
        let file = self.files.get_mut(&chunk.mapped.place.file).expect("every chunk belongs to a file");
        file.live -= chunk.row(at).len() as u64;
        let row = &mut chunk.rows[at];
        row.payload_bytes = FileRow::DELETED;
        chunk.live -= 1;
        self.live -= 1;
        chunk.digest = chunk.digest.wrapping_sub(row.hash);
        self.digest = self.digest.wrapping_sub(row.hash);
        if chunk.live == 0 {
            self.remove(first);
        }
        true
    }
}

tables! {
    /// The messages of a shard. A message is found by its ID, whether it is in memory or in a file.
    pub struct MessageStore {
        replicated {
            memory: Memory,
            chunks: Chunks,
        }
        local {
            reads: RefCell<Reads>,
            bug: ActiveBug,
        }
    }
}

impl MessageStore {
    pub(super) fn set_bug(&mut self, bug: ActiveBug) {
        self.bug = bug;
    }

    pub(crate) fn len(&self) -> usize {
        self.memory.rows.len() + self.chunks.live
    }

    /// Stores a message in memory. The ID of the message must not be between the IDs of two
    /// messages of a chunk.
    pub(super) fn insert(&mut self, id: u64, message: Message) {
        self.memory.insert(id, message);
    }

    pub(super) fn delete(&mut self, id: u64) {
        let existed = self.memory.remove(id).is_some() || self.chunks.delete(id);
        assert!(existed, "the caller has seen the message");
    }

    /// No stored message has a higher ID, and each later one has.
    pub(crate) fn last_id(&self) -> u64 {
        let in_file = self.chunks.rows.last_key_value().and_then(|(_, chunk)| Some(chunk.rows.last()?.id));
        in_file.max(self.memory.rows.last_key_value().map(|(id, _)| *id)).unwrap_or(0)
    }

    pub(crate) fn contains(&self, id: u64) -> bool {
        self.memory.rows.contains_key(&id) || self.chunks.find(id).is_some()
    }

    /// Returns `Message::payload_bytes` without reading a file.
    pub(crate) fn payload_bytes(&self, id: u64) -> Option<u32> {
        let in_memory = self.memory.rows.get(&id).map(|row| row.message.payload_bytes());
        in_memory.or_else(|| self.chunks.find(id).map(|(chunk, at)| chunk.rows[at].payload_bytes))
    }

    /// The approximate memory of the messages that are not in files, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory.bytes
    }

    /// Returns true while a snapshot still has to read the messages in memory. Until it has done
    /// so, messages must not move between memory and files.
    pub(crate) fn is_being_scanned(&self) -> bool {
        self.memory.scan.is_some()
    }

    /// Moves the oldest messages in memory to a new chunk. Returns the bytes that the caller must
    /// write to `file` at `offset`, or `None` if no messages are in memory.
    pub fn move_to_chunk(&mut self, shard: ShardId, file: FileNumber, offset: u64) -> Option<Bytes> {
        let (&first, _) = self.memory.rows.range(..).next()?;
        let mut bytes = Vec::with_capacity(CHUNK_BYTES + CHUNK_BYTES / 8);
        bytes.extend_from_slice(&[0; FRAME]);
        // The ID range of the new chunk must not include an existing chunk. So the new chunk ends
        // before it.
        let end = self.chunks.rows.range(first..).next().map_or(u64::MAX, |(&next, _)| next);
        let mut rows: Vec<FileRow> = Vec::new();
        for (&id, row) in self.memory.rows.range(first..end) {
            if bytes.len() >= CHUNK_BYTES {
                break;
            }
            let offset = u32::try_from(bytes.len() - FRAME).expect("a chunk is short");
            id.put(&mut bytes);
            row.message.put(&mut bytes);
            rows.push(FileRow { id, hash: row.hash, offset, payload_bytes: row.message.payload_bytes() });
        }
        for row in &rows {
            self.memory.remove(row.id);
        }
        snapshot_chunks::complete(MESSAGES, (shard, first, 0), &mut bytes);
        if bytes.len() < CHUNK_BYTES {
            // Many short chunks would otherwise need far more memory than their length.
            bytes.shrink_to_fit();
        }
        let bytes = Bytes::from(bytes);
        let (checksum, payload) = (snapshot_chunks::checksum_in(&bytes), bytes.slice(FRAME..));
        self.add_chunk(MappedChunk::new(file, MessageChunk { offset, checksum, payload }), rows);
        Some(bytes)
    }

    /// Lets the chunks of a new file refer to its mapping, which frees their buffers.
    pub fn use_mapping(&mut self, file: FileNumber, bytes: &Bytes) {
        for (_, chunk) in self.chunks.rows.iter_mut() {
            chunk.mapped.use_mapping(file, bytes);
        }
    }

    fn add_chunk(&mut self, mapped: MappedChunk, rows: Vec<FileRow>) {
        let live = rows.iter().filter(|row| row.is_live());
        let digest = live.clone().fold(0, |sum: u64, row| sum.wrapping_add(row.hash));
        let live = live.count();
        if live > 0 {
            self.chunks.insert(Chunk {
                mapped,
                rows: rows.into(),
                live,
                digest,
                reads: Cell::new(0),
                recent: Cell::new(0),
            });
        }
    }

    /// Returns true if the loaded snapshot refers to chunks that are not loaded yet.
    pub(crate) fn lacks_chunks(&self) -> bool {
        !self.chunks.missing.is_empty()
    }

    /// Gives up the chunks that are not loaded. Their messages are lost.
    pub(super) fn drop_missing_chunks(&mut self) {
        for chunk_row in core::mem::take(&mut self.chunks.missing).into_values() {
            self.chunks.digest = self.chunks.digest.wrapping_sub(chunk_row.digest);
        }
    }

    /// Loads a chunk of a message file if the loaded snapshot refers to it. Returns its messages,
    /// which the caller must add to the indexes. These messages are not copied: they refer to the
    /// mapped memory of the file.
    ///
    /// # Errors
    /// If the chunk is damaged.
    pub(super) fn load_chunk(&mut self, mapped: MappedChunk) -> Result<Vec<(u64, Message)>, Malformed> {
        let first = u64::take(&mut mapped.payload.clone())?;
        let Some(chunk_row) = self.chunks.missing.get(&first) else { return Ok(Vec::new()) };
        if chunk_row.length as usize != mapped.payload.len()
            || (chunk_row.checksum != mapped.checksum && !chunk_row.has_same_messages(&mapped.payload))
        {
            return Ok(Vec::new());
        }
        let chunk_row = self.chunks.missing.remove(&first).expect("the row was just seen");
        self.chunks.digest = self.chunks.digest.wrapping_sub(chunk_row.digest);
        let mut decoded = decode(&mapped.payload)?;
        for &at in &chunk_row.deleted {
            let row =
                decoded.get_mut(at as usize).ok_or(Malformed("a chunk has fewer messages than deleted"))?;
            row.0.payload_bytes = FileRow::DELETED;
        }
        let rows: Vec<FileRow> = decoded.iter().map(|(row, _)| *row).collect();
        let before = self.chunks.digest;
        self.add_chunk(mapped, rows);
        if self.chunks.digest.wrapping_sub(before) != chunk_row.digest {
            return Err(Malformed("the messages of a chunk do not match the snapshot"));
        }
        let live = decoded.into_iter().filter(|(row, _)| row.is_live());
        Ok(live.map(|(row, message)| (row.id, message)).collect())
    }

    /// What the live messages of a file take there. `None` if it has none.
    pub(crate) fn live_bytes_in(&self, file: FileNumber) -> Option<u64> {
        self.chunks.files.get(&file).map(|file| file.live + (file.chunks * FRAME) as u64)
    }

    /// The ID by which `reclaim` finds a chunk of this file.
    pub(crate) fn first_chunk_in(&self, file: FileNumber) -> Option<u64> {
        self.chunks.rows.range(..).find(|(_, chunk)| chunk.mapped.place.file == file).map(|(&first, _)| first)
    }

    /// The IDs of the messages that `reclaim` reads.
    pub(crate) fn ids_in_chunk(&self, first: u64) -> Vec<u64> {
        let chunk = self.chunks.rows.get(&first);
        chunk.into_iter().flat_map(|chunk| chunk.live_rows().map(|at| chunk.rows[at].id)).collect()
    }

    /// Moves the messages of a chunk back to memory.
    pub(crate) fn reclaim(&mut self, first: u64) {
        let Some(chunk) = self.chunks.remove(first) else { return };
        for at in chunk.live_rows() {
            let mut copy = Bytes::copy_from_slice(chunk.row(at));
            let is_intact = hash_of(&copy) == chunk.rows[at].hash;
            match take_row::<u64, Message>(&mut copy) {
                Ok((id, message)) if is_intact => self.insert(id, message),
                _ => self.reads.get_mut().damaged = Some(chunk.mapped.place.file),
            }
        }
    }

    /// The message files that contain messages which are not deleted.
    pub(crate) fn files(&self) -> impl Iterator<Item = FileNumber> {
        self.chunks.files.keys().copied()
    }

    /// All chunks, in the order of their messages.
    #[must_use]
    pub fn chunks(&self) -> Vec<MappedChunk> {
        self.chunks.rows.range(..).map(|(_, chunk)| chunk.with_deletions()).collect()
    }

    /// The length of each chunk to which the loaded snapshot refers and that is not loaded yet.
    pub(crate) fn missing_lengths(&self) -> impl Iterator<Item = u64> {
        self.chunks.missing.values().map(|chunk_row| FRAME as u64 + u64::from(chunk_row.length))
    }

    /// The IDs of all messages, in order.
    #[cfg(test)]
    pub(crate) fn ids(&self) -> Vec<u64> {
        let in_files = self.chunks.rows.range(..).flat_map(|(_, chunk)| chunk.rows.iter());
        let in_files = in_files.filter(|row| row.is_live()).map(|row| row.id);
        let mut ids: Vec<u64> = self.memory.rows.range(..).map(|(id, _)| *id).chain(in_files).collect();
        ids.sort_unstable();
        ids
    }
}

impl Rows for Memory {
    fn id(&self) -> TableId {
        TableId::Messages
    }

    fn digest(&self) -> u64 {
        self.digest
    }

    fn discard_rows(&mut self, deferred: &mut DeferredDrop) {
        deferred.push(core::mem::take(self).rows.into_elements().map(|(_, row)| row.message.body.len()));
    }

    fn load_row(&mut self, input: &mut Bytes) -> Result<(), Malformed> {
        take_row(input).map(|(id, message)| self.insert(id, message))
    }

    fn check_row(&mut self, input: &mut Bytes) -> Result<u64, Malformed> {
        let rows = input.clone();
        take_row::<u64, Message>(input).map(|_| hash_of(&rows[..rows.len() - input.len()]))
    }

    fn clear(&mut self) {
        *self = Self::default();
    }

    fn begin_snapshot_scan(&mut self) {
        let last = self.rows.last_key_value().map(|(&last, _)| last);
        self.scan = last.map(|last| SnapshotScan { cursor: None, last, deleted: BTreeMap::new() });
    }

    fn cancel_snapshot_scan(&mut self) {
        self.scan = None;
    }

    fn write_rows(&mut self, target: usize, out: &mut Vec<u8>) -> (u64, bool) {
        let Some(scan) = &mut self.scan else { return (0, false) };
        let mut count = 0;
        let mut rows =
            self.rows.range((scan.cursor.map_or(Unbounded, Excluded), Included(scan.last))).peekable();
        while out.len() < target {
            let deleted = scan.deleted.first_key_value().map(|(&id, _)| id);
            let id = match rows.peek() {
                Some(&(&id, row)) if deleted.is_none_or(|deleted| id < deleted) => {
                    id.put(out);
                    row.message.put(out);
                    rows.next();
                    id
                }
                _ => {
                    let Some((id, message)) = scan.deleted.pop_first() else {
                        self.scan = None;
                        return (count, false);
                    };
                    id.put(out);
                    message.put(out);
                    id
                }
            };
            scan.cursor = Some(id);
            count += 1;
        }
        (count, true)
    }
}

impl Rows for Chunks {
    fn id(&self) -> TableId {
        TableId::MessageChunks
    }

    fn digest(&self) -> u64 {
        self.digest
    }

    fn discard_rows(&mut self, deferred: &mut DeferredDrop) {
        deferred.push(core::mem::take(self).rows.into_elements().map(|(_, chunk)| size_of_val(&*chunk.rows)));
    }

    fn load_row(&mut self, input: &mut Bytes) -> Result<(), Malformed> {
        let (first, chunk_row) = take_row::<u64, ChunkRow>(input)?;
        self.digest = self.digest.wrapping_add(chunk_row.digest);
        self.missing.insert(first, chunk_row);
        Ok(())
    }

    fn check_row(&mut self, input: &mut Bytes) -> Result<u64, Malformed> {
        take_row::<u64, ChunkRow>(input).map(|(_, chunk_row)| chunk_row.digest)
    }

    fn clear(&mut self) {
        *self = Self::default();
    }

    fn begin_snapshot_scan(&mut self) {
        self.scan = self.rows.range(..).rev().map(|(&first, chunk)| (first, chunk.snapshot_row())).collect();
    }

    fn cancel_snapshot_scan(&mut self) {
        self.scan = Vec::new();
    }

    fn write_rows(&mut self, target: usize, out: &mut Vec<u8>) -> (u64, bool) {
        let mut count = 0;
        while out.len() < target {
            let Some((first, chunk_row)) = self.scan.pop() else { return (count, false) };
            first.put(out);
            chunk_row.put(out);
            count += 1;
        }
        (count, !self.scan.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_adjacent_messages_bring_the_rest_of_their_chunk() {
        for (step, count, is_cold) in [(1, 15, true), (1, 16, false), (50, 16, true), (0, 16, true)] {
            let mut store = MessageStore::default();
            for id in 0..1000 {
                store.insert(id, Message { topic: 1, options: None, body: Bytes::from_static(&[0; 128]) });
            }
            store.move_to_chunk(ShardId::FIRST, 1, 0);
            store.note_loaded(&store.slices_of((0..count).map(|at| at * step).collect()));
            assert_eq!([0, 999].map(|id| store.is_cold(id)), [false, is_cold], "{count} in steps of {step}");
        }
    }

    #[test]
    fn scattered_reads_load_only_the_chunks_near_their_end_in_advance() {
        let mut store = MessageStore::default();
        // Each chunk has one short and one long message.
        for id in 0..200 {
            let body = alloc::vec![0; if id % 2 == 0 { 100 } else { CHUNK_BYTES }].into();
            store.insert(id, Message { topic: 1, options: None, body });
        }
        let mut length = 0;
        while let Some(bytes) = store.move_to_chunk(ShardId::FIRST, 1, length) {
            length += bytes.len() as u64;
        }
        for id in (0..160).step_by(2) {
            // For its delivery, and for its event.
            assert!(store.get(id).is_some() && store.get(id).is_some());
        }
        let chunks = store.take_read_ahead().into_iter().map(|slice| slice.offset / (length / 100));
        let chunks: alloc::collections::BTreeSet<u64> = chunks.collect();
        assert!(chunks.iter().copied().eq(77..84), "{chunks:?}");
    }

    #[test]
    fn a_few_old_messages_do_not_keep_their_shared_buffers() {
        let mut store = MessageStore::default();
        let body = |id: u64| Bytes::from(id.to_le_bytes().repeat(128));
        let mut addresses = Vec::new();
        for id in 0..20_000 {
            store.insert(id, Message { topic: 1, options: None, body: body(id) });
            if id % 100 == 0 {
                // The clone keeps the buffer, so that no copy can get the same address.
                addresses.push((id, store.get(id).unwrap().body));
            } else {
                store.delete(id);
            }
        }
        assert!(addresses.iter().all(|(id, _)| store.get(*id).unwrap().body == body(*id)));
        addresses.retain(|(id, first)| store.get(*id).unwrap().body.as_ptr() == first.as_ptr());
        assert!(addresses.len() < 20, "{} of 200 messages keep a buffer", addresses.len());
    }
}
