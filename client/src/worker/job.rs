//! What the handler of a worker gets, and the errors with which it steers a retry.

use std::ops::Deref;
use std::time::Duration;

use crate::client::Client;
use crate::queues::Message;
use crate::transaction::Transaction;

/// A message that a [`Worker`](crate::Worker) has given to its handler. It has the fields of
/// [`Message`], such as `job.body` and `job.attempt`. The worker answers it.
#[derive(Debug)]
pub struct Job {
    pub(super) client: Client,
    pub(super) message: Message,
}

impl Job {
    /// Begins the transaction that the handler returns. It may stay empty: `Ok(job.transaction())`.
    /// The worker adds the acknowledgement, and sends it.
    pub fn transaction(&self) -> Transaction {
        self.client.transaction()
    }

    /// Returns the client of the worker. Its writes take effect each time that the handler runs.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }
}

impl Deref for Job {
    type Target = Message;

    fn deref(&self) -> &Message {
        &self.message
    }
}

/// Why a handler has not done its job. The operator `?` turns any error into `Failed`.
///
/// A job that has failed too often ([`max_deliver`](crate::TopicSettings::max_deliver)) becomes a
/// dead letter.
#[derive(Debug)]
#[non_exhaustive]
pub enum JobError {
    /// The job runs again after the [`backoff`](crate::TopicSettings::backoff) of its topic. If the
    /// topic has none, the delay is 1 s after attempt 1, and doubles with each, up to 5 minutes.
    Failed(Box<dyn std::error::Error + Send + Sync>),
    /// The job has failed, and runs again after this delay, at most 30 days. Nothing is logged.
    Retry(Duration),
    /// The job becomes a dead letter at once, and this reason is logged. If it is a dead letter
    /// already, it has failed as with `Failed`.
    Reject(String),
}

// This conversion is the reason why `JobError` cannot implement `Error` itself.
impl<E: Into<Box<dyn std::error::Error + Send + Sync>>> From<E> for JobError {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}
