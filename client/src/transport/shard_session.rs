//! The client session in one shard: its id, the sequence numbers of its requests, and the requests
//! that wait until it is open.
//!
//! Invariants:
//! - A sequence number is never reused, not even in the next session of the shard. It stays
//!   *pending* until its caller knows the outcome or has dropped the call. Each request contains
//!   `lowest`, the lowest pending number, and the cluster deletes the replies of all lower numbers.
//!   So the cluster still has the reply of every request that may be resent.
//! - The client assigns no number that is `CLIENT_WINDOW` or more above `lowest`, because the
//!   cluster would reject the request.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_protocol::id::{ClientId, ClientSeq};
use quorate_protocol::limits::CLIENT_WINDOW;
use tokio::time::Instant;

use crate::clock::now;

#[derive(Debug, Default, Clone, Copy)]
enum State {
    /// No session was opened yet, or the last one has ended.
    #[default]
    Absent,
    /// The client must send SESSION RESUME before it sends more requests in the session.
    Suspended(ClientId),
    /// The session is open on the current connection.
    Open(ClientId),
}

/// The client session in one shard. In it, a repeated request takes effect only once.
#[derive(Debug, Default)]
pub(super) struct ShardSession {
    state: State,
    /// When the session was open for the last time.
    closed_at: Option<Instant>,
    /// Sequence numbers of requests whose outcome the caller does not know yet.
    pending_seqs: BTreeSet<u64>,
    last_seq: u64,
    /// Correlation ids of requests that wait until the session is open.
    parked: Vec<u64>,
}

impl ShardSession {
    pub(super) fn id(&self) -> Option<ClientId> {
        match self.state {
            State::Absent => None,
            State::Suspended(id) | State::Open(id) => Some(id),
        }
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self.state, State::Open(_))
    }

    /// Returns whether the session has requests without a known outcome. The client must then keep
    /// it open.
    pub(super) fn is_in_use(&self) -> bool {
        !self.pending_seqs.is_empty()
    }

    /// Assigns the next sequence number. Returns `None` if this number would be `CLIENT_WINDOW` or
    /// more above the number of the oldest pending request, because the cluster would reject it.
    pub(super) fn take_seq(&mut self) -> Option<u64> {
        let seq = self.last_seq + 1;
        let lowest = self.pending_seqs.first().copied().unwrap_or(seq);
        if seq - lowest >= CLIENT_WINDOW {
            return None;
        }
        self.last_seq = seq;
        self.pending_seqs.insert(seq);
        Some(seq)
    }

    /// Removes a number from the pending numbers, because the caller knows the outcome of the
    /// request or has dropped the call.
    pub(super) fn release_seq(&mut self, seq: u64) {
        self.pending_seqs.remove(&seq);
    }

    /// Returns the fields of a request frame that belong to the session: the session id, the
    /// sequence number of the request, and the lowest sequence number of all pending requests.
    /// Returns `None` while the session is not open.
    pub(super) fn client_seq(&self, seq: u64) -> Option<ClientSeq> {
        let State::Open(client) = self.state else { return None };
        let lowest = self.pending_seqs.first().copied().unwrap_or(seq).min(seq);
        Some(ClientSeq { client, seq, lowest })
    }

    pub(super) fn opened(&mut self, id: ClientId) {
        self.state = State::Open(id);
    }

    /// Returns how long the session has not been open.
    pub(super) fn time_closed(&self) -> Duration {
        self.closed_at.map_or(Duration::MAX, |closed_at| now() - closed_at)
    }

    pub(super) fn suspend(&mut self) {
        if self.is_open() {
            self.closed_at = Some(now());
        }
        self.state = self.id().map_or(State::Absent, State::Suspended);
    }

    pub(super) fn ended(&mut self) {
        self.suspend();
        self.state = State::Absent;
    }

    /// Makes a request wait until the session is open.
    pub(super) fn park(&mut self, correlation: u64) {
        self.parked.push(correlation);
    }

    /// Removes and returns the requests that wait until the session is open, in the order of their
    /// arrival.
    pub(super) fn take_parked(&mut self) -> Vec<u64> {
        core::mem::take(&mut self.parked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_is_full_until_the_lowest_pending_number_is_released() {
        let mut session = ShardSession::default();
        for seq in 1..=CLIENT_WINDOW {
            assert_eq!(session.take_seq(), Some(seq));
        }
        session.release_seq(2);
        assert_eq!(session.take_seq(), None);
        session.release_seq(1);
        assert_eq!(session.take_seq(), Some(CLIENT_WINDOW + 1));
    }
}
