//! A backup: one file that holds a snapshot of every shard of a cluster.
//!
//! ```text
//!  file:  head; for each shard, from shard 0 on: a part and the bytes of the snapshot file; tail
//!
//!  head   "QBAK" u32, version u8, cluster u64, shards u16, saved u64 (milliseconds since 1970)
//!  part   the header of a snapshot:
//!         shard u16, index u64, term u64, shard time u64, length of the snapshot file u64
//!  tail   "QEND" u32, length u64 and CRC32 u32 of all bytes before the tail
//! ```
//!
//! Integers are little-endian. `snapshot_chunks.rs` describes the format of the snapshot files.
//!
//! A backup of the first release has the version 1 and the same layout. Its field `shards` counts
//! the partitions of that release, and one more part precedes them.
//!
//! Invariant: a file is valid only if it contains a complete snapshot of every shard, and the tail.
//! So a truncated backup is never restored.

use bytes::{Buf, Bytes, BytesMut};

use crate::id::{ClusterId, Index, ShardId, Term};
use crate::limits::SHARDS_MAX;
use crate::snapshot_chunks::Checker;
use crate::wire::{Malformed, Wire};
use crate::wire_struct;

/// The version of the backup format that this release writes.
const VERSION: u8 = 2;
/// The version of the backups that the first release (`04eefe0`) has written.
const FIRST_RELEASE_VERSION: u8 = 1;
const MAGIC: u32 = u32::from_le_bytes(*b"QBAK");
const END: u32 = u32::from_le_bytes(*b"QEND");
const HEAD_BYTES: usize = 23;
const PART_BYTES: usize = 34;
const TAIL_BYTES: usize = 16;

/// The error for a backup whose format is newer than this release.
pub const NEWER_RELEASE: Malformed = Malformed("the backup was written by a newer release");
const NOT_A_BACKUP: Malformed = Malformed("not a Quorate backup");

wire_struct! {
    /// The first bytes of a backup file. They say which cluster was saved, and when.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Head {
        /// The bytes "QBAK", by which a reader recognizes a backup.
        pub magic: u32,
        /// The version of the backup format.
        pub version: u8,
        /// The cluster that was saved.
        pub cluster: ClusterId,
        /// The number of shards of the cluster. The file contains one snapshot for each of them.
        pub shards: u16,
        /// When the backup was made, in milliseconds since 1970, by the clock of that machine.
        pub saved: u64,
    }
}

impl Head {
    /// Creates the head of a new backup, in the format version that this release writes.
    #[must_use]
    pub fn new(cluster: ClusterId, shards: u16, saved: u64) -> Self {
        Self { magic: MAGIC, version: VERSION, cluster, shards, saved }
    }

    /// Returns true if the first release has written the backup. Its parts are not shards.
    #[must_use]
    pub fn is_of_first_release(&self) -> bool {
        self.version == FIRST_RELEASE_VERSION
    }

    /// All shards, in the order of their snapshots in the file.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.shards).map(ShardId)
    }
}

wire_struct! {
    /// The header in front of each snapshot in a backup file. It says which shard the snapshot
    /// belongs to and how many bytes follow.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Part {
        /// The shard.
        pub shard: ShardId,
        /// The log index of the last entry that the snapshot covers.
        pub index: Index,
        /// The Raft term of the last entry that the snapshot covers.
        pub term: Term,
        /// The shard's own clock when the snapshot was made, in milliseconds. Each entry in the
        /// shard's log contains the time of this clock.
        pub time: u64,
        /// The length of the snapshot file in bytes.
        pub bytes: u64,
    }
}

wire_struct! {
    /// The last bytes of a backup file. The reader uses them to detect a truncated or damaged file.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Tail {
        /// The bytes "QEND", by which a reader recognizes the tail.
        pub magic: u32,
        /// The length of everything before the tail.
        pub length: u64,
        /// The CRC32 of everything before the tail.
        pub crc: u32,
    }
}

/// Computes the tail of a backup: the length and the checksum of all bytes before the tail.
///
/// If a snapshot has to be written a second time, for example after a failed download, continue
/// with a clone of the `Writer` that was made before the first attempt. Otherwise the checksum
/// would include the bytes of the failed attempt.
#[derive(Debug, Clone, Default)]
pub struct Writer {
    crc: crc32fast::Hasher,
    length: u64,
}

impl Writer {
    /// Adds the next bytes of the backup to the length and the checksum.
    pub fn update(&mut self, bytes: &[u8]) {
        self.crc.update(bytes);
        self.length += bytes.len() as u64;
    }

    /// The number of bytes that were added with `update`.
    #[must_use]
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Returns the encoded tail of a backup that consists of the bytes added with `update`.
    #[must_use]
    pub fn tail(self) -> Bytes {
        Tail { magic: END, length: self.length, crc: self.crc.finalize() }.to_wire()
    }
}

/// Formats a time in milliseconds since 1970 as a date and time in UTC.
#[must_use]
pub fn format_utc(millis: u64) -> String {
    let (days, seconds) = (millis / 86_400_000, millis / 1000 % 86_400);
    // In this calculation, a year begins on 1 March, so that the leap day is the last day of the
    // year. The calendar repeats every 400 years (146,097 days). Such a period is an `era`.
    let days = days + 719_468;
    let (era, day) = (days / 146_097, days % 146_097);
    let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    let date = day - (153 * month + 2) / 5 + 1;
    let (month, year) = if month < 10 { (month + 3, year) } else { (month - 9, year + 1) };
    let (hour, minute, second) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
    format!("{:04}-{month:02}-{date:02} {hour:02}:{minute:02}:{second:02} UTC", year + 400 * era)
}

/// A piece of a backup file. `Reader::next` returns one piece after the other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Piece {
    /// The head of the file, which says which cluster was saved, and when.
    Head(Head),
    /// The header of a shard's snapshot. The bytes of the snapshot follow.
    Part(Part),
    /// The next bytes of the snapshot that the last `Part` has announced.
    Bytes(Bytes),
    /// The end of the backup. The length and the checksum of the file are correct.
    End,
}

/// What `Reader` expects next in the file.
enum Expected {
    Head,
    Part(ShardId),
    /// Bytes of a snapshot. Contains the header of this snapshot, the number of its bytes that are
    /// still missing, and the checker for the bytes.
    Bytes(Part, u64, Box<Checker>),
    Tail,
    Nothing,
}

/// Reads a backup file and checks it. The caller may pass the bytes of the file in pieces of any
/// size.
pub struct Reader {
    checksum: Writer,
    parts: u16,
    expected: Expected,
}

impl Reader {
    /// Creates a reader for a new file.
    #[must_use]
    pub fn new() -> Self {
        Self { checksum: Writer::default(), parts: 0, expected: Expected::Head }
    }

    /// Returns true if the backup was read up to its end.
    #[must_use]
    pub fn is_done(&self) -> bool {
        matches!(self.expected, Expected::Nothing)
    }

    /// Removes the next piece of the backup from the front of `input`. Returns `None` if more bytes
    /// of the file are needed.
    ///
    /// # Errors
    /// When the file is damaged, is not a backup, or has a newer version (`NEWER_RELEASE`).
    #[allow(clippy::should_implement_trait, reason = "`None` does not mean the end: more bytes may follow")]
    pub fn next(&mut self, input: &mut BytesMut) -> Result<Option<Piece>, Malformed> {
        let piece = match &mut self.expected {
            Expected::Head => {
                // The first four bytes are checked before the whole head has arrived. So a short
                // file that is not a backup causes the error "not a Quorate backup", and not an
                // error that it is incomplete.
                if input.len() >= 4 && input[..4] != MAGIC.to_le_bytes() {
                    return Err(NOT_A_BACKUP);
                }
                let Some(head) = take_fixed::<Head>(input, HEAD_BYTES, Some(&mut self.checksum))? else {
                    return Ok(None);
                };
                match head.version {
                    0 => return Err(NOT_A_BACKUP),
                    FIRST_RELEASE_VERSION..=VERSION => {}
                    _ => return Err(NEWER_RELEASE),
                }
                if !(1..=SHARDS_MAX).contains(&head.shards) {
                    return Err(Malformed("invalid number of shards in the backup"));
                }
                self.parts = head.shards + u16::from(head.is_of_first_release());
                self.expected = Expected::Part(ShardId(0));
                Piece::Head(head)
            }
            Expected::Part(shard) => {
                let shard = *shard;
                let Some(part) = take_fixed::<Part>(input, PART_BYTES, Some(&mut self.checksum))? else {
                    return Ok(None);
                };
                if part.shard != shard || part.index == 0 {
                    return Err(Malformed("a shard of the backup is missing or out of order"));
                }
                let checker = Box::new(Checker::new(part.shard, part.index));
                self.expected = Expected::Bytes(part, part.bytes, checker);
                Piece::Part(part)
            }
            Expected::Bytes(_, left, checker) if *left > 0 => {
                if input.is_empty() {
                    return Ok(None);
                }
                let length = usize::try_from(*left).unwrap_or(usize::MAX).min(input.len());
                let bytes = input.split_to(length).freeze();
                *left -= length as u64;
                checker.feed(bytes.clone())?;
                self.checksum.update(&bytes);
                Piece::Bytes(bytes)
            }
            Expected::Bytes(part, _, checker) => {
                if !checker.is_whole() {
                    return Err(Malformed("a snapshot in the backup is incomplete"));
                }
                let next = ShardId(part.shard.0 + 1);
                let more = next.0 < self.parts;
                self.expected = if more { Expected::Part(next) } else { Expected::Tail };
                return self.next(input);
            }
            Expected::Tail => {
                let Some(tail) = take_fixed::<Tail>(input, TAIL_BYTES, None)? else { return Ok(None) };
                let checksum = core::mem::take(&mut self.checksum);
                if tail.to_wire() != checksum.tail() {
                    return Err(Malformed("the backup is damaged: wrong checksum"));
                }
                self.expected = Expected::Nothing;
                Piece::End
            }
            Expected::Nothing if input.is_empty() => return Ok(None),
            Expected::Nothing => return Err(Malformed("unexpected bytes after the end of the backup")),
        };
        Ok(Some(piece))
    }
}

impl Default for Reader {
    fn default() -> Self {
        Self::new()
    }
}

/// Removes a value of a fixed length from the front of `input`. Adds the bytes of the value to
/// `checksum`, if there is one. Returns `None` if the input is still too short.
fn take_fixed<T: Wire>(
    input: &mut BytesMut,
    length: usize,
    checksum: Option<&mut Writer>,
) -> Result<Option<T>, Malformed> {
    if input.len() < length {
        return Ok(None);
    }
    if let Some(checksum) = checksum {
        checksum.update(&input[..length]);
    }
    let value = T::from_wire(Bytes::copy_from_slice(&input[..length]))?;
    input.advance(length);
    Ok(Some(value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot_chunks;

    fn snapshot(part: Part) -> Vec<u8> {
        let (mut out, mut offset) = (Vec::new(), 0);
        for (kind, payload) in [
            (snapshot_chunks::HEADER, &b"head"[..]),
            (snapshot_chunks::ROWS, &[7; 300]),
            (snapshot_chunks::FOOTER, b"end"),
        ] {
            offset += snapshot_chunks::put(kind, payload, (part.shard, part.index, offset), &mut out);
        }
        out
    }

    fn backup() -> (Vec<u8>, Vec<Part>) {
        let head = Head::new(ClusterId(5), 2, 99);
        let (mut out, mut parts) = (head.to_wire().to_vec(), Vec::new());
        for shard in head.shards() {
            let mut part = Part { shard, index: 10 + u64::from(shard.0), term: 3, time: 4, bytes: 0 };
            let bytes = snapshot(part);
            part.bytes = bytes.len() as u64;
            part.put(&mut out);
            out.extend(bytes);
            parts.push(part);
        }
        let mut writer = Writer::default();
        writer.update(&out);
        assert_eq!(writer.length(), out.len() as u64);
        out.extend(writer.tail());
        (out, parts)
    }

    fn read(bytes: &[u8], step: usize) -> Result<Vec<Piece>, Malformed> {
        let (mut reader, mut input, mut pieces) = (Reader::new(), BytesMut::new(), Vec::new());
        for more in bytes.chunks(step) {
            input.extend_from_slice(more);
            while let Some(piece) = reader.next(&mut input)? {
                pieces.push(piece);
            }
        }
        if reader.is_done() { Ok(pieces) } else { Err(Malformed("incomplete")) }
    }

    #[test]
    fn times_are_formatted_in_utc() {
        for (millis, text) in [
            (0, "1970-01-01 00:00:00 UTC"),
            (951_782_400_000, "2000-02-29 00:00:00 UTC"),
            (1_709_251_199_999, "2024-02-29 23:59:59 UTC"),
            (1_709_251_200_000, "2024-03-01 00:00:00 UTC"),
            (1_798_761_599_000, "2026-12-31 23:59:59 UTC"),
            (4_107_542_400_000, "2100-03-01 00:00:00 UTC"),
        ] {
            assert_eq!(format_utc(millis), text);
        }
    }

    #[test]
    fn a_backup_is_read_from_pieces_of_any_size() {
        let (file, parts) = backup();
        for step in [1, 7, file.len()] {
            let pieces = read(&file, step).expect("the backup is complete");
            assert_eq!(pieces[0], Piece::Head(Head::new(ClusterId(5), 2, 99)));
            let read: Vec<Part> = pieces
                .iter()
                .filter_map(|p| if let Piece::Part(part) = p { Some(*part) } else { None })
                .collect();
            assert_eq!(read, parts);
            let bytes = pieces
                .iter()
                .map(|p| if let Piece::Bytes(bytes) = p { bytes.len() } else { 0 })
                .sum::<usize>();
            assert_eq!(bytes as u64, parts.iter().map(|part| part.bytes).sum::<u64>());
            assert_eq!(pieces.last(), Some(&Piece::End));
        }
    }

    #[test]
    fn a_truncated_or_damaged_backup_is_rejected() {
        let (file, _) = backup();
        for end in 0..file.len() {
            assert!(read(&file[..end], 64).is_err(), "cut at {end}");
        }
        for at in 0..file.len() {
            let mut bad = file.clone();
            bad[at] ^= 1;
            assert!(read(&bad, 64).is_err(), "damaged at {at}");
        }
        assert!(read(&[&file[..], b"x"].concat(), 64).is_err());
        assert_eq!(read(b"#!/bin/sh", 64), Err(Malformed("not a Quorate backup")));
    }
}
