//! Tells the cluster how a job has ended.
//!
//! Invariant: each delivery gets an ACK or a NACK, even a stale one, because the subscription gets
//! no further messages without it. An answer names its delivery, so a repetition changes nothing.

use std::time::Duration;

use quorate_protocol::cause::Cause;
use quorate_protocol::limits::DELAY_MAX;
use quorate_protocol::op::holds_dead_letters;
use quorate_protocol::reply::{Code, Reply};
use tracing::{error, warn};

use super::commits::{Committer, may_commit_later, releasing};
use super::job::JobError;
use super::locks::SharedState;
use super::rules::outcome::{Outcome, nack_for};
use crate::arguments::flag;
use crate::client::Client;
use crate::decode::Fields;
use crate::error::Error;
use crate::kept_lock::KeptLock;
use crate::message::{Message, OnExpiry};
use crate::queues::Nack;
use crate::transaction::Transaction;
use crate::transport::{RetryPolicy, is_temporary, with_jitter};

/// Begins the reason of a job whose commit the cluster has refused.
pub(crate) const COMMIT_FAILED: &str = "the commit has failed: ";

/// Answers one delivery. Each method outlasts outages, so its error ends the worker.
pub(crate) struct Answer<'a> {
    client: &'a Client,
    pub(super) message: &'a Message,
}

impl<'a> Answer<'a> {
    pub(crate) fn new(client: &'a Client, message: &'a Message) -> Self {
        Self { client, message }
    }

    /// Answers with the result of a plain handler, and releases the locks of the job.
    pub(super) async fn finish(
        &self,
        result: Result<Transaction, JobError>,
        state: &SharedState,
        mut locks: Vec<KeptLock>,
        committer: &Committer,
    ) -> Result<(), Error> {
        let Self { client, message } = self;
        let outcome = match result {
            Ok(transaction) if transaction.is_empty() && locks.is_empty() => {
                return self.send(|| client.ack(message)).await.map(drop);
            }
            Ok(transaction) => {
                let result = committer.commit(client, message, releasing(transaction, &locks)).await;
                self.outcome_of_commit(result, &mut locks).await
            }
            Err(error) => self.outcome_of_error(error, state, &locks).await,
        };
        self.end(outcome, message.is_last_attempt()).await
    }

    /// Returns the job to its topic, without a failure.
    pub(crate) async fn release(&self) -> Result<(), Error> {
        self.end(Outcome::Returned, false).await
    }

    /// Logs the outcome, and sends its NACK.
    pub(crate) async fn end(&self, outcome: Outcome, is_last_attempt: bool) -> Result<(), Error> {
        let is_dead_letter = holds_dead_letters(&self.message.topic) || self.message.dead_letter.is_some();
        // Without this field, the record of the last failure would equal that of a retry.
        let dead_letter = (is_last_attempt && !is_dead_letter).then_some(true);
        match &outcome {
            Outcome::LockLost(cause) | Outcome::NoRoom(cause) => {
                warn!(?cause, "{} will run again", self.label())
            }
            Outcome::Failed(cause) => match cause.strip_prefix(COMMIT_FAILED) {
                Some(cause) => error!(?cause, dead_letter, "{} cannot be committed", self.label()),
                None => error!(?cause, dead_letter, "{} has failed", self.label()),
            },
            Outcome::Retry(_, cause) if is_last_attempt => {
                error!(?cause, "{} has failed, and no retry is left", self.label());
            }
            Outcome::Rejected(reason) => error!(?reason, "{} is rejected", self.label()),
            Outcome::RejectedByHandler(reason) => warn!(?reason, "{} is rejected", self.label()),
            _ => {}
        }
        let Some(nack) = nack_for(outcome, self.message.attempt, is_dead_letter, random()) else {
            return Ok(());
        };
        // The box keeps this large future out of each delivery that needs no NACK.
        Box::pin(self.nack(nack)).await
    }

    /// Names the job in a log line.
    pub(crate) fn label(&self) -> String {
        let Message { topic, id, attempt, .. } = self.message;
        format!("attempt {attempt} of job {id} of \"{}\"", topic.escape_ascii())
    }

    pub(crate) async fn outcome_of_error(
        &self,
        error: JobError,
        state: &SharedState,
        locks: &[KeptLock],
    ) -> Outcome {
        let error = match error {
            JobError::Failed(error) => error,
            JobError::Retry(delay) => {
                return Outcome::Retry(delay, format!("the handler has asked for a retry after {delay:?}"));
            }
            JobError::Postpone(delay) => return Outcome::Postponed(delay),
            JobError::Reject(reason) => return Outcome::RejectedByHandler(reason),
        };
        let cause = sources(&*error).map(ToString::to_string).collect::<Vec<_>>().join(": ");
        let refusal = sources(&*error).find_map(|error| error.downcast_ref::<Error>()).cloned();
        let Some(refusal) = refusal else { return Outcome::Failed(cause) };
        // A full node, a deadlock and a lost lock are not the fault of the handler.
        match refusal.code() {
            _ if state.is_lock_error(&refusal) && may_commit_later(&refusal) => {
                Outcome::NoRoom(refusal.to_string())
            }
            Some(Code::Deadlock) if !locks.is_empty() => Outcome::LockLost(cause),
            Some(Code::Fenced) if self.has_lost_one(locks).await => Outcome::LockLost(cause),
            _ => Outcome::Failed(cause),
        }
    }

    /// Takes the result of a transaction that releases `locks`.
    pub(crate) async fn outcome_of_commit(
        &self,
        result: Result<Option<Vec<Reply>>, Error>,
        locks: &mut [KeptLock],
    ) -> Outcome {
        match result {
            Ok(Some(_)) => {
                for lock in locks {
                    lock.leave_release_to_caller();
                }
                Outcome::Committed
            }
            Ok(None) => Outcome::Returned,
            Err(error) if may_commit_later(&error) => Outcome::NoRoom(error.to_string()),
            // If the commit has taken effect, the NACK changes nothing.
            Err(error) if is_temporary(&error) => {
                warn!(cause = ?error.to_string(), "{} may run again", self.label());
                Outcome::Returned
            }
            // The job is done, was removed, or is with another worker.
            Err(error) if error.has_cause(Cause::DeliveryEnded) => Outcome::Returned,
            Err(error) if self.has_lost_one(locks).await => Outcome::LockLost(error.to_string()),
            Err(error) => Outcome::Failed(format!("{COMMIT_FAILED}{error}")),
        }
    }

    pub(crate) async fn has_lost_one(&self, locks: &[KeptLock]) -> bool {
        for lock in locks {
            if Box::pin(self.client.is_held(lock.held().name().clone(), lock.token())).await == Ok(false) {
                return true;
            }
        }
        false
    }

    async fn nack(&self, mut nack: Nack) -> Result<(), Error> {
        let max = Duration::from_millis(DELAY_MAX);
        if nack.delay > Some(max) {
            warn!("{} is delayed by only {} days", self.label(), max.as_secs() / 86_400);
            nack = nack.delay(max);
        }
        let mut args = nack.args(self.message);
        flag(&mut args, "FULL", self.message.on_expiry == Some(OnExpiry::Drop));
        let reply = self.send(|| self.client.send("NACK", args.clone(), RetryPolicy::InSession)).await?;
        if Fields::of(reply).is_ok_and(|mut fields| fields.take("dropped") == Reply::Int(1)) {
            warn!(
                "{} will be dropped, because its TTL expires before it can run again; to keep such jobs as \
                 dead letters, use TopicSettings::on_expiry",
                self.label()
            );
        }
        Ok(())
    }

    /// Repeats a call about this delivery until the cluster has replied.
    pub(super) async fn send<T, F>(&self, call: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        loop {
            match call().await {
                Ok(reply) => return Ok(reply),
                Err(error) => self.client.transport().outlast(error).await?,
            }
        }
    }
}

/// A random number from 0 to 1.
pub(crate) fn random() -> f64 {
    with_jitter(Duration::from_secs(2)).as_secs_f64() - 1.0
}

/// Returns an error and its sources.
pub(crate) fn sources<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> impl Iterator<Item = &'a (dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}
