//! The layout of a segment: its blocks, and the markers that prove what was synced.

use alloc::vec::Vec;
use quorate_protocol::wire_struct;

use super::record::HEADER;

/// The size of a logical disk sector in bytes. A reader accepts a marker at the next multiple of it
/// too, because release `5ed6bab` has written commits there.
pub const SECTOR: u64 = 512;
/// The size of a physical disk sector in bytes. Every marker begins at a multiple of it.
pub const BLOCK: u64 = BLOCK_BYTES as u64;
pub(super) const BLOCK_BYTES: usize = 4096;
/// The last block of a segment is kept free for its seal.
pub(super) const SEAL_BYTES: u64 = BLOCK;
/// The size of a segment on a server, in bytes. A segment is large enough for the largest entry,
/// and small enough that old entries soon free their space (docs/decisions/0008-snapshot-files.md).
pub const SEGMENT_SIZE: u64 = 16 << 20;

wire_struct! {
    /// The body of every record that is not a log entry: `Segment`, `Batch`, `Frontier` and `Seal`.
    /// It proves which part of the journal was synced, so that a starting node can detect lost
    /// data.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Marker {
        /// The segment up to which the journal was synced when the marker was written.
        pub synced_segment: u64,
        /// The offset in `synced_segment` up to which the journal was synced when the marker was
        /// written.
        pub synced_offset: u64,
        /// The segment of the record before the marker. For the first record of a segment, this is
        /// the previous segment.
        pub previous_segment: u64,
        /// The offset in `previous_segment` at which the record before the marker ends.
        pub previous_end: u64,
    }
}

/// The size of a marker record in bytes.
pub(super) const MARKER: u64 = MARKER_BYTES as u64;
pub(super) const MARKER_BYTES: usize = HEADER + 32;
