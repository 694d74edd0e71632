//! A piece of a snapshot that a client reads for a backup (SNAPSHOT READ).
//!
//! Message files keep deleted messages, which a backup must not contain. So each chunk with such
//! messages is read whole, also if the piece has only a part of it, and they are overwritten.

use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;
use quorate_protocol::id::ShardId;

use crate::state::queues::{MappedChunk, blank_deleted};

/// Turns the bytes that the server has read into the piece. All ranges count from the beginning of
/// the snapshot's messages.
#[derive(Debug)]
pub(crate) struct BackupPiece {
    shard: ShardId,
    piece: Range<u64>,
    /// The chunks with deleted messages that the piece touches, in order.
    chunks: Vec<(Range<u64>, Arc<[bool]>)>,
}

impl BackupPiece {
    /// Returns `None` if the piece touches no chunk of `snapshot` with deleted messages.
    pub(super) fn new(shard: ShardId, snapshot: &[MappedChunk], piece: Range<u64>) -> Option<Self> {
        let placed = snapshot.iter().scan(0, |end, chunk| {
            *end += chunk.place.length;
            Some((*end - chunk.place.length..*end, &chunk.deleted))
        });
        let touched =
            placed.take_while(|(at, _)| at.start < piece.end).filter(|(at, _)| at.end > piece.start);
        let chunks: Vec<_> = touched.filter_map(|(at, deleted)| Some((at, deleted.clone()?))).collect();
        (!chunks.is_empty()).then_some(Self { shard, piece, chunks })
    }

    /// What the server must read.
    pub(super) fn needed(&self) -> Range<u64> {
        let widen = |all: Range<u64>, (at, _): &(Range<u64>, _)| all.start.min(at.start)..all.end.max(at.end);
        self.chunks.iter().fold(self.piece.clone(), widen)
    }

    pub(crate) fn cut(&self, read: &Bytes) -> Bytes {
        let first = self.needed().start;
        // The last piece is short, and so is a damaged file.
        let place = |offset: u64| usize::try_from(offset - first).map_or(read.len(), |at| at.min(read.len()));
        let mut copy = read.to_vec();
        for (at, deleted) in &self.chunks {
            let at = place(at.start)..place(at.end);
            copy[at.clone()].copy_from_slice(&blank_deleted(self.shard, read.slice(at), deleted));
        }
        Bytes::copy_from_slice(&copy[place(self.piece.start)..place(self.piece.end)])
    }
}
