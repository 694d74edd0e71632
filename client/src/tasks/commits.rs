//! Commits a job of a task with its result, and says what an error means for the job.

use std::convert::Infallible;

use bytes::Bytes;
use quorate_protocol::cause::Cause;
use quorate_protocol::limits::{ENTRY_VALUE_MAX, EVENT_RESULT_BYTES_MAX};
use quorate_protocol::reply::{Code, Reply};
use tracing::warn;

use super::error::{Choice, HandlerFailure};
use super::format::tag;
use super::lease::JobLease;
use crate::arguments::flag;
use crate::error::Error;
use crate::kept_lock::KeptLock;
use crate::transaction::Transaction;
use crate::transport::is_temporary;
use crate::worker::answer::COMMIT_FAILED;
use crate::worker::commits::{may_commit_later, releasing};
use crate::worker::pending::PendingResult;
use crate::worker::rules::outcome::Outcome;

/// Above this size, the key with the result of a child is only a copy, which a full node drops. As
/// ordinary keys, the results of a backlog would fill the node.
const CHILD_KEY_BYTES_MAX: usize = 1 << 10;

type ExecResult = Result<Option<Vec<Reply>>, Error>;

/// Returns whether a command of the handler has aborted the transaction, and none of the worker.
pub(super) fn is_from_handler(error: &Error, handler_commands: usize) -> bool {
    let Error::Refused(failure) = error else { return false };
    failure.failed_command().is_some_and(|number| number as usize <= handler_commands)
}

/// Returns whether a commit may succeed without its optional commands.
fn may_refuse_extras(error: &Error) -> bool {
    let is_unrelated = [Cause::DeliveryEnded, Cause::TopicFull, Cause::TenantFull]
        .into_iter()
        .any(|cause| error.has_cause(cause));
    error.has_cause(Cause::DiskFull) || (error.code().is_some() && !is_temporary(error) && !is_unrelated)
}

impl JobLease {
    /// Sends the job's transaction, its ACK and its result in one EXEC.
    pub(super) async fn commit(
        &self,
        transaction: Transaction,
        locks: &mut [KeptLock],
        result: Bytes,
        has_progress: bool,
        pending: Option<&PendingResult<'_>>,
    ) -> Outcome {
        // A larger one would commit the child, and still count as failed for its parent.
        if self.row.is_child && result.len() > ENTRY_VALUE_MAX {
            return Outcome::Rejected(format!(
                "the result has {} bytes, but that of a child may have only 1 MiB",
                result.len()
            ));
        }
        let handler_commands = transaction.commands.len();
        let mut needed = releasing(transaction, locks).command(self.ack_with(&result));
        // The handler may have added a SELECT.
        if needed.client.database() != 0 || handler_commands > 0 {
            needed = needed.command(["SELECT", "0"]);
        }
        let mut extras = Vec::new();
        let is_copy = self.row.is_child && result.len() > CHILD_KEY_BYTES_MAX;
        let lifetime_ms = self.key_lifetime_ms(result.len());
        let set = ["SET".into(), self.key("result"), result, "NX".into(), "PX".into(), lifetime_ms];
        if is_copy {
            extras.push([&set[..], &self.binding()].concat());
        } else {
            needed = needed.command(set);
        }
        if has_progress {
            // It is optional, because a worker that reports no progress needs no right to this key.
            extras.push(vec!["PEXPIRE".into(), self.key("progress"), self.key_lifetime_ms(0)]);
        }
        let whole =
            (!extras.is_empty()).then(|| extras.into_iter().fold(needed.clone(), Transaction::command));
        let exec = || async {
            let result = match whole.as_ref().unwrap_or(&needed).exec().await {
                Err(error) if whole.is_some() && may_refuse_extras(&error) => Box::pin(needed.exec()).await,
                result => result,
            };
            if let (Some(pending), Err(error)) = (pending, &result)
                && may_commit_later(error)
            {
                pending.note_refusal();
            }
            result
        };
        let result = self.deliveries.committer.until_room(self.client(), &self.job, || true, exec).await;
        warn_of_dropped_messages(&needed, &result);
        self.outcome_of_commit(result, handler_commands, locks).await
    }

    /// It ignores the replies, because only that of the commit says what has become of the job.
    pub(super) async fn renew_during_commit(&self) -> Infallible {
        let lease = self.deliveries.lease;
        loop {
            // The wait for a slot and the handler may each have used a third of the lease.
            tokio::time::sleep(lease / 6).await;
            _ = Box::pin(self.client().extend(&self.job, lease)).await;
        }
    }

    fn ack_with(&self, result: &Bytes) -> Vec<Bytes> {
        let mut ack = self.command("ACK");
        let has_history = self.setup.task.has_history;
        if self.row.is_child {
            ack.extend(["RESULT".into(), result.clone()]);
        } else if has_history {
            // One byte too many is enough for the event to say that the result was too large.
            ack.extend(["RESULT".into(), result.slice(..result.len().min(EVENT_RESULT_BYTES_MAX + 1))]);
        }
        flag(&mut ack, "HISTORY", has_history);
        ack
    }

    /// Adds the rules of tasks to those of each worker. It also serves the requests of steps.
    pub(super) async fn outcome_of_commit(
        &self,
        result: ExecResult,
        handler_commands: usize,
        locks: &mut [KeptLock],
    ) -> Outcome {
        match result {
            Err(error) if error.code() == Some(Code::CrossSlot) => self.rejection_for_shards(error),
            Err(error) if error.has_cause(Cause::TooLarge) => {
                Outcome::Rejected(format!("the commit is too large: {error}"))
            }
            Err(error) if error.has_cause(Cause::DeliveryEnded) => {
                if is_from_handler(&error, handler_commands) {
                    Outcome::Failed(format!("{COMMIT_FAILED}{error}"))
                } else {
                    Outcome::Lost
                }
            }
            result => self.answer().outcome_of_commit(result, locks).await,
        }
    }

    pub(super) fn rejection_for_shards(&self, cause: impl std::fmt::Display) -> Outcome {
        let topic = String::from_utf8_lossy(&self.job.topic);
        Outcome::Rejected(format!(
            "{cause}; put {{{}}} into each name that the job locks, commits or spawns to",
            tag(&topic)
        ))
    }

    /// Says what the error of a handler or of a step's function means for the job.
    pub(super) async fn outcome_of(&self, failure: HandlerFailure, locks: &[KeptLock]) -> Outcome {
        let HandlerFailure { reason, choice, refusal } = failure;
        let lock_error = refusal.filter(|error| self.job.state.is_lock_error(error));
        match (choice, lock_error) {
            (Some(Choice::Reject), _) => Outcome::RejectedByHandler(reason),
            (Some(Choice::Fatal), _) => Outcome::Rejected(reason),
            (Some(Choice::Retry(delay)), _) => Outcome::Retry(delay, reason),
            (Some(Choice::Postpone(delay)), _) => Outcome::Postponed(delay),
            (_, Some(error)) if error.code() == Some(Code::Deadlock) => Outcome::LockLost(reason),
            (_, Some(error)) if may_commit_later(&error) || is_temporary(&error) => Outcome::NoRoom(reason),
            // Any error counts here, because anyhow hides the type of a FENCED from `Client`.
            _ if self.answer().has_lost_one(locks).await => Outcome::LockLost(reason),
            _ => Outcome::Failed(reason),
        }
    }
}

/// A handler does not see the replies to its commit, so each lost message is logged.
pub(super) fn warn_of_dropped_messages(transaction: &Transaction, result: &ExecResult) {
    let Ok(Some(replies)) = result else { return };
    for (words, reply) in transaction.commands.iter().zip(replies) {
        if let [verb, topic, id, _, _, _inbox] = &words[..]
            && verb == "QSIGNAL"
            && *reply == Reply::Nil
        {
            warn!(
                "a job has committed, but its message for job {} of \"{}\" is dropped, because that job is gone \
                 or has closed its inbox; if the message must arrive, submit a job that sends it",
                id.escape_ascii(),
                topic.escape_ascii()
            );
        }
    }
}
