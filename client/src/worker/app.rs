//! One run of an app or a worker: its connections, its announcement, and its end.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::error;

use super::context::{Failure, RunContext};
use super::delivery::{Deliveries, Delivery, Handler};
use super::health::Status;
use super::lock_waiters::LockWaiters;
use super::pending::PendingResults;
use super::presence::Presence;
use super::rules::room::RoomWait;
use super::run::Run;
use super::settings::Settings;
use super::slots::SharedSlots;
use crate::client::Client;
use crate::error::Error;
use crate::polling::try_join_all;

/// It ends before Kubernetes kills the process, which it does after 30 s by default.
pub(crate) const GRACE: Duration = Duration::from_secs(20);
const EMPTY_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The other waiting requests that a connection allows are left to locks and waiting reads.
const FETCHES_PER_CONNECTION: usize = 256;

/// Gives each handler and schedule a connection for its FETCH.
pub(crate) struct FetchConnections {
    last: Client,
    fetches: usize,
}

impl FetchConnections {
    pub(crate) fn next(&mut self) -> Client {
        if self.fetches == FETCHES_PER_CONNECTION {
            *self = Self { last: self.last.with_new_connection(), fetches: 0 };
        }
        self.fetches += 1;
        self.last.clone()
    }
}

pub(crate) struct AppRun {
    pub(crate) context: Arc<RunContext>,
    pub(crate) connections: FetchConnections,
    settings: Vec<Settings>,
    handlers: Vec<Handler>,
    concurrency: u32,
    grace: Duration,
    started_jobs: AtomicU64,
    unanswered_jobs: TaskTracker,
}

impl AppRun {
    pub(crate) fn new(
        client: &Client,
        handlers: Vec<(Settings, Handler)>,
        concurrency: u32,
        grace: Duration,
    ) -> Self {
        let mut connections = FetchConnections { last: client.clone(), fetches: 0 };
        let (mut settings, handlers): (Vec<_>, _) = handlers.into_iter().unzip();
        for handler in &mut settings {
            handler.client = connections.next();
        }
        let context = RunContext {
            client: client.clone(),
            stopping: CancellationToken::new(),
            fetches_ended: CancellationToken::new(),
            cancelled: CancellationToken::new(),
            status: Arc::new(Status::new(client.clone(), &settings)),
            lock_waiters: LockWaiters::default(),
            is_slot_wanted: watch::Sender::default(),
            pending: PendingResults::default(),
            failures: OnceLock::new(),
        };
        Self {
            context: Arc::new(context),
            connections,
            settings,
            handlers,
            concurrency,
            grace,
            started_jobs: AtomicU64::new(0),
            unanswered_jobs: TaskTracker::new(),
        }
    }

    /// Returns the first job that has died or has failed unexpectedly.
    pub(crate) async fn until_empty(&self) -> Result<Option<Failure>, Error> {
        try_join_all(self.settings.iter().map(Settings::set_up).collect()).await?;
        let stop = async {
            while !self.is_empty().await? {
                sleep(EMPTY_CHECK_INTERVAL).await;
            }
            Ok(())
        };
        let failures = self.context.failures.get_or_init(Mutex::default);
        self.until(stop).await?;
        Ok(failures.lock().first())
    }

    pub(crate) async fn until(&self, stop: impl Future<Output = Result<(), Error>>) -> Result<(), Error> {
        let context = &self.context;
        let deliveries_of = |(settings, handler): (&Settings, &Handler)| {
            // A test does not wait for room.
            let patience = if context.failures.get().is_some() { Duration::ZERO } else { settings.lease() };
            Arc::new(Deliveries {
                settings: settings.clone(),
                handler: Arc::clone(handler),
                run: Arc::clone(context),
                room: Mutex::new(RoomWait::new(patience)),
            })
        };
        let deliveries: Vec<_> = self.settings.iter().zip(&self.handlers).map(deliveries_of).collect();
        // Each handler is announced on the connection that it fetches with.
        let announce = |handlers| Presence::start(handlers, self.concurrency);
        let presences: Vec<_> = self.settings.chunks(FETCHES_PER_CONNECTION).map(announce).collect();
        let worker_of = |handler: usize| presences[handler / FETCHES_PER_CONNECTION].name().clone();
        let slots = SharedSlots::new(&self.settings, worker_of, self.concurrency, context);
        let mut run = Run::new(Arc::clone(context), slots);
        let start = |handler: usize, job, slot| {
            self.started_jobs.fetch_add(1, Ordering::Relaxed);
            self.unanswered_jobs.track_future(Delivery::start(Arc::clone(&deliveries[handler]), job, slot))
        };
        let result = tokio::select! {
            biased;
            result = stop => result,
            error = run.handle_jobs(start) => Err(error),
        };
        context.stopping.cancel();
        drop(presences);
        // The caller gets the error only after the grace, or never if it has spawned the app.
        if let Err(cause) = &result
            && *cause != Error::Closed
        {
            error!(cause = ?cause.to_string(), "the app stops because of an error");
        }
        context.status.note_stop(result.clone());
        run.stop(self.grace).await;
        result
    }

    /// A job that runs during the pass may add work to a topic that was checked before.
    async fn is_empty(&self) -> Result<bool, Error> {
        let started_jobs = self.started_jobs.load(Ordering::Relaxed);
        if !self.unanswered_jobs.is_empty() {
            return Ok(false);
        }
        for handler in &self.settings {
            if handler.has_work().await? {
                return Ok(false);
            }
        }
        Ok(self.started_jobs.load(Ordering::Relaxed) == started_jobs)
    }
}
