//! Replaces the state of a shard, or its locks and sessions, if nothing of them is left.

use quorate_protocol::id::ShardId;

use crate::backup_restore::SKIPPED_INDEXES;
use crate::engine::founding;
use crate::journal::Meta;
use crate::snapshot::Header;
use crate::state::State;

/// Returns a state without data, for a shard of which nothing is left. `other` is the header of the
/// salvaged shard with the highest index.
///
/// Every restore advances all shards equally. So this index shows how far the numbers of the lost
/// shard had skipped, and the new state skips as far.
///
/// # Errors
/// If the index is too high for a restore.
pub fn empty_shard(shard: ShardId, other: &Header, meta: &Meta) -> Result<(Header, State), &'static str> {
    let header = Header::new(shard, (other.index, other.term), 0, founding(shard, meta));
    let state = state_without_data(&header, meta)?;
    Ok((header, state))
}

/// Returns a state whose tokens and IDs have skipped as far as the log index in `header`.
pub(super) fn state_without_data(header: &Header, meta: &Meta) -> Result<State, &'static str> {
    let generation =
        u16::try_from(header.index / SKIPPED_INDEXES).map_err(|_| "the log index is too high")?;
    State::new(header.shard, meta).restored(header.shard, meta, generation)
}
