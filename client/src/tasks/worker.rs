//! The worker of a task: its options, and the calls that run it.

use std::fmt;
use std::marker::PhantomData;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::limits::{DURATION_MAX, MESSAGE_LEASE, VALUE_MAX};
use quorate_protocol::op::DEFAULT_GROUP;
use quorate_protocol::reply::Reply;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;

use super::client::TaskClient;
use super::consumer::Consumer;
use super::context::JobContext;
use super::delivery::{Handler, RunContext, WorkerContext};
use super::error::{HandlerError, HandlerFailure, TaskError};
use super::job::TaskJob;
use super::schedules::Schedule;
use super::supply::Fetching;
use super::task::{self, Types};
use super::ticker::Ticker;
use super::values::{decode_body, encode, encode_body};
use crate::client::Client;
use crate::decode::{Fields, bytes, list, number};
use crate::error::Error;
use crate::topic_setup::{TopicSetup, is_full};
use crate::transport::RetryPolicy;
use crate::worker::delivery::Deliveries;
use crate::worker::presence::Presence;
use crate::worker::run::Run;

/// It ends before Kubernetes kills the process, which it does after 30 s by default.
pub(super) const GRACE: Duration = Duration::from_secs(20);
pub(super) const EMPTY_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Runs a handler for each job of one task. [`TaskClient::worker`] creates it.
///
/// Prefer an [`App`](super::App), which runs any number of tasks. Its rules for handlers apply here
/// too, except that each job keeps its slot until it has committed.
#[must_use = "a worker does nothing until `run` or `run_until` is called"]
pub struct TaskWorker<B> {
    settings: Settings,
    types: Types<B>,
}

#[derive(Clone)]
pub(super) struct Settings {
    pub(super) client: Client,
    pub(super) setup: Arc<TopicSetup>,
    pub(super) handler: Handler,
    pub(super) concurrency: u32,
    pub(super) lease: Duration,
    pub(super) grace: Duration,
    pub(super) time_limit: Option<Duration>,
    /// Only an app sets it.
    pub(super) lock_wait: Option<Duration>,
    pub(super) is_detached: bool,
    pub(super) waits_for_room: bool,
    /// Each with its body, or with the reason why JSON cannot hold it.
    pub(super) schedules: Vec<(Schedule, Result<Bytes, String>)>,
}

impl<B, R, M> TaskClient<B, R, M> {
    /// Returns a worker that calls `handler` with each job and its body. For a new program, prefer
    /// an [`App`](super::App).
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
        let settings = Settings::new(self.client.clone(), Arc::clone(&self.setup), without_types(handler));
        TaskWorker { settings, types: PhantomData }
    }
}

pub(super) fn without_types<B, R, M, F, E, Kind>(
    handler: impl Fn(TaskJob<M>, B) -> F + Send + Sync + 'static,
) -> Handler
where
    B: DeserializeOwned,
    R: Serialize + DeserializeOwned,
    F: Future<Output = Result<R, E>> + Send + 'static,
    E: HandlerError<Kind>,
{
    Arc::new(move |job: JobContext| {
        let running =
            decode_body(&job.store.lease.job.body).map(|body| Box::pin(handler(TaskJob::new(job), body)));
        Box::pin(async move {
            // This is no rejection, because a newer worker may be able to read the body.
            let running =
                running.map_err(|why| HandlerFailure::new(format!("cannot read the body: {why}")))?;
            let result = running.await.map_err(|error| HandlerFailure::of(&*error.boxed()))?;
            encode(&result).map_err(|why| HandlerFailure::fatal(format!("cannot store the result: {why}")))
        })
    })
}

impl<B> TaskWorker<B> {
    /// Sets how many jobs run at a time. Default: 1.
    pub fn concurrency(mut self, jobs: u32) -> Self {
        self.settings.concurrency = jobs;
        self
    }

    /// Sets the lease of a job: if this process hangs, other workers get its jobs after this time.
    /// A handler may run for longer. Default: 30 s.
    pub fn lease(mut self, lease: Duration) -> Self {
        self.settings.lease = lease;
        self
    }

    /// Sets the time that running jobs have to finish in a graceful shutdown. Default: 20 s.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.settings.grace = grace;
        self
    }

    /// Sets how long a handler may run in one delivery. After that, its future is dropped, and the
    /// job has failed. Waits for locks do not count. Default: no limit.
    pub fn time_limit(mut self, limit: Duration) -> Self {
        self.settings.time_limit = Some(limit);
        self
    }

    /// Lets jobs go on when the client changes to another node. In return, the jobs of a dead
    /// worker wait for the end of their lease, and each counts as a failure.
    pub fn detached(mut self) -> Self {
        self.settings.is_detached = true;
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
        self.settings.schedules.push((schedule, encode_body(body)));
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
        let settings = self.settings;
        settings.check()?;
        let tickers = settings.tickers()?;
        let mut stop = pin!(async {
            stop.await;
            Ok(())
        });
        tokio::select! {
            biased;
            _ = &mut stop => return Ok(()),
            result = settings.client.transport().until_shutdown(settings.wait_for_set_up()) => result?,
        }
        // The schedules end with this future, so they submit no job during the grace.
        let stop = async {
            let mut tickers: JoinSet<Error> = tickers.into_iter().map(Ticker::run).collect();
            tokio::select! {
                result = stop => result,
                Some(ended) = tickers.join_next() => Err(ended.unwrap_or(Error::Closed)),
            }
        };
        Ok(settings.run_until(stop).await?)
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
        let settings = Settings { waits_for_room: false, ..self.settings.clone() };
        settings.check()?;
        // A test should find a wrong schedule too.
        settings.tickers()?;
        settings.set_up().await?;
        let is_empty = async {
            while settings.has_work().await? {
                tokio::time::sleep(EMPTY_CHECK_INTERVAL).await;
            }
            Ok(())
        };
        Ok(settings.run_until(is_empty).await?)
    }
}

impl Settings {
    pub(super) fn new(client: Client, setup: Arc<TopicSetup>, handler: Handler) -> Self {
        Self {
            client,
            setup,
            handler,
            concurrency: 1,
            lease: Duration::from_millis(MESSAGE_LEASE),
            grace: GRACE,
            time_limit: None,
            lock_wait: None,
            is_detached: false,
            waits_for_room: true,
            schedules: Vec::new(),
        }
    }

    pub(super) fn check(&self) -> Result<(), Error> {
        if self.concurrency == 0 {
            return Err(Error::Usage("concurrency must be at least 1".into()));
        }
        if self.time_limit == Some(Duration::ZERO) {
            return Err(Error::Usage("time_limit must be above 0; for no limit, do not set it".into()));
        }
        let allowed = Duration::from_millis(1)..=Duration::from_millis(DURATION_MAX);
        if !allowed.contains(&self.lease) {
            return Err(Error::Usage(format!("lease must be 1 ms to 30 days, not {:?}", self.lease)));
        }
        if let Some(wait) = self.lock_wait.filter(|wait| !allowed.contains(wait)) {
            return Err(Error::Usage(format!("lock_wait must be 1 ms to 30 days, not {wait:?}")));
        }
        task::check(&self.setup.task)
    }

    pub(super) fn tickers(&self) -> Result<Vec<Ticker>, TaskError> {
        let mut tickers = Vec::new();
        for (at, (schedule, body)) in self.schedules.iter().enumerate() {
            let name = &schedule.name;
            if self.schedules[..at].iter().any(|(other, _)| other.name == *name) {
                return Err(Error::Usage(format!("two schedules have the name {name:?}; rename one")).into());
            }
            let invalid = |why: &str| {
                TaskError::InvalidValue(format!("cannot store the body of the schedule {name:?}: {why}"))
            };
            let body = body.clone().map_err(|why| invalid(&why))?;
            if body.len() > VALUE_MAX {
                return Err(invalid("the limit is 8 MiB"));
            }
            tickers.push(Ticker::new(self.client.clone(), Arc::clone(&self.setup), schedule, body)?);
        }
        Ok(tickers)
    }

    pub(super) async fn set_up(&self) -> Result<(), Error> {
        match self.setup.ensure(self.client.transport()).await {
            // Only workers can drain a full node. Each delivery tries the set-up again.
            Err(error) if is_full(&error) => Ok(()),
            result => result,
        }
    }

    /// Outlasts outages.
    pub(super) async fn wait_for_set_up(&self) -> Result<(), Error> {
        while let Err(error) = self.set_up().await {
            self.client.transport().outlast(error).await?;
        }
        Ok(())
    }

    pub(super) fn consumer(&self) -> Consumer {
        Consumer::new(self.client.clone(), self.setup.task.topic.clone(), self.lease, self.is_detached)
    }

    pub(super) fn deliveries(&self, stops_with: Option<&Deliveries>) -> Deliveries {
        let mut deliveries = Deliveries::new(self.client.clone(), self.lease, self.time_limit);
        if let Some(other) = stops_with {
            deliveries.stop_with(other);
        }
        if !self.waits_for_room {
            deliveries.committer.never_wait();
        }
        deliveries
    }

    async fn run_until(&self, stop: impl Future<Output = Result<(), Error>>) -> Result<(), Error> {
        let deliveries = Arc::new(self.deliveries(None));
        let mut run =
            Run::new(Arc::clone(&deliveries), Fetching::new(self.consumer(), self.concurrency as usize));
        let context = Arc::new(WorkerContext::new(
            self.client.clone(),
            deliveries,
            Arc::clone(&self.setup),
            Arc::clone(&self.handler),
            Arc::new(RunContext::new(None, None)),
            None,
        ));
        let topics = vec![self.setup.task.topic.clone()];
        let presence = Presence::start(&self.client, topics, None, self.concurrency);
        let result = tokio::select! {
            biased;
            result = stop => result,
            error = run.handle_jobs(|(row, slot)| Arc::clone(&context).start(row, slot)) => Err(error),
        };
        drop(presence);
        run.stop(self.grace).await;
        result
    }

    pub(super) async fn has_work(&self) -> Result<bool, Error> {
        let topic = &self.setup.task.topic;
        let info = self.client.send("QINFO", vec![topic.clone()], RetryPolicy::Read).await?;
        let mut info = Fields::of(info).unwrap_or_default();
        let mut paused = 0;
        if info.take("paused_tenants") != Reply::Nil {
            let args = vec![topic.clone(), "COUNT".into(), "10000".into()];
            for mut tenant in list(self.client.send("QTENANTS", args, RetryPolicy::Read).await?, Fields::of)?
            {
                if bytes(tenant.take("held_by")).is_ok_and(|cause| cause == "pause") {
                    paused += number(tenant.take("ready"))?;
                }
            }
        }
        for mut group in list(info.take("groups"), Fields::of).unwrap_or_default() {
            if bytes(group.take("group"))? == DEFAULT_GROUP {
                let has_ready =
                    group.take("paused") != Reply::Int(1) && number(group.take("ready"))? > paused;
                return Ok(has_ready || number(group.take("unacknowledged"))? > 0);
            }
        }
        Ok(false)
    }
}

impl<B> Clone for TaskWorker<B> {
    fn clone(&self) -> Self {
        Self { settings: self.settings.clone(), types: PhantomData }
    }
}

impl<B> fmt::Debug for TaskWorker<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TaskWorker").field("topic", &self.settings.setup.task.topic).finish_non_exhaustive()
    }
}
