//! The times on which elections and the leader lease depend.

use crate::shard_time::TICK;

/// The number of ticks between two heartbeats of a leader.
pub const HEARTBEAT_TICKS: usize = 2;
/// An election may start after this number of ticks without a leader. A leader that hears from no
/// majority for this time steps down.
pub(super) const ELECTION_TICKS: usize = 12;
/// All election timeouts are shorter than this number of ticks.
pub(super) const ELECTION_TICKS_MAX: usize = 24;
/// After a message of the leader, a replica grants no votes for this time, in microseconds. This is
/// the vote lockout.
pub const ELECTION_TIMEOUT: u64 = ELECTION_TICKS as u64 * TICK;

const _: () =
    assert!(HEARTBEAT_TICKS * 5 <= ELECTION_TICKS, "a few lost heartbeats must not start an election");
