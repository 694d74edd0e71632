//! Checks the chunks and the version of a snapshot file, without decoding its rows.

use bytes::Bytes;
use core::cmp::Ordering;
use quorate_protocol::id::{Index, ShardId};
use quorate_protocol::snapshot_chunks::{self, FOOTER, FRAME, HEADER, ROWS};
use quorate_protocol::wire::{Malformed, Wire};

use super::header::{Header, MAGIC, compare};

/// Returns the kind and the payload of the chunk at an offset of a snapshot file, if it is sound.
pub(crate) fn chunk_at(file: &Bytes, (shard, index): (ShardId, Index), offset: usize) -> Option<(u8, Bytes)> {
    let &[l0, l1, l2, l3, c0, c1, c2, c3, kind] = file.get(offset..)?.first_chunk::<FRAME>()?;
    let payload = file[offset + FRAME..].get(..u32::from_le_bytes([l0, l1, l2, l3]) as usize)?;
    let checksum = snapshot_chunks::checksum(kind, payload, (shard, index, offset as u64));
    (checksum == u32::from_le_bytes([c0, c1, c2, c3])).then(|| (kind, file.slice_ref(payload)))
}

/// Returns the header of a snapshot file if it is sound, even if the rest of the file is not.
#[must_use]
pub fn read_header(file: &Bytes, shard: ShardId, index: Index) -> Option<Header> {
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
