//! Check of replies: if the error code of a reply says that the command was never proposed to Raft,
//! the command has no effect. If a command succeeds, it is in the committed log.
//!
//! The codes for commands that were never proposed are `-CLUSTERDOWN`, `-TRYAGAIN`, `-BUSY`,
//! `-LOADING` and `-OOM`.
//!
//! Subtlety: MEMBER commands are excluded. The simulated operator often sends the same MEMBER
//! command several times. After a restart of a node, the check cannot find out which of them
//! belongs to a log entry.

use quorate_protocol::op::Op;

use super::violation::CheckResult;
use crate::history::{History, Outcome};

/// Checks each operation: if it was rejected, it must not be in a committed log. If it is a write
/// and succeeded, it must be in one.
pub fn check(history: &History) -> CheckResult {
    for record in history
        .records()
        .iter()
        .filter(|record| !matches!(record.op, Op::Member(_) | Op::Lead(_) | Op::Spread))
    {
        if let (Outcome::Refused(_), Some(place)) = (&record.outcome, record.places.first()) {
            return Err(format!(
                "{}, but it is in entry {} of shard {}",
                record.describe(),
                place.pos.index,
                place.shard.0
            ));
        }
        if record.succeeded() && !record.op.is_read() && record.places.is_empty() {
            return Err(format!("{}, but it is in no log", record.describe()));
        }
    }
    Ok(())
}
