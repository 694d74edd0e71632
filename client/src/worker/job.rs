//! What the handler of a worker gets, and the errors with which it steers a retry.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::op::DEFAULT_GROUP;

use super::delivery::Delivery;
use super::failure::{Choice, HandlerFailure};
use super::job_lock::JobLock;
use super::locks::job_is_over;
use crate::client::Client;
use crate::error::Error;
use crate::jobs::JobInfo;
use crate::message::{DeadLetter, Message};
use crate::transaction::Transaction;

/// The job that the handler of a plain topic runs. It has the fields of
/// [`Message`], such as `job.body` and `job.attempt`. The worker answers it. To name a result, use
/// the topic and [`Job::first_id`] instead of `job.id`.
pub struct Job(pub(super) Arc<Delivery>);

impl Job {
    /// Begins the transaction that the handler returns. It may stay empty: `Ok(job.transaction())`.
    /// The worker adds the acknowledgement, and sends it.
    pub fn transaction(&self) -> Transaction {
        self.client().transaction()
    }

    /// Waits for a lock, holds it until the job commits or fails, and returns its fencing token.
    /// The transaction commits only while the lock is held. It is renewed with the worker's
    /// [`lease`](crate::Worker::lease). If the future is dropped, the wait ends.
    ///
    /// After a lost lock, or if the handler returns this call's `DEADLOCK` or `OOM`, the job runs
    /// again without a failure.
    ///
    /// ```no_run
    /// # use quorate_client::{Job, JobError, Set, Transaction};
    /// async fn append(job: Job) -> Result<Transaction, JobError> {
    ///     job.lock("report").await?;
    ///     let text = job.client().get("report").await?.unwrap_or_default();
    ///     Ok(job.transaction().set("report", [text, job.body.clone()].concat(), Set::default()))
    /// }
    /// ```
    ///
    /// # Errors
    /// `DEADLOCK` if jobs would wait for each other. `Usage` if the job is over. If the lock is in
    /// another shard than the topic, the job becomes a dead letter.
    pub async fn lock(&self, name: impl Into<Bytes>) -> Result<u64, Error> {
        self.lock_with(name, JobLock::default()).await?.ok_or(Error::Timeout)
    }

    /// Like [`Job::lock`], with options. Returns `None` if other owners held the lock during the
    /// whole wait. Calls of one job ask in turn, and the time until its turn counts toward the
    /// wait.
    ///
    /// # Errors
    /// As [`Job::lock`]. `Usage` if the job holds the lock in another mode.
    pub async fn lock_with(&self, name: impl Into<Bytes>, options: JobLock) -> Result<Option<u64>, Error> {
        self.0.lock(name.into(), options).await
    }

    /// Returns the id that the publisher got. `job.id` changes when the job becomes a dead letter,
    /// and when it returns. In a name, such as an idempotency key, add the topic, and the group if
    /// there are several: jobs of two topics can have the same id.
    ///
    /// # Errors
    /// None. The field [`Message::first_id`] has the same value.
    pub async fn first_id(&self) -> Result<u64, Error> {
        Ok(self.0.job.first_id)
    }

    /// Returns whose job it is ([`Publish::tenant`](crate::Publish::tenant)).
    #[must_use]
    pub fn tenant(&self) -> Option<&Bytes> {
        self.0.job.tenant.as_ref()
    }

    /// Says where and why the job has died, if it is a dead letter.
    #[must_use]
    pub fn dead_letter(&self) -> Option<&DeadLetter> {
        self.0.job.dead_letter.as_ref()
    }

    /// Asks the cluster for the first id, key, age and headers of this job, and for the reason of
    /// its last failure. This is one read.
    ///
    /// # Errors
    /// `Usage` if the job is gone.
    pub async fn info(&self) -> Result<JobInfo, Error> {
        loop {
            match self.client().get_job(self.topic.clone(), self.id, Some(0)).await {
                Ok(Some(info)) => return Ok(self.as_own(info)),
                Err(error) if !self.is_over() => self.client().transport().outlast(error).await?,
                _ => return Err(job_is_over()),
            }
        }
    }

    /// The summary of QGET may be that of another group.
    fn as_own(&self, mut info: JobInfo) -> JobInfo {
        let name = self.group.as_deref().unwrap_or(DEFAULT_GROUP);
        if let Some(own) = info.groups.iter().find(|group| group.group == name) {
            (info.id, info.state, info.failures) = (own.id, own.state, own.failures.unwrap_or(info.failures));
            (info.reason, info.reason_age) = (own.reason.clone(), own.reason_age);
        }
        JobInfo { body: self.body.clone(), ..info }
    }

    /// Returns how often this job has failed. Unlike `attempt`, this does not count a return
    /// without a failure, such as [`JobError::Postpone`].
    ///
    /// # Errors
    /// None. The field [`Message::failures`] has the same value.
    pub async fn failures(&self) -> Result<u32, Error> {
        Ok(self.0.job.failures)
    }

    /// Returns whether a failure would make this job a dead letter.
    ///
    /// # Errors
    /// None.
    pub async fn is_last_attempt(&self) -> Result<bool, Error> {
        Ok(self.0.is_last_attempt())
    }

    /// Returns true once the handler has returned or was dropped, for example at its time limit or
    /// because the job is lost. Work that it has moved to another thread or task should then end.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.0.locks.over.is_cancelled()
    }

    /// Waits until [`Job::is_over`] is true.
    pub async fn over(&self) {
        self.0.locks.over.cancelled().await;
    }

    /// Returns the client of the worker. Its writes take effect each time that the handler runs.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.0.run().client
    }
}

impl Deref for Job {
    type Target = Message;

    fn deref(&self) -> &Message {
        &self.0.job
    }
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Job").field(&self.0.job).finish()
    }
}

/// Why a handler has not done its job. The operator `?` turns any error into `Failed`.
///
/// A job that has failed too often ([`max_deliver`](crate::TopicSettings::max_deliver)) becomes a
/// dead letter. The text of its last error or panic stays with it, as [`JobInfo::reason`].
#[derive(Debug)]
#[non_exhaustive]
pub enum JobError {
    /// The job runs again after the [`backoff`](crate::TopicSettings::backoff) of its topic. If the
    /// topic has none, the delay is about 1 s after the first failure, and doubles with each, up to
    /// 5 minutes.
    Failed(Box<dyn std::error::Error + Send + Sync>),
    /// The job has failed, and runs again after this delay, at most 400 days. Nothing is logged,
    /// unless this was the last attempt.
    Retry(Duration),
    /// The job becomes a dead letter at once, with this reason. If it is a dead letter
    /// already, it has failed as with `Failed`.
    Reject(String),
    /// The job has not failed, and runs again after this delay, at most 400 days. A warning says if
    /// a delay is cut.
    Postpone(Duration),
}

// This conversion is the reason why `JobError` cannot implement `Error` itself.
impl<E: Into<Box<dyn std::error::Error + Send + Sync>>> From<E> for JobError {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

impl From<JobError> for HandlerFailure {
    fn from(error: JobError) -> Self {
        match error {
            JobError::Failed(error) => Self::of(&*error),
            JobError::Retry(delay) => Self::choosing(
                Choice::Retry(delay),
                format!("the handler has asked for a retry after {delay:?}"),
            ),
            JobError::Postpone(delay) => Self::choosing(Choice::Postpone(delay), String::new()),
            JobError::Reject(reason) => Self::choosing(Choice::Reject, reason),
        }
    }
}
