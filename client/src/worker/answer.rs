//! Tells the cluster how a job has ended.
//!
//! Invariant: each delivery gets an ACK or a NACK, even a stale one, because the subscription gets
//! no further messages without it. An answer names its delivery, so a repetition changes nothing.

use std::time::Duration;

use quorate_protocol::limits::{DELAY_MAX, DURATION_MAX};
use quorate_protocol::reply::{Code, Reply};
use tokio::time::Instant;
use tracing::{error, warn};

use super::job::JobError;
use super::lease;
use super::room::{RoomWait, may_commit_later};
use super::strict::needs_level_4;
use crate::client::Client;
use crate::clock::now;
use crate::error::Error;
use crate::kept_lock::KeptLock;
use crate::message::{FullMessage, Message, OnExpiry};
use crate::queues::Nack;
use crate::transaction::Transaction;
use crate::transport::{Delivery, is_temporary, with_jitter};

const BACKOFF_MAX: Duration = Duration::from_secs(300);
const NO_FAULT_DELAY: Duration = Duration::from_secs(1);

/// Answers one delivery. Each method outlasts outages, so its error ends the worker.
pub(super) struct Answer<'a> {
    client: &'a Client,
    pub(super) message: &'a Message,
    /// `None` if the worker has subscribed below feature level 3.
    full: Option<&'a FullMessage>,
    received_at: Instant,
}

impl<'a> Answer<'a> {
    pub(super) fn new(client: &'a Client, delivery: &'a Delivery) -> Self {
        let Delivery { message, full, received_at } = delivery;
        Self { client, message, full: full.as_deref(), received_at: *received_at }
    }

    /// Answers with the result of the handler, and releases the locks of the job.
    pub(super) async fn finish(
        &self,
        result: Result<Transaction, JobError>,
        locks: Vec<KeptLock>,
        room: &RoomWait,
    ) -> Result<(), Error> {
        let Self { client, message, .. } = self;
        match result {
            Ok(transaction) if transaction.is_empty() && locks.is_empty() => {
                self.send(|| client.ack(message)).await.map(drop)
            }
            Ok(transaction) => self.commit(transaction, locks, room).await,
            // The other job of the cycle goes on when this one releases its locks.
            Err(JobError::Failed(cause)) if !locks.is_empty() && is_deadlock(&*cause) => {
                warn!(cause = ?with_sources(&*cause), "{} will run again", self.label());
                self.postpone(spread(NO_FAULT_DELAY)).await
            }
            Err(JobError::Failed(cause)) => {
                let cause = with_sources(&*cause);
                error!(?cause, "{} has failed", self.label());
                self.fail(cause).await.map(drop)
            }
            Err(JobError::Retry(delay)) => {
                let reason = format!("the handler has asked for a retry after {delay:?}");
                self.retry(delay, reason).await.map(drop)
            }
            Err(JobError::Postpone(delay)) => self.postpone(delay).await,
            Err(JobError::Reject(reason)) => {
                warn!(?reason, "{} is rejected", self.label());
                match self.nack(Nack::default().dead(), reason.clone()).await {
                    // A dead letter cannot become one again.
                    Err(error) if error.code() == Some(Code::Err) => self.fail(reason).await.map(drop),
                    result => result.map(drop),
                }
            }
        }
    }

    /// Returns the job to its topic, without a failure.
    pub(super) async fn release(&self) -> Result<(), Error> {
        self.postpone(Duration::ZERO).await
    }

    async fn postpone(&self, delay: Duration) -> Result<(), Error> {
        let release = |delay| self.send(move || self.client.release(self.message, delay));
        let (is_current, delay) = self.within_limit(delay, release).await?;
        if is_current {
            self.warn_if_dropped(delay);
        }
        Ok(())
    }

    /// Calls `nack` with as much of a delay as the cluster accepts. Also returns that delay.
    async fn within_limit<F>(
        &self,
        delay: Duration,
        nack: impl Fn(Duration) -> F,
    ) -> Result<(bool, Duration), Error>
    where
        F: Future<Output = Result<bool, Error>>,
    {
        let [delay, shorter] = [DELAY_MAX, DURATION_MAX].map(|max| delay.min(Duration::from_millis(max)));
        match nack(delay).await {
            Err(error) if needs_level_4(&error) => {
                warn!(cause = ?error.to_string(), "{} is delayed by only 30 days", self.label());
                Ok((nack(shorter).await?, shorter))
            }
            result => Ok((result?, delay)),
        }
    }

    /// Logs the loss of a job that returns with this delay, if its TTL ends first.
    pub(super) fn warn_if_dropped(&self, delay: Duration) {
        if let Some(FullMessage { expires_in: Some(rest), on_expiry: Some(OnExpiry::Drop), .. }) = self.full
            && *rest <= now() - self.received_at + delay
        {
            warn!(
                "{} will be dropped, because its TTL ends before it can run again; to keep such jobs as \
                 dead letters, use TopicSettings::on_expiry",
                self.label()
            );
        }
    }

    /// Names the job in a log line.
    pub(super) fn label(&self) -> String {
        let Message { topic, id, attempt, .. } = self.message;
        format!("attempt {attempt} of job {id} of \"{}\"", topic.escape_ascii())
    }

    async fn commit(
        &self,
        mut transaction: Transaction,
        locks: Vec<KeptLock>,
        room: &RoomWait,
    ) -> Result<(), Error> {
        // The handler may have begun the transaction with another client.
        transaction.is_strict |= self.client.is_strict;
        for lock in &locks {
            transaction = transaction.unlock(lock.held().name().clone(), lock.token());
        }
        match room.commit(self.client, self.message, transaction).await {
            Ok(Some(replies)) => {
                for mut lock in locks {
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
                Ok(())
            }
            Ok(None) => self.release().await,
            Err(error) if may_commit_later(self.client, &error) => self.return_for_lack_of_room(&error).await,
            // If the commit has taken effect, the release changes nothing.
            Err(error) if is_temporary(&error) => {
                warn!(cause = ?error.to_string(), "{} may run again", self.label());
                self.release().await
            }
            // That is no fault of the job.
            Err(error) if self.has_lost_one(&locks).await => {
                warn!(cause = ?error.to_string(), "{} will run again", self.label());
                self.postpone(spread(NO_FAULT_DELAY)).await
            }
            Err(error) => {
                // A stale delivery is no failure: the job is done, or another worker has it.
                if self.fail(format!("the commit has failed: {error}")).await? {
                    error!(cause = ?error.to_string(), "{} cannot be committed", self.label());
                }
                Ok(())
            }
        }
    }

    /// Returns a job whose commit has found no room, without a failure.
    pub(super) async fn return_for_lack_of_room(&self, refusal: &Error) -> Result<(), Error> {
        warn!(cause = ?refusal.to_string(), "{} will run again", self.label());
        let delay = doubled(self.message.attempt.saturating_sub(1));
        if self.nack(Nack::default().keep().delay(delay), refusal.to_string()).await? {
            self.warn_if_dropped(delay);
        }
        Ok(())
    }

    async fn has_lost_one(&self, locks: &[KeptLock]) -> bool {
        for lock in locks {
            if self.client.is_held(lock.held().name().clone(), lock.token()).await == Ok(false) {
                return true;
            }
        }
        false
    }

    /// Reports a failure, with the backoff of the topic or a doubling delay. Returns false if the
    /// delivery is stale.
    async fn fail(&self, reason: String) -> Result<bool, Error> {
        let info = self.client.topic_info(self.message.topic.clone()).await;
        let backoff = info.ok().flatten().map(|info| info.backoff).unwrap_or_default();
        let delay = match (backoff.last(), self.full) {
            (None, _) => self.doubling_delay().await,
            (Some(last), Some(full)) => *backoff.get(full.failures as usize).unwrap_or(last),
            // Only the cluster knows which of the delays is next.
            (Some(_), None) => return self.nack(Nack::default(), reason).await,
        };
        self.retry(delay, reason).await
    }

    async fn retry(&self, delay: Duration, reason: String) -> Result<bool, Error> {
        let nack = |delay| self.nack(Nack::default().delay(delay), reason.clone());
        let (is_current, delay) = self.within_limit(delay, nack).await?;
        // The last failure makes the job a dead letter, also after its TTL.
        let is_last =
            |full: &FullMessage| full.max_deliver.is_some_and(|max| full.failures.saturating_add(1) >= max);
        if is_current && !self.full.is_some_and(is_last) {
            self.warn_if_dropped(delay);
        }
        Ok(is_current)
    }

    /// The feature level can rise at any time, so each failure tries its reason first.
    async fn nack(&self, plain: Nack, reason: String) -> Result<bool, Error> {
        let (Self { client, message, .. }, explained) = (self, plain.clone().reason(reason));
        match self.send(|| client.nack_with(message, explained.clone())).await {
            Err(error) if error.code() == Some(Code::Err) => {
                self.send(|| client.nack_with(message, plain.clone())).await
            }
            result => result,
        }
    }

    async fn doubling_delay(&self) -> Duration {
        // If the cluster does not say it, each earlier attempt counts.
        let mut failures = self.message.attempt.saturating_sub(1);
        if failures > 0
            && let Ok(Some(lease)) = lease::find(self.client, self.message).await
        {
            failures = lease.failures.unwrap_or(failures);
        }
        doubled(failures)
    }

    /// Repeats a call about this delivery until the cluster has replied.
    pub(super) async fn send<F>(&self, call: impl Fn() -> F) -> Result<bool, Error>
    where
        F: Future<Output = Result<bool, Error>>,
    {
        loop {
            match call().await {
                Ok(is_current) => return Ok(is_current),
                Err(error) => self.client.transport().outlast(error).await?,
            }
        }
    }
}

/// Returns a delay of about 1 s that is doubled so many times.
fn doubled(times: u32) -> Duration {
    spread(Duration::from_secs(2_u64.saturating_pow(times)).min(BACKOFF_MAX * 4 / 5))
}

/// Adds a random part of up to a quarter, so that jobs that end together do not return together.
fn spread(delay: Duration) -> Duration {
    delay * 3 / 4 + with_jitter(delay / 2)
}

fn is_deadlock(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut chain = std::iter::successors(Some(error), |error| error.source());
    chain.any(|error| error.downcast_ref().and_then(Error::code) == Some(Code::Deadlock))
}

fn with_sources(error: &(dyn std::error::Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| error.source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
