//! Detects that this replica has lost log entries that it had acknowledged, for example because its
//! disk has dropped synced bytes. The journal cannot always see this, but the leader remembers.
//!
//! The commit index in a heartbeat never exceeds what the receiver has acknowledged. So a replica
//! has lost entries if its log ends before this index, or differs from the leader's log up to it.
//!
//! Subtlety: the lost entries may have replaced entries of an earlier term, which are then back. A
//! heartbeat does not name the term of its index. So it commits only an entry of its own term.

use quorate_protocol::id::{Index, Term};
use raft::eraftpb::{Message, MessageType};

use super::Consensus;

/// What the leader has said about the log of this replica.
#[derive(Debug, Default)]
pub(super) struct LostEntries {
    /// The newest term of a heartbeat, and the highest commit index in the heartbeats of this term.
    acknowledged: (Term, Index),
    detected: bool,
}

impl Consensus {
    /// Returns true if the leader knows of entries that this replica had, and lacks now. The caller
    /// must end the replica.
    #[must_use]
    pub fn has_lost_entries(&self) -> bool {
        self.lost_entries.detected
    }

    /// Compares a message with the log. Returns false if the replica has lost entries, and must not
    /// process the message.
    pub(super) fn check_acknowledged(&mut self, message: &mut Message) -> bool {
        let (log, lost) = (&self.raw.raft.raft_log, &mut self.lost_entries);
        match message.get_msg_type() {
            _ if message.term < self.raw.raft.term => {}
            MessageType::MsgHeartbeat if message.commit > log.committed => {
                lost.acknowledged = lost.acknowledged.max((message.term, message.commit));
                lost.detected |= message.commit > log.last_index();
                if !log.match_term(message.commit, message.term) {
                    message.commit = log.committed;
                }
            }
            MessageType::MsgAppend if message.term == lost.acknowledged.0 => {
                let was_acknowledged = (log.committed + 1..=lost.acknowledged.1).contains(&message.index);
                lost.detected |= was_acknowledged && !log.match_term(message.index, message.log_term);
            }
            _ => {}
        }
        !lost.detected
    }
}
