//! Tells the cluster how a job has ended.
//!
//! Invariant: each delivery gets an ACK or a NACK, even a stale one, because the subscription gets
//! no further messages without it. An answer names its delivery, so a repetition changes nothing.

use std::time::Duration;

use quorate_protocol::cause::Cause;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::limits::{DELAY_MAX, DURATION_MAX};
use quorate_protocol::op::holds_dead_letters;
use quorate_protocol::reply::{Code, Reply};
use tracing::{error, warn};

use super::commits::{Committer, may_commit_later, releasing};
use super::job::JobError;
use super::lease;
use super::locks::SharedState;
use super::rules::outcome::{Outcome, doubled_delay, nack_for};
use crate::client::Client;
use crate::decode::Fields;
use crate::error::Error;
use crate::kept_lock::KeptLock;
use crate::message::{FullMessage, Message, OnExpiry};
use crate::queues::Nack;
use crate::transaction::Transaction;
use crate::transport::{Delivery, RetryPolicy, is_temporary, with_jitter};

/// Begins the reason of a job whose commit the cluster has refused.
pub(crate) const COMMIT_FAILED: &str = "the commit has failed: ";

/// Answers one delivery. Each method outlasts outages, so its error ends the worker.
pub(crate) struct Answer<'a> {
    client: &'a Client,
    pub(super) message: &'a Message,
    /// `None` if the worker has subscribed below feature level 3.
    full: Option<&'a FullMessage>,
}

impl<'a> Answer<'a> {
    pub(crate) fn new(client: &'a Client, delivery: &'a Delivery) -> Self {
        Self { client, message: &delivery.message, full: delivery.full.as_deref() }
    }

    #[cfg(feature = "tasks")]
    pub(crate) fn of_full(client: &'a Client, full: &'a FullMessage) -> Self {
        Self { client, message: full, full: Some(full) }
    }

    /// Answers with the result of a plain handler, and releases the locks of the job.
    pub(super) async fn finish(
        &self,
        result: Result<Transaction, JobError>,
        state: &SharedState,
        mut locks: Vec<KeptLock>,
        committer: &Committer,
    ) -> Result<(), Error> {
        let Self { client, message, .. } = self;
        let outcome = match result {
            Ok(transaction) if transaction.is_empty() && locks.is_empty() => {
                return self.send(|| client.ack(message)).await.map(drop);
            }
            Ok(mut transaction) => {
                // The handler may have begun the transaction with another client.
                transaction.is_strict |= client.is_strict;
                let result = committer.commit(client, message, releasing(transaction, &locks)).await;
                self.outcome_of_commit(result, &mut locks).await
            }
            Err(error) => self.outcome_of_error(error, state, &locks).await,
        };
        let is_last_attempt = self
            .full
            .is_some_and(|full| full.max_deliver.is_some_and(|max| full.failures.saturating_add(1) >= max));
        self.end(outcome, is_last_attempt).await
    }

    /// Returns the job to its topic, without a failure.
    pub(crate) async fn release(&self) -> Result<(), Error> {
        self.end(Outcome::Returned, false).await
    }

    /// Logs the outcome, and sends its NACK.
    pub(crate) async fn end(&self, outcome: Outcome, is_last_attempt: bool) -> Result<(), Error> {
        let is_dead_letter =
            holds_dead_letters(&self.message.topic) || self.full.is_some_and(|it| it.dead_letter.is_some());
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
        // The boxes keep these large futures out of each delivery that needs no NACK.
        match Box::pin(self.nack(nack.clone())).await {
            // Below feature level 3, only the cluster knows that the job is a dead letter.
            Err(error) if nack.dead && error.code() == Some(Code::Err) => {
                Box::pin(self.nack(Nack { dead: false, ..nack.backoff() })).await
            }
            result => result,
        }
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
            _ if state.is_lock_error(&refusal) && may_commit_later(self.client, &refusal) => {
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
            Ok(Some(replies)) => {
                for lock in locks {
                    lock.leave_release_to_caller();
                }
                for failure in replies.iter().filter_map(Reply::failure) {
                    let cause = failure.to_string();
                    error!(
                        ?cause,
                        "{} is committed, but one command has failed; use Connector::strict, so that such \
                         a job fails and commits nothing",
                        self.label()
                    );
                }
                Outcome::Committed
            }
            Ok(None) => Outcome::Returned,
            Err(error) if may_commit_later(self.client, &error) => Outcome::NoRoom(error.to_string()),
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

    /// Sends a NACK in the newest form that the cluster accepts.
    async fn nack(&self, nack: Nack) -> Result<(), Error> {
        let (Self { client, message, .. }, mut nack) = (self, self.with_delay_within(nack, DELAY_MAX));
        let level = &client.transport().level;
        let may_be_dropped = self.full.is_some_and(|full| full.on_expiry == Some(OnExpiry::Drop));
        if may_be_dropped || nack.backoff || nack.delay > Some(Duration::from_millis(DURATION_MAX)) {
            if level.with(LevelChange::NackOptions, self.nack_with_full(&nack)).await?.is_some() {
                return Ok(());
            }
            nack = self.for_level_3(nack).await;
        }
        let send = |nack: Nack| self.send(move || client.nack_with(message, nack.clone()));
        if nack.reason.is_none() || level.with(LevelChange::Jobs, send(nack.clone())).await?.is_none() {
            nack.reason = None;
            send(nack).await?;
        }
        Ok(())
    }

    async fn nack_with_full(&self, nack: &Nack) -> Result<(), Error> {
        let args = [nack.clone().args(self.message), vec!["FULL".into()]].concat();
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

    fn with_delay_within(&self, nack: Nack, max_ms: u64) -> Nack {
        let max = Duration::from_millis(max_ms);
        if nack.delay <= Some(max) {
            return nack;
        }
        warn!("{} is delayed by only {} days", self.label(), max.as_secs() / 86_400);
        nack.delay(max)
    }

    /// Level 3 has shorter delays, and no BACKOFF.
    async fn for_level_3(&self, mut nack: Nack) -> Nack {
        if std::mem::take(&mut nack.backoff) {
            let info = self.client.topic_info(self.message.topic.clone()).await;
            if info.ok().flatten().is_none_or(|info| info.backoff.is_empty()) {
                return nack.delay(self.doubling_delay().await);
            }
        }
        self.with_delay_within(nack, DURATION_MAX)
    }

    async fn doubling_delay(&self) -> Duration {
        // If the cluster does not say it, each earlier attempt counts.
        let mut failures = self.message.attempt.saturating_sub(1);
        if failures > 0
            && let Ok(Some(lease)) = lease::find(self.client, self.message).await
        {
            failures = lease.failures.unwrap_or(failures);
        }
        doubled_delay(failures, random())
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
