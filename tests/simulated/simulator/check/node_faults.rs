//! Checks that the end of a node is no failure of the jobs that its clients have.
//!
//! The client of `workload/redrives.rs` fetches the jobs of the topic `HELD` with a long lease, and
//! never answers them. So each dead letter of this topic needs a connection that the client has
//! closed.

use quorate_protocol::op::{DEAD_LETTERS, Op};
use quorate_protocol::reply::Reply;

use super::verdicts::Verdict;
use crate::history::{History, message_of};
use crate::workload::redrives::HELD;

/// After many deliveries of a job, the end of a node counts. The check then gives up.
const ATTEMPTS_MAX: u32 = 16;

/// Checks each reply that shows the number of dead letters.
pub fn check(history: &History) -> Verdict {
    let closed = history.closed_consumers(HELD.as_bytes());
    let mut verdict = Verdict::NotApplicable;
    for record in history.records() {
        match (&record.op, record.reply()) {
            (Op::Fetch(op), _) if op.topic == HELD => {
                if history.executions(record).any(|(_, logged)| has_many_attempts(&logged.reply)) {
                    return Verdict::Undecided;
                }
                verdict = Verdict::Passed;
            }
            (Op::QInfo(topic), Some(Reply::Map(fields)))
                if topic.strip_suffix(DEAD_LETTERS) == Some(HELD.as_bytes()) =>
            {
                let is_too_many = |(name, value): &(Reply, Reply)| {
                    *name == Reply::text("messages") && matches!(value, Reply::Int(count) if *count > closed)
                };
                if fields.iter().any(is_too_many) {
                    return Verdict::Failed(format!(
                        "{}, but only {closed} consumers have closed",
                        record.describe()
                    ));
                }
            }
            _ => {}
        }
    }
    verdict
}

fn has_many_attempts(fetched: &Reply) -> bool {
    let Reply::Array(messages) = fetched else { return false };
    messages.iter().filter_map(message_of).any(|(_, attempt, _)| attempt > ATTEMPTS_MAX)
}
