//! Takes one delivery from the start of its handler to its answer, and extends its lease meanwhile.

use std::any::Any;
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
use super::commits::Committer;
use super::job::{Job, JobError};
use super::lease;
use super::lock_waiters::LockWaiters;
use super::locks::SharedState;
use crate::client::Client;
use crate::clock::now;
use crate::error::Error;
use crate::message::Message;
use crate::plain_locks;
use crate::transaction::Transaction;

/// What the deliveries of one run of a worker share.
pub(crate) struct Deliveries {
    pub(crate) client: Client,
    pub(crate) lease: Duration,
    time_limit: Option<Duration>,
    /// Ends the handlers that still run.
    pub(crate) cancelled: CancellationToken,
    /// A job that is released from now on does not come back to this worker.
    pub(crate) unsubscribed: CancellationToken,
    pub(crate) committer: Committer,
    pub(super) lock_waiters: Arc<LockWaiters>,
    plain_lock_warning: Once,
    #[cfg(feature = "tasks")]
    pub(crate) progress_warned_at: parking_lot::Mutex<Option<Instant>>,
}

/// A handler that runs. Dropping this value drops its future.
pub(crate) struct Handling<T> {
    task: AbortOnDropHandle<Result<T, JobError>>,
    begun: Instant,
}

impl Deliveries {
    pub(crate) fn new(client: Client, lease: Duration, time_limit: Option<Duration>) -> Self {
        let (cancelled, unsubscribed) = (CancellationToken::new(), CancellationToken::new());
        let committer = Committer::new(lease, unsubscribed.clone());
        Self {
            client,
            lease,
            time_limit,
            cancelled,
            unsubscribed,
            committer,
            lock_waiters: Arc::default(),
            plain_lock_warning: Once::new(),
            #[cfg(feature = "tasks")]
            progress_warned_at: parking_lot::Mutex::default(),
        }
    }

    /// Lets the `Run` of other deliveries stop these too.
    #[cfg(feature = "tasks")]
    pub(crate) fn stop_with(&mut self, other: &Self) {
        self.cancelled = other.cancelled.clone();
        self.unsubscribed = other.unsubscribed.clone();
        self.lock_waiters = Arc::clone(&other.lock_waiters);
        self.committer = Committer::new(self.lease, other.unsubscribed.clone());
    }

    /// Starts a plain handler. The returned future waits for it, and answers its message. An error
    /// ends the worker.
    pub(super) fn start<H, F>(
        self: Arc<Self>,
        delivery: Message,
        slot: OwnedSemaphorePermit,
        handler: Arc<H>,
    ) -> impl Future<Output = Result<(), Error>>
    where
        H: Fn(Job) -> F + Send + Sync + 'static,
        F: Future<Output = Result<Transaction, JobError>> + Send + 'static,
    {
        let job = self.job(self.client.clone(), delivery.clone());
        let state = Arc::clone(&job.state);
        let handling = self.spawn_handler(&state, async move { handler(job).await });
        async move {
            let answer = Answer::new(&self.client, &delivery);
            let result = self.supervise(&answer, &state, handling).await;
            let locks = state.end();
            drop(slot);
            if let Some(result) = result? {
                return answer.finish(result, &state, locks, &self.committer).await;
            }
            drop(locks);
            self.before_release().await;
            answer.release().await
        }
    }

    pub(crate) fn job(&self, client: Client, message: Message) -> Job {
        Job { client, message, state: Arc::new(SharedState::new(self.lease, Arc::clone(&self.lock_waiters))) }
    }

    /// If the worker stops, waits until a job that it releases cannot come back to it.
    pub(crate) async fn before_release(&self) {
        if self.cancelled.is_cancelled() {
            self.unsubscribed.cancelled().await;
        }
    }

    /// The handler has a task of its own, so that it cannot block or prevent the answer.
    pub(crate) fn spawn_handler<T: Send + 'static>(
        self: &Arc<Self>,
        state: &Arc<SharedState>,
        handler: impl Future<Output = Result<T, JobError>> + Send + 'static,
    ) -> Handling<T> {
        let begun = now();
        let task = tokio::spawn(Arc::clone(self).handle(Arc::clone(state), Box::pin(handler)));
        Handling { task: AbortOnDropHandle::new(task), begun }
    }

    async fn handle<T>(
        self: Arc<Self>,
        state: Arc<SharedState>,
        handler: impl Future<Output = Result<T, JobError>>,
    ) -> Result<T, JobError> {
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
    pub(crate) async fn supervise<T>(
        &self,
        answer: &Answer<'_>,
        state: &SharedState,
        Handling { task: handler, begun }: Handling<T>,
    ) -> Result<Option<Result<T, JobError>>, Error> {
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
                warn!("{} is cancelled, because its lease expired", answer.label());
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
            if Box::pin(answer.send(|| self.client.extend(answer.message, self.lease))).await? {
                extended_at = sent_at;
                continue;
            }
            // The runtime was blocked, and would be so in each attempt. A late commit still counts
            // until the job is delivered again, so the handler gets the time to finish.
            let was_late = now() - extended_at >= self.lease && state.number() == connection;
            if was_late && Box::pin(lease::exists(&self.client, answer.message)).await == Ok(false) {
                sleep(self.lease).await;
            }
            return Ok(());
        }
    }
}

fn panicked(error: JoinError) -> JobError {
    match error.try_into_panic() {
        Ok(panic) => panic_text(&*panic).into(),
        Err(error) => error.into(),
    }
}

pub(crate) fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
    format!("panic: {}", text.unwrap_or("(no text)"))
}

fn too_long(limit: Duration) -> JobError {
    format!("the handler has exceeded the worker's time limit of {limit:?}").into()
}
