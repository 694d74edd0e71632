//! Commits a job of a task with its result.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use quorate_protocol::cause::Cause;
use quorate_protocol::limits::{ENTRY_VALUE_MAX, EVENT_RESULT_BYTES_MAX};

use super::lease::JobLease;
use crate::arguments::flag;
use crate::error::Error;
use crate::kept_lock::KeptLock;
use crate::transaction::Transaction;
use crate::transport::is_temporary;
use crate::worker::commits::{ExecResult, releasing};
use crate::worker::rules::outcome::Outcome;

/// Above this size, the key with the result of a child is only a copy, which a full node drops. As
/// ordinary keys, the results of a backlog would fill the node.
const CHILD_KEY_BYTES_MAX: usize = 1 << 10;

/// Returns whether a commit may succeed without its optional commands.
fn may_refuse_extras(error: &Error) -> bool {
    let is_unrelated = [Cause::DeliveryEnded, Cause::TopicFull, Cause::TenantFull, Cause::ResultNotKept]
        .into_iter()
        .any(|cause| error.has_cause(cause));
    error.has_cause(Cause::DiskFull) || (error.code().is_some() && !is_temporary(error) && !is_unrelated)
}

/// What commits together with the ACK of a job.
struct Commit {
    transaction: Transaction,
    /// The number of the handler's own commands, with which `transaction` begins.
    handler_commands: usize,
    result: Bytes,
    has_progress: bool,
}

impl JobLease {
    /// Sends the job's transaction, its ACK and its result in one EXEC.
    pub(super) async fn commit(
        &self,
        transaction: Transaction,
        locks: &mut [KeptLock],
        result: Bytes,
        has_progress: bool,
    ) -> Outcome {
        // A larger one would commit the child, and still count as failed for its parent.
        if self.row.is_child && result.len() > ENTRY_VALUE_MAX {
            return Outcome::Rejected(format!(
                "the result has {} bytes, but that of a child may have only 1 MiB",
                result.len()
            ));
        }
        let transaction = match self.prepare(transaction, "", !locks.is_empty()) {
            Ok(transaction) => transaction,
            Err(mistake) => return mistake,
        };
        // The next job could depend on other writes or on locks, so it waits for those.
        let is_mere_result = transaction.is_empty() && locks.is_empty();
        let handler_commands = transaction.commands.len();
        let transaction = releasing(transaction, locks);
        let commit = Commit { transaction, handler_commands, result, has_progress };
        let exec = || async {
            loop {
                let has_key = !self.fits_event(commit.result.len()) || self.task.needs_keys.load(Relaxed);
                match self.exec(&commit, has_key).await {
                    Err(error) if !has_key && error.has_cause(Cause::ResultNotKept) => {
                        self.task.needs_keys.store(true, Relaxed);
                    }
                    result => return result,
                }
            }
        };
        let result = self.delivery.commit(is_mere_result, commit.result.len(), exec).await;
        self.outcome_of_commit(result, handler_commands, locks).await
    }

    /// Without a key, the cluster refuses the commit unless the event keeps the result as long.
    async fn exec(&self, commit: &Commit, has_key: bool) -> ExecResult {
        let Commit { transaction, handler_commands, result, has_progress } = commit;
        let lifetime_ms = self.key_lifetime_ms(result.len());
        let mut ack = self.ack_with(result);
        if !has_key {
            ack.extend(["ATLEAST".into(), lifetime_ms.clone()]);
        }
        let mut needed = transaction.clone().command(ack);
        // The handler may have added a SELECT.
        if needed.client.database() != 0 || *handler_commands > 0 {
            needed = needed.command(["SELECT", "0"]);
        }
        let mut extras = Vec::new();
        if has_key {
            let set =
                ["SET".into(), self.key("result"), result.clone(), "NX".into(), "PX".into(), lifetime_ms];
            if self.row.is_child && result.len() > CHILD_KEY_BYTES_MAX {
                extras.push([&set[..], &self.binding()].concat());
            } else {
                needed = needed.command(set);
            }
        }
        if *has_progress {
            // It is optional, because a worker that reports no progress needs no right to this key.
            extras.push(vec!["PEXPIRE".into(), self.key("progress"), self.key_lifetime_ms(0)]);
        }
        let whole =
            (!extras.is_empty()).then(|| extras.into_iter().fold(needed.clone(), Transaction::command));
        match whole.as_ref().unwrap_or(&needed).exec().await {
            Err(error) if whole.is_some() && may_refuse_extras(&error) => Box::pin(needed.exec()).await,
            result => result,
        }
    }

    fn ack_with(&self, result: &Bytes) -> Vec<Bytes> {
        let mut ack = self.command("ACK");
        let has_history = self.task.setup.task.has_history;
        if self.row.is_child {
            ack.extend(["RESULT".into(), result.clone()]);
        } else if has_history {
            // One byte too many is enough for the event to say that the result was too large.
            ack.extend(["RESULT".into(), result.slice(..result.len().min(EVENT_RESULT_BYTES_MAX + 1))]);
        }
        flag(&mut ack, "HISTORY", has_history);
        ack
    }
}
