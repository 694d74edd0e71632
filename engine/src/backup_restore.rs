//! Restores a backup (`quorate-server restore`): turns the snapshot of a shard into the first state
//! of this shard in a new cluster.
//!
//! The replicas of the new cluster start with this state. The result depends only on the snapshot
//! and on the first members of the new cluster, so every node computes the same state.
//!
//! ```text
//!  kept       keys, versions, deadlines; topics; messages with their attempts and the ids that
//!             publishers gave them; users
//!  advanced   the log index, so later ids and versions are new; fencing tokens;
//!             ids of client sessions; the feature level
//!  reset      members, replicas, boots; node and client sessions; locks and their waiters;
//!             leases of messages (the messages are ready again); consumers
//! ```
//!
//! Invariants:
//! - The old cluster may continue to run after the snapshot. The new cluster issues no token, id or
//!   version that the old cluster has issued. This holds until the old cluster has written
//!   `SKIPPED_INDEXES` more entries to a shard.
//! - The first leader skips further, by the wall clock (`state/restore_skip.rs`). So the new
//!   cluster also repeats no number of an earlier restore. Generation N skips N times as far before
//!   that.
//! - No other data of the old cluster gets into the new one: each `restored` function starts with
//!   an empty state, and copies only the items that are kept or advanced.
//! - The time since the snapshot is a downtime like any other (`state/downtime.rs`), unless
//!   `ignore_elapsed_time` was called.

pub mod first_release;
pub mod salvage;

use quorate_protocol::id::{Index, LogPos, ShardId};

use crate::engine::founding;
use crate::journal::{HardState, Meta, ReplicaRecord, Standing};
use crate::snapshot::Header;
use crate::state::State;

/// The number of log indexes that a restored shard skips, because the old cluster may have used
/// them after the snapshot.
const SKIPPED_INDEXES: Index = 1 << 32;
/// The highest index at which a restored shard may start. Message ids contain the index, and a
/// higher index might not fit into them.
const INDEX_MAX: Index = 1 << 42;

/// Converts the snapshot of a shard into the first state of this shard in the new cluster. `meta`
/// describes the new cluster. `generation` is at least 1.
///
/// # Errors
/// If a log index, a fencing token or an id would become too large. The error text gives the
/// reason.
pub fn restore_shard(
    header: &Header,
    state: State,
    meta: &Meta,
    generation: u16,
) -> Result<(Header, State), &'static str> {
    let shard = header.shard;
    let index =
        header.index.checked_add(u64::from(generation) * SKIPPED_INDEXES).filter(|&index| index <= INDEX_MAX);
    let index = index.ok_or("the shard has been restored so often that no log indexes are left")?;
    let (mut state, conf) = (state.restored(shard, meta, generation)?, founding(shard, meta));
    state.await_first_leader(header.index, generation);
    Ok((Header::new(shard, (index, header.term), header.time, conf), state))
}

/// Lets the time since the snapshot count as a downtime, which the first leader measures. No clock
/// is read, because the nodes are restored at different times and must get equal states. Returns
/// the Unix time of the snapshot.
///
/// `saved_ms` is the time in the head of the backup. It counts only if the shard has logged no wall
/// clock, because it comes from an unchecked clock, and a salvage happens long after its states.
pub fn count_elapsed_time(header: &Header, state: &mut State, saved_ms: u64) -> u64 {
    let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
    if state.keys.clock() == 0 {
        state.keys.set_clock(signed(saved_ms) - signed(header.time));
    }
    let origin_ms = state.downtime().latest_origin_ms.unwrap_or(state.keys.clock());
    state.set_latest_origin(Some(origin_ms));
    header.time.saturating_add_signed(origin_ms)
}

/// Lets each relative deadline keep the time that it had left in the snapshot.
pub fn ignore_elapsed_time(state: &mut State) {
    state.set_latest_origin(None);
}

/// Returns true if the IDs, versions or tokens that follow a restored state reach 2^53. A program
/// that stores numbers as doubles cannot keep them apart.
#[must_use]
pub fn exceeds_doubles(header: &Header, state: &State) -> bool {
    let next_id = state.last_position(LogPos { index: header.index + 1, offset: 0 });
    next_id.max(state.locks.last_token()).max(state.last_client_id()) >= 1 << 53
}

/// Returns the replica record (term, configuration, snapshot) with which a node of the new cluster
/// starts from this snapshot.
#[must_use]
pub fn record(header: &Header) -> ReplicaRecord {
    ReplicaRecord {
        hard: HardState { term: header.term, ..HardState::default() },
        incarnation: 0,
        standing: Standing::Whole,
        conf: header.conf.clone(),
        snapshot: (header.index, header.term),
    }
}

/// Returns true if the node that `meta` describes gets a replica of the shard when the new cluster
/// starts.
#[must_use]
pub fn holds(shard: ShardId, meta: &Meta) -> bool {
    founding(shard, meta).replicas().iter().any(|replica| replica.node == meta.node)
}

#[cfg(test)]
mod tests;
