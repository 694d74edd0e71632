//! What a replica remembers while it waits for cold messages or for a snapshot.

use quorate_protocol::id::Index;

/// See `cold_messages.rs`.
#[derive(Default)]
pub(super) struct ColdMessages {
    /// The newest entry that has waited for a load.
    pub(super) waited: Index,
    pub(super) next_period_us: u64,
}

/// See `dropped_state.rs`.
#[derive(Debug)]
pub(super) struct DroppedState {
    /// The digest that the state had.
    pub(super) digest: u64,
    /// If the replica has asked for a snapshot: the time until which it waits for an offer.
    pub(super) offer_deadline_us: Option<u64>,
    /// True if no leader gives it a snapshot.
    pub(super) is_stranded: bool,
}
