//! Answers a write that would change nothing like a read, without a log entry: an empty FETCH, a
//! refused LOCK, a SET whose condition fails.
//!
//! The write takes its place before the commands of other connections that are not committed yet.
//! Nobody has seen their effects, so that order is linearizable.
//!
//! Invariants:
//! - Only a first attempt is answered here (`router/adopted_session.rs`), and only under the
//!   leader lease, with all committed entries applied.
//! - It overtakes no command of its own connection, and no report that a client has left.

use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::op::Op;
use quorate_protocol::peer::Response;
use quorate_protocol::reply::Reply;

use super::context::Context;
use super::getv_fill::Fills;
use super::proposals::Proposals;
use super::request::Write;
use crate::deliberate_bugs::Bug;

/// Returns true if it has answered the write. The caller has checked the leader lease.
pub(super) fn answer_if_unchanged(
    cx: &mut Context<'_>,
    proposals: &Proposals,
    fills: &Fills,
    time_ms: u64,
    write: &Write,
) -> bool {
    let (requester, state, bug) = (&write.logged.requester, &cx.applied.state, cx.config.bug);
    let Some(op) = write.logged.work.op() else { return false };
    if cx.applied.index < cx.consensus.commit() || !state.level().has(LevelChange::UnchangedWritesUnlogged) {
        return false;
    }
    let is_false = || matches!(op, Op::Lock(op) if op.wait == 0) && cx.applied.index.is_multiple_of(3);
    let reply = state.reply_if_unchanged(requester, op, (cx.applied.time_ms, time_ms));
    let Some(reply) = reply.or_else(|| (bug.is(Bug::FreeLockRefused) && is_false()).then_some(Reply::Nil))
    else {
        return false;
    };
    let is_first = write.attempt <= 1 && requester.client.is_none_or(|it| state.dedup.is_new(&it));
    let overtakes = proposals.must_precede(requester.conn.into()) && !bug.is(Bug::UnloggedWriteOvertakes);
    // Even the DEL of a missing key revokes its ticket.
    let concerns_fill = op.writes().iter().any(|key| fills.knows(key));
    if !(is_first || bug.is(Bug::RepeatedWriteUnlogged)) || overtakes || concerns_fill {
        return false;
    }
    cx.output.answer_attempt(requester, write.attempt, Response::Reply(reply), None);
    true
}
