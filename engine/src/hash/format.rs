//! The flat form of a hash.
//!
//! ```text
//! number of fields u32 │ for each, in the order of insertion: length, name, length, value
//! ```
//!
//! A length is one byte, or 255 and a `u32`. The format is part of snapshots and digests.
//!
//! Invariants:
//! - A stored hash has at least one field. No bytes at all stand for a missing key.
//! - Bytes of another form cause no panic: the fields end where they stop making sense.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::reply::Reply;

pub(super) const LONG_LENGTH: u8 = u8::MAX;
pub(super) const COUNT_BYTES: usize = 4;
/// To pass a field takes as long as to examine this many bytes.
const FIELD_WORK: usize = 32;
/// The work of reaching a leaf of a tree, and of each byte of the leaf.
const PATH_WORK: usize = 2048;
const LEAF_BYTE_WORK: usize = 4;

/// The number of fields.
#[must_use]
pub fn count(hash: &[u8]) -> usize {
    hash.first_chunk().map_or(0, |count| u32::from_le_bytes(*count) as usize)
}

/// The value of a field.
#[inline]
#[must_use]
pub fn get<'a>(hash: &'a [u8], field: &[u8]) -> Option<&'a [u8]> {
    Fields::of(hash).find_map(|(name, value)| is_same(name, field).then_some(value))
}

/// Names often differ only at their end, and this saves a call of `memcmp` for them.
#[inline]
pub(super) fn is_same(a: &[u8], b: &[u8]) -> bool {
    a.last() == b.last() && a == b
}

/// The work of finding `named` fields in a hash of `len` bytes with `fields` fields.
pub(crate) fn search_work(fields: usize, len: usize, named: usize) -> usize {
    let depth = 1 + named.max(1).ilog2() as usize;
    ((fields + named) * FIELD_WORK + len / 8) * depth
}

/// The work of finding or replacing `named` fields of a tree. See `Hash::searched_bytes`.
pub(crate) fn tree_search_work(named: usize, searched_bytes: usize) -> usize {
    named * PATH_WORK + searched_bytes * LEAF_BYTE_WORK
}

/// The names and values of a hash. It holds the bytes that are left.
pub(crate) struct Fields<'a>(pub(super) &'a [u8]);

impl<'a> Fields<'a> {
    #[inline]
    pub(crate) fn of(hash: &'a [u8]) -> Self {
        Self(hash.get(COUNT_BYTES..).unwrap_or_default())
    }

    /// Returns the next field with its lengths.
    #[inline]
    pub(super) fn next_encoded(&mut self) -> Option<&'a [u8]> {
        let all = self.0;
        self.next().map(|_| &all[..all.len() - self.0.len()])
    }

    #[inline]
    fn take_string(&mut self) -> Option<&'a [u8]> {
        let len = match *self.0.split_off_first()? {
            LONG_LENGTH => u32::from_le_bytes(*self.0.split_off(..4)?.first_chunk()?) as usize,
            len => len.into(),
        };
        self.0.split_off(..len)
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = (&'a [u8], &'a [u8]);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        Some((self.take_string()?, self.take_string()?))
    }
}

pub(super) fn put_string(string: &[u8], out: &mut Vec<u8>) {
    match u8::try_from(string.len()) {
        Ok(len) if len < LONG_LENGTH => out.push(len),
        _ => {
            out.push(LONG_LENGTH);
            out.extend(to_u32(string.len()));
        }
    }
    out.extend_from_slice(string);
}

pub(super) fn to_u32(number: usize) -> [u8; 4] {
    u32::try_from(number).expect("requests and values are limited").to_le_bytes()
}

/// Finds many fields in one pass.
pub(super) fn get_many<'a>(hash: &'a [u8], fields: &'a [Bytes]) -> BTreeMap<&'a [u8], Option<&'a [u8]>> {
    let mut found: BTreeMap<_, _> = fields.iter().map(|field| (&field[..], None)).collect();
    for (name, value) in Fields::of(hash) {
        if let Some(found) = found.get_mut(name) {
            *found = Some(value);
        }
    }
    found
}

/// A copy, because a short reply must not keep a large hash in memory.
pub(super) fn value_reply(value: Option<&[u8]>) -> Reply {
    value.map_or(Reply::Nil, |value| Reply::Bulk(Bytes::copy_from_slice(value)))
}
