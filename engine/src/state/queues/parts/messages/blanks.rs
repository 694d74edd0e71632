//! Overwrites the deleted messages in the copy of a chunk, so that a backup does not contain them.
//!
//! Invariant: the copy has the same length, and its rows have the same IDs and positions. So the
//! `ChunkRow` of a snapshot still describes it, apart from the checksum.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::id::ShardId;
use quorate_protocol::snapshot_chunks::{self, FRAME, MESSAGES, has_sound_messages};
use quorate_protocol::wire::Wire;

use super::rows::Message;
use crate::state::ordered_table::take_row;

/// Returns `chunk`, which begins with its frame, without the rows for which `deleted` is true.
/// A damaged chunk is returned as it is, because a new checksum would hide the damage.
#[must_use]
pub fn blank_deleted(shard: ShardId, chunk: Bytes, deleted: &[bool]) -> Bytes {
    try_blank(shard, &chunk, deleted).unwrap_or(chunk)
}

fn try_blank(shard: ShardId, chunk: &Bytes, deleted: &[bool]) -> Option<Bytes> {
    if !has_sound_messages(shard, chunk.get(FRAME..)?, snapshot_chunks::checksum_in(chunk)) {
        return None;
    }
    let mut rest = chunk.slice(FRAME..);
    let first_id = u64::take(&mut rest.clone()).ok()?;
    let mut copy = Vec::with_capacity(chunk.len());
    copy.resize(FRAME, 0);
    let blank = |body| Message { topic: 0, options: None, body };
    let header_bytes = (0u64, blank(Bytes::new())).to_wire().len();
    for &is_deleted in deleted {
        let row = rest.clone();
        let (id, _) = take_row::<u64, Message>(&mut rest).ok()?;
        let row = &row[..row.len() - rest.len()];
        if is_deleted {
            (id, blank(alloc::vec![0; row.len().checked_sub(header_bytes)?].into())).put(&mut copy);
        } else {
            copy.extend_from_slice(row);
        }
    }
    snapshot_chunks::complete(MESSAGES, (shard, first_id, 0), &mut copy);
    (copy.len() == chunk.len()).then(|| copy.into())
}
