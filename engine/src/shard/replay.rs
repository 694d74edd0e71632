//! Applies a stored log outside of a cluster, as a follower does. Tests use this to show that the
//! log of an earlier release still gives the same replies and digests, and `quorate-server salvage`
//! to compute the state of a stopped node.

use alloc::vec::Vec;

use quorate_protocol::id::ShardId;
use quorate_protocol::limits::{IN_FLIGHT_MAX, STORE_MAX};
use quorate_protocol::peer::Answer;

use super::{MemoryLimit, ReplicaConfig, Shard, ShardOutput};
use crate::deferred_drop::DeferredDrop;
use crate::deliberate_bugs::ActiveBug;
use crate::journal::{COMMANDS, CONFIGURATION, Configuration, Entry, HardState, Meta};
use crate::snapshot::Header;
use crate::state::State;
use crate::state::command_batch::Batch;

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

    /// Creates a replica that continues after a snapshot.
    pub(crate) fn resume(header: &Header, state: State, meta: &Meta) -> Self {
        let Self(mut shard) = Self::new(header.shard, meta, ActiveBug::default());
        (shard.applied, shard.applied_term, shard.time) = (header.index, header.term, header.time);
        shard.state = state;
        Self(shard)
    }

    /// Applies the next entry if this release can do so, and frees what the entry has removed.
    ///
    /// # Errors
    /// Says why the entry cannot be applied. The state is then unchanged.
    pub(crate) fn try_apply(&mut self, entry: Entry) -> Result<(), &'static str> {
        if entry.kind != CONFIGURATION && !entry.data.is_empty() {
            Batch::check(entry.data.clone()).map_err(|why| why.0)?;
            let (stamp, level) = (Batch::stamp_of(&entry.data), Batch::level_of(&entry.data));
            if entry.kind != COMMANDS || stamp < Some(self.0.time) || level < Some(self.0.state.level()) {
                return Err("it does not continue the entries before it");
            }
        }
        self.apply(entry);
        self.0.state.take_deferred_drops(&mut DeferredDrop::default());
        Ok(())
    }

    /// Returns the state after the last entry, and the header for its snapshot.
    pub(crate) fn finish(self, conf: Configuration) -> (Header, State) {
        let Self(shard) = self;
        (Header::new(shard.id, (shard.applied, shard.applied_term), shard.time, conf), shard.state)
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
