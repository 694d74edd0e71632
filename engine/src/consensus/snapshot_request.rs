//! Lets a follower ask for a snapshot, although its leader has the entries that it lacks.
//!
//! The `raft` crate has such a request, but it would also answer heartbeats with it, and would let
//! a snapshot replace acknowledged entries. So the request is set only while an append is
//! processed.

use quorate_protocol::id::Index;
use quorate_protocol::peer::RaftMessage;
use raft::INVALID_INDEX;
use raft::eraftpb::{Message, MessageType};

use super::Consensus;

impl Consensus {
    /// Returns true if the log has the last entry of an offered snapshot, or has passed it. Such a
    /// snapshot cannot be installed.
    #[must_use]
    pub fn has_entry_of(&self, offer: &RaftMessage) -> bool {
        offer.index <= self.commit() || self.raw.raft.raft_log.match_term(offer.index, offer.log_term)
    }

    /// Until a snapshot is installed, the replica answers each append with a request for a snapshot
    /// that has at least this index.
    pub fn require_snapshot(&mut self, index: Index) {
        self.required_snapshot = index;
    }

    /// Passes a message to the `raft` crate.
    pub(super) fn step_raw(&mut self, message: Message) {
        let raft = &mut self.raw.raft;
        match message.get_msg_type() {
            MessageType::MsgAppend => raft.pending_request_snapshot = self.required_snapshot,
            // The crate would keep the request of a follower that has got its snapshot.
            MessageType::MsgAppendResponse if !message.reject => {
                if let Some(follower) = raft.mut_prs().get_mut(message.from) {
                    follower.pending_request_snapshot = INVALID_INDEX;
                }
            }
            _ => {}
        }
        // An error means that the message does not concern this replica, for example because the
        // sender is unknown or the response is stale. The message is then ignored.
        let _ = self.raw.step(message);
        self.raw.raft.pending_request_snapshot = INVALID_INDEX;
        if self.raw.snap().is_some() {
            self.required_snapshot = INVALID_INDEX;
        }
    }
}
