//! The handle with which any process follows and steers a job.

use std::fmt;
use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::TaskError;
use super::format::TIMED_OUT;
use super::history::JobEvent;
use super::info::TaskJobInfo;
use super::pages::{Pages, unreadable};
use super::signals::{message_args, random_message_id, signal_args};
use super::task::Types;
use super::tracking::TrackedJob;
use super::values::decode;
use crate::jobs::JobState;
use crate::mistakes::lend_during;

/// Follows and steers one job, with a result of the type `R` and messages of the type `M`. If the
/// handle is dropped, the job goes on.
pub struct TaskHandle<R = (), M = serde_json::Value> {
    job: TrackedJob,
    is_duplicate: bool,
    types: Types<(R, M)>,
}

impl<R, M> TaskHandle<R, M> {
    pub(super) fn new(job: TrackedJob, is_duplicate: bool) -> Self {
        Self { job, is_duplicate, types: PhantomData }
    }

    /// Returns the id, which names the job in its task for life.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.job.id
    }

    /// Returns true if this handle comes from a `submit` that has stored nothing, because the name
    /// was in use, or a [unique](super::Submit::unique) job was waiting. The handle then follows
    /// the earlier job, which may be done or cancelled.
    #[must_use]
    pub fn is_duplicate(&self) -> bool {
        self.is_duplicate
    }

    /// Waits for the value that the handler has returned, also through retries and outages. If the
    /// future is dropped, the wait ends, and the job goes on.
    ///
    /// A handler that has waited here for 10 s lends its slot to the other tasks of its app. For
    /// that, the handler itself must await the future, and not a task that it has spawned.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use quorate_client::tasks::{TaskError, TaskHandle};
    /// # async fn example(export: TaskHandle<String>) -> Result<(), TaskError> {
    /// match tokio::time::timeout(Duration::from_secs(5), export.result()).await {
    ///     Ok(url) => println!("download {}", url?),
    ///     Err(_) => println!("{} %", export.progress::<u8>().await?.unwrap_or(0)),
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `JobFailed` for a dead letter. `JobGone` if the job was cancelled or is unknown, or if its
    /// result has expired. `InvalidValue` if the result does not fit its type.
    pub async fn result(&self) -> Result<R, TaskError>
    where
        R: DeserializeOwned,
    {
        decode(&lend_during(self.job.result()).await?).map_err(|why| unreadable("result", self.id(), &why))
    }

    /// Returns the state. It is `Done` for as long as the result or the job's history stays.
    ///
    /// # Errors
    /// `Client` if a request fails.
    pub async fn state(&self) -> Result<JobState, TaskError> {
        self.job.state().await
    }

    /// Describes the job, also a dead letter. Returns `None` if it is done or gone.
    ///
    /// # Errors
    /// `Client` if the request fails.
    pub async fn info(&self) -> Result<Option<TaskJobInfo>, TaskError> {
        Ok(self.job.info(&[]).await?)
    }

    /// Returns the last value of [`JobContext::set_progress`](super::JobContext::set_progress).
    ///
    /// # Errors
    /// `InvalidValue` if the value does not fit the type.
    pub async fn progress<P: DeserializeOwned>(&self) -> Result<Option<P>, TaskError> {
        let stored = self.job.progress().await?;
        stored.as_deref().map(decode).transpose().map_err(|why| unreadable("progress", self.id(), &why))
    }

    /// Lists the failures and the end of the job, the newest first.
    pub fn history(&self) -> Pages<JobEvent> {
        self.job.history()
    }

    /// Removes the job, its open and dead children, and theirs. No handler can commit them any
    /// more. Returns false if the job is done or gone. Its name stays in use for the task's `keep`.
    ///
    /// Beyond about 40,000 descendants, this takes several requests, and misses a child that is
    /// spawned meanwhile. It goes on if the future is dropped.
    ///
    /// ```no_run
    /// # use quorate_client::tasks::{TaskClient, TaskError};
    /// # async fn example(reminders: TaskClient<u64>) -> Result<(), TaskError> {
    /// if let Some(reminder) = reminders.find_job("cart:7").await? {
    ///     reminder.cancel().await?;
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Client` if a request fails. Earlier requests keep their effect.
    pub async fn cancel(&self) -> Result<bool, TaskError> {
        Ok(self.job.cancel(false).await?)
    }

    /// Like [`TaskHandle::cancel`], and frees the job's name for a new job, also if it has ended.
    ///
    /// # Errors
    /// As [`TaskHandle::cancel`].
    pub async fn cancel_and_forget_name(&self) -> Result<bool, TaskError> {
        Ok(self.job.cancel(true).await?)
    }

    /// Makes a delayed job or a dead letter ready now, with its stored steps, and also its failed
    /// children. Returns false if no job runs again because of this call.
    ///
    /// # Errors
    /// `Client` if the request fails.
    pub async fn retry(&self) -> Result<bool, TaskError> {
        Ok(self.job.retry().await?)
    }

    /// Appends a message to the job's inbox, for [`TaskJob::receive`](super::TaskJob::receive),
    /// also before the job begins.
    ///
    /// # Errors
    /// `JobGone` if the job is done or gone. `InvalidValue` if the message is null in JSON, like
    /// `()` and `None`. `Client` with the cause `TooLarge` if too much is unread.
    pub async fn send(&self, message: &M) -> Result<(), TaskError>
    where
        M: Serialize + DeserializeOwned,
    {
        self.send_with_id(random_message_id(), message).await.map(drop)
    }

    /// Like [`TaskHandle::send`], with an id of 1 to 256 bytes for deduplication. Returns false,
    /// and adds nothing, if the job has had a message with this id.
    ///
    /// ```no_run
    /// # use quorate_client::tasks::{TaskError, TaskHandle};
    /// # async fn example(job: TaskHandle<(), String>, request_id: &str) -> Result<(), TaskError> {
    /// job.send_with_id(request_id, &"upgrade".to_owned()).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`TaskHandle::send`].
    pub async fn send_with_id(&self, id: impl AsRef<str>, message: &M) -> Result<bool, TaskError>
    where
        M: Serialize + DeserializeOwned,
    {
        self.job.signal(message_args(id.as_ref(), message).map_err(TaskError::InvalidValue)?).await
    }

    /// Like [`TaskHandle::send`], but the `receive` ends as at its timeout. A test need not wait.
    ///
    /// # Errors
    /// `JobGone` if the job is done or gone.
    pub async fn time_out_receive(&self) -> Result<(), TaskError> {
        self.job.signal(vec![random_message_id().into(), TIMED_OUT.into(), "INBOX".into()]).await.map(drop)
    }

    /// Gives a value to the job's [`wait_for`](super::TaskJob::wait_for) with this name, or ends
    /// such a sleep, also in advance. Returns false if the name has a value, or its time is over.
    ///
    /// # Errors
    /// `JobGone` if the job is done or gone. `InvalidValue` if JSON cannot hold the value.
    pub async fn signal(
        &self,
        name: impl AsRef<str>,
        value: &(impl Serialize + ?Sized),
    ) -> Result<bool, TaskError> {
        self.job.signal(signal_args(name.as_ref(), value).map_err(TaskError::InvalidValue)?).await
    }

    /// Like [`TaskHandle::signal`], but the wait ends as at its timeout. A test need not wait.
    ///
    /// # Errors
    /// `JobGone` if the job is done or gone.
    pub async fn time_out(&self, name: impl AsRef<str>) -> Result<bool, TaskError> {
        self.job.signal(vec![name.as_ref().to_owned().into(), TIMED_OUT.into()]).await
    }
}

impl<R, M> Clone for TaskHandle<R, M> {
    fn clone(&self) -> Self {
        Self::new(self.job.clone(), self.is_duplicate)
    }
}

impl<R, M> fmt::Debug for TaskHandle<R, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TaskHandle")
            .field("topic", &self.job.task.topic)
            .field("id", &self.id())
            .finish_non_exhaustive()
    }
}
