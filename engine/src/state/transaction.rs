//! Applies a transaction (EXEC) on locks, queues and keys: all of its commands or none.
//!
//! Before the first command, EXEC checks the whole transaction against the current state: watched
//! keys, fencing tokens, the message deliveries that ACK, NACK and EXTEND name, the owners of
//! locks, and all limits. The check of a command on a job knows what the commands before it do to
//! this job. If one check fails, then no command takes effect. Otherwise ACK, NACK and EXTEND are
//! applied first, and the other commands follow in order. Waiting requests of other clients get
//! released locks and new messages only at the end of the transaction.
//!
//! Invariants:
//! - After the checks, only a command on a key can get an error (INCR of a value that is not a
//!   number). As in Redis, the other commands take effect nevertheless, unless the transaction is
//!   strict: it contains STRICT, or it writes and has a command or an option that Redis lacks.
//! - Keys do not affect locks or queues, nor the other way round. So all commands on keys run
//!   before the others, and a strict transaction has only keys to undo.
//! - Each command has its own log position. Message IDs are computed from log positions, so two
//!   published messages get different IDs.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::id::LogPos;
use quorate_protocol::limits::{MULTI_WORK_MAX, VALUES_MAX};
use quorate_protocol::op::{Multi, Op, abort_text};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::{key_read, key_write};

use crate::deliberate_bugs::Bug;
use crate::state::State;
use crate::state::job_keys::job_key_writes;
use crate::state::keys::forecast::Forecast;
use crate::state::locks::LockPlan;
use crate::state::outcome::{Ctx, Outcome, Outcomes, Requester, push_reply};
use crate::state::queues::{FetchBudget, QueuePlan};

/// The work of further queue commands would only improve the advice in the error.
const COUNTED_WORK_MAX: usize = 3 * MULTI_WORK_MAX;

/// The error text of an aborted transaction. It names the command that failed a check.
fn abort_reason(at: usize, op: &Op, reason: impl core::fmt::Display) -> String {
    abort_text(at, Some(op.name_in_errors()), reason)
}

fn asks_for_strict(commands: &[Op]) -> bool {
    commands.iter().any(|op| matches!(op, Op::Strict))
}

/// No program for Redis can rely on a partial effect of a transaction that Redis would refuse. A
/// transaction that only reads has no effect, and the same reply with and without a log entry.
fn is_strict(commands: &[Op], level: FeatureLevel) -> bool {
    asks_for_strict(commands)
        || (level.has(LevelChange::OwnTransactionsStrict)
            && !commands.iter().all(Op::exists_in_redis)
            && !commands.iter().all(Op::is_read))
}

/// The context of the command at this position of a transaction.
fn context_of(ctx: &Ctx, at: usize) -> Ctx {
    let offset = ctx.at.offset + u32::try_from(at).expect("a transaction has few commands");
    Ctx { at: LogPos { offset, ..ctx.at }, ..*ctx }
}

impl State {
    /// Applies EXEC: checks the transaction, and then executes all commands or none.
    pub(crate) fn exec(&mut self, ctx: &Ctx, requester: &Requester, multi: Multi, out: &mut Outcomes) {
        let Multi { watched, commands } = multi;
        if !self.keys.is_unchanged(&watched, ctx.time) {
            return push_reply(out, *requester, Reply::Nil);
        }
        let checked = self.check_exec(ctx, requester, &commands.0);
        let mut replies = alloc::vec![Reply::OK; commands.0.len()];
        let mut commands = commands.0;
        let applied = checked
            .and_then(|budget| self.apply_to_keys(ctx, &mut commands, &mut replies, out).map(|()| budget));
        let mut fetch_budget = match applied {
            Ok(fetch_budget) => fetch_budget,
            Err(reason) => {
                push_reply(out, *requester, Reply::error(Code::ExecAbort, reason));
                return self.queues.note_answers(ctx, requester, &commands, out);
            }
        };
        self.locks.defer_grants();
        self.queues.defer_deliveries();
        let is_settlement = |(_, op): &(usize, Op)| matches!(op, Op::Ack(_) | Op::Nack(_) | Op::Extend(_));
        let remaining = commands.into_iter().enumerate().filter(|(_, op)| !matches!(op, Op::Strict));
        let (first, rest): (Vec<_>, Vec<_>) = remaining.partition(is_settlement);
        for (at, op) in first.into_iter().chain(rest) {
            if self.is_skipped_by_bug(at, &op) {
                continue;
            }
            let ctx = context_of(ctx, at);
            let mut outcomes = Outcomes::new();
            match op {
                Op::Fetch(fetch) => {
                    self.queues.fetch_within(&ctx, requester, &fetch, &mut fetch_budget, &mut outcomes)
                }
                op => self.apply_command(&ctx, requester, op, &mut outcomes),
            }
            for outcome in outcomes {
                match outcome {
                    Outcome::Reply { to, reply } if to == *requester => replies[at] = reply,
                    other => out.push(other),
                }
            }
        }
        push_reply(out, *requester, Reply::Array(replies));
        self.locks.grant_deferred(&self.for_leases(ctx), out);
        self.queues.deliver_deferred(ctx, out);
    }

    /// Applies the commands on keys. Each leaves STRICT in its place, which has nothing to apply.
    ///
    /// # Errors
    /// If a command of a strict transaction fails. All keys are then as they were before.
    fn apply_to_keys(
        &mut self,
        ctx: &Ctx,
        commands: &mut [Op],
        replies: &mut [Reply],
        out: &mut Outcomes,
    ) -> Result<(), String> {
        let is_strict = is_strict(commands, ctx.level);
        let of_jobs = job_key_writes(commands);
        if is_strict {
            self.keys.collect_changes(ctx.at, commands.len());
        }
        for (at, op) in commands.iter_mut().enumerate() {
            if !matches!(op, key_read!() | key_write!()) || self.is_skipped_by_bug(at, op) {
                continue;
            }
            let name = op.name_in_errors();
            replies[at] = self.apply_to_key(&context_of(ctx, at), core::mem::replace(op, Op::Strict), out);
            if self.bug.is(Bug::StrictRefusesConditions) && is_strict && replies[at] == Reply::Nil {
                replies[at] = Reply::error(Code::Err, "the condition does not hold");
            }
            if let Some(failure) = replies[at].failure().filter(|_| is_strict) {
                if self.bug.is(Bug::StrictNotUndone) {
                    self.keys.keep_changes();
                } else {
                    self.keys.undo_changes(ctx.time);
                }
                return Err(abort_text(at, Some(name), failure));
            }
        }
        self.keys.keep_changes();
        for write in of_jobs {
            self.tie_to_job(&context_of(ctx, write.at), &write.key, write.job.as_ref());
        }
        Ok(())
    }

    fn is_skipped_by_bug(&self, at: usize, op: &Op) -> bool {
        self.bug.is(Bug::PartialExec) && at > 0 && !op.is_read()
    }

    /// Checks that all commands of a transaction can be applied. Returns what the limits for its
    /// replies and its work leave to its FETCH commands.
    fn check_exec(&self, ctx: &Ctx, requester: &Requester, commands: &[Op]) -> Result<FetchBudget, String> {
        if self.bug.is(Bug::ExecUnchecked) {
            return Ok(FetchBudget { bytes: VALUES_MAX, work: None });
        }
        // The work is checked first, because the other checks take a part of it.
        let has_forecast = ctx.level.has(LevelChange::TransactionForecast);
        let forecast = has_forecast.then(|| self.check_work(commands, ctx.time)).transpose()?;
        let (mut locks, mut queues) = (LockPlan::default(), QueuePlan::new(ctx.level, commands));
        self.queues.view().plan_answers(ctx, commands, &mut queues);
        // If a client repeats a transaction that was successful, then its deliveries have ended,
        // and so may its locks. The client must learn that the job is done, so deliveries are
        // checked first.
        for (at, op) in commands.iter().enumerate() {
            let checked = self.queues.view().check_settlement(requester, op, &mut queues);
            checked.map_err(|reason| abort_reason(at, op, reason))?;
        }
        for (at, op) in commands.iter().enumerate() {
            self.locks
                .check_exec(&self.for_leases(ctx), requester, op, &mut locks)
                .map_err(|reason| abort_reason(at, op, reason))?;
            let frees_id = matches!(op, Op::Pub(publish) if queues.frees_id_of(publish));
            if let Some(failure) =
                self.check_fences(ctx, op, frees_id).err().as_ref().and_then(Reply::failure)
            {
                return Err(abort_reason(at, op, &failure.text));
            }
        }
        // PUBs are checked after all ACKs, because acknowledged messages free space for new ones.
        for (at, op) in commands.iter().enumerate() {
            match op {
                Op::Pub(publish) => self
                    .queues
                    .view()
                    .check_publish_within(ctx, publish, &mut queues)
                    .map_err(|reason| abort_reason(at, op, reason))?,
                Op::Fetch(fetch) => queues.add_fetch(&fetch.topic),
                Op::RemoveJobs(jobs) => queues.add_removal(jobs),
                Op::AddToInbox(message) => self
                    .queues
                    .view()
                    .check_late_message(ctx, message, &mut queues)
                    .map_err(|reason| abort_reason(at, op, reason))?,
                _ => {}
            }
        }
        let work = forecast.as_ref().map(|forecast| MULTI_WORK_MAX - forecast.work);
        let max_bytes = ctx.level.store_max_bytes();
        let (has_room, reply_bytes) = match forecast {
            Some(Forecast { peak_bytes, reply_bytes, .. }) => {
                (self.keys.bytes().saturating_add_signed(peak_bytes) <= max_bytes, reply_bytes)
            }
            None => self.keys.level_2_estimates(commands, ctx.time),
        };
        if !has_room {
            return Err(format!(
                "nothing was done: the keys of this shard would exceed {max_bytes} bytes; delete some first"
            ));
        }
        VALUES_MAX.checked_sub(reply_bytes).map(|bytes| FetchBudget { bytes, work }).ok_or_else(|| {
            format!("nothing was done: the replies would exceed {VALUES_MAX} bytes; request less at a time")
        })
    }

    /// Returns the forecast for a transaction with all its work, unless it would stall the node.
    fn check_work<'a>(&'a self, commands: &'a [Op], time: u64) -> Result<Forecast<'a>, String> {
        let mut forecast = self.keys.forecast(commands, time);
        for op in commands {
            // To count takes time too.
            if forecast.work <= COUNTED_WORK_MAX {
                forecast.work +=
                    self.queues.view().work_of(op) + self.queues.view().unread_work(self.level(), op);
            }
        }
        if forecast.work > MULTI_WORK_MAX {
            return Err(format!(
                "nothing was done: the transaction would delay other clients for too long; divide it into at least {}",
                forecast.work.div_ceil(MULTI_WORK_MAX)
            ));
        }
        Ok(forecast)
    }

    /// Answers a transaction that only reads, without a log entry.
    pub(super) fn exec_reads(&self, multi: &Op, time: u64) -> Reply {
        let commands = multi.commands();
        if let Err(reason) = self.check_work(commands, time) {
            return Reply::error(Code::ExecAbort, reason);
        }
        let reply = self.keys.read(multi, time);
        if let Reply::Array(replies) = &reply
            && asks_for_strict(commands)
            && let Some((at, failure)) =
                replies.iter().enumerate().find_map(|(at, reply)| Some((at, reply.failure()?)))
        {
            return Reply::error(Code::ExecAbort, abort_reason(at, &commands[at], failure));
        }
        reply
    }
}

#[cfg(test)]
mod tests;
