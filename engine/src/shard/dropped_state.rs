//! A replica that has dropped its state, because its node has no memory for two.
//!
//! Rule: only a snapshot gives this replica a state again. Until then, it skips the committed
//! entries of its log, takes no new ones, and asks each leader that sends some for a snapshot. Its
//! files stay, so it forgets nothing that it has acknowledged.
//!
//! Invariant: its log lacks the committed entry of the offer for which it has dropped the state. So
//! it cannot be elected, and Raft accepts each snapshot from this index on.

use alloc::format;
use alloc::string::String;
use core::mem::swap;
use quorate_protocol::peer::RaftMessage;

use super::Shard;
use super::footprint::Footprint;
use super::waits::DroppedState;
use crate::deliberate_bugs::Bug;
use crate::journal::Meta;
use crate::state::State;

/// A replica drops no state that is smaller than this.
const DROPPED_STATE_MIN_BYTES: u64 = 1 << 20;
/// The time that a leader gets to write the snapshot for which the replica has asked.
const OFFER_WAIT_US: u64 = 30_000_000;

impl Shard {
    /// Drops keys, locks, queues and stored replies, to make room for the snapshot that replaces
    /// them. Does nothing if the replica has little such data, or is moving it to a file.
    pub(crate) fn drop_state(&mut self, meta: &Meta) {
        let Some(offer) = self.fetcher.offer().filter(|offer| !self.consensus.has_entry_of(offer)) else {
            return;
        };
        let is_large = self.footprint.memory_bytes >= DROPPED_STATE_MIN_BYTES;
        if self.dropped.is_some() || !is_large || !self.message_files.is_idle() {
            return;
        }
        if !self.config.bug.is(Bug::DroppedStateTakesEntries) {
            self.consensus.require_snapshot(offer.index);
        }
        self.cancel_writing();
        self.dropped =
            Some(DroppedState { digest: self.digest(), offer_deadline_us: None, is_stranded: false });
        let (mut old, state) = (State::new(self.config.shard, meta), &mut self.applied.state);
        swap(&mut old.keys, &mut state.keys);
        swap(&mut old.queues, &mut state.queues);
        swap(&mut old.locks, &mut state.locks);
        swap(&mut old.dedup, &mut state.dedup);
        old.discard(&mut self.deferred);
        self.footprint = Footprint::default();
    }

    /// Notes whether a leader gives the snapshot that the replica needs. Returns false for the
    /// offer of one that is too old.
    pub(crate) fn suits_dropped_state(&mut self, now: u64, message: &RaftMessage) -> bool {
        let Some(dropped) = self.dropped.as_mut().filter(|_| message.term >= self.consensus.term()) else {
            return true;
        };
        if message.kind == RaftMessage::APPEND {
            dropped.offer_deadline_us.get_or_insert(now + OFFER_WAIT_US);
        } else if message.kind == RaftMessage::SNAPSHOT {
            let is_too_old = self.consensus.has_entry_of(message);
            dropped.offer_deadline_us = is_too_old.then_some(now);
            return !is_too_old;
        }
        true
    }

    pub(super) fn watch_dropped_state(&mut self, now: u64) {
        if let Some(dropped) = &mut self.dropped {
            let is_overdue = dropped.offer_deadline_us.is_some_and(|deadline_us| now >= deadline_us);
            dropped.is_stranded = is_overdue && self.fetcher.is_idle();
        }
    }

    /// Returns a text for the operator if only a restart gives the replica a state again.
    pub(super) fn describe_stranding(&self) -> Option<String> {
        self.dropped.as_ref().filter(|dropped| dropped.is_stranded)?;
        Some(format!(
            "this node has dropped its state of shard {} to make memory for a snapshot, which no leader sends any \
             more. This node stops. Start it again: it then loads the state from its disk",
            self.config.shard.0
        ))
    }
}
