//! Tells the first attempts of a client session from the requests that may be repetitions.
//!
//! Only a first attempt may be answered without a log entry. An earlier attempt could still be on
//! its way, and would take effect after the client has learned that nothing happened.
//!
//! A client repeats a request on the same connection, or after SESSION RESUME. So a request is a
//! first attempt if the connection has not seen its number, and the number is above all that the
//! client can have used before the last RESUME.

use quorate_protocol::id::ClientId;
use quorate_protocol::limits::CLIENT_WINDOW;

/// A client session that a connection has opened or resumed.
#[derive(Debug)]
pub(super) struct AdoptedSession {
    pub(super) id: ClientId,
    /// Lower numbers may have been sent before RESUME. `None` until the first request after it.
    first_unused: Option<u64>,
    highest: u64,
    /// Bit n is set if the number `highest - n` has arrived. Threads send theirs out of order.
    arrived: u64,
}

impl AdoptedSession {
    pub(super) fn new(id: ClientId, is_resumed: bool) -> Self {
        Self { id, first_unused: (!is_resumed).then_some(0), highest: 0, arrived: 0 }
    }

    /// Notes a request. Returns true if it is certainly a first attempt.
    pub(super) fn note(&mut self, seq: u64) -> bool {
        let first_unused = *self.first_unused.get_or_insert(seq.saturating_add(CLIENT_WINDOW));
        let shifted = |bits: u64, by: u64| if by < u64::BITS.into() { bits << by } else { 0 };
        self.arrived = shifted(self.arrived, seq.saturating_sub(self.highest));
        self.highest = self.highest.max(seq);
        let bit = shifted(1, self.highest - seq);
        let is_new = bit & !self.arrived != 0;
        self.arrived |= bit;
        is_new && seq >= first_unused
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_number_that_cannot_have_been_sent_is_a_first_attempt() {
        let mut opened = AdoptedSession::new(ClientId(1), false);
        let firsts = [1, 3, 2, 3, 1, 200, 100, 199, u64::MAX].map(|seq| opened.note(seq));
        assert_eq!(firsts, [true, true, true, false, false, true, false, true, true]);
        let mut resumed = AdoptedSession::new(ClientId(1), true);
        let firsts = [7, 8, 6 + CLIENT_WINDOW, 7 + CLIENT_WINDOW].map(|seq| resumed.note(seq));
        assert_eq!(firsts, [false, false, false, true]);
    }
}
