//! A small file that is replaced as a whole, and survives torn writes.
//!
//! The file has two numbered copies of its contents, in separate blocks:
//!
//! ```text
//!  0..4     4..8    8..16    16..20   20..
//!  "QDB2"   CRC32   number   length   contents, then zeros to 64 KiB; the second copy begins there
//! ```
//!
//! Invariant: the node relies on new contents only when both copies are synced. `replace` writes
//! and syncs the first copy, then the second. If a starting node finds different copies or an
//! unreadable one, it first makes them equal by `repair`. So the valid copy with the highest number
//! has the newest contents that the node has relied on, or newer contents. If one copy is
//! unreadable, the other is valid.
//!
//! Subtlety: `replace` always begins with the first copy. This is safe only because the second copy
//! then has all contents that the node relies on.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::members::MemberList;

use super::files::{File, Io};

/// A double-buffered file has two copies of its contents. Each copy has this much space, in bytes.
pub const COPY: u64 = 64 << 10;
const MAGIC: &[u8; 4] = b"QDB2";
/// The first bytes of files that early builds of Quorate have written. Their format is not
/// supported any more.
pub const EARLIER_MAGIC: &[u8; 4] = b"QTWN";
const HEADER: usize = 20;

const _: () = assert!((MemberList::BYTES_MAX + HEADER) as u64 <= COPY, "the longest member list fits a copy");

/// One of the two copies of the contents in a double-buffered file. Its checksum is valid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValidCopy {
    /// The number of this copy. It increases each time the contents are replaced, so the copy with
    /// the higher number is newer.
    pub number: u64,
    /// The offset of the copy in the file.
    pub offset: u64,
    pub contents: Bytes,
}

/// Plans the replacement of a double-buffered file, which has two copies of its contents: adds the
/// necessary operations to `out`. Before the call, both copies must be equal (see `repair`), unless
/// the file is new.
///
/// # Panics
/// If the contents do not fit a copy. The limits on shards and nodes prevent this.
pub fn replace(file: File, number: u64, contents: &[u8], out: &mut Vec<Io>) {
    let copy = encode(number, contents);
    for offset in [0, COPY] {
        out.push(Io::Write { file, offset, bytes: copy.clone() });
        out.push(Io::Sync { file });
    }
}

/// Plans to make both copies in the file equal to `copy`, one of the valid `copies`. When a node
/// starts, it does this before it relies on the contents, and before it calls `replace`.
pub fn repair(file: File, copies: &[ValidCopy], copy: &ValidCopy, out: &mut Vec<Io>) {
    // If only the process died, the contents may be in the memory of the operating system, and not
    // on the disk. They must be on the disk before the other copy is written. Otherwise a power
    // failure could tear both copies.
    out.push(Io::Sync { file });
    let is_equal = |other: &ValidCopy| other.number == copy.number && other.contents == copy.contents;
    if copies.len() == 2 && copies.iter().all(is_equal) {
        return;
    }
    let offset = if copy.offset == 0 { COPY } else { 0 };
    out.push(Io::Write { file, offset, bytes: encode(copy.number, &copy.contents) });
    out.push(Io::Sync { file });
}

fn encode(number: u64, contents: &[u8]) -> Bytes {
    let mut copy = Vec::with_capacity(HEADER + contents.len());
    copy.extend_from_slice(MAGIC);
    copy.extend_from_slice(&[0; 4]);
    copy.extend_from_slice(&number.to_le_bytes());
    copy.extend_from_slice(&u32::try_from(contents.len()).expect("the contents fit a copy").to_le_bytes());
    copy.extend_from_slice(contents);
    assert!(copy.len() as u64 <= COPY, "the contents fit a copy");
    let crc = crc32fast::hash(&copy[8..]);
    copy[4..8].copy_from_slice(&crc.to_le_bytes());
    copy.into()
}

/// Returns the copies of a file that have a valid checksum, newest first.
#[must_use]
pub fn copies(file: &Bytes) -> Vec<ValidCopy> {
    let mut copies: Vec<_> = [0, COPY].into_iter().filter_map(|offset| decode(file, offset)).collect();
    copies.sort_by_key(|copy| core::cmp::Reverse(copy.number));
    copies
}

fn decode(file: &Bytes, offset: u64) -> Option<ValidCopy> {
    let start = usize::try_from(offset).ok()?;
    let header = file.get(start..start + HEADER)?;
    let length = u32::from_le_bytes(header[16..20].try_into().expect("four bytes")) as usize;
    let end = (start + HEADER).checked_add(length)?;
    let bytes = file.get(start + 8..end)?;
    let crc = u32::from_le_bytes(header[4..8].try_into().expect("four bytes"));
    if &header[..4] != MAGIC || crc32fast::hash(bytes) != crc {
        return None;
    }
    let number = u64::from_le_bytes(header[8..16].try_into().expect("eight bytes"));
    Some(ValidCopy { number, offset, contents: file.slice(start + HEADER..end) })
}
