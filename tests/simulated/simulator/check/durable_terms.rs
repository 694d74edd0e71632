//! Check of Raft messages: none leaves a node before its term is on the node's disk. Otherwise the
//! node could forget the term in a crash, and lead or vote in it a second time.

use quorate_protocol::peer::RaftMessage;

use super::journal::ExpectedJournal;
use super::violation::CheckResult;

/// The kinds of pre-votes and of their responses. They name a term that has not begun.
const PRE_VOTES: [u8; 2] = [8, 9];

/// Checks the messages that a node is about to send.
pub fn check(messages: &[RaftMessage], journal: &ExpectedJournal) -> CheckResult {
    for message in messages.iter().filter(|message| !PRE_VOTES.contains(&message.kind)) {
        // A new learner answers heartbeats before it has a record. It neither votes nor leads.
        let record =
            journal.record(message.shard).filter(|record| record.incarnation == message.from.incarnation);
        if let Some(record) = record.filter(|record| record.hard.term < message.term) {
            return Err(format!(
                "node {} sends a message of term {} in shard {}, but its disk has term {}",
                message.from.node.0, message.term, message.shard.0, record.hard.term
            ));
        }
    }
    Ok(())
}
