//! Applies a stored log outside of a cluster, as a follower does. Tests use this to show that the
//! log of an earlier release still gives the same replies and digests.

use alloc::vec::Vec;

use quorate_protocol::id::ShardId;
use quorate_protocol::limits::{IN_FLIGHT_MAX, STORE_MAX};
use quorate_protocol::peer::Answer;

use super::{MemoryLimit, ReplicaConfig, Shard, ShardOutput};
use crate::deliberate_bugs::ActiveBug;
use crate::journal::{Configuration, Entry, HardState, Meta};

/// A replica that applies the entries that it is given.
pub struct Replay(Shard);

impl Replay {
    /// Creates a replica on the node that `meta` describes, before its first entry.
    #[must_use]
    pub fn new(shard: ShardId, meta: &Meta, bug: ActiveBug) -> Self {
        let config = ReplicaConfig {
            seed: 0,
            shard,
            rank: 0,
            message_memory: usize::MAX,
            memory_limit: MemoryLimit { max: STORE_MAX, evicts: false },
            log_memory: 0,
            in_flight_max: IN_FLIGHT_MAX,
            quorum_reads: false,
            bug,
        };
        Self(Shard::newborn(0, config, 0, HardState::default(), Configuration::default(), meta))
    }

    /// Applies the next entry, and returns the responses for the clients of this node.
    pub fn apply(&mut self, entry: Entry) -> Vec<Answer> {
        self.0.apply(0, entry, &|_| true);
        let answer = |output| if let ShardOutput::Answer(answer) = output { Some(answer) } else { None };
        self.0.take_outputs().into_iter().filter_map(answer).collect()
    }

    /// The digest of the state after the last entry.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.0.digest()
    }
}
