//! One run of an app: its connections, its schedules, and its stop.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::task::TaskTracker;
use tracing::error;

use super::health::Status;
use super::slots::SharedSlots;
use crate::client::Client;
use crate::error::Error;
use crate::polling::try_join_all;
use crate::tasks::delivery::{RunContext, WorkerContext};
use crate::tasks::error::TaskError;
use crate::tasks::lock_waits::{AppLocks, TaskLocks};
use crate::tasks::worker::{EMPTY_CHECK_INTERVAL, Settings};
use crate::worker::delivery::Deliveries;
use crate::worker::pending::PendingResults;
use crate::worker::presence::Presence;
use crate::worker::run::Run;

/// The other waiting requests that a connection allows are left to locks and waiting reads.
const FETCHES_PER_CONNECTION: usize = 256;

/// Gives each task and schedule a connection for its FETCH. It fills one connection before it opens
/// the next, because the cluster keeps the suspects of a crash apart only within a connection.
struct FetchConnections {
    last: Client,
    fetches: usize,
}

impl FetchConnections {
    fn next(&mut self) -> Client {
        if self.fetches == FETCHES_PER_CONNECTION {
            *self = Self { last: self.last.with_new_connection(), fetches: 0 };
        }
        self.fetches += 1;
        self.last.clone()
    }
}

pub(super) struct AppRun {
    pub(super) status: Arc<Status>,
    client: Client,
    connections: FetchConnections,
    tasks: Vec<Settings>,
    concurrency: u32,
    grace: Duration,
    started_jobs: AtomicU64,
    unanswered_jobs: TaskTracker,
    locks: Arc<AppLocks>,
}

impl AppRun {
    pub(super) fn new(client: &Client, mut tasks: Vec<Settings>, concurrency: u32, grace: Duration) -> Self {
        let mut connections = FetchConnections { last: client.clone(), fetches: 0 };
        for task in &mut tasks {
            task.client = connections.next();
        }
        let unanswered_jobs = TaskTracker::new();
        Self {
            locks: Arc::new(AppLocks::new(concurrency as usize, unanswered_jobs.clone())),
            status: Arc::new(Status::new(client.clone(), &tasks)),
            client: client.clone(),
            connections,
            tasks,
            concurrency,
            grace,
            started_jobs: AtomicU64::new(0),
            unanswered_jobs,
        }
    }

    pub(super) async fn until(mut self, stop: impl Future) -> Result<(), TaskError> {
        let mut tickers = self.start_tickers()?;
        // The schedules end with this future, so they submit no job during the grace.
        let stop = async move {
            tokio::select! {
                _ = stop => Ok(()),
                Some(ended) = tickers.join_next() => Err(ended.unwrap_or(Error::Closed)),
            }
        };
        let shared = RunContext::new(Some(PendingResults::default()), None);
        Ok(self.handle_jobs(&Arc::new(shared), stop).await?)
    }

    pub(super) async fn until_empty(mut self) -> Result<(), TaskError> {
        for task in &mut self.tasks {
            task.waits_for_room = false;
        }
        try_join_all(self.tasks.iter().map(Settings::set_up).collect()).await?;
        let stop = async {
            while !self.is_empty().await? {
                sleep(EMPTY_CHECK_INTERVAL).await;
            }
            Ok(())
        };
        let shared = Arc::new(RunContext::new(Some(PendingResults::default()), Some(Mutex::default())));
        self.handle_jobs(&shared, stop).await?;
        shared.failures.as_ref().and_then(|failures| failures.lock().first()).map_or(Ok(()), Err)
    }

    fn start_tickers(&mut self) -> Result<JoinSet<Error>, TaskError> {
        let mut tickers = JoinSet::new();
        for task in &self.tasks {
            for mut ticker in task.tickers()? {
                ticker.client = self.connections.next();
                let task = Settings { client: ticker.client.clone(), schedules: Vec::new(), ..task.clone() };
                tickers.spawn(async move {
                    match task.wait_for_set_up().await {
                        Ok(()) => ticker.run().await,
                        Err(error) => error,
                    }
                });
            }
        }
        Ok(tickers)
    }

    async fn handle_jobs(
        &self,
        shared: &Arc<RunContext>,
        stop: impl Future<Output = Result<(), Error>>,
    ) -> Result<(), Error> {
        // The first task has the program's own client, whose shutdown ends the run.
        let first = Arc::new(self.tasks[0].deliveries(None));
        let workers: Vec<_> = self.tasks.iter().map(|task| self.worker(task, &first, shared)).collect();
        let mut run = Run::new(first, SharedSlots::new(&self.tasks, self.concurrency, &self.status));
        let start = |(task, row, slot)| {
            self.started_jobs.fetch_add(1, Ordering::Relaxed);
            self.unanswered_jobs.track_future(WorkerContext::start(Arc::clone(&workers[task]), row, slot))
        };
        let presences = self.start_presences();
        let result = tokio::select! {
            biased;
            result = stop => result,
            error = run.handle_jobs(start) => Err(error),
        };
        // The caller gets the error only after the grace, or never if it has spawned the app.
        if let Err(cause) = &result
            && *cause != Error::Closed
        {
            error!(cause = ?cause.to_string(), "the app stops because of an error");
        }
        self.status.note_stop(result.clone());
        drop(presences);
        run.stop(self.grace).await;
        result
    }

    /// Announces each task on the connection that it fetches with.
    fn start_presences(&self) -> Vec<Presence> {
        let start = |tasks: &[Settings]| {
            let topics = tasks.iter().map(|task| task.setup.task.topic.clone()).collect();
            Presence::start(&tasks[0].client, topics, None, self.concurrency)
        };
        self.tasks.chunks(FETCHES_PER_CONNECTION).map(start).collect()
    }

    fn worker(&self, task: &Settings, first: &Deliveries, shared: &Arc<RunContext>) -> Arc<WorkerContext> {
        Arc::new(WorkerContext::new(
            self.client.clone(),
            Arc::new(task.deliveries(Some(first))),
            Arc::clone(&task.setup),
            self.status.watched_handler(task),
            Arc::clone(shared),
            Some(TaskLocks { app: Arc::clone(&self.locks), lock_wait: task.lock_wait }),
        ))
    }

    /// A job that runs during the pass may add work to a task that was checked before.
    async fn is_empty(&self) -> Result<bool, Error> {
        let started_jobs = self.started_jobs.load(Ordering::Relaxed);
        if !self.unanswered_jobs.is_empty() {
            return Ok(false);
        }
        for task in &self.tasks {
            if task.has_work().await? {
                return Ok(false);
            }
        }
        Ok(self.started_jobs.load(Ordering::Relaxed) == started_jobs)
    }
}
