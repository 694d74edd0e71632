//! The recovered state with which a replica starts.

use alloc::vec::Vec;
use quorate_protocol::id::{Index, Replica, ShardId, Term};

use crate::journal::{Configuration, Entry, HardState};

#[derive(Debug, Clone)]
pub struct Setup {
    /// Seed of the pseudo-random election timeouts. The same seed gives the same timeouts.
    pub seed: u64,
    /// The ID of this replica: its node, and its incarnation (the number of the replica on this
    /// node).
    pub me: Replica,
    pub shard: ShardId,
    /// The place of this replica in the order in which replicas campaign. The first one has rank 0.
    pub rank: usize,
    /// The newest term that the replica had seen before it was stopped, and its vote in this term.
    pub hard: HardState,
    /// The set of replicas of the shard after the last configuration change that was applied.
    pub conf: Configuration,
    /// Index and term of the snapshot before the first entry of the log; 0 without a snapshot.
    pub snapshot: (Index, Term),
    /// The set of replicas of the shard at the index of the snapshot.
    pub snapshot_conf: Configuration,
    /// The entries up to the snapshot that the journal still has, as in `Recovered::kept_terms`.
    pub kept_terms: Vec<(Index, Term)>,
    /// The recovered entries after the snapshot, without gaps.
    pub entries: Vec<Entry>,
    /// The size up to which applied entries stay in memory, in bytes. Older ones are read from the
    /// journal if a follower needs them.
    pub log_memory: usize,
    /// True if the replica is new. It has never voted or acknowledged anything, so it needs no vote
    /// lockout after its start.
    pub is_new: bool,
}
