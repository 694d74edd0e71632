//! The handler of a plain topic, and the worker that runs one such handler.

use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::app::{AppRun, GRACE};
use super::commits::releasing;
use super::delivery::{Delivery, Handler};
use super::job::{Job, JobError};
use super::rules::outcome::Outcome;
use super::settings::{HandlerOptions, Settings};
use crate::client::Client;
use crate::error::Error;
use crate::kept_lock::KeptLock;
use crate::transaction::Transaction;

/// Runs a handler for each message of a topic. [`Client::worker`] creates it. It is an app with one
/// handler; to share slots with other handlers, use `tasks::App::topic_handler`.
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
/// - To protect the transaction with a lock, use [`Job::lock`]. If it relies on a lock of the
///   client that is released before the commit, the job becomes a dead letter.
/// - With several shards, the topic and all names in the transaction need the same `{tag}`.
///   Otherwise the job becomes a dead letter.
/// - If the transaction is empty, the next job does not wait for the acknowledgement. So a crash
///   can repeat up to 256 finished handlers besides those that were running.
/// - Each handler is a task. Move work that blocks to [`tokio::task::spawn_blocking`], so that the
///   leases are extended in time.
#[derive(Debug, Clone)]
#[must_use = "a worker does nothing until `run` or `run_until` is called"]
pub struct Worker {
    client: Client,
    topic: Bytes,
    options: HandlerOptions,
    grace: Duration,
}

impl Client {
    /// Returns a worker for a plain topic or a dead-letter queue.
    pub fn worker(&self, topic: impl Into<Bytes>) -> Worker {
        Worker { client: self.clone(), topic: topic.into(), options: HandlerOptions::default(), grace: GRACE }
    }
}

impl Worker {
    /// Sets how many jobs run at a time. Default: 1.
    pub fn concurrency(self, jobs: u32) -> Self {
        Self { options: self.options.concurrency(jobs), ..self }
    }

    /// Sets how many further jobs may wait in this worker. A job may then wait behind a long one
    /// while other workers are idle, and starts before the transaction of the last has committed.
    /// By default, the worker prefetches only while its jobs are short.
    pub fn prefetch(self, jobs: u32) -> Self {
        Self { options: HandlerOptions { prefetch: Some(jobs), ..self.options }, ..self }
    }

    /// Sets the consumer group ([`Client::add_group`]). Default: the default group.
    pub fn group(self, group: impl Into<Bytes>) -> Self {
        Self { options: self.options.group(group), ..self }
    }

    /// Sets the lease of a job: if this process hangs, other workers get its jobs after this time.
    /// A handler may run for longer. Default: 30 s.
    pub fn lease(self, lease: Duration) -> Self {
        Self { options: self.options.lease(lease), ..self }
    }

    /// Sets the time that running jobs have to finish when the worker stops. Default: 20 s.
    pub fn grace(self, grace: Duration) -> Self {
        Self { grace, ..self }
    }

    /// Sets how long a handler may run. After that, its future is dropped, its place is free, and
    /// the job has failed. Work in other tasks or threads must watch [`Job::is_over`]. Waits in
    /// [`Job::lock`] do not count. Default: no limit.
    pub fn time_limit(self, limit: Duration) -> Self {
        Self { options: self.options.time_limit(limit), ..self }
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
    /// If a setting, the login or a right is refused, the group does not exist, or the client is
    /// closed. The worker stops in the same way.
    pub async fn run_until<F>(
        self,
        stop: impl Future,
        handler: impl Fn(Job) -> F + Send + Sync + 'static,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<Transaction, JobError>> + Send + 'static,
    {
        let Self { client, topic, options, grace } = self;
        let concurrency = options.concurrency.unwrap_or(1);
        let settings = Settings { client: client.clone(), topic, setup: None, options };
        settings.check()?;
        let stop = async {
            stop.await;
            Ok(())
        };
        AppRun::new(&client, vec![(settings, plain_handler(handler))], concurrency, grace).until(stop).await
    }
}

pub(crate) fn plain_handler<F>(handler: impl Fn(Job) -> F + Send + Sync + 'static) -> Handler
where
    F: Future<Output = Result<Transaction, JobError>> + Send + 'static,
{
    let handler = Arc::new(handler);
    Arc::new(move |delivery| {
        let (handler, job) = (Arc::clone(&handler), Job(Arc::clone(&delivery)));
        let handling = delivery.spawn_handler(async move { Ok(handler(job).await?) });
        Box::pin(async move {
            let end = delivery.supervise(handling).await;
            let mut locks = delivery.locks.take();
            let outcome = match delivery.outcome_of_end(end?, &locks).await {
                Break(outcome) => outcome,
                Continue(transaction) if transaction.is_empty() && locks.is_empty() => {
                    acknowledge(&delivery).await?
                }
                Continue(transaction) => Box::pin(commit(&delivery, transaction, &mut locks)).await,
            };
            delivery.finish(outcome).await
        })
    })
}

/// Outlasts outages, so that the handler need not run again.
async fn acknowledge(delivery: &Delivery) -> Result<Outcome, Error> {
    let ack = || async {
        let is_done = delivery.answer().send(|| delivery.client().ack(&delivery.job)).await?;
        Ok(is_done.then(Vec::new))
    };
    Ok(delivery.commit(true, 0, ack).await?.map_or(Outcome::Lost, |_| Outcome::Committed))
}

async fn commit(delivery: &Delivery, transaction: Transaction, locks: &mut [KeptLock]) -> Outcome {
    let handler_commands = transaction.commands.len();
    let transaction = match delivery.prepare(transaction, "", !locks.is_empty()) {
        Ok(transaction) => releasing(transaction, locks).ack(&delivery.job),
        Err(mistake) => return mistake,
    };
    // The next job could depend on these writes, so it waits for them by default.
    let may_pend = delivery.deliveries.settings.options.prefetch > Some(0);
    let size_bytes = transaction.commands.iter().flatten().map(Bytes::len).sum();
    let result = delivery.commit(may_pend, size_bytes, || transaction.exec()).await;
    delivery.outcome_of_commit(result, handler_commands, locks).await
}
