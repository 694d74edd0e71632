//! One run of a worker: starts a handler for each message of a subscription, and stops gracefully.
//!
//! Messages that find no free handler stay in the subscription. They need no EXTEND, because the
//! cluster restarts their leases with each answer to an earlier message.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::warn;

use super::answer::Answer;
use super::delivery::Deliveries;
use super::job::{Job, JobError};
use crate::error::Error;
use crate::subscription::Subscription;
use crate::transaction::Transaction;

/// How long a worker that stops waits for a cluster that does not reply: for the end of the
/// subscription, and for the last answers. It is longer than an election.
const LAST_CALLS_TIMEOUT: Duration = Duration::from_secs(10);

/// Dropping it stops the worker in the background, without a grace.
pub(super) struct Run {
    deliveries: Arc<Deliveries>,
    /// `None` once the worker stops.
    subscription: Option<Subscription>,
    tasks: JoinSet<Result<(), Error>>,
    _clean_up: TaskTrackerToken,
}

impl Run {
    pub(super) fn new(deliveries: Deliveries, subscription: Subscription) -> Self {
        let clean_up = deliveries.client.transport().announce_clean_up();
        let deliveries = Arc::new(deliveries);
        Self { deliveries, subscription: Some(subscription), tasks: JoinSet::new(), _clean_up: clean_up }
    }

    /// Starts handlers until an error needs a person. If the future is dropped, no job is lost.
    pub(super) async fn handle_jobs<F>(
        &mut self,
        concurrency: u32,
        handler: impl Fn(Job) -> F + Send + Sync + 'static,
    ) -> Error
    where
        F: Future<Output = Result<Transaction, JobError>> + Send + 'static,
    {
        let Some(subscription) = &mut self.subscription else { return Error::Closed };
        let (handler, slots) = (Arc::new(handler), Arc::new(Semaphore::new(concurrency as usize)));
        loop {
            let next =
                async { (Arc::clone(&slots).acquire_owned().await, subscription.next_delivery().await) };
            let (slot, delivery) = tokio::select! {
                biased;
                () = self.deliveries.client.transport().shutting_down() => return Error::Closed,
                Some(ended) = self.tasks.join_next() => match ended {
                    Ok(Err(error)) => return error,
                    _ => continue,
                },
                (slot, delivery) = next => match delivery {
                    Ok(delivery) => (slot, delivery),
                    Err(error) => return error,
                },
            };
            let Ok(slot) = slot else { return Error::Closed };
            if !self.deliveries.client.transport().subscribers.removals.contains(&delivery.message) {
                self.tasks.spawn(Arc::clone(&self.deliveries).start(delivery, slot, Arc::clone(&handler)));
            }
        }
    }

    /// Returns the jobs that have not begun, and gives the others the time `grace`.
    pub(super) async fn stop(mut self, grace: Duration) {
        if let Some(stopping) = self.begin_stop(grace) {
            let _ = stopping.await;
        }
    }

    fn begin_stop(&mut self, grace: Duration) -> Option<JoinHandle<()>> {
        let (subscription, mut tasks) = (self.subscription.take()?, std::mem::take(&mut self.tasks));
        let deliveries = Arc::clone(&self.deliveries);
        Some(self.deliveries.client.transport().clean_up(async move {
            let finish = async {
                let closed = timeout(LAST_CALLS_TIMEOUT, close(&deliveries, subscription)).await;
                let mut result = closed.unwrap_or(Err(Error::Timeout));
                deliveries.unsubscribed.cancel();
                while let Some(ended) = tasks.join_next().await {
                    result = result.and(ended.unwrap_or(Ok(())));
                }
                result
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

/// Ends the subscription, and returns the jobs that have not begun.
async fn close(deliveries: &Arc<Deliveries>, subscription: Subscription) -> Result<(), Error> {
    let ((unsubscribed, unread), mut releases) = (subscription.end().await, JoinSet::new());
    for delivery in unread {
        let deliveries = Arc::clone(deliveries);
        releases.spawn(async move { Answer::new(&deliveries.client, &delivery).release().await });
    }
    while let Some(released) = releases.join_next().await {
        released.map_err(|_| Error::Closed)??;
    }
    unsubscribed
}

impl Drop for Run {
    fn drop(&mut self) {
        self.deliveries.cancelled.cancel();
        self.begin_stop(Duration::ZERO);
    }
}
