//! The public calls of an app, which runs many tasks with one limit and one stop.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;

use super::delivery::without_types;
use super::error::{HandlerError, TaskError};
use super::job::TaskJob;
use super::registry::{AddedHandler, AddedSchedule, HandlerKind, Registry, text};
use super::schedules::Schedule;
use super::task::Task;
use super::ticker::Ticker;
use super::values::encode_body;
use crate::client::Client;
use crate::error::Error;
use crate::transaction::Transaction;
use crate::worker::app::{AppRun, GRACE};
use crate::worker::health::{Health, Status};
use crate::worker::plain::plain_handler;
use crate::worker::settings::HandlerOptions;
use crate::worker::{Job, JobError};

const NOT_RUNNING: &str = "the app is not running";

/// Runs the handlers of many tasks and plain topics in one process, with one limit and one stop. It
/// needs no connection until it runs. To share it with a health probe, put it into an [`Arc`].
///
/// ```no_run
/// # use std::time::Duration;
/// # use quorate_client::{Client, tasks::{App, Task, TaskError, TaskJob}};
/// static TEXTS: Task<String, usize> = Task::new("texts", Duration::from_secs(86_400));
///
/// async fn count_words(_job: TaskJob, text: String) -> Result<usize, TaskError> {
///     Ok(text.split_whitespace().count())
/// }
///
/// # async fn example(client: Client) -> Result<(), TaskError> {
/// let app = App::new().handler(&TEXTS, count_words).concurrency(8);
/// app.run_until(&client, tokio::signal::ctrl_c()).await?;
/// # Ok(()) }
/// ```
///
/// - The result of a handler commits together with the job and its transaction. If the job has no
///   transaction, lock or earlier failure, the next job does not wait for this commit. So a crash
///   can repeat up to 256 finished handlers besides those that were running.
/// - After an error or a panic, the job is retried with exponential backoff, and finally becomes a
///   dead letter. [`Reject`](super::Reject), [`Retry`](super::Retry) and
///   [`Postpone`](super::Postpone) choose other outcomes.
/// - A job that has crashed its process twice runs alone in the next one. If it crashes that
///   process too, it becomes a dead letter.
/// - The app drops the future of a handler whose job was cancelled or is lost, at the time limit,
///   and at the end of the grace period.
/// - Each delivery has a [`tracing`] span `job`, and each step that runs has a span `step`.
/// - Each handler is a tokio task. Move work that blocks to [`tokio::task::spawn_blocking`], so
///   that the leases are extended in time.
#[must_use = "an app does nothing until `run` or `run_until` is called"]
pub struct App {
    pub(super) registry: Registry,
    concurrency: u32,
    grace: Duration,
    /// `Some` while the app runs.
    status: Mutex<Option<Arc<Status>>>,
}

impl App {
    /// Returns an app without handlers.
    pub fn new() -> Self {
        Self { registry: Registry::default(), concurrency: 1, grace: GRACE, status: Mutex::default() }
    }

    /// Adds the handler of a task, which is called with each job and its body.
    pub fn handler<B, R, M, F, E, Kind>(
        self,
        task: &Task<B, R, M>,
        handler: impl Fn(TaskJob<M>, B) -> F + Send + Sync + 'static,
    ) -> Self
    where
        B: DeserializeOwned,
        R: Serialize + DeserializeOwned,
        F: Future<Output = Result<R, E>> + Send + 'static,
        E: HandlerError<Kind>,
    {
        self.handler_with(task, handler, HandlerOptions::default())
    }

    /// Like [`App::handler`], with options such as a time limit.
    pub fn handler_with<B, R, M, F, E, Kind>(
        self,
        task: &Task<B, R, M>,
        handler: impl Fn(TaskJob<M>, B) -> F + Send + Sync + 'static,
        options: HandlerOptions,
    ) -> Self
    where
        B: DeserializeOwned,
        R: Serialize + DeserializeOwned,
        F: Future<Output = Result<R, E>> + Send + 'static,
        E: HandlerError<Kind>,
    {
        let task = task.declaration();
        self.add(task.topic.clone(), HandlerKind::Task(task, without_types(handler)), options)
    }

    /// Adds the handler of a plain topic or a dead-letter queue, as for a
    /// [`Worker`](crate::Worker).
    pub fn topic_handler<F>(
        self,
        topic: impl Into<Bytes>,
        handler: impl Fn(Job) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Transaction, JobError>> + Send + 'static,
    {
        self.topic_handler_with(topic, handler, HandlerOptions::default())
    }

    /// Like [`App::topic_handler`], with options. A topic can have one handler for each
    /// [group](HandlerOptions::group).
    pub fn topic_handler_with<F>(
        self,
        topic: impl Into<Bytes>,
        handler: impl Fn(Job) -> F + Send + Sync + 'static,
        options: HandlerOptions,
    ) -> Self
    where
        F: Future<Output = Result<Transaction, JobError>> + Send + 'static,
    {
        self.add(topic.into(), HandlerKind::Plain(plain_handler(handler)), options)
    }

    pub(super) fn add(mut self, topic: Bytes, kind: HandlerKind, options: HandlerOptions) -> Self {
        self.registry.handlers.push(AddedHandler { topic, options, kind });
        self
    }

    /// Sets the options of each handler that does not set them itself, whenever it was added. They
    /// cannot have a group or a concurrency; see [`App::concurrency`].
    pub fn handler_defaults(mut self, defaults: HandlerOptions) -> Self {
        self.registry.defaults = defaults;
        self
    }

    /// Returns the topic of each task that has a handler, for example to configure them all with
    /// [`Client::set_topic`].
    #[must_use]
    pub fn topics(&self) -> Vec<String> {
        self.registry.task_topics().map(text).collect()
    }

    /// Submits one job with this body for each time of the schedule, however many processes run
    /// the task. Times that pass while none runs it give one job together.
    /// [`JobContext::scheduled_at`](super::JobContext::scheduled_at) has the planned time.
    ///
    /// A process that starts with another rule for this name replaces the rule for all. When no
    /// process with that rule is left, the rule of those that run returns.
    pub fn schedule<B, R, M>(mut self, task: &Task<B, R, M>, schedule: Schedule, body: &B) -> Self
    where
        B: Serialize + DeserializeOwned,
    {
        let body = encode_body(body);
        self.registry.schedules.push(AddedSchedule { topic: task.declaration().topic, schedule, body });
        self
    }

    /// Sets how many handlers run at a time, of all tasks together. Default: 1.
    ///
    /// A handler that waits for [`TaskHandle::result`](super::TaskHandle::result) keeps its slot,
    /// which the other job may need. Use [`TaskJob::spawn`] and [`TaskJob::result`] instead.
    pub fn concurrency(self, jobs: u32) -> Self {
        Self { concurrency: jobs, ..self }
    }

    /// Runs only the handlers of these [topics](Task::topic), and their schedules. Default: all.
    pub fn only(mut self, topics: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.registry.only = Some(topics.into_iter().map(|topic| Bytes::from(topic.into())).collect());
        self
    }

    /// Sets the time that running jobs have to finish in a graceful shutdown. Default: 20 s.
    pub fn grace(self, grace: Duration) -> Self {
        Self { grace, ..self }
    }

    /// Handles jobs like [`App::run_until`], until the future is dropped or fails.
    ///
    /// # Errors
    /// As [`App::run_until`].
    pub async fn run(&self, client: &Client) -> Result<(), TaskError> {
        self.run_until(client, std::future::pending::<()>()).await
    }

    /// Handles jobs until `stop` completes, and outlasts any outage of the cluster.
    ///
    /// At the stop, jobs that have not started return to their topics, without a failure. So does a
    /// job at its next step, after the [grace](App::grace), or when this future is dropped, and one
    /// that fails unexpectedly during the grace. The app can then run again, also with another
    /// client.
    ///
    /// # Errors
    /// At the start, if a handler, a schedule or an option is wrong, or the app is already running.
    /// Later, if the login or a permission is refused, or the client is closed. All tasks then stop
    /// in the same way.
    pub async fn run_until(&self, client: &Client, stop: impl Future) -> Result<(), TaskError> {
        let (mut run, schedules, _running) = self.start(client)?;
        let mut tickers = JoinSet::new();
        for mut ticker in schedules {
            ticker.client = run.connections.next();
            tickers.spawn(ticker.run());
        }
        // The schedules end with this future, so they submit no job during the grace.
        let stop = async move {
            tokio::select! {
                _ = stop => Ok(()),
                Some(ended) = tickers.join_next() => Err(ended.unwrap_or(Error::Closed)),
            }
        };
        Ok(run.until(stop).await?)
    }

    /// For tests: handles jobs until no task has one that is ready or running, including children
    /// and follow-up jobs. It runs no schedule, and does not wait for delayed jobs, such as one
    /// that sleeps or has just failed.
    ///
    /// # Errors
    /// As [`App::run_until`], and also in an outage. When all jobs have run, it reports the first
    /// that has become a dead letter with [`TaskError::JobFailed`], or that awaits its retry after
    /// an unexpected error with [`TaskError::DeliveryFailed`]. A handler's own
    /// [`Reject`](super::Reject) is no error.
    pub async fn run_until_empty(&self, client: &Client) -> Result<(), TaskError> {
        let (run, _, _running) = self.start(client)?;
        match run.until_empty().await? {
            Some(failure) if failure.is_final => Err(TaskError::JobFailed { reason: failure.reason }),
            Some(failure) => Err(TaskError::DeliveryFailed { reason: failure.reason }),
            None => Ok(()),
        }
    }

    /// Returns `None` if the app is alive, for a liveness probe. It never waits for the cluster.
    #[must_use]
    pub fn why_not_alive(&self) -> Option<String> {
        self.status.lock().as_ref().map_or_else(|| Some(NOT_RUNNING.into()), |status| status.why_not_alive())
    }

    /// Says whether the app is alive and ready, for a readiness probe. It waits up to 0.8 s for the
    /// cluster.
    pub async fn health(&self) -> Health {
        let status = self.status.lock().clone();
        match status {
            Some(status) => status.health().await,
            None => Health::not_alive(NOT_RUNNING.into()),
        }
    }

    pub(super) fn start(&self, client: &Client) -> Result<(AppRun, Vec<Ticker>, Running<'_>), TaskError> {
        if self.concurrency == 0 {
            return Err(Error::Usage("concurrency must be at least 1".into()).into());
        }
        let (handlers, schedules) = self.registry.select(client)?;
        let mut status = self.status.lock();
        if status.is_some() {
            return Err(Error::Usage("the app is already running; wait until it has stopped".into()).into());
        }
        let run = AppRun::new(client, handlers, self.concurrency, self.grace);
        *status = Some(Arc::clone(&run.context.status));
        Ok((run, schedules, Running(self)))
    }

    /// Returns an app with the same handlers and options, which does not run.
    pub(super) fn copy(&self) -> Self {
        Self { registry: self.registry.clone(), status: Mutex::default(), ..*self }
    }
}

/// The app counts as running until this value is dropped.
pub(super) struct Running<'a>(&'a App);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        *self.0.status.lock() = None;
    }
}

impl Default for App {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for App {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let topics: Vec<_> = self.registry.handlers.iter().map(|added| &added.topic).collect();
        f.debug_struct("App").field("topics", &topics).finish_non_exhaustive()
    }
}
