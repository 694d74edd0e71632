//! What a topic keeps of the ID or NAME of a PUB when no reply needs the text any more.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::wire::{Malformed, Wire};
use sha2::{Digest, Sha256};

/// The first 128 bits of the SHA-256 of a text. With a weaker hash, one tenant could choose a name
/// that makes the job of another a duplicate. It has no key, so a backup needs no secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct IdHash([u64; 2]);

impl IdHash {
    #[must_use]
    pub fn of(text: &[u8]) -> Self {
        let digest = Sha256::digest(text);
        Self([0, 8].map(|first| u64::from_be_bytes(core::array::from_fn(|at| digest[first + at]))))
    }

    /// The higher half is first.
    pub(crate) fn halves(self) -> [u64; 2] {
        self.0
    }

    pub(crate) fn from_halves(halves: [u64; 2]) -> Self {
        Self(halves)
    }

    /// The highest bits, by which hashes are sorted first.
    pub(crate) fn prefix(self) -> u64 {
        self.0[0] >> 48
    }

    pub(crate) fn first_with(prefix: u64) -> Self {
        Self([prefix << 48, 0])
    }

    /// 32 bits of the hash. Without `seed`, a client cannot search for texts with equal ones.
    pub(crate) fn fingerprint(self, seed: u64) -> u64 {
        let [high, low] = self.0;
        high.wrapping_add(low.wrapping_mul(seed)) >> 32
    }
}

/// It is encoded like a `u128`.
impl Wire for IdHash {
    fn put(&self, out: &mut Vec<u8>) {
        let [high, low] = self.0;
        (low, high).put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        Wire::take(input).map(|(low, high)| Self([high, low]))
    }
}
