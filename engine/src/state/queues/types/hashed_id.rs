//! The row of a hashed publisher ID.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::wire::{Malformed, Wire};
use quorate_protocol::wire_struct;

use super::id_holder::IdHolder;
use super::keys::TopicNumber;
use crate::state::id_hash::IdHash;

/// A number below 2^48. That is enough for 8,900 years of shard time, and for 89 years in which
/// a shard issues 100,000 numbers a second. It is encoded as a `u64`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[allow(unreachable_pub, reason = "the fields of a `wire_struct` are public")]
pub struct U48(u64);

impl U48 {
    /// A number that is too high becomes the highest one.
    pub(crate) fn new(number: u64) -> Self {
        Self(number.min((1 << 48) - 1))
    }

    pub(crate) fn get(self) -> u64 {
        self.0
    }
}

impl Wire for U48 {
    fn put(&self, out: &mut Vec<u8>) {
        self.get().put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        u64::take(input).map(Self::new)
    }
}

wire_struct! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub struct HashedKey {
        pub topic: U48,
        /// The shard time until which duplicates are detected.
        pub until: U48,
        pub hash: IdHash,
    }
}

impl HashedKey {
    pub(crate) fn new(topic: TopicNumber, until: u64, hash: IdHash) -> Self {
        Self { topic: U48::new(topic), until: U48::new(until), hash }
    }

    /// A lower bound for the keys of a topic.
    pub(crate) fn first_of(topic: TopicNumber) -> Self {
        Self::new(topic, 0, IdHash::first_with(0))
    }

    pub(crate) fn topic(&self) -> TopicNumber {
        self.topic.get()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HashedId {
    pub holder: IdHolder,
    /// The DEDUP with which the deadline was computed, rounded down. So QFORGET knows the age of a
    /// name also after DEDUP has changed.
    pub window_s: u32,
}

impl HashedId {
    pub(crate) fn new(holder: IdHolder, window_ms: u64) -> Self {
        Self { holder, window_s: u32::try_from(window_ms / 1000).unwrap_or(u32::MAX) }
    }

    /// The shard time at which the job ended, or the ID was last used.
    pub(crate) fn window_start(self, key: &HashedKey) -> u64 {
        key.until.get().saturating_sub(u64::from(self.window_s) * 1000)
    }
}

impl Wire for HashedId {
    fn put(&self, out: &mut Vec<u8>) {
        (self.holder, self.window_s).put(out);
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        Wire::take(input).map(|(holder, window_s)| Self { holder, window_s })
    }
}
