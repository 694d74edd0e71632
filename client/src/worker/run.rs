//! One run of a worker: starts a handler for each job of a supply, and stops gracefully.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::{JoinError, JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::{error, warn};

use super::answer::Answer;
use super::delivery::Deliveries;
use super::supply::Supply;
use crate::clock::now;
use crate::error::Error;

/// How long a worker that stops waits for a cluster that does not reply: for the end of the
/// subscription, and for the last answers. It is longer than an election.
const LAST_CALLS_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for a worker that has no job to return. The rest goes on in the background.
const EARLY_STOP_TIMEOUT: Duration = Duration::from_secs(1);
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Dropping it stops the worker in the background, without a grace.
pub(crate) struct Run<S: Supply> {
    deliveries: Arc<Deliveries>,
    /// `None` once the worker stops.
    supply: Option<S>,
    tasks: JoinSet<Result<(), Error>>,
    _clean_up: TaskTrackerToken,
}

impl<S: Supply> Run<S> {
    pub(crate) fn new(deliveries: Arc<Deliveries>, supply: S) -> Self {
        let clean_up = deliveries.client.transport().announce_clean_up();
        Self { deliveries, supply: Some(supply), tasks: JoinSet::new(), _clean_up: clean_up }
    }

    /// Starts deliveries until an error needs a person. If the future is dropped, no job is lost.
    pub(crate) async fn handle_jobs<F>(&mut self, start: impl Fn(S::Job) -> F) -> Error
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let Some(supply) = &mut self.supply else { return Error::Closed };
        let mut shutting_down = pin!(self.deliveries.client.transport().shutting_down());
        loop {
            tokio::select! {
                biased;
                () = &mut shutting_down => return Error::Closed,
                Some(ended) = self.tasks.join_next() => {
                    if let Err(error) = result_of(ended) {
                        return error;
                    }
                }
                job = supply.next() => match job {
                    Ok(job) => drop(self.tasks.spawn(start(job))),
                    Err(error) => return error,
                },
            }
        }
    }

    /// Returns the jobs that have not begun, and gives the others the time `grace`.
    pub(crate) async fn stop(mut self, grace: Duration) {
        let may_have_jobs = !self.tasks.is_empty() || self.supply.as_ref().is_some_and(S::may_have_jobs);
        let Some(mut stopping) = self.begin_stop(grace) else { return };
        let limit = if may_have_jobs { Duration::MAX } else { EARLY_STOP_TIMEOUT };
        if timeout(limit, &mut stopping).await.is_err() {
            self.deliveries.client.transport().subscribers.stopping_workers.spawn(stopping);
        }
    }

    fn begin_stop(&mut self, grace: Duration) -> Option<JoinHandle<()>> {
        let (supply, tasks) = (self.supply.take()?, std::mem::take(&mut self.tasks));
        let deliveries = Arc::clone(&self.deliveries);
        let grace_ends_at = now().checked_add(grace);
        Some(self.deliveries.client.transport().clean_up(async move {
            let finish = async {
                let closed = timeout(LAST_CALLS_TIMEOUT, close(&deliveries, supply)).await;
                let result = closed.unwrap_or(Err(Error::Timeout));
                deliveries.unsubscribed.cancel();
                result.and(drain(&deliveries, tasks, grace_ends_at).await)
            };
            let give_up = async {
                let shutting_down = deliveries.client.transport().shutting_down();
                let _ = timeout(grace, deliveries.cancelled.run_until_cancelled(shutting_down)).await;
                deliveries.cancelled.cancel();
                sleep(LAST_CALLS_TIMEOUT).await;
            };
            let result = tokio::select! {
                result = finish => result,
                () = give_up => Err(Error::Timeout),
            };
            if let Err(error) = result {
                warn!(cause = ?error.to_string(), "a worker has stopped, and may not have returned all jobs");
            }
        }))
    }
}

/// Waits for all deliveries, and ends the grace early if they only wait for locks. That needs two
/// checks in a row, because the lock of a job that has just ended may be on its way to the next.
async fn drain(
    deliveries: &Deliveries,
    mut tasks: JoinSet<Result<(), Error>>,
    grace_ends_at: Option<Instant>,
) -> Result<(), Error> {
    let only_wait = |jobs: usize| deliveries.lock_waiters.count_outlasting(grace_ends_at) >= jobs;
    let mut result = Ok(());
    loop {
        let was_stalled = only_wait(tasks.len());
        match timeout(STALL_CHECK_INTERVAL, tasks.join_next()).await {
            Ok(Some(ended)) => result = result.and(result_of(ended)),
            Ok(None) => return result,
            Err(_) if was_stalled && only_wait(tasks.len()) => deliveries.cancelled.cancel(),
            Err(_) => {}
        }
    }
}

/// A delivery can panic outside its handler, for example while it prints the handler's error.
fn result_of(delivery: Result<Result<(), Error>, JoinError>) -> Result<(), Error> {
    delivery.unwrap_or_else(|cause| {
        if cause.is_panic() {
            error!(cause = ?cause.to_string(), "a job was not acknowledged, and is redelivered when its lease expires");
        }
        Ok(())
    })
}

/// Ends the supply, and returns the jobs that have not begun.
async fn close(deliveries: &Arc<Deliveries>, supply: impl Supply) -> Result<(), Error> {
    let ((unsubscribed, unread), mut releases) = (supply.end().await, JoinSet::new());
    for delivery in unread {
        let deliveries = Arc::clone(deliveries);
        releases.spawn(async move { Answer::new(&deliveries.client, &delivery).release().await });
    }
    while let Some(released) = releases.join_next().await {
        released.map_err(|_| Error::Closed)??;
    }
    unsubscribed
}

impl<S: Supply> Drop for Run<S> {
    fn drop(&mut self) {
        self.deliveries.cancelled.cancel();
        self.begin_stop(Duration::ZERO);
    }
}
