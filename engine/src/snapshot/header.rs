//! The header of a snapshot file, and the versions of the format.

use alloc::vec::Vec;
use bytes::Bytes;
use core::cmp::Ordering;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{Index, ShardId, Term};
use quorate_protocol::wire::{Malformed, Wire};
use quorate_protocol::wire_struct;

use crate::persistent_types::Configuration;

/// The version of the snapshot format at feature level 1. Each further level has the next version.
const FIRST_VERSION: u8 = 9;
pub(super) const MAGIC: u32 = u32::from_le_bytes(*b"QSNP");

wire_struct! {
    /// The header of a snapshot file: its first chunk.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Header {
        /// Always "QSNP". This marks the file as a snapshot.
        pub magic: u32,
        /// The version of the snapshot format.
        pub version: u8,
        pub shard: ShardId,
        /// The index of the last log entry that the state contains.
        pub index: Index,
        /// The term of the last log entry that the state contains.
        pub term: Term,
        /// The shard time of the state, in milliseconds.
        pub time: u64,
        /// The set of replicas of the shard at `index`.
        pub conf: Configuration,
    }
}

impl Header {
    /// Creates a header of feature level 1. `Writer` gives it the level of the state.
    #[must_use]
    pub fn new(shard: ShardId, at: (Index, Term), time: u64, conf: Configuration) -> Self {
        Self { magic: MAGIC, version: FIRST_VERSION, shard, index: at.0, term: at.1, time, conf }
    }

    pub(super) fn with_level(self, level: FeatureLevel) -> Self {
        Self { version: FIRST_VERSION - 1 + u8::try_from(level.0).expect("there are few levels"), ..self }
    }

    pub(super) fn decode(payload: Bytes, of: (ShardId, Index)) -> Result<Self, Malformed> {
        if payload.get(4).is_some_and(|version| compare(*version) == Ordering::Greater) {
            return Err(Malformed("a newer release has written it; use that release, or a later one"));
        }
        let header = Self::from_wire(payload)?;
        if header.magic != MAGIC || compare(header.version).is_ne() || (header.shard, header.index) != of {
            return Err(Malformed("the snapshot belongs to another release, shard or index"));
        }
        Ok(header)
    }

    /// The feature level of the state, which determines the tables and their rows.
    #[must_use]
    pub fn level(&self) -> FeatureLevel {
        level_of(self.version)
    }
}

fn level_of(version: u8) -> FeatureLevel {
    FeatureLevel(version.saturating_sub(FIRST_VERSION - 1).into())
}

/// Compares a version with the range of versions that this release reads.
pub(super) fn compare(version: u8) -> Ordering {
    let level = level_of(version);
    level.cmp(&level.clamp(FeatureLevel::FIRST, FeatureLevel::NEWEST))
}
