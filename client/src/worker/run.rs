//! Starts a delivery for each job that gets a slot, and stops gracefully.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::warn;

use super::consumer::Fetched;
use super::context::RunContext;
use super::slot::Slot;
use super::slots::SharedSlots;
use crate::clock::now;
use crate::error::Error;

/// How long a worker that stops waits for a cluster that does not reply: for the end of its
/// FETCH requests, and for the last answers. It is longer than an election.
const LAST_CALLS_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for a worker that has no job to return. The rest goes on in the background.
const EARLY_STOP_TIMEOUT: Duration = Duration::from_secs(1);
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Dropping it stops the worker in the background, without a grace.
pub(super) struct Run {
    context: Arc<RunContext>,
    /// `None` once the worker stops.
    slots: Option<SharedSlots>,
    tasks: JoinSet<Result<(), Error>>,
    _clean_up: TaskTrackerToken,
}

impl Run {
    pub(super) fn new(context: Arc<RunContext>, slots: SharedSlots) -> Self {
        let clean_up = context.client.transport().announce_clean_up();
        Self { context, slots: Some(slots), tasks: JoinSet::new(), _clean_up: clean_up }
    }

    /// Starts deliveries until an error needs a person. If the future is dropped, no job is lost.
    pub(super) async fn handle_jobs<F>(&mut self, start: impl Fn(usize, Fetched, Slot) -> F) -> Error
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let Some(slots) = &mut self.slots else { return Error::Closed };
        let mut shutting_down = pin!(self.context.client.transport().shutting_down());
        loop {
            tokio::select! {
                biased;
                () = &mut shutting_down => return Error::Closed,
                Some(ended) = self.tasks.join_next() => if let Ok(Err(error)) = ended { return error },
                job = slots.next() => match job {
                    Ok((handler, job, slot)) => drop(self.tasks.spawn(start(handler, job, slot))),
                    Err(error) => return error,
                },
            }
        }
    }

    /// Returns the jobs that have not begun, and gives the others the time `grace`.
    pub(super) async fn stop(mut self, grace: Duration) {
        let may_have_jobs =
            !self.tasks.is_empty() || self.slots.as_ref().is_some_and(SharedSlots::may_have_jobs);
        let Some(stopping) = self.begin_stop(grace) else { return };
        let limit = if may_have_jobs { Duration::MAX } else { EARLY_STOP_TIMEOUT };
        _ = timeout(limit, stopping).await;
    }

    fn begin_stop(&mut self, grace: Duration) -> Option<JoinHandle<()>> {
        let (mut slots, tasks) = (self.slots.take()?, std::mem::take(&mut self.tasks));
        let context = Arc::clone(&self.context);
        context.stopping.cancel();
        let grace_ends_at = now().checked_add(grace);
        Some(self.context.client.transport().clean_up(async move {
            let finish = async {
                let closed = timeout(LAST_CALLS_TIMEOUT, slots.end()).await;
                let result = closed.unwrap_or(Err(Error::Timeout));
                context.fetches_ended.cancel();
                tokio::select! {
                    drained = drain(&context, tasks, grace_ends_at) => result.and(drained),
                    never = slots.return_lent_slots() => match never {},
                }
            };
            let give_up = async {
                let shutting_down = context.client.transport().shutting_down();
                let _ = timeout(grace, context.cancelled.run_until_cancelled(shutting_down)).await;
                context.cancelled.cancel();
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
    context: &RunContext,
    mut tasks: JoinSet<Result<(), Error>>,
    grace_ends_at: Option<Instant>,
) -> Result<(), Error> {
    let only_wait = |jobs: usize| context.lock_waiters.count_outlasting(grace_ends_at) >= jobs;
    let mut result = Ok(());
    loop {
        let was_stalled = only_wait(tasks.len());
        match timeout(STALL_CHECK_INTERVAL, tasks.join_next()).await {
            Ok(Some(ended)) => result = result.and(ended.unwrap_or(Ok(()))),
            Ok(None) => return result,
            Err(_) if was_stalled && only_wait(tasks.len()) => context.cancelled.cancel(),
            Err(_) => {}
        }
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.context.cancelled.cancel();
        self.begin_stop(Duration::ZERO);
    }
}
