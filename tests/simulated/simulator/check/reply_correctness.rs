//! Check of replies: if the error code of a reply says that the command was never proposed to Raft,
//! the command has no effect. If a command succeeds, it is in the committed log, unless its
//! reply says that it has changed nothing.
//!
//! The codes for commands that were never proposed are `-CLUSTERDOWN`, `-TRYAGAIN`, `-BUSY`,
//! `-LOADING` and `-OOM`.
//!
//! Subtlety: MEMBER commands are excluded. The simulated operator often sends the same MEMBER
//! command several times. After a restart of a node, the check cannot find out which of them
//! belongs to a log entry.

use quorate_protocol::op::Op;
use quorate_protocol::reply::Reply;

use super::violation::CheckResult;
use crate::history::{History, Outcome, Record};

fn is_unchanged(record: &Record) -> bool {
    match (&record.op, record.reply()) {
        (Op::Set(op), Some(Reply::Nil)) => !op.get,
        (Op::Lock(_) | Op::Fetch(_), Some(Reply::Nil)) => record.op.wait_ms() == 0,
        (Op::GetDel(_) | Op::GetEx(_), Some(Reply::Nil)) => true,
        (Op::MSet(_) | Op::Del(_) | Op::DelEx(_), Some(Reply::Int(0))) => true,
        (Op::Expire(_) | Op::ExpireAt(_) | Op::Persist(_) | Op::HashWrite(_), Some(Reply::Int(0))) => true,
        _ => false,
    }
}

/// Checks each operation: if it was rejected, it must not be in a committed log. If it is a write
/// and has changed something, it must be in one.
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
        if record.succeeded() && !record.op.is_read() && record.places.is_empty() && !is_unchanged(record) {
            return Err(format!("{}, but it is in no log", record.describe()));
        }
    }
    Ok(())
}
