//! Limits the work that a fan-out does in one turn.
//!
//! One request can cause work for every connection of a node. So each kind of fan-out counts its
//! work against a budget, and continues in the next turn. Between two turns, the node sends its
//! heartbeats and serves other clients. Each kind has its own budget, so none can starve another.
//!
//! The unit of work is the delivery of one short message, about a quarter of a microsecond.
//!
//! Invariant: a slice may cost more than is left, but later turns pay for the excess. So the engine
//! creates output no faster than the server, with the same budget, writes it.

use quorate_protocol::limits::SHARDS_MAX;

/// The units of work that one kind of fan-out may do in a turn.
pub const TURN_WORK: usize = 8192;
/// The work of writing to a socket, or of closing one.
pub const SOCKET_WORK: usize = 32;
/// Encoding and sending this many bytes is one unit of work.
const BYTES_PER_UNIT: usize = 256;
/// Work that cannot wait may use the budgets of this many turns at once.
const BURST_TURNS: usize = 5;

/// Returns the work of delivering a message of this size to one client.
#[must_use]
pub fn delivery_work(bytes: usize) -> usize {
    1 + bytes / BYTES_PER_UNIT
}

/// The work that one kind of fan-out may still do.
#[derive(Debug)]
pub struct TurnBudget {
    per_turn: usize,
    spent: usize,
}

impl Default for TurnBudget {
    fn default() -> Self {
        Self::new(TURN_WORK)
    }
}

impl TurnBudget {
    /// Creates a budget of `per_turn` units, and at least one, for each turn.
    #[must_use]
    pub fn new(per_turn: usize) -> Self {
        Self { per_turn: per_turn.max(1), spent: 0 }
    }

    /// Adds the units of a new turn. Unused units of earlier turns are lost.
    pub fn begin_turn(&mut self) {
        self.spent = self.spent.saturating_sub(self.per_turn);
    }

    /// Returns true if another slice may begin in this turn.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.spent < self.per_turn
    }

    /// Like `has_room`, for work that cannot wait for a later turn.
    #[must_use]
    pub fn has_room_for_burst(&self) -> bool {
        self.spent < self.per_turn.saturating_mul(BURST_TURNS)
    }

    /// Returns the work that a shard may do in each turn, even if others have spent the budget.
    #[must_use]
    pub fn shard_share(&self) -> usize {
        self.per_turn.div_ceil(SHARDS_MAX.into())
    }

    /// Counts the work of a slice.
    pub fn spend(&mut self, work: usize) {
        self.spent = self.spent.saturating_add(work);
    }
}
