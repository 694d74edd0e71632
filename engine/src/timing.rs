//! The times that follow the network. `engine/round_trips.rs` chooses them for the whole node.
//!
//! Only `promised_lockout_us` matters for safety. Nodes need not agree on any of these times.

use crate::shard_time::TICK;

/// The election timeout on a fast network, in microseconds. Every replica of every release keeps a
/// vote lockout of this length, also across a restart.
pub const ELECTION_TIMEOUT: u64 = 12 * TICK;
/// A longer failover would end the sessions of nodes.
pub const ELECTION_TIMEOUT_MAX: u64 = 150 * TICK;
/// When a shard has a new leader, the router still waits this long for responses of the former one.
/// After that, it sends the requests to the new leader. If a request could then take effect twice,
/// the client gets the error INDOUBT instead.
pub(crate) const FORMER_LEADER_US: u64 = 400_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// The round trip to the farthest node.
    pub round_trip_us: u64,
    /// After a message of its leader, a replica neither votes nor campaigns for this time.
    pub election_timeout_us: u64,
    /// The part of this time that the node would keep across a restart. Leases rely on it.
    pub promised_lockout_us: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            round_trip_us: 0,
            election_timeout_us: ELECTION_TIMEOUT,
            promised_lockout_us: ELECTION_TIMEOUT,
        }
    }
}

impl Timing {
    /// Returns by how much the election timeout exceeds that of a fast network.
    pub(crate) fn extra_us(self) -> u64 {
        self.election_timeout_us - ELECTION_TIMEOUT
    }

    /// Lengthens a time that suits a fast network, in proportion to the election timeout.
    pub(crate) fn scale(self, time_us: u64) -> u64 {
        time_us * self.election_timeout_us / ELECTION_TIMEOUT
    }

    /// Adds round trips to a time that suits a fast network, each with a margin of a half.
    pub(crate) fn with_round_trips(self, time_us: u64, round_trips: u64) -> u64 {
        time_us + round_trips * self.round_trip_us * 3 / 2
    }
}
