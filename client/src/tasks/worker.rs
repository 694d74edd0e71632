//! The worker of a task: its options, and the calls that run it.

use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::app::App;
use super::client::TaskClient;
use super::delivery::without_types;
use super::error::{HandlerError, TaskError};
use super::job::TaskJob;
use super::registry::{AddedHandler, AddedSchedule, HandlerKind};
use super::schedules::Schedule;
use super::task::Types;
use super::values::encode_body;
use crate::client::Client;
use crate::worker::settings::HandlerOptions;

/// Runs a handler for each job of one task. [`TaskClient::worker`] creates it.
///
/// It is an [`App`] with one handler.
#[must_use = "a worker does nothing until `run` or `run_until` is called"]
pub struct TaskWorker<B> {
    client: Client,
    app: App,
    types: Types<B>,
}

impl<B, R, M> TaskClient<B, R, M> {
    /// Returns a worker that calls `handler` with each job and its body. For a new program, prefer
    /// an [`App`].
    pub fn worker<F, E, Kind>(
        &self,
        handler: impl Fn(TaskJob<M>, B) -> F + Send + Sync + 'static,
    ) -> TaskWorker<B>
    where
        B: DeserializeOwned,
        R: Serialize + DeserializeOwned,
        F: Future<Output = Result<R, E>> + Send + 'static,
        E: HandlerError<Kind>,
    {
        let kind = HandlerKind::Task(self.setup.task.clone(), without_types(handler));
        let mut app = App::new();
        app.registry.handlers.push(AddedHandler {
            topic: self.topic_bytes(),
            options: HandlerOptions::default(),
            kind,
        });
        TaskWorker { client: self.client.clone(), app, types: PhantomData }
    }
}

impl<B> TaskWorker<B> {
    /// Sets how many jobs run at a time. Default: 1.
    pub fn concurrency(self, jobs: u32) -> Self {
        Self { app: self.app.concurrency(jobs), ..self }
    }

    /// Sets the lease of a job: if this process hangs, other workers get its jobs after this time.
    /// A handler may run for longer. Default: 30 s.
    pub fn lease(mut self, lease: Duration) -> Self {
        self.app.registry.defaults.lease = Some(lease);
        self
    }

    /// Sets the time that running jobs have to finish in a graceful shutdown. Default: 20 s.
    pub fn grace(self, grace: Duration) -> Self {
        Self { app: self.app.grace(grace), ..self }
    }

    /// Sets how long a handler may run in one delivery. After that, its future is dropped, and the
    /// job has failed. Waits for locks do not count. Default: no limit.
    pub fn time_limit(mut self, limit: Duration) -> Self {
        self.app.registry.defaults.time_limit = Some(limit);
        self
    }

    /// Lets jobs go on when the client changes to another node. In return, the jobs of a dead
    /// worker wait for the end of their lease, and each counts as a failure.
    pub fn detached(mut self) -> Self {
        self.app.registry.defaults.is_detached = true;
        self
    }

    /// Submits one job with this body for each time of the schedule, however many workers have it.
    /// Times that pass while no worker runs give one job together.
    ///
    /// A worker that starts with another rule for this name replaces the rule for all. When no
    /// worker with that rule is left, the rule of those that run returns.
    ///
    /// ```no_run
    /// # use quorate_client::tasks::{Schedule, TaskError, TaskWorker};
    /// # async fn example(worker: TaskWorker<String>) -> Result<(), TaskError> {
    /// let nightly = Schedule::cron("nightly", "0 3 * * *").time_zone("Europe/Berlin");
    /// worker.schedule(nightly.without_overlap(), &"sales".to_owned()).run().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn schedule(mut self, schedule: Schedule, body: &B) -> Self
    where
        B: Serialize + DeserializeOwned,
    {
        let topic = self.app.registry.handlers[0].topic.clone();
        self.app.registry.schedules.push(AddedSchedule { topic, schedule, body: encode_body(body) });
        self
    }

    /// Handles jobs like [`TaskWorker::run_until`], until the future is dropped or fails.
    ///
    /// # Errors
    /// As [`TaskWorker::run_until`].
    pub async fn run(self) -> Result<(), TaskError> {
        self.run_until(std::future::pending::<()>()).await
    }

    /// Handles jobs until `stop` completes, and outlasts any outage of the cluster.
    ///
    /// At the stop, jobs that have not begun return to the topic, without a failure. So does a job
    /// at its next step, after the [grace](TaskWorker::grace), or when this future is dropped.
    ///
    /// # Errors
    /// If a setting, a schedule, the login or a permission is refused, or the client is closed.
    pub async fn run_until(self, stop: impl Future) -> Result<(), TaskError> {
        self.app.run_until(&self.client, stop).await
    }

    /// For tests: handles jobs until none is ready or running. It runs no schedule, and does not
    /// wait for delayed jobs, such as one that sleeps or has just failed.
    ///
    /// ```no_run
    /// # use quorate_client::tasks::{Submit, TaskClient, TaskError};
    /// # async fn example(squares: TaskClient<u64, u64>) -> Result<(), TaskError> {
    /// let job = squares.submit(&7, Submit::default()).await?;
    /// squares.worker(async |_, n| Ok::<_, TaskError>(n * n)).run_until_empty().await?;
    /// assert_eq!(job.result().await?, 49);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`TaskWorker::run_until`], and also in an outage.
    pub async fn run_until_empty(&self) -> Result<(), TaskError> {
        let app = self.app.copy();
        let (run, ..) = app.start(&self.client)?;
        Ok(run.until_empty().await.map(drop)?)
    }
}

impl<B> Clone for TaskWorker<B> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), app: self.app.copy(), types: PhantomData }
    }
}

impl<B> fmt::Debug for TaskWorker<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TaskWorker").field("app", &self.app).finish_non_exhaustive()
    }
}
