//! The value of a key, with the checksum that stands for it in digests.
//!
//! The checksum of a long value is the sum of the hashes of its blocks. So SETBIT and APPEND hash
//! only the blocks that they change, and RENAME, COPY and EXPIRE hash none.
//!
//! Subtlety: a value from before `LevelChange::BlockHashes` gets a checksum only when its key is
//! written. So the rise of the level takes no work, and each row says which kind it is.

use bytes::{Bytes, BytesMut};
use core::ops::Range;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use triomphe::Arc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::hash::{Hash, Tree};

const BLOCK_BYTES: usize = 4096;
/// A value that grows a little gets room for one part in this many more, so it is seldom copied.
const SPARE_PARTS: usize = 8;

#[derive(Debug, Clone, Default)]
pub(super) enum Form {
    /// A digest contains the bytes themselves.
    #[default]
    Plain,
    /// A digest contains this checksum of the bytes.
    Blocks(u64),
    /// The value is this hash, and has no bytes of its own.
    Tree(Arc<Tree>),
}

#[derive(Debug, Clone, Default)]
pub(super) struct Value {
    pub bytes: Bytes,
    pub form: Form,
    /// True if the value is a hash.
    pub is_hash: bool,
}

impl From<Bytes> for Value {
    fn from(bytes: Bytes) -> Self {
        Self { bytes, form: Form::Plain, is_hash: false }
    }
}

impl From<Hash> for Value {
    fn from(hash: Hash) -> Self {
        match hash {
            Hash::Flat(bytes) => Self { bytes, form: Form::Plain, is_hash: true },
            Hash::Tree(tree) => Self { bytes: Bytes::new(), form: Form::Tree(tree), is_hash: true },
        }
    }
}

impl Value {
    pub(super) fn tree(&self) -> Option<&Arc<Tree>> {
        if let Form::Tree(tree) = &self.form { Some(tree) } else { None }
    }

    pub(super) fn len(&self) -> usize {
        self.tree().map_or(self.bytes.len(), |tree| tree.flat_bytes())
    }

    /// `None` if a digest contains the bytes themselves.
    pub(super) fn checksum(&self) -> Option<u64> {
        match &self.form {
            Form::Plain => None,
            Form::Blocks(checksum) => Some(*checksum),
            Form::Tree(tree) => Some(tree.checksum()),
        }
    }

    pub(super) fn with_checksum(self) -> Self {
        Self { form: Form::Blocks(hash_blocks(&self.bytes, 0..self.bytes.len())), ..self }
    }

    /// Returns the value in the form in which an entry of this level stores it.
    pub(super) fn stored_at(self, level: FeatureLevel) -> Self {
        let is_long = self.bytes.len() > BLOCK_BYTES && level.has(LevelChange::BlockHashes);
        if is_long && self.checksum().is_none() { self.with_checksum() } else { self }
    }

    /// Writes `part` from `offset` on, and fills a gap with zeros. Copies the value only if it is
    /// shared, or has no room.
    pub(super) fn overwritten(self, offset: usize, part: &[u8], bug: ActiveBug) -> Self {
        let (old_len, end) = (self.bytes.len(), offset + part.len());
        let len = end.max(old_len);
        let changed = if bug.is(Bug::GapNotHashed) { offset..end } else { offset.min(old_len)..end };
        let unchanged =
            self.checksum().map(|sum| sum.wrapping_sub(hash_blocks(&self.bytes, changed.clone())));
        let copy = |old: &[u8]| {
            let grows = len > old_len && old_len > BLOCK_BYTES;
            let mut copy =
                BytesMut::with_capacity(len.max(if grows { old_len + old_len / SPARE_PARTS } else { 0 }));
            copy.extend_from_slice(old);
            copy
        };
        let mut bytes = match self.bytes.try_into_mut() {
            Ok(own) if own.capacity() >= len => own,
            Ok(own) => copy(&own),
            Err(shared) => copy(&shared),
        };
        bytes.resize(len, 0);
        bytes[offset..end].copy_from_slice(part);
        Self {
            is_hash: false,
            form: unchanged
                .map_or(Form::Plain, |sum| Form::Blocks(sum.wrapping_add(hash_blocks(&bytes, changed)))),
            bytes: bytes.freeze(),
        }
    }
}

/// The sum of the hashes of the blocks that overlap `range`.
fn hash_blocks(bytes: &[u8], range: Range<usize>) -> u64 {
    let numbers = range.start / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES);
    let blocks = bytes.chunks(BLOCK_BYTES).skip(numbers.start).zip(numbers);
    blocks.fold(0, |sum, (block, number)| sum.wrapping_add(xxh3_64_with_seed(block, number as u64)))
}
