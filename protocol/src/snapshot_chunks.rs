//! The chunks of a snapshot file: length, checksum, kind and payload.
//!
//! Each chunk has its own checksum. So a program can check a copy of a snapshot file without
//! decoding the payloads.
//!
//! ```text
//!  chunk:   0..4      4..8    8      9..
//!           length    CRC32   kind   payload
//! ```
//!
//! `length` is the length of the payload. Integers are little-endian.
//!
//! The CRC32 covers the kind, the payload, and three numbers that the chunk itself does not
//! contain: the shard, the index of the snapshot, and the offset of the chunk in the file. So a
//! chunk that was copied to another offset or into another file fails the check. The checksum does
//! not depend on the node that wrote the file.
//!
//! Queue messages may be in separate files, called message files, which contain only chunks of
//! messages. The checksum of such a chunk covers the ID of the first message instead of the index
//! and the offset. So the chunk can be copied to another file.
//!
//! Invariant: memory is allocated only for bytes that were received. A wrong `length` in a damaged
//! file cannot cause a large allocation.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::id::{Index, ShardId};
use crate::limits::{REQUEST_MAX, SNAPSHOT_SLICE, STORED_REPLIES_MAX};
use crate::wire::Malformed;

/// The kind of the first chunk, which describes the file.
pub const HEADER: u8 = 1;
/// The kind of all chunks between the first and the last. They contain the entries of the shard's
/// tables, such as locks, messages and keys.
pub const ROWS: u8 = 2;
/// The kind of the last chunk of a snapshot file.
pub const FOOTER: u8 = 3;
/// The kind of a chunk with queue messages. The payload begins with the ID of the first message.
pub const MESSAGES: u8 = 4;
/// The length of a chunk without its payload: length field, checksum and kind.
pub const FRAME: usize = 9;
/// The maximum length of a payload. A chunk ends when it has at least `SNAPSHOT_SLICE` bytes, but
/// its last row may be long. The longest is a stored reply, which has only the limit of all stored
/// replies before `LevelChange::TransactionForecast`.
const PAYLOAD_MAX: usize = SNAPSHOT_SLICE + STORED_REPLIES_MAX + REQUEST_MAX;

/// Identifies a chunk: the shard, the log index of the snapshot, and the offset of the chunk in the
/// snapshot file.
pub type Place = (ShardId, Index, u64);

/// Computes the checksum of a chunk. It covers the kind, the payload, and the numbers that identify
/// the chunk (`Place`).
#[must_use]
pub fn checksum(kind: u8, payload: &[u8], (shard, index, offset): Place) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&[kind]);
    hasher.update(payload);
    hasher.update(&shard.0.to_le_bytes());
    hasher.update(&index.to_le_bytes());
    hasher.update(&offset.to_le_bytes());
    hasher.finalize()
}

/// Appends a chunk to `out` and returns its length.
///
/// # Panics
/// When the payload is longer than 4 GiB.
pub fn put(kind: u8, payload: &[u8], place: Place, out: &mut Vec<u8>) -> u64 {
    let start = out.len();
    out.extend_from_slice(&[0; FRAME]);
    out.extend_from_slice(payload);
    complete(kind, place, &mut out[start..])
}

/// Completes a chunk whose payload was written in place, after `FRAME` free bytes. Returns the
/// length of the chunk.
///
/// # Panics
/// When the chunk is shorter than `FRAME`, or its payload is longer than 4 GiB.
pub fn complete(kind: u8, place: Place, chunk: &mut [u8]) -> u64 {
    let (frame, payload) = chunk.split_at_mut(FRAME);
    let length = u32::try_from(payload.len()).expect("a payload is shorter than 4 GiB");
    frame[..4].copy_from_slice(&length.to_le_bytes());
    frame[4..8].copy_from_slice(&checksum(kind, payload, place).to_le_bytes());
    frame[8] = kind;
    chunk.len() as u64
}

/// The checksum that `complete` has written into a chunk.
///
/// # Panics
/// When the chunk is shorter than `FRAME`.
#[must_use]
pub fn checksum_in(chunk: &[u8]) -> u32 {
    u32::from_le_bytes(*chunk[4..].first_chunk().expect("a chunk has a frame"))
}

/// Splits a snapshot file into its chunks. The caller may pass the bytes of the file in pieces of
/// any size.
///
/// The payload of a chunk shares the memory of the piece that contains it. It is copied only if it
/// extends over several pieces.
#[derive(Debug)]
pub struct Chunks {
    shard: ShardId,
    index: Index,
    offset: u64,
    pieces: VecDeque<Bytes>,
    /// The total number of bytes in `pieces`.
    waiting: usize,
}

impl Chunks {
    /// Creates a reader for the snapshot file of a shard at a log index.
    #[must_use]
    pub fn new(shard: ShardId, index: Index) -> Self {
        Self { shard, index, offset: 0, pieces: VecDeque::new(), waiting: 0 }
    }

    /// The shard of the snapshot, and the last log index that the snapshot covers.
    #[must_use]
    pub fn of(&self) -> (ShardId, Index) {
        (self.shard, self.index)
    }

    /// Adds the next bytes of the file.
    pub fn feed(&mut self, bytes: Bytes) {
        if !bytes.is_empty() {
            self.waiting += bytes.len();
            self.pieces.push_back(bytes);
        }
    }

    /// The number of bytes that were added but are not yet returned as part of a chunk.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.waiting
    }

    /// Returns the next N bytes without removing them, or `None` if fewer have arrived.
    fn peek<const N: usize>(&self) -> Option<[u8; N]> {
        let mut head = [0; N];
        let mut bytes = self.pieces.iter().flatten();
        for byte in &mut head {
            *byte = *bytes.next()?;
        }
        Some(head)
    }

    /// Removes and returns the next `length` bytes. The caller must have checked that this number
    /// of bytes has arrived.
    fn split(&mut self, length: usize) -> Bytes {
        self.waiting -= length;
        let mut joined = BytesMut::new();
        loop {
            let missing = length - joined.len();
            let is_whole = self.pieces.front().is_some_and(|piece| piece.len() <= missing);
            match if is_whole { self.pieces.pop_front() } else { None } {
                Some(piece) if piece.len() == length => return piece,
                Some(piece) => {
                    joined.reserve(missing);
                    joined.extend_from_slice(&piece);
                }
                None if missing == 0 => return joined.freeze(),
                None => {
                    let piece =
                        self.pieces.front_mut().expect("the caller has checked the length").split_to(missing);
                    if joined.is_empty() {
                        return piece;
                    }
                    joined.extend_from_slice(&piece);
                    return joined.freeze();
                }
            }
        }
    }

    /// Returns true if enough bytes have arrived for `next` to return a chunk or an error.
    #[must_use]
    pub fn has_next(&self) -> bool {
        self.peek::<FRAME>().is_some_and(|[l0, l1, l2, l3, ..]| {
            let length = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
            length > PAYLOAD_MAX || self.waiting >= FRAME + length
        })
    }

    /// Returns the kind and payload of the next chunk, or `None` when more bytes are needed.
    ///
    /// # Errors
    /// When the chunk is damaged.
    #[allow(clippy::should_implement_trait, reason = "`None` does not mean the end: more bytes may follow")]
    pub fn next(&mut self) -> Result<Option<(u8, Bytes)>, Malformed> {
        let Some([l0, l1, l2, l3, c0, c1, c2, c3, kind]) = self.peek::<FRAME>() else { return Ok(None) };
        let length = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
        if length > PAYLOAD_MAX {
            return Err(Malformed("a snapshot chunk exceeds the maximum length"));
        }
        if self.waiting < FRAME + length {
            return Ok(None);
        }
        self.split(FRAME);
        let payload = self.split(length);
        let place = place_of(kind, &payload, (self.shard, self.index, self.offset))?;
        if checksum(kind, &payload, place) != u32::from_le_bytes([c0, c1, c2, c3]) {
            return Err(Malformed("a snapshot chunk is damaged: wrong checksum"));
        }
        self.offset += (FRAME + length) as u64;
        Ok(Some((kind, payload)))
    }
}

/// The three numbers that the checksum of a chunk covers: shard, index and offset. For a chunk of
/// queue messages they are the shard, the ID of the first message, and 0.
fn place_of(kind: u8, payload: &[u8], (shard, index, offset): Place) -> Result<Place, Malformed> {
    if kind != MESSAGES {
        return Ok((shard, index, offset));
    }
    let first = payload.first_chunk().ok_or(Malformed("a chunk without messages"))?;
    Ok((shard, u64::from_le_bytes(*first), 0))
}

/// Returns true if a chunk of queue messages is undamaged. `known` is the checksum that was stored
/// with the chunk, and `payload` is its present content.
#[must_use]
pub fn has_sound_messages(shard: ShardId, payload: &[u8], known: u32) -> bool {
    let place = place_of(MESSAGES, payload, (shard, 0, 0));
    place.is_ok_and(|place| checksum(MESSAGES, payload, place) == known)
}

/// A chunk of queue messages in a message file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MessageChunk {
    /// The offset of the chunk in the file.
    pub offset: u64,
    /// The checksum of the chunk.
    pub checksum: u32,
    /// The payload. It is not copied, but shares the memory of the file.
    pub payload: Bytes,
}

/// Reads the chunks of a message file, which contains queue messages. Skips damaged chunks, and an
/// incomplete chunk at the end of the file.
#[derive(Debug)]
pub struct MessageChunks {
    shard: ShardId,
    file: Bytes,
    offset: usize,
}

impl MessageChunks {
    /// Reads the message file of a shard.
    #[must_use]
    pub fn new(shard: ShardId, file: Bytes) -> Self {
        Self { shard, file, offset: 0 }
    }
}

impl Iterator for MessageChunks {
    type Item = MessageChunk;

    fn next(&mut self) -> Option<MessageChunk> {
        loop {
            let offset = self.offset;
            let [l0, l1, l2, l3, c0, c1, c2, c3, kind] = *self.file.get(offset..)?.first_chunk::<FRAME>()?;
            let length = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
            let end = offset + FRAME + length;
            if kind != MESSAGES || end > self.file.len() {
                return None;
            }
            self.offset = end;
            let payload = self.file.slice(offset + FRAME..end);
            let known = u32::from_le_bytes([c0, c1, c2, c3]);
            if has_sound_messages(self.shard, &payload, known) {
                return Some(MessageChunk { offset: offset as u64, checksum: known, payload });
            }
        }
    }
}

/// Checks that a snapshot file is complete and undamaged, without decoding the payloads. Chunks of
/// queue messages may follow the last chunk of the snapshot.
#[derive(Debug)]
pub struct Checker {
    chunks: Chunks,
    /// The kind of the chunk that was checked last. It determines which kind may come next.
    last: Option<u8>,
}

impl Checker {
    /// Creates a checker for the snapshot file of a shard at a log index.
    #[must_use]
    pub fn new(shard: ShardId, index: Index) -> Self {
        Self { chunks: Chunks::new(shard, index), last: None }
    }

    /// Adds the next bytes of the file.
    ///
    /// # Errors
    /// When a chunk is damaged or out of order.
    pub fn feed(&mut self, bytes: Bytes) -> Result<(), Malformed> {
        self.chunks.feed(bytes);
        while let Some((kind, _)) = self.chunks.next()? {
            let follows = match self.last {
                None => kind == HEADER,
                Some(HEADER | ROWS) => kind == ROWS || kind == FOOTER,
                Some(_) => kind == MESSAGES,
            };
            if !follows {
                return Err(Malformed("a snapshot chunk is out of order"));
            }
            self.last = Some(kind);
        }
        Ok(())
    }

    /// Returns true if the file is complete: all its chunks have arrived and were checked, and no
    /// part of a further chunk follows.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        matches!(self.last, Some(FOOTER | MESSAGES)) && self.chunks.waiting() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(kinds: &[u8]) -> Vec<u8> {
        let (mut out, mut offset) = (Vec::new(), 0);
        for (kind, payload) in kinds.iter().zip([&b"head"[..], b"some rows", b"", b"more"]) {
            offset += put(*kind, payload, (ShardId(3), 7, offset), &mut out);
        }
        out
    }

    fn checked(bytes: &[u8], step: usize) -> Result<bool, Malformed> {
        let mut checker = Checker::new(ShardId(3), 7);
        bytes.chunks(step).try_for_each(|piece| checker.feed(Bytes::copy_from_slice(piece)))?;
        Ok(checker.is_whole())
    }

    #[test]
    fn a_file_is_complete_only_with_all_its_chunks_and_nothing_else() {
        let whole = file(&[HEADER, ROWS, FOOTER]);
        for step in [1, 5, 1000] {
            assert_eq!(checked(&whole, step), Ok(true));
        }
        for end in 0..whole.len() {
            assert_ne!(checked(&whole[..end], 1000), Ok(true), "cut at {end}");
        }
        for at in 0..whole.len() {
            let mut bad = whole.clone();
            bad[at] ^= 4;
            assert_ne!(checked(&bad, 1000), Ok(true), "damaged at {at}");
        }
        assert_ne!(checked(&[&whole[..], b"x"].concat(), 1000), Ok(true));
        for kinds in [&[ROWS, FOOTER][..], &[HEADER, HEADER], &[HEADER, FOOTER, ROWS], &[HEADER, 9]] {
            assert!(checked(&file(kinds), 1000).is_err(), "{kinds:?}");
        }
    }
}
