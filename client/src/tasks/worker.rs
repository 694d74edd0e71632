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
use super::registry::{AddedSchedule, HandlerKind};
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
        let app = App::new().add(self.topic_bytes(), kind, HandlerOptions::default());
        TaskWorker { client: self.client.clone(), app, types: PhantomData }
    }
}

impl<B> TaskWorker<B> {
    /// Sets how many jobs run at a time. Default: 1.
    pub fn concurrency(self, jobs: u32) -> Self {
        Self { app: self.app.concurrency(jobs), ..self }
    }

    /// As [`HandlerOptions::lease`].
    pub fn lease(mut self, lease: Duration) -> Self {
        self.app.registry.defaults.lease = Some(lease);
        self
    }

    /// Sets the time that running jobs have to finish in a graceful shutdown. Default: 20 s.
    pub fn grace(self, grace: Duration) -> Self {
        Self { app: self.app.grace(grace), ..self }
    }

    /// As [`HandlerOptions::time_limit`].
    pub fn time_limit(mut self, limit: Duration) -> Self {
        self.app.registry.defaults.time_limit = Some(limit);
        self
    }

    /// As [`HandlerOptions::detached`].
    pub fn detached(mut self) -> Self {
        self.app.registry.defaults.is_detached = true;
        self
    }

    /// As [`App::schedule`].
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

    /// As [`App::run_until`].
    ///
    /// # Errors
    /// If a setting, a schedule, the login or a permission is refused, or the client is closed.
    pub async fn run_until(self, stop: impl Future) -> Result<(), TaskError> {
        self.app.run_until(&self.client, stop).await
    }

    /// As [`App::run_until_empty`], but a job that fails is no error.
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
