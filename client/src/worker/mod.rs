//! Runs a handler for each message of a topic.
//!
//! `job` has what a handler gets and returns. `run` takes messages from a `supply` and stops
//! gracefully. `delivery` takes one message from its handler to its `answer`. The worker of a task
//! is made of the same parts.

pub(crate) mod answer;
pub(crate) mod commits;
pub(crate) mod delivery;
mod job;
mod job_lock;
mod lease;
mod lock_waiters;
mod locks;
#[cfg(feature = "tasks")]
pub(crate) mod pending;
pub(crate) mod presence;
pub(crate) mod rules;
pub(crate) mod run;
pub(crate) mod supply;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::limits::{MESSAGE_LEASE, PREFETCH_MAX};
use tokio::sync::Semaphore;

use crate::client::Client;
use crate::error::Error;
use crate::subscription::Subscribe;
use crate::transaction::Transaction;
use delivery::Deliveries;
pub use job::{Job, JobError};
pub use job_lock::JobLock;
use presence::Presence;
use run::Run;
use supply::Subscribed;

const GRACE: Duration = Duration::from_secs(30);

/// Runs a handler for each message of a topic. [`Client::worker`] creates it.
///
/// The handler returns a transaction, which commits together with the acknowledgement of the job.
/// So the handler may run more than once, but its transaction takes effect exactly once.
///
/// ```no_run
/// # use quorate_client::{Connector, Error, Publish, Set};
/// # async fn resize(image: &[u8]) -> std::io::Result<Vec<u8>> { Ok(image.to_vec()) }
/// # async fn example() -> Result<(), Error> {
/// let client = Connector::from_env()?.connect().await?;
/// let worker = client.worker("jobs").concurrency(8);
/// worker
///     .run_until(tokio::signal::ctrl_c(), |job| async move {
///         let image = resize(&job.body).await?;
///         Ok(job
///             .transaction()
///             .set(format!("result:jobs:{}", job.first_id().await?), image, Set::default())
///             .publish("emails", "done", Publish::default()))
///     })
///     .await?;
/// client.shutdown().await;
/// # Ok(())
/// # }
/// ```
///
/// - The worker extends the lease of a job while the handler runs. If it loses the job all the
///   same, with its connection or by a removal, then it drops the future of the handler.
/// - After an error or a panic of the handler, or if the cluster refuses its transaction, the job
///   has failed: see [`JobError`]. The worker logs the cause with [`tracing`], and stores it as
///   the reason of the job.
/// - If one command of the transaction fails, nothing is committed, and the job has failed.
/// - A job that fails or returns after its [TTL](crate::Publish::ttl) is dropped, and the worker
///   logs a warning.
/// - If a key that the transaction watches has changed, the job runs again, without a failure.
/// - If a topic, the memory or a disk is full, the worker repeats the commit for up to a
///   [lease](Worker::lease). Then the job runs again after a growing delay, without a failure.
/// - To protect the transaction with a lock, use [`Job::lock`].
/// - With several shards, the topic and all names in the transaction need the same `{tag}`.
/// - Each handler is a task. Move work that blocks to [`tokio::task::spawn_blocking`], so that the
///   leases are extended in time.
#[derive(Debug, Clone)]
#[must_use = "a worker does nothing until `run` or `run_until` is called"]
pub struct Worker {
    client: Client,
    topic: Bytes,
    subscribe: Subscribe,
    concurrency: u32,
    prefetch: u32,
    lease: Duration,
    grace: Duration,
    time_limit: Option<Duration>,
}

impl Client {
    /// Returns a worker for a topic. It uses a subscription, so a client can run one worker at a
    /// time for each topic and group.
    pub fn worker(&self, topic: impl Into<Bytes>) -> Worker {
        Worker {
            client: self.clone(),
            topic: topic.into(),
            subscribe: Subscribe::for_worker(),
            concurrency: 1,
            prefetch: 0,
            lease: Duration::from_millis(MESSAGE_LEASE),
            grace: GRACE,
            time_limit: None,
        }
    }
}

impl Worker {
    /// Sets how many jobs run at a time. Default: 1.
    pub fn concurrency(self, jobs: u32) -> Self {
        Self { concurrency: jobs, ..self }
    }

    /// Sets how many further jobs may wait in this worker. This makes short jobs much quicker, but
    /// a job may then wait behind a long one while other workers are idle. Default: 0.
    pub fn prefetch(self, jobs: u32) -> Self {
        Self { prefetch: jobs, ..self }
    }

    /// Sets the consumer group ([`Client::add_group`]). Default: the default group.
    pub fn group(self, group: impl Into<Bytes>) -> Self {
        Self { subscribe: self.subscribe.group(group), ..self }
    }

    /// Sets the lease of a job: if this process hangs, other workers get its jobs after this time.
    /// A handler may run for longer. Default: 30 s.
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease, ..self }
    }

    /// Sets the time that running jobs have to finish when the worker stops. Default: 30 s.
    pub fn grace(self, grace: Duration) -> Self {
        Self { grace, ..self }
    }

    /// Sets how long a handler may run. After that, its future is dropped, its place is free, and
    /// the job has failed. Work in other tasks or threads must watch [`Job::is_over`]. Waits in
    /// [`Job::lock`] do not count. Default: no limit.
    pub fn time_limit(self, limit: Duration) -> Self {
        Self { time_limit: Some(limit), ..self }
    }

    /// Handles jobs like [`Worker::run_until`], until the future is dropped or fails.
    ///
    /// # Errors
    /// As [`Worker::run_until`].
    pub async fn run<F>(self, handler: impl Fn(Job) -> F + Send + Sync + 'static) -> Result<(), Error>
    where
        F: Future<Output = Result<Transaction, JobError>> + Send + 'static,
    {
        self.run_until(std::future::pending::<()>(), handler).await
    }

    /// Handles jobs until `stop` completes, and outlasts any outage of the cluster.
    ///
    /// Jobs that have not begun then return to the topic, without a failure. So do those that still
    /// run after the [grace](Worker::grace), or when this future is dropped.
    ///
    /// # Errors
    /// If a setting, the login or a right is refused, the group does not exist, the memory of the
    /// cluster is full at the start, or the client is closed. The worker stops in the same way.
    pub async fn run_until<F>(
        self,
        stop: impl Future,
        handler: impl Fn(Job) -> F + Send + Sync + 'static,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<Transaction, JobError>> + Send + 'static,
    {
        let Self { client, topic, subscribe, concurrency, prefetch, lease, grace, time_limit } = self;
        let window = concurrency.saturating_add(prefetch);
        if concurrency == 0 || window > PREFETCH_MAX {
            return Err(Error::Usage(format!(
                "concurrency must be at least 1, and with prefetch at most {PREFETCH_MAX}, not \
                 {concurrency} + {prefetch}"
            )));
        }
        if time_limit == Some(Duration::ZERO) {
            return Err(Error::Usage("time_limit must be above 0; for no limit, do not set it".to_owned()));
        }
        let mut stop = pin!(stop);
        // An earlier worker may still have the subscription. `wait` needs a closed tracker.
        let earlier_workers = &client.transport().subscribers.stopping_workers;
        earlier_workers.close();
        tokio::select! {
            biased;
            () = earlier_workers.wait() => {}
            _ = &mut stop => return Ok(()),
        }
        let group = subscribe.group.clone();
        let subscription = client.subscribe(topic.clone(), subscribe.prefetch(window).lease(lease)).await?;
        let presence = Presence::start(&client, vec![topic], group, concurrency);
        let slots = Arc::new(Semaphore::new(concurrency as usize));
        let deliveries = Arc::new(Deliveries::new(client.clone(), lease, time_limit));
        let mut run = Run::new(Arc::clone(&deliveries), Subscribed { client, subscription, slots });
        let handler = Arc::new(handler);
        let start = |(delivery, slot)| Arc::clone(&deliveries).start(delivery, slot, Arc::clone(&handler));
        let result = tokio::select! {
            biased;
            _ = stop => Ok(()),
            error = run.handle_jobs(start) => Err(error),
        };
        drop(presence);
        run.stop(grace).await;
        result
    }
}
