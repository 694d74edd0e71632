//! What a topic keeps of the ID or NAME of a PUB when no reply needs the text any more.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::wire::{Malformed, Wire};
use sha2::{Digest, Sha256};

/// The first 128 bits of the SHA-256 of a text. With a weaker hash, one tenant could choose a name
/// that makes the job of another a duplicate. It has no key, so a backup needs no secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C, packed(4))]
pub struct IdHash(u128);

impl IdHash {
    #[must_use]
    pub fn of(text: &[u8]) -> Self {
        let digest = Sha256::digest(text);
        Self(u128::from_be_bytes(core::array::from_fn(|at| digest[at])))
    }

    /// The highest bits, by which hashes are sorted first.
    pub(crate) fn prefix(self) -> u16 {
        let [a, b, ..] = self.0.to_be_bytes();
        u16::from_be_bytes([a, b])
    }

    pub(crate) fn first_with(prefix: u16) -> Self {
        Self(u128::from(prefix) << 112)
    }

    pub(crate) fn fingerprint(self) -> u32 {
        let [a, b, c, d, ..] = self.0.to_be_bytes();
        u32::from_be_bytes([a, b, c, d])
    }
}

impl Wire for IdHash {
    fn put(&self, out: &mut Vec<u8>) {
        let Self(bits) = *self;
        bits.put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        u128::take(input).map(Self)
    }
}
