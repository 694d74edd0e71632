//! The tickets of GETV FILL. A ticket proves that no command has written a missing key since its
//! filler was chosen, so the computed value is not older than a DEL. (Nishtala and others, "Scaling
//! Memcache at Facebook", 2013, call it a lease.)
//!
//! Only the leader knows the tickets. It checks one when the SET gets its place in the order of
//! the log, and each write that has got its place before has revoked it by then.
//!
//! Invariants:
//! - A key has at most one valid ticket, which all its fillers share.
//! - A ticket that is issued while a write of its key is in progress is never valid. The filler
//!   could read its source before that write takes effect.
//! - A key never gets the number of a revoked ticket again, also from another leader or after a
//!   restore: the number follows from the applied index, which each write and each leader raises.
//! - Beyond `FILLS_MAX`, the ticket that was handed out longest ago is revoked. That costs only
//!   another computation.

use alloc::collections::BTreeMap;
use bytes::Bytes;
use quorate_protocol::limits::{FILLS_MAX, TICKET_MAX};
use quorate_protocol::long_keys;

use crate::collections::compact_bytes::compact_bytes;
use crate::shard::applied_state::AppliedState;

/// The tickets of different keys take turns with these many numbers.
const NUMBERS_PER_ENTRY: u64 = 64;

#[derive(Debug)]
struct Ticket {
    number: u64,
    /// `Tickets::issued` when it was last handed out.
    turn: u64,
}

#[derive(Debug, Default)]
pub(super) struct Tickets {
    valid: BTreeMap<Bytes, Ticket>,
    /// The keys of `valid`, by `Ticket::turn`.
    turns: BTreeMap<u64, Bytes>,
    issued: u64,
    /// What `valid` counts toward `FILLS_MAX`.
    key_units: usize,
}

impl Tickets {
    /// Returns the ticket for a new filler of a key.
    pub(super) fn issue(&mut self, key: &Bytes, applied: &AppliedState, is_being_written: bool) -> u64 {
        let first = (applied.index * NUMBERS_PER_ENTRY).wrapping_add(applied.state.skipped_positions());
        self.issue_from(key, first, is_being_written)
    }

    fn issue_from(&mut self, key: &Bytes, first: u64, is_being_written: bool) -> u64 {
        self.issued += 1;
        let new = first.wrapping_add(self.issued % NUMBERS_PER_ENTRY) % TICKET_MAX + 1;
        if is_being_written {
            return new;
        }
        let number = self.revoke(key).unwrap_or(new);
        while self.key_units >= FILLS_MAX
            && let Some((_, oldest)) = self.turns.pop_first()
        {
            self.revoke(&oldest);
        }
        // The key would otherwise keep the buffer of its request alive.
        let key = compact_bytes(key.clone());
        self.key_units += long_keys::units(&key);
        self.turns.insert(self.issued, key.clone());
        self.valid.insert(key, Ticket { number, turn: self.issued });
        number
    }

    pub(super) fn is_empty(&self) -> bool {
        self.valid.is_empty()
    }

    pub(super) fn has(&self, key: &Bytes) -> bool {
        self.valid.contains_key(key)
    }

    pub(super) fn is_valid(&self, key: &Bytes, number: u64) -> bool {
        self.valid.get(key).is_some_and(|ticket| ticket.number == number)
    }

    /// Returns the ticket that was valid.
    pub(super) fn revoke(&mut self, key: &Bytes) -> Option<u64> {
        let ticket = self.valid.remove(key)?;
        self.turns.remove(&ticket.turn);
        self.key_units -= long_keys::units(key);
        Some(ticket.number)
    }

    pub(super) fn revoke_all(&mut self) {
        *self = Self { issued: self.issued, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn unused_tickets_make_room_for_those_in_use() {
        let (mut tickets, key) = (Tickets::default(), |n: usize| Bytes::from(n.to_string()));
        let [used, unused] = [0, 1].map(|n| tickets.issue_from(&key(n), 64, false));
        for n in 2..2 * FILLS_MAX {
            tickets.issue_from(&key(n), 128, false);
            if n.is_multiple_of(1000) {
                assert_eq!(tickets.issue_from(&key(0), 128, false), used);
            }
        }
        assert!(tickets.is_valid(&key(0), used) && !tickets.is_valid(&key(1), unused));
        assert_eq!([tickets.valid.len(), tickets.turns.len(), tickets.key_units], [FILLS_MAX; 3]);
    }
}
