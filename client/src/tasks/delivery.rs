//! Takes one job of a task from its handler to exactly one outcome.

use std::ops::ControlFlow::{Break, Continue};
use std::pin::Pin;
use std::sync::{Arc, Once};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use tracing::warn;

use super::context::JobContext;
use super::error::{HandlerError, TaskError};
use super::job::TaskJob;
use super::lease::{JobLease, TaskContext};
use super::steps::cache::EntryCache;
use super::steps::store::StepStore;
use super::values::{decode_body, encode};
use crate::error::Error;
use crate::topic_setup::TopicSetup;
use crate::transaction::Transaction;
use crate::worker::delivery::{Handler, Handling};
use crate::worker::failure::{Choice, HandlerFailure};
use crate::worker::rules::outcome::Outcome;

/// The stored form of the handler's result, or its error.
type HandlerEnd = Result<Bytes, HandlerFailure>;
/// A handler without its types.
pub(super) type TaskHandler =
    Arc<dyn Fn(JobContext) -> Pin<Box<dyn Future<Output = HandlerEnd> + Send>> + Send + Sync>;

pub(super) fn without_types<B, R, M, F, E, Kind>(
    handler: impl Fn(TaskJob<M>, B) -> F + Send + Sync + 'static,
) -> TaskHandler
where
    B: DeserializeOwned,
    R: Serialize + DeserializeOwned,
    F: Future<Output = Result<R, E>> + Send + 'static,
    E: HandlerError<Kind>,
{
    Arc::new(move |job: JobContext| {
        let running =
            decode_body(&job.store.lease.job.body).map(|body| Box::pin(handler(TaskJob::new(job), body)));
        Box::pin(async move {
            // This is no rejection, because a newer worker may be able to read the body.
            let running =
                running.map_err(|why| HandlerFailure::new(format!("cannot read the body: {why}")))?;
            let result = running.await.map_err(|error| HandlerFailure::of(&*error.boxed()))?;
            encode(&result).map_err(|why| {
                HandlerFailure::choosing(Choice::Fatal, format!("cannot store the result: {why}"))
            })
        })
    })
}

/// All tasks of a run share the cache.
pub(super) fn task_handler(
    setup: Arc<TopicSetup>,
    handler: TaskHandler,
    cache: Arc<Mutex<EntryCache>>,
) -> Handler {
    let task = Arc::new(TaskContext {
        setup,
        progress_warned_at: Mutex::default(),
        unsent_warning: Once::new(),
        needs_keys: false.into(),
    });
    Arc::new(move |delivery| {
        let known = cache.lock().take(&(delivery.job.topic.clone(), delivery.job.id));
        let job = JobContext::new(StepStore::new(JobLease::new(delivery, Arc::clone(&task)), known));
        let handling = job.store.lease.delivery.spawn_handler(run_handler(job.clone(), Arc::clone(&handler)));
        Box::pin(finish(job, handling, Arc::clone(&cache)))
    })
}

async fn run_handler(job: JobContext, handler: TaskHandler) -> HandlerEnd {
    let StepStore { lease, guard, .. } = &*job.store;
    // Without its settings, the topic would forget the name of this job too early.
    let set_up = lease.task.setup.compare(lease.client().transport(), lease.row.retention);
    if let Err(error) = lease.locks.without_time_limit(set_up).await {
        return Err(guard.decide(Outcome::NoRoom(error.to_string())).into());
    }
    let end = tokio::select! {
        biased;
        end = handler(job.clone()) => end,
        () = guard.loops.notified() => Err(TaskError::Suspended.into()),
    };
    if guard.check_open().is_ok() {
        job.progress.end_replay(&job.store).await;
        // Otherwise REDRIVE could run a child for which this job has compensated.
        if end.is_ok() && job.store.has_caught_child() {
            Box::pin(job.store.store_failures()).await?;
        }
    }
    end
}

async fn finish(
    job: JobContext,
    handling: Handling<Bytes>,
    cache: Arc<Mutex<EntryCache>>,
) -> Result<(), Error> {
    let lease = &job.store.lease;
    let end = lease.supervise(handling).await;
    let mut locks = lease.locks.take();
    let writes = std::mem::take(&mut *job.writes.lock());
    let transaction = writes.of_job.unwrap_or_else(|| job.new_transaction());
    let end = end?;
    // A handler that blocks its thread could keep a write from its end for ever.
    _ = timeout(lease.lease(), job.store.settle()).await;
    let outcome = match lease.outcome_of_end(end, &locks).await {
        Break(Outcome::Waiting) => {
            warn_of_unsent(lease, &transaction);
            Outcome::Waiting
        }
        Break(outcome) => outcome,
        Continue(_) if writes.of_step.is_some() => Outcome::Failed(
            "the handler has returned while a step still runs; await each task that uses the job".into(),
        ),
        Continue(result) => {
            Box::pin(lease.commit(transaction, &mut locks, result, job.progress.may_exist())).await
        }
    };
    if outcome != Outcome::Committed && outcome.failure().is_none() {
        cache.lock().put((lease.job.topic.clone(), lease.job.id), job.store.take_known());
    }
    lease.finish(outcome).await
}

/// This is no error: the replay adds the message again, and a program can mean it for its end.
fn warn_of_unsent(lease: &JobLease, transaction: &Transaction) {
    for words in &transaction.commands {
        if let [verb, topic, ..] = &words[..]
            && (verb == "PUB" || verb == "QSIGNAL")
        {
            lease.task.unsent_warning.call_once(|| {
                warn!(
                    "a job waits, but its transaction has a message for \"{}\", which is sent only when the \
                     job finishes; to send it before the wait, add it inside a step",
                    topic.escape_ascii()
                );
            });
        }
    }
}
