//! Tells the cluster how a job has ended.
//!
//! Invariant: each delivery gets an ACK or a NACK, even a stale one, because the subscription gets
//! no further messages without it. An answer names its delivery, so a repetition changes nothing.

use std::time::Duration;

use quorate_protocol::limits::DURATION_MAX;
use quorate_protocol::reply::{Code, Reply};
use tracing::{error, warn};

use super::job::JobError;
use crate::client::Client;
use crate::error::Error;
use crate::queues::Message;
use crate::transaction::Transaction;
use crate::transport::is_temporary;

const BACKOFF_MAX: Duration = Duration::from_secs(300);
const FULL_MEMORY_DELAY: Duration = Duration::from_secs(1);

/// Answers one delivery. Each method outlasts outages, so its error ends the worker.
pub(super) struct Answer<'a> {
    pub(super) client: &'a Client,
    pub(super) message: &'a Message,
}

impl Answer<'_> {
    /// Answers with the result of the handler.
    pub(super) async fn finish(&self, result: Result<Transaction, JobError>) -> Result<(), Error> {
        let Self { client, message } = self;
        match result {
            Ok(transaction) if transaction.is_empty() => self.send(|| client.ack(message)).await.map(drop),
            Ok(transaction) => self.commit(transaction).await,
            Err(JobError::Failed(cause)) => {
                error!(cause = ?with_sources(&*cause), "{} has failed", self.label());
                self.fail().await.map(drop)
            }
            Err(JobError::Retry(delay)) => {
                let delay = delay.min(Duration::from_millis(DURATION_MAX));
                self.send(|| client.nack(message, Some(delay))).await.map(drop)
            }
            Err(JobError::Reject(reason)) => {
                warn!(?reason, "{} is rejected", self.label());
                match self.send(|| client.reject(message)).await {
                    // A dead letter cannot become one again.
                    Err(error) if error.code() == Some(Code::Err) => self.fail().await.map(drop),
                    result => result.map(drop),
                }
            }
        }
    }

    /// Returns the job to its topic, without a failure.
    pub(super) async fn release(&self) -> Result<(), Error> {
        self.send(|| self.client.release(self.message, Duration::ZERO)).await.map(drop)
    }

    /// Names the job in a log line.
    pub(super) fn label(&self) -> String {
        let Message { topic, id, attempt, .. } = self.message;
        format!("attempt {attempt} of job {id} of \"{}\"", topic.escape_ascii())
    }

    async fn commit(&self, transaction: Transaction) -> Result<(), Error> {
        match transaction.ack(self.message).exec().await {
            Ok(Some(replies)) => {
                for failure in replies.iter().filter_map(Reply::failure) {
                    let cause = failure.to_string();
                    error!(?cause, "{} is committed, but one command has failed", self.label());
                }
                Ok(())
            }
            Ok(None) => self.release().await,
            // If the commit has taken effect, the release changes nothing.
            Err(error) if is_temporary(&error) => {
                warn!(cause = ?error.to_string(), "{} may run again", self.label());
                self.release().await
            }
            // That is no fault of the job.
            Err(error) if error.code() == Some(Code::Oom) => {
                warn!(cause = ?error.to_string(), "{} will run again", self.label());
                self.send(|| self.client.release(self.message, FULL_MEMORY_DELAY)).await.map(drop)
            }
            Err(error) => {
                // A stale delivery is no failure: the job is done, or another worker has it.
                if self.fail().await? {
                    error!(cause = ?error.to_string(), "{} cannot be committed", self.label());
                }
                Ok(())
            }
        }
    }

    /// Reports a failure, with the backoff of the topic or a doubling delay. Returns false if the
    /// delivery is stale.
    async fn fail(&self) -> Result<bool, Error> {
        let Self { client, message } = self;
        let info = client.topic_info(message.topic.clone()).await;
        let has_backoff = matches!(info, Ok(Some(info)) if !info.backoff.is_empty());
        let doubled = Duration::from_secs(2_u64.saturating_pow(message.attempt.saturating_sub(1)));
        self.send(|| client.nack(message, (!has_backoff).then_some(doubled.min(BACKOFF_MAX)))).await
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

fn with_sources(error: &(dyn std::error::Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| error.source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
