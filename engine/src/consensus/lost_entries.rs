//! Detects that this replica has lost log entries that it had acknowledged, for example because its
//! disk has dropped synced bytes. The journal cannot always see this, but the leader remembers.
//!
//! The commit index in a heartbeat never exceeds what the receiver has acknowledged. So a replica
//! has lost entries if its log ends before this index, or differs from the leader's log up to it.
//!
//! Subtlety: the lost entries may have replaced entries of an earlier term, which are then back. A
//! heartbeat does not name the term of its index. So it commits only an entry of its own term.

use quorate_protocol::id::{Index, Term};
use raft::Raft;
use raft::eraftpb::{Message, MessageType};

use super::log::Log;

/// What the leader has said about the log of this replica.
#[derive(Debug, Default)]
pub(super) struct LostEntries {
    /// The newest term of a heartbeat, and the highest commit index in the heartbeats of this term.
    acknowledged: (Term, Index),
    detected: bool,
}

impl LostEntries {
    pub(super) fn is_detected(&self) -> bool {
        self.detected
    }

    /// Compares a message with the log. Returns false if the replica has lost entries, and must not
    /// process the message.
    pub(super) fn check(&mut self, raft: &Raft<Log>, message: &mut Message) -> bool {
        let log = &raft.raft_log;
        match message.get_msg_type() {
            _ if message.term < raft.term => {}
            MessageType::MsgHeartbeat if message.commit > log.committed => {
                self.acknowledged = self.acknowledged.max((message.term, message.commit));
                self.detected |= message.commit > log.last_index();
                if !log.match_term(message.commit, message.term) {
                    message.commit = log.committed;
                }
            }
            MessageType::MsgAppend if message.term == self.acknowledged.0 => {
                let was_acknowledged = (log.committed + 1..=self.acknowledged.1).contains(&message.index);
                self.detected |= was_acknowledged && !log.match_term(message.index, message.log_term);
            }
            _ => {}
        }
        !self.detected
    }
}
