//! Takes one delivery from the start of its handler to its answer, and extends its lease meanwhile.
//!
//! The handler of a plain topic and that of a task both call `spawn_handler`, `supervise`,
//! `outcome_of_end`, perhaps `commit`, and `finish`.

use std::future::pending;
use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_protocol::reply::Code;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument, Span, debug, field, info_span, warn};

use super::answer::Answer;
use super::consumer::{Fetched, Row};
use super::context::RunContext;
use super::failure::{Choice, HandlerFailure, may_commit_later};
use super::lease;
use super::locks::{JobLocks, job_is_over};
use super::rules::decision::Decision;
use super::rules::outcome::Outcome;
use super::rules::room::RoomWait;
use super::settings::Settings;
use super::slot::Slot;
use crate::client::Client;
use crate::clock::now;
use crate::error::Error;
use crate::kept_lock::KeptLock;
use crate::message::Message;
use crate::mistakes::{ClientLocks, RUNNING};
use crate::polling::started;
use crate::transport::is_temporary;

/// A handler's child program can die of a SIGTERM this long before the worker notices its own.
const STOP_NOTICE: Duration = Duration::from_millis(50);

/// Starts the program's handler. The returned future answers the job.
pub(crate) type Handler =
    Arc<dyn Fn(Arc<Delivery>) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send>> + Send + Sync>;

/// What the deliveries of one handler in one run share.
pub(crate) struct Deliveries {
    pub(super) settings: Settings,
    pub(super) handler: Handler,
    pub(super) run: Arc<RunContext>,
    pub(super) room: Mutex<RoomWait>,
}

pub(crate) struct Delivery {
    pub(crate) job: Message,
    pub(crate) row: Row,
    pub(crate) locks: JobLocks,
    pub(crate) decision: Mutex<Decision>,
    /// With a new entry, the cluster forgets the failures of the job.
    pub(crate) has_progressed: AtomicBool,
    pub(super) deliveries: Arc<Deliveries>,
    pub(super) client_locks: Mutex<ClientLocks>,
    /// `None` after the answer. A program can keep its job for longer.
    pub(super) slot: Mutex<Option<Slot>>,
    /// Counts the waits that have lent the slot. It is locked until the slot is lent, or is back.
    pub(super) loans: tokio::sync::Mutex<usize>,
    span: Span,
}

/// A handler that runs. Dropping this value drops its future.
pub(crate) struct Handling<T> {
    task: AbortOnDropHandle<Result<T, HandlerFailure>>,
    begun_at: Instant,
}

/// How a handler has ended. It is `None` if the job is lost, or the grace is over.
pub(crate) type End<T> = Option<Result<T, HandlerFailure>>;

/// Frees the slot, also if the delivery is dropped.
struct SlotGuard(Arc<Delivery>);

impl Drop for SlotGuard {
    fn drop(&mut self) {
        *self.0.slot.lock() = None;
    }
}

impl Delivery {
    /// Starts the handler. The returned future answers its job. An error ends the run.
    pub(super) fn start(
        deliveries: Arc<Deliveries>,
        fetched: Fetched,
        slot: Slot,
    ) -> impl Future<Output = Result<(), Error>> {
        let Fetched { message: job, row } = fetched;
        let text = String::from_utf8_lossy;
        // As a child of the worker's span, all jobs would be one endless trace.
        let span = info_span!(
            parent: None,
            "job",
            topic = &*text(&job.topic),
            id = job.first_id,
            attempt = job.attempt,
            name = row.name.as_deref().map(text).as_deref(),
            tenant = job.tenant.as_deref().map(text).as_deref(),
            outcome = field::Empty,
        );
        let delivery = Arc::new(Self {
            job,
            row,
            locks: JobLocks::new(),
            decision: Mutex::default(),
            has_progressed: AtomicBool::new(false),
            deliveries,
            client_locks: Mutex::default(),
            slot: Mutex::new(Some(slot)),
            loans: tokio::sync::Mutex::default(),
            span: span.clone(),
        });
        let answering = (delivery.deliveries.handler)(Arc::clone(&delivery));
        let guard = SlotGuard(delivery);
        async move {
            let _guard = guard;
            answering.await
        }
        .instrument(span)
    }

    pub(crate) fn run(&self) -> &RunContext {
        &self.deliveries.run
    }

    /// Returns the client that has fetched the job.
    pub(crate) fn client(&self) -> &Client {
        &self.deliveries.settings.client
    }

    pub(crate) fn lease(&self) -> Duration {
        self.deliveries.settings.lease()
    }

    pub(crate) fn answer(&self) -> Answer<'_> {
        Answer::new(self.client(), &self.job)
    }

    /// The failures of the job, as the cluster counts them now.
    pub(crate) fn failures(&self) -> u32 {
        if self.has_progressed.load(Ordering::Relaxed) { 0 } else { self.job.failures }
    }

    pub(crate) fn is_last_attempt(&self) -> bool {
        self.job.max_deliver.is_some_and(|max| self.failures().saturating_add(1) >= max)
    }

    /// Decides the outcome, whatever the handler returns. Returns the error for the present call.
    pub(super) fn end_with(&self, outcome: Outcome) -> Error {
        let outcome = self.decision.lock().decide(outcome);
        outcome.failure().map_or_else(job_is_over, |reason| Error::Usage(reason.into()))
    }

    /// The handler has a task of its own, so that it cannot block or prevent the answer.
    pub(crate) fn spawn_handler<T: Send + 'static>(
        self: &Arc<Self>,
        handler: impl Future<Output = Result<T, HandlerFailure>> + Send + 'static,
    ) -> Handling<T> {
        // A suspect asks at once, so that no further job starts before it.
        let isolation = (self.row.suspect > 0).then(|| started(Arc::clone(self).isolate_before_start()));
        let (delivery, handler) = (Arc::clone(self), Box::pin(handler));
        let handle = async move {
            let Self { job, locks, .. } = &*delivery;
            if let Some(isolation) = isolation {
                locks
                    .without_time_limit(isolation)
                    .await
                    .map_err(|outcome| HandlerFailure::of(&delivery.end_with(outcome)))?;
            }
            let Some(limit) = delivery.deliveries.settings.options.time_limit else { return handler.await };
            let result = delivery.run().status.watch(&job.topic, limit, handler).await;
            // No timer interrupts a handler that blocks its thread.
            if locks.used_time().await > limit { Err(too_long(limit)) } else { result }
        };
        let task =
            tokio::spawn(RUNNING.scope(Arc::<Self>::clone(self), handle).instrument(self.span.clone()));
        Handling { task: AbortOnDropHandle::new(task), begun_at: now() }
    }

    /// Waits for the end of the handler, or drops it. The job is then over.
    pub(crate) async fn supervise<T>(&self, handling: Handling<T>) -> Result<End<T>, Error> {
        let time_is_over = async {
            let Some(limit) = self.deliveries.settings.options.time_limit else { return pending().await };
            while let Some(rest) =
                limit.checked_sub(self.locks.used_time().await).filter(|rest| !rest.is_zero())
            {
                sleep(rest).await;
            }
            too_long(limit)
        };
        let cancelled_because = |cause: &str| {
            warn!("{} is cancelled, because {cause}", self.answer().label());
            None
        };
        // The other branches drop the task of the handler.
        let end = tokio::select! {
            biased;
            result = handling.task => Ok(Some(result.unwrap_or_else(|error| match error.try_into_panic() {
                Ok(panic) => Err(HandlerFailure::of_panic(&*panic)),
                Err(error) => Err(HandlerFailure::of(&error)),
            }))),
            () = self.run().cancelled.cancelled() => Ok(None),
            error = time_is_over => Ok(Some(Err(error))),
            () = self.client().transport().subscribers.removals.wait_for(&self.job) => Ok(cancelled_because("it was removed")),
            lost = self.keep_lease(handling.begun_at) => lost.map(|()| cancelled_because("its lease expired")),
        };
        self.decision.lock().close();
        self.locks.over.cancel();
        end
    }

    /// Extends the lease until the cluster says that it has ended. No timer ends it, because a
    /// lease stands still during an outage, and a late commit is refused anyway.
    async fn keep_lease(&self, mut extended_at: Instant) -> Result<(), Error> {
        let state = &self.client().transport().state;
        loop {
            let connection = state.number();
            // The lease may have ended with the connection.
            let _ = timeout(self.lease() / 3, state.reconnected(connection)).await;
            let sent_at = now();
            if Box::pin(self.answer().send(|| self.client().extend(&self.job, self.lease()))).await? {
                extended_at = sent_at;
                continue;
            }
            // The runtime was blocked, and would be so in each attempt. A late commit still counts
            // until the job is delivered again, so the handler gets the time to finish.
            let was_late = now() - extended_at >= self.lease() && state.number() == connection;
            if was_late && Box::pin(lease::exists(self.client(), &self.job)).await == Ok(false) {
                sleep(self.lease()).await;
            }
            return Ok(());
        }
    }

    /// Returns the handler's value if the job may commit, and otherwise its outcome.
    pub(crate) async fn outcome_of_end<T>(&self, end: End<T>, locks: &[KeptLock]) -> ControlFlow<Outcome, T> {
        let has_cause = end
            .as_ref()
            .is_none_or(|end| end.as_ref().is_err_and(|failure| failure.choice != Some(Choice::Decided)));
        let standing = self.decision.lock().standing(has_cause);
        Break(match (standing, end) {
            (Some(outcome), _) => outcome,
            (None, None) if self.run().cancelled.is_cancelled() => Outcome::Returned,
            (None, None) => Outcome::Lost,
            (None, Some(Err(failure))) => self.outcome_of(failure, locks).await,
            (None, Some(Ok(value))) => return Continue(value),
        })
    }

    /// Says what the error of a handler or of a step's function means for the job.
    pub(crate) async fn outcome_of(&self, failure: HandlerFailure, locks: &[KeptLock]) -> Outcome {
        let HandlerFailure { reason, choice, refusal } = failure;
        match (choice, refusal.filter(|error| self.locks.is_lock_error(error))) {
            (Some(Choice::Reject), _) => Outcome::RejectedByHandler(reason),
            (Some(Choice::Fatal), _) => Outcome::Rejected(reason),
            (Some(Choice::Retry(delay)), _) => Outcome::Retry(delay, reason),
            (Some(Choice::Postpone(delay)), _) => Outcome::Postponed(delay),
            (_, Some(error)) if error.code() == Some(Code::Deadlock) => Outcome::LockLost(reason),
            (_, Some(error)) if may_commit_later(&error) || is_temporary(&error) => Outcome::NoRoom(reason),
            // Any error counts here, because anyhow hides the type of a FENCED from `Client`.
            _ if self.has_lost_one(locks).await => Outcome::LockLost(reason),
            _ => Outcome::Failed(reason),
        }
    }

    /// Once the stop has begun, an unexpected error is no failure, because the stop may be its
    /// cause.
    pub(crate) async fn unless_stopping(&self, outcome: Outcome) -> Outcome {
        let Outcome::Failed(cause) = &outcome else { return outcome };
        let stopping = &self.run().stopping;
        // If each failure waited, a flood of them would slow down the other jobs.
        if self.is_last_attempt() || cause.contains("signal") {
            _ = timeout(STOP_NOTICE, stopping.cancelled()).await;
        }
        if !stopping.is_cancelled() {
            return outcome;
        }
        warn!(?cause, "{} will run again, because its worker stops", self.answer().label());
        Outcome::Returned
    }

    /// Logs the outcome, and sends its NACK.
    pub(crate) async fn finish(&self, outcome: Outcome) -> Result<(), Error> {
        let outcome = self.unless_stopping(outcome).await;
        if outcome != Outcome::Committed && outcome.failure().is_none() {
            // A NACK while the job runs alone clears its crashes, but its handler has not survived
            // yet.
            if !matches!(outcome, Outcome::Postponed(_) | Outcome::Waiting | Outcome::Lost) {
                Box::pin(self.end_isolation()).await;
            }
            if self.run().stopping.is_cancelled() {
                self.run().fetches_ended.cancelled().await;
            }
        }
        if let Some(failures) = self.run().failures.get() {
            failures.lock().note(&self.job, &self.answer().label(), self.is_last_attempt(), &outcome);
        }
        self.span.record("outcome", outcome.kind());
        debug!(outcome = outcome.kind(), reason = outcome.failure(), "the delivery has ended");
        self.answer().end(outcome, self.is_last_attempt()).await
    }
}

fn too_long(limit: Duration) -> HandlerFailure {
    HandlerFailure::new(format!("the handler has exceeded the worker's time limit of {limit:?}"))
}
