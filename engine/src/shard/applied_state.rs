//! The replicated state, with the position in the log to which it belongs.

use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{Index, Term};

use crate::consensus::Consensus;
use crate::deliberate_bugs::ActiveBug;
use crate::snapshot::Header;
use crate::state::State;
use crate::state::command_batch::Batch;

/// The state after the log entry with this index, term and shard time.
pub(super) struct AppliedState {
    pub state: State,
    pub index: Index,
    pub term: Term,
    pub time_ms: u64,
}

impl AppliedState {
    pub(super) fn before_first_entry(mut state: State, bug: ActiveBug) -> Self {
        state.set_bug(bug);
        Self { state, index: 0, term: 0, time_ms: 0 }
    }

    pub(super) fn of_snapshot(header: &Header, mut state: State, bug: ActiveBug) -> Self {
        state.set_bug(bug);
        Self { state, index: header.index, term: header.term, time_ms: header.time }
    }

    /// Returns the feature level of the newest entry in the log, which may not be applied yet.
    pub(super) fn log_level(&self, consensus: &Consensus) -> FeatureLevel {
        consensus.data_after(self.index).find_map(Batch::level_of).unwrap_or(self.state.level())
    }
}
