//! Takes one job of a task from its handler to exactly one outcome.

use std::pin::Pin;
use std::sync::{Arc, Once};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::timeout;
use tracing::{Instrument, Span, debug, field, info_span, warn};

use super::context::JobContext;
use super::error::{Choice, HandlerFailure, TaskError};
use super::failures::Failures;
use super::lease::{Fetched, JobLease};
use super::lock_waits::TaskLocks;
use super::steps::cache::EntryCache;
use super::steps::store::StepStore;
use super::supply::Slot;
use crate::client::Client;
use crate::error::Error;
use crate::kept_lock::KeptLock;
use crate::polling::started;
use crate::topic_setup::TopicSetup;
use crate::transaction::Transaction;
use crate::worker::JobError;
use crate::worker::delivery::{Deliveries, Handling};
use crate::worker::pending::PendingResults;
use crate::worker::rules::outcome::Outcome;

/// The stored form of the handler's result, or its error.
pub(super) type HandlerEnd = Result<Bytes, HandlerFailure>;
/// A handler without its types.
pub(super) type Handler =
    Arc<dyn Fn(JobContext) -> Pin<Box<dyn Future<Output = HandlerEnd> + Send>> + Send + Sync>;

/// What the deliveries of all tasks in one run share.
pub(super) struct RunContext {
    cache: Mutex<EntryCache>,
    /// Only in an app.
    pending: Option<PendingResults>,
    /// Only in an app that a test runs.
    pub(super) failures: Option<Mutex<Failures>>,
}

impl RunContext {
    pub(super) fn new(pending: Option<PendingResults>, failures: Option<Mutex<Failures>>) -> Self {
        Self { cache: Mutex::new(EntryCache::new()), pending, failures }
    }
}

/// What the deliveries of one task in one run share.
pub(super) struct WorkerContext {
    client: Client,
    deliveries: Arc<Deliveries>,
    setup: Arc<TopicSetup>,
    handler: Handler,
    run: Arc<RunContext>,
    locks: Option<TaskLocks>,
    unsent_warning: Once,
    own_name_warning: Once,
}

impl WorkerContext {
    pub(super) fn new(
        client: Client,
        deliveries: Arc<Deliveries>,
        setup: Arc<TopicSetup>,
        handler: Handler,
        run: Arc<RunContext>,
        locks: Option<TaskLocks>,
    ) -> Self {
        Self {
            client,
            deliveries,
            setup,
            handler,
            run,
            locks,
            unsent_warning: Once::new(),
            own_name_warning: Once::new(),
        }
    }

    /// Starts the handler. The returned future answers its job. An error ends the worker.
    pub(super) fn start(
        self: Arc<Self>,
        row: Fetched,
        slot: Slot,
    ) -> impl Future<Output = Result<(), Error>> {
        let known = self.run.cache.lock().take(&(row.message.topic.clone(), row.message.id));
        let plain = self.deliveries.job(self.client.clone(), row.message.clone());
        let lease = JobLease {
            locks: self.locks.clone(),
            row,
            job: plain,
            deliveries: Arc::clone(&self.deliveries),
            setup: Arc::clone(&self.setup),
        };
        let job = JobContext::new(StepStore::new(lease, known));
        // As a child of the worker's span, all jobs would be one endless trace.
        let span = info_span!(
            parent: None,
            "job",
            topic = job.topic(),
            id = job.id(),
            attempt = job.attempt(),
            name = job.name(),
            tenant = job.tenant(),
            outcome = field::Empty,
        );
        let handler = run_handler(job.clone(), Arc::clone(&self.handler)).instrument(span.clone());
        let handling = self.deliveries.spawn_handler(&job.store.lease.job.state, handler);
        let own_span = span.clone();
        async move { self.finish(&job, handling, &mut Some(slot), &own_span).await }.instrument(span)
    }

    async fn finish(
        &self,
        job: &JobContext,
        handling: Handling<HandlerEnd>,
        slot: &mut Option<Slot>,
        span: &Span,
    ) -> Result<(), Error> {
        let StepStore { lease, guard, .. } = &*job.store;
        let answer = lease.answer();
        let end = self.deliveries.supervise(&answer, &lease.job.state, handling).await;
        guard.decision.lock().close();
        let mut locks = lease.job.state.end();
        let writes = std::mem::take(&mut *job.writes.lock());
        let transaction = writes.of_job.unwrap_or_else(|| job.new_transaction());
        let end = end?;
        // A handler that blocks its thread could keep a write from its end for ever.
        _ = timeout(self.deliveries.lease, job.store.settle()).await;
        let has_cause = match &end {
            Some(Ok(Ok(_))) => false,
            Some(Ok(Err(failure))) => failure.choice != Some(Choice::Decided),
            _ => true,
        };
        let standing = guard.decision.lock().standing(has_cause);
        self.warn_of_mistakes(job, &transaction, standing.as_ref());
        let outcome = match (standing, end) {
            (Some(outcome), _) => outcome,
            (None, None) if self.deliveries.cancelled.is_cancelled() => Outcome::Returned,
            (None, None) => Outcome::Lost,
            (None, Some(Err(error))) => answer.outcome_of_error(error, &lease.job.state, &locks).await,
            (None, Some(Ok(Err(failure)))) => lease.outcome_of(failure, &locks).await,
            (None, Some(Ok(Ok(_)))) if writes.of_step.is_some() => Outcome::Failed(
                "the handler has returned while a step still runs; await each task that uses the job".into(),
            ),
            (None, Some(Ok(Ok(result)))) => {
                Box::pin(self.commit(job, transaction, &mut locks, result, slot)).await
            }
        };
        if outcome != Outcome::Committed && outcome.failure().is_none() {
            self.run.cache.lock().put((lease.job.topic.clone(), lease.job.id), job.store.take_known());
            self.deliveries.before_release().await;
        }
        if let Some(failures) = &self.run.failures {
            failures.lock().note(job, &outcome);
        }
        span.record("outcome", outcome.kind());
        debug!(outcome = outcome.kind(), reason = outcome.failure(), "the delivery has ended");
        answer.end(outcome, job.is_last_attempt()).await
    }

    /// In an app, frees the slot when the commit of a mere result is sent. The next job could
    /// depend on other writes or on locks, and its crash could kill a job that is at risk.
    async fn commit(
        &self,
        job: &JobContext,
        transaction: Transaction,
        locks: &mut [KeptLock],
        result: Bytes,
        slot: &mut Option<Slot>,
    ) -> Outcome {
        let lease = &job.store.lease;
        let has_progress = job.progress.may_exist();
        let Some(results) = &self.run.pending else {
            return lease.commit(transaction, locks, result, has_progress, None).await;
        };
        let is_mere_result = transaction.is_empty() && locks.is_empty() && !lease.row.is_at_risk_in_crash();
        let pending =
            if is_mere_result { results.try_add(result.len() + lease.job.body.len()) } else { None };
        let commit = started(lease.commit(transaction, locks, result, has_progress, pending.as_ref()));
        let free_slot = async {
            if pending.is_some() {
                // If the next FETCH came first, this job would still count against its tenant.
                lease.client().transport().wait_for_session(&lease.job.topic).await;
                *slot = None;
            }
        };
        tokio::select! {
            biased;
            outcome = commit => outcome,
            ((), never) = async { tokio::join!(free_slot, lease.renew_during_commit()) } => match never {},
        }
    }

    /// A correct program can do the same, so none of these is an error.
    fn warn_of_mistakes(&self, job: &JobContext, transaction: &Transaction, standing: Option<&Outcome>) {
        for words in &transaction.commands {
            let [verb, topic, _, options @ ..] = &words[..] else { continue };
            if standing == Some(&Outcome::Waiting) && (verb == "PUB" || verb == "QSIGNAL") {
                self.unsent_warning.call_once(|| {
                    warn!(
                        "a job waits, but its transaction has a message for \"{}\", which is sent only when \
                         the job finishes; to send it before the wait, add it inside a step",
                        topic.escape_ascii()
                    );
                });
            }
            let has_name = |name: &str| options.windows(2).any(|pair| pair[0] == "NAME" && pair[1] == name);
            if verb == "PUB" && topic == job.topic() && job.name().is_some_and(has_name) {
                self.own_name_warning.call_once(|| {
                    warn!(
                        "a job publishes a job with its own name, which is a duplicate, so nothing is \
                         stored; give each successor a unique name"
                    );
                });
            }
        }
    }
}

/// The worker adds the outer error, for a panic and for the time limit.
async fn run_handler(job: JobContext, handler: Handler) -> Result<HandlerEnd, JobError> {
    let StepStore { lease, guard, .. } = &*job.store;
    // Without its settings, the topic would forget the name of this job too early.
    let set_up = lease.setup.compare(lease.client().transport(), lease.row.retention);
    if let Err(error) = lease.job.state.without_time_limit(set_up).await {
        return Ok(Err(guard.decide(Outcome::NoRoom(error.to_string())).into()));
    }
    let end = tokio::select! {
        biased;
        end = handler(job.clone()) => end,
        () = guard.loops.notified() => Err(TaskError::Suspended.into()),
    };
    if guard.check_open().is_ok() {
        job.progress.end_replay(&job.store).await;
    }
    Ok(end)
}
