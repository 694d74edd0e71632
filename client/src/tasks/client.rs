//! A task together with a client.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::TaskError;
use super::handle::TaskHandle;
use super::history::{HistoryFilter, JobEvent};
use super::info::{JobFilter, TaskJobInfo};
use super::options::Submit;
use super::pages::Pages;
use super::task::{self, Task, Types};
use super::tracking::TrackedJob;
use crate::client::Client;
use crate::decode::{Fields, boolean, number, optional};
use crate::error::Error;
use crate::queues::{Publication, TopicSettings};
use crate::topic_setup::{Retention, TopicSetup, is_full};
use crate::transport::RetryPolicy;

/// Submits, finds and runs the jobs of one task. [`Client::task`] creates it.
pub struct TaskClient<B, R = (), M = serde_json::Value> {
    pub(super) client: Client,
    pub(super) setup: Arc<TopicSetup>,
    types: Types<(B, R, M)>,
}

impl Client {
    /// Returns the calls of a task. This sends nothing, and is cheap enough for each request.
    #[must_use]
    pub fn task<B, R, M>(&self, task: &Task<B, R, M>) -> TaskClient<B, R, M> {
        TaskClient { client: self.clone(), setup: self.setups().get(task.declaration()), types: PhantomData }
    }
}

impl<B, R, M> TaskClient<B, R, M> {
    /// Stores a job durably, and returns its handle. The first call also sets the topic up.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use quorate_client::{Client, tasks::{Submit, Task, TaskError}};
    /// static INVOICES: Task<u64, String> = Task::new("invoices", Duration::from_secs(86_400));
    ///
    /// # async fn example(client: Client) -> Result<(), TaskError> {
    /// let invoice = client.task(&INVOICES).submit(&7, Submit::named("order:7")).await?;
    /// println!("{}", invoice.result().await?);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidValue` if the body would not come back from JSON. `Client` if a request fails. After
    /// [`Error::InDoubt`] or a dropped future, the job may be stored. With a [name](Submit::name),
    /// it is safe to submit it again.
    pub async fn submit(&self, body: &B, options: Submit) -> Result<TaskHandle<R, M>, TaskError>
    where
        B: Serialize + DeserializeOwned,
    {
        task::check(&self.setup.task)?;
        options.check()?;
        let (name, tenant) = (options.name.clone(), options.tenant.clone().unwrap_or_default());
        let args = options.args_with_body(&self.setup.task, body).map_err(TaskError::InvalidValue)?;
        let error = match publish(&self.client, &self.setup, args).await {
            Ok(job) => return Ok(self.handle(job.id, job.is_duplicate)),
            Err(error) => error,
        };
        // A full node also refuses a duplicate. The caller would believe that its job will not run.
        if is_full(&error)
            && let Some(name) = name
            && let Ok(Some(id)) = self.holder_of(vec![name, "TENANT".into(), tenant]).await
        {
            return Ok(self.handle(id, true));
        }
        Err(error.into())
    }

    /// Returns the handle of a job that any process has submitted. This sends nothing.
    #[must_use]
    pub fn job(&self, id: u64) -> TaskHandle<R, M> {
        self.handle(id, false)
    }

    /// Returns the handle of the job that holds a [name](Submit::name), or else of the newest job
    /// with this name in the history.
    ///
    /// # Errors
    /// `Client` if a request fails.
    pub async fn find_job(&self, name: impl AsRef<str>) -> Result<Option<TaskHandle<R, M>>, TaskError> {
        let name = name.as_ref();
        if let Some(id) = self.holder_of(vec![name.to_owned().into()]).await? {
            return Ok(Some(self.job(id)));
        }
        let event = HistoryFilter::default().name(name).newest(&self.client, self.topic_bytes()).await?;
        Ok(event.map(|event| self.job(event.id)))
    }

    /// Lists the jobs that match, the oldest first. Jobs that arrive meanwhile are left out.
    ///
    /// ```no_run
    /// # use quorate_client::tasks::{JobFilter, JobState, TaskClient, TaskError};
    /// # async fn example(mails: TaskClient<String>) -> Result<(), TaskError> {
    /// let mut dead = mails.jobs(JobFilter::default().state(JobState::Dead).contains("timeout"));
    /// while let Some(job) = dead.next().await? {
    ///     mails.job(job.id).retry().await?;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn jobs(&self, filter: JobFilter) -> Pages<TaskJobInfo> {
        Pages::new(&self.client, "PEEK", filter.args(self.topic_bytes()), TaskJobInfo::decode)
    }

    /// Lists the failures and ends of jobs that match, the newest first.
    ///
    /// ```no_run
    /// # use std::time::{Duration, SystemTime};
    /// # use quorate_client::tasks::{HistoryFilter, TaskClient, TaskError};
    /// # async fn example(invoices: TaskClient<u64, String>) -> Result<(), TaskError> {
    /// let recent = HistoryFilter::default().since(SystemTime::now() - Duration::from_secs(3600));
    /// for event in invoices.history(recent.tenant("acme")).collect().await? {
    ///     println!("{:?} {:?}", event.body::<u64>()?, event.result::<String>()?);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn history(&self, filter: HistoryFilter) -> Pages<JobEvent> {
        filter.events(&self.client, self.topic_bytes())
    }

    /// Changes the retries and limits of the task's topic, for all senders and workers. The task
    /// itself sets [`TopicSettings::dedup`] and [`TopicSettings::on_expiry`].
    ///
    /// # Errors
    /// `Client` if the request fails.
    pub async fn configure(&self, settings: TopicSettings) -> Result<(), TaskError> {
        Ok(self.client.set_topic(self.topic_bytes(), settings).await?)
    }

    pub(super) fn topic_bytes(&self) -> Bytes {
        self.setup.task.topic.clone()
    }

    fn handle(&self, id: u64, is_duplicate: bool) -> TaskHandle<R, M> {
        TaskHandle::new(
            TrackedJob { client: self.client.clone(), task: self.setup.task.clone(), id },
            is_duplicate,
        )
    }

    /// Takes the last words of QFIND.
    async fn holder_of(&self, words: Vec<Bytes>) -> Result<Option<u64>, Error> {
        optional(
            self.client.send("QFIND", [vec![self.topic_bytes()], words].concat(), RetryPolicy::Read).await?,
            number,
        )
    }
}

async fn publish(client: &Client, setup: &TopicSetup, mut args: Vec<Bytes>) -> Result<Publication, Error> {
    setup.ensure_once(client.transport()).await?;
    args.push("FULL".into());
    let mut fields = Fields::of(client.send("PUB", args, RetryPolicy::InSession).await?)?;
    // The job is stored, so the caller gets no error. A worker sets the topic up before it runs.
    if let Err(error) = setup.compare(client.transport(), Retention::take_from(&mut fields)).await {
        setup.warn_of_failure(&error);
    }
    Ok(Publication { id: number(fields.take("id"))?, is_duplicate: boolean(fields.take("duplicate"))? })
}

impl<B, R, M> Clone for TaskClient<B, R, M> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), setup: Arc::clone(&self.setup), types: PhantomData }
    }
}

impl<B, R, M> fmt::Debug for TaskClient<B, R, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TaskClient").field("topic", &self.setup.task.topic).finish_non_exhaustive()
    }
}
