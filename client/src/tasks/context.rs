//! What a handler and the functions of its steps can do with their job.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use tracing::warn;

use super::error::TaskError;
use super::format::{SCHEDULED_HEADER, scheduled_time};
use super::progress::Progress;
use super::steps::store::StepStore;
use super::values::encode_plain;
use crate::client::Client;
use crate::error::Error;
use crate::transaction::Transaction;
use crate::worker::JobLock;

/// A running job, without the calls that must not overlap. The function of a step gets it, and a
/// [`TaskJob`](super::TaskJob) has all its methods. A clone can go to another task or thread, for
/// example to report progress.
#[derive(Clone)]
pub struct JobContext {
    pub(super) store: Arc<StepStore>,
    pub(super) progress: Arc<Progress>,
    pub(super) writes: Arc<Mutex<Writes>>,
}

/// What the handler has added for the next commits.
#[derive(Default)]
pub(super) struct Writes {
    pub(super) of_job: Option<Transaction>,
    /// `Some` while a step runs.
    pub(super) of_step: Option<Transaction>,
    pub(super) has_lock_outside_steps: bool,
}

impl JobContext {
    pub(super) fn new(store: StepStore) -> Self {
        Self { progress: Arc::new(Progress::new(&store)), store: Arc::new(store), writes: Arc::default() }
    }

    /// Returns the id that the sender got. It stays the same after a retry of a dead letter. Jobs
    /// of two topics can have the same id.
    #[must_use]
    #[allow(clippy::misnamed_getters, reason = "the id of a job is the first id of its message")]
    pub fn id(&self) -> u64 {
        self.store.lease.job.first_id
    }

    /// Returns the topic of the task.
    #[must_use]
    pub fn topic(&self) -> &str {
        str::from_utf8(&self.store.lease.job.topic).unwrap_or_default()
    }

    /// Returns the [name](super::Submit::name) of the job.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.store.lease.name.as_deref()
    }

    /// Returns the [key](super::Submit::key) that orders the job.
    #[must_use]
    pub fn key(&self) -> Option<&str> {
        self.store.lease.key.as_deref()
    }

    /// Returns [whose job it is](super::Submit::tenant).
    #[must_use]
    pub fn tenant(&self) -> Option<&str> {
        self.store.lease.tenant.as_deref()
    }

    /// Returns the [headers](super::Submit::header) of the sender, without those of this library.
    #[must_use]
    pub fn headers(&self) -> &BTreeMap<String, Bytes> {
        &self.store.lease.headers
    }

    /// Returns the time from the job's submission to this delivery.
    #[must_use]
    pub fn age(&self) -> Duration {
        self.store.lease.job.age.unwrap_or_default()
    }

    /// Returns the time for which a [`Schedule`](super::Schedule) has planned this job, however
    /// late it runs. Other jobs have none.
    #[must_use]
    pub fn scheduled_at(&self) -> Option<SystemTime> {
        scheduled_time(self.store.lease.job.headers.get(SCHEDULED_HEADER)?)
    }

    /// Returns the number of this delivery, from 1 on. Each wait begins a new delivery too.
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.store.lease.job.attempt
    }

    /// Returns how often the job has failed since it last stored a step or began a wait.
    #[must_use]
    pub fn failures(&self) -> u32 {
        self.store.lease.failures()
    }

    /// Returns whether a failure would now make the job a dead letter.
    #[must_use]
    pub fn is_last_attempt(&self) -> bool {
        self.store.lease.is_last_attempt()
    }

    /// Returns a UUID for a call to another system, such as a payment, so that a repetition has no
    /// second effect there. It is the same in each attempt and each language, and after a restore.
    /// It differs for each other job, label and cluster.
    #[must_use]
    pub fn idempotency_key(&self, label: &str) -> String {
        self.store.lease.idempotency_key(label)
    }

    /// Returns the client that runs the job. Its writes take effect in each run of the handler.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.store.lease.run().client
    }

    /// Adds commands that take effect exactly once. During a step, they commit with this step.
    /// Otherwise they commit with the job's result. If one of them fails, none takes effect.
    ///
    /// The job becomes a dead letter if they publish its own name, or rely on a lock of the client
    /// that is released before the commit. Use [`JobContext::lock`] instead.
    ///
    /// ```no_run
    /// # use quorate_client::tasks::*;
    /// # async fn example(mut job: TaskJob<String>) -> Result<(), BoxError> {
    /// job.transaction(|tx| tx.incr("{shop}orders-done", 1));
    /// # Ok(()) }
    /// ```
    pub fn transaction(&self, add: impl FnOnce(Transaction) -> Transaction) {
        let added = add(self.client().transaction());
        let writes = &mut *self.writes.lock();
        if self.is_over() {
            warn!(
                "{} has finished, so further commands of its transaction have no effect",
                self.store.lease.answer().label()
            );
            return;
        }
        match &mut writes.of_step {
            Some(of_step) => of_step.append(added),
            None => writes.of_job.get_or_insert_with(|| self.new_transaction()).append(added),
        }
    }

    pub(super) fn new_transaction(&self) -> Transaction {
        self.store.lease.client().transaction()
    }

    /// Waits for a lock, and returns its fencing token. During a step, the lock protects this
    /// step's transaction, and ends with it. Otherwise it protects the job's transaction, and no
    /// step, wait or spawn may follow. If the future is dropped, the wait ends. If the process is
    /// killed, the lock stays held until its lease ends.
    ///
    /// ```no_run
    /// # use quorate_client::tasks::*;
    /// # async fn example(mut job: TaskJob<String>) -> Result<(), BoxError> {
    /// job.step("reserve", async |step| {
    ///     step.lock("{shop}stock").await?;
    ///     step.transaction(|tx| tx.incr("{shop}stock", -1));
    ///     Ok(())
    /// }).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Client` after a deadlock or on a full node. If the handler returns that error, or fails
    /// after it has lost the lock, the job runs again without a failure. So it does after
    /// `Suspended`, at the end of [`lock_wait`](super::HandlerOptions::lock_wait).
    pub async fn lock(&self, name: impl AsRef<[u8]>) -> Result<u64, TaskError> {
        Ok(self.lock_with(name, JobLock::default()).await?.ok_or(Error::Timeout)?)
    }

    /// Like [`JobContext::lock`], with options. Returns `None` if other owners held the lock during
    /// the whole wait.
    ///
    /// # Errors
    /// As [`JobContext::lock`].
    pub async fn lock_with(
        &self,
        name: impl AsRef<[u8]>,
        options: JobLock,
    ) -> Result<Option<u64>, TaskError> {
        let name = Bytes::copy_from_slice(name.as_ref());
        let StepStore { lease, guard, .. } = &*self.store;
        guard.admit().await?;
        // The commit of a dropped step may still release this lock.
        self.store.settle().await;
        let token = Box::pin(lease.delivery.lock(name, options))
            .await
            .or_else(|error| guard.check_open().and(Err(error.into())))?;
        let mut writes = self.writes.lock();
        writes.has_lock_outside_steps |= token.is_some() && writes.of_step.is_none();
        Ok(token)
    }

    /// Stores a value as the job's progress, which its handles and the status page show. While the
    /// handler replays stored calls, only its last report is written.
    ///
    /// ```no_run
    /// # use quorate_client::tasks::*;
    /// # async fn example(mut job: TaskJob<String>) -> Result<(), BoxError> {
    /// job.set_progress("packing").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidValue` if JSON cannot hold the value, and `Suspended` if the job was removed. An
    /// outage or a full node does not fail the job. The worker logs it, at most once a minute.
    pub async fn set_progress(&self, progress: impl Serialize) -> Result<(), TaskError> {
        let report = encode_plain(&progress)
            .map_err(|why| TaskError::InvalidValue(format!("cannot store the progress: {why}")))?;
        self.store.guard.admit().await?;
        Box::pin(self.progress.report(&self.store, report)).await
    }

    /// Returns true once the handler has returned or was dropped, for example at its time limit or
    /// because the job was cancelled. Work in other threads or tasks should then end.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.store.lease.locks.over.is_cancelled()
    }

    /// Waits until [`JobContext::is_over`] is true.
    pub async fn over(&self) {
        self.store.lease.locks.over.cancelled().await;
    }
}

impl fmt::Debug for JobContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobContext")
            .field("topic", &self.topic())
            .field("id", &self.id())
            .finish_non_exhaustive()
    }
}
