//! Takes one delivery from the start of its handler to its answer, and extends its lease meanwhile.

use std::future::pending;
use std::sync::{Arc, Once};
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinError;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use super::answer::Answer;
use super::commits::{Committer, may_commit_later};
use super::job::{Job, JobError, SharedState};
use super::lease;
use crate::client::Client;
use crate::clock::now;
use crate::error::Error;
use crate::plain_locks;
use crate::transaction::Transaction;
use crate::transport::Delivery;

/// What the deliveries of one run of a worker share.
pub(super) struct Deliveries {
    pub(super) client: Client,
    lease: Duration,
    time_limit: Option<Duration>,
    /// Ends the handlers that still run.
    pub(super) cancelled: CancellationToken,
    /// A job that is released from now on does not come back to this worker.
    pub(super) unsubscribed: CancellationToken,
    committer: Committer,
    plain_lock_warning: Once,
}

impl Deliveries {
    pub(super) fn new(client: Client, lease: Duration, time_limit: Option<Duration>) -> Self {
        let (cancelled, unsubscribed) = (CancellationToken::new(), CancellationToken::new());
        let committer = Committer::new(lease, unsubscribed.clone());
        Self {
            client,
            lease,
            time_limit,
            cancelled,
            unsubscribed,
            committer,
            plain_lock_warning: Once::new(),
        }
    }

    /// Starts a handler. The returned future waits for it, and answers its message. An error ends
    /// the worker.
    pub(super) fn start<H, F>(
        self: Arc<Self>,
        delivery: Delivery,
        slot: OwnedSemaphorePermit,
        handler: Arc<H>,
    ) -> impl Future<Output = Result<(), Error>>
    where
        H: Fn(Job) -> F + Send + Sync + 'static,
        F: Future<Output = Result<Transaction, JobError>> + Send + 'static,
    {
        let (state, begun) = (Arc::new(SharedState::new(self.lease)), now());
        let job = Job {
            client: self.client.clone(),
            message: delivery.message.clone(),
            first_id: delivery.full.as_ref().map(|full| full.first_id),
            tenant: delivery.full.as_ref().and_then(|full| full.tenant.clone()),
            dead_letter: delivery.full.as_ref().and_then(|full| full.dead_letter.clone().map(Box::new)),
            state: Arc::clone(&state),
        };
        // The handler has a task of its own, so that its panic cannot prevent the answer.
        let handling =
            tokio::spawn(Arc::clone(&self).handle(Arc::clone(&state), async move { handler(job).await }));
        let handling = AbortOnDropHandle::new(handling);
        async move {
            let answer = Answer::new(&self.client, &delivery);
            let result = self.supervise(&answer, &state, handling, begun).await;
            let locks = state.end();
            drop(slot);
            if let Some(result) = result? {
                return match state
                    .lock_error_in(&result)
                    .filter(|error| may_commit_later(&self.client, error))
                {
                    Some(refusal) => answer.return_for_lack_of_room(&refusal).await,
                    None => answer.finish(result, locks, &self.committer).await,
                };
            }
            drop(locks);
            if self.cancelled.is_cancelled() {
                self.unsubscribed.cancelled().await;
            }
            answer.release().await
        }
    }

    async fn handle(
        self: Arc<Self>,
        state: Arc<SharedState>,
        handler: impl Future<Output = Result<Transaction, JobError>>,
    ) -> Result<Transaction, JobError> {
        let (result, released_early) = plain_locks::watch(handler).await;
        if let (Ok(_), Some(name)) = (&result, released_early) {
            self.plain_lock_warning.call_once(|| {
                warn!(
                    "a handler has released the lock \"{}\" before its transaction commits, so updates \
                     can be lost; take the lock with job.lock",
                    name.escape_ascii()
                );
            });
        }
        // No timer interrupts a handler that blocks its thread.
        match self.time_limit {
            Some(limit) if state.used_time().await > limit => Err(too_long(limit)),
            _ => result,
        }
    }

    /// Returns the result of the handler, or `None` if the job must return without a failure.
    async fn supervise(
        &self,
        answer: &Answer<'_>,
        state: &SharedState,
        handler: AbortOnDropHandle<Result<Transaction, JobError>>,
        begun: Instant,
    ) -> Result<Option<Result<Transaction, JobError>>, Error> {
        let time_is_over = async {
            let Some(limit) = self.time_limit else { return pending().await };
            while let Some(rest) = limit.checked_sub(state.used_time().await).filter(|rest| !rest.is_zero()) {
                sleep(rest).await;
            }
            too_long(limit)
        };
        // The other branches drop `handler`, which ends its task.
        Ok(tokio::select! {
            biased;
            result = handler => Some(result.unwrap_or_else(|error| Err(panicked(error)))),
            () = self.cancelled.cancelled() => None,
            error = time_is_over => Some(Err(error)),
            () = self.client.transport().subscribers.removals.wait_for(answer.message) => {
                warn!("{} is cancelled, because it was removed", answer.label());
                None
            }
            lost = self.keep_lease(answer, begun) => {
                lost?;
                warn!("{} is cancelled, because its lease has ended", answer.label());
                None
            }
        })
    }

    /// Extends the lease until the cluster says that it has ended. No timer ends it, because a
    /// lease stands still during an outage, and a late commit is refused anyway.
    async fn keep_lease(&self, answer: &Answer<'_>, mut extended_at: Instant) -> Result<(), Error> {
        let state = &self.client.transport().state;
        loop {
            let connection = state.number();
            // The lease may have ended with the connection.
            let _ = timeout(self.lease / 3, state.reconnected(connection)).await;
            let sent_at = now();
            if answer.send(|| self.client.extend(answer.message, self.lease)).await? {
                extended_at = sent_at;
                continue;
            }
            // The runtime was blocked, and would be so in each attempt. A late commit still counts
            // until the job is delivered again, so the handler gets the time to finish.
            let was_late = now() - extended_at >= self.lease && state.number() == connection;
            if was_late && matches!(lease::find(&self.client, answer.message).await, Ok(None)) {
                sleep(self.lease).await;
            }
            return Ok(());
        }
    }
}

fn panicked(error: JoinError) -> JobError {
    let panic = match error.try_into_panic() {
        Ok(panic) => panic,
        Err(error) => return error.into(),
    };
    let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
    format!("panic: {}", text.unwrap_or("(no text)")).into()
}

fn too_long(limit: Duration) -> JobError {
    format!("the handler has exceeded the worker's time limit of {limit:?}").into()
}
