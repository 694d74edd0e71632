//! Finds the replies that are no errors, but say that a command has not done its work. In a script,
//! `quorate LOCK x OWNER me && deploy` must not go on after them.
//!
//! A read that finds nothing has done its work, and so has a deletion of what does not exist.

use quorate_protocol::op::{HashChange, Op, Set, When};
use quorate_protocol::reply::Reply;

use crate::error::{CliError, NOT_DONE};

const STALE: &str = "the delivery has ended, or the message is gone";

pub(crate) fn check(op: &Op, reply: &Reply) -> Result<(), CliError> {
    why_not_done(op, reply).map_or(Ok(()), |why| Err(CliError::new(NOT_DONE, why)))
}

fn why_not_done(op: &Op, reply: &Reply) -> Option<&'static str> {
    let is_nothing = matches!(reply, Reply::Nil | Reply::Int(0));
    let unwritten = "the key was not written, because the condition does not hold";
    let (is_unmet, why) = match op {
        Op::Lock(_) => (is_nothing, "the lock was not granted"),
        Op::Unlock(_) | Op::Renew(_) | Op::Downgrade(_) | Op::CheckFence(_) | Op::KeepAlive(_) => {
            (is_nothing, "the lock is not held by this owner, or with this token")
        }
        Op::Set(set) => (is_unwritten(set, reply), unwritten),
        Op::FencedSet(fenced) => (is_unwritten(&fenced.set, reply), unwritten),
        Op::JobSet(of_job) => (is_unwritten(&of_job.set, reply), unwritten),
        Op::MSet(_) => (is_nothing, unwritten),
        Op::HashWrite(write) if matches!(write.change, HashChange::SetIfAbsent(_)) => {
            (is_nothing, "the field was not written, because it exists")
        }
        Op::DelEx(delete) if delete.when != When::Always => {
            (is_nothing, "nothing was deleted: the key is missing, or the condition does not hold")
        }
        Op::Expire(_) | Op::ExpireAt(_) => {
            (is_nothing, "no TTL was set: the key is missing, or the condition does not hold")
        }
        Op::Rename(_) | Op::Copy(_) | Op::Move(_) => {
            (is_nothing, "nothing was done: the key is missing, or its target exists")
        }
        Op::Ack(ack) => (*reply != Reply::int(ack.receipts.len() as u64), STALE),
        Op::Nack(_) | Op::Extend(_) | Op::Step(_) => (is_nothing, STALE),
        Op::AwaitEntries(_) => (*reply == Reply::Int(0), STALE),
        Op::Signal(_) => (is_nothing, "the job is gone, or its signal is set or has timed out"),
        // For both, 0 means that an earlier attempt has done it.
        Op::AddToInbox(_) | Op::Reopen(_) => {
            (*reply == Reply::Nil, "the job is gone, or its inbox is closed")
        }
        Op::RateLimit(_) => (
            matches!(reply, Reply::Array(values) if values.first() == Some(&Reply::Int(0))),
            "the rate limit is reached; the third number says after how many milliseconds to retry",
        ),
        Op::RetryJobs(_) => (is_nothing, "no job was retried; `quorate job show` says why"),
        _ => return None,
    };
    is_unmet.then_some(why)
}

/// With GET, the reply is the old value, which shows the outcome unless the condition is a version.
fn is_unwritten(set: &Set, reply: &Reply) -> bool {
    let old = if let Reply::Bulk(old) = reply { Some(old) } else { None };
    match &set.when {
        _ if !set.get => *reply != Reply::OK,
        When::Absent | When::Version(0) | When::Ticket(_) => old.is_some(),
        When::Always => false,
        When::Present | When::Version(_) => old.is_none(),
        When::Equal(value) => old != Some(value),
        When::NotEqual(value) => old == Some(value),
    }
}
