//! Commits a job, and says what the reply means for it. A commit that finds no room is repeated for
//! up to a lease, so that its handler need not run again.

use std::collections::HashMap;
use std::convert::Infallible;
use std::fmt::Display;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_protocol::cause::Cause;
use quorate_protocol::op::{DEFAULT_GROUP, Pub};
use quorate_protocol::reply::{Code, Reply};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::answer::COMMIT_FAILED;
use super::delivery::Delivery;
use super::failure::may_commit_later;
use super::identity::{FollowUp, IDENTITY_HEADER, of_follow_up};
use super::rules::outcome::Outcome;
use crate::clock::now;
use crate::error::Error;
use crate::kept_lock::KeptLock;
use crate::mistakes::{ClientLocks, Grant, RunningJob, publication};
use crate::polling::started;
use crate::transaction::Transaction;
use crate::transport::{Backoff, Transport, is_temporary};

pub(crate) type ExecResult = Result<Option<Vec<Reply>>, Error>;

impl RunningJob for Delivery {
    fn client_locks(&self) -> &Mutex<ClientLocks> {
        &self.client_locks
    }

    fn locks(&self, transport: &Transport) -> Vec<Grant> {
        if transport.has_cluster_of(self.client().transport()) { self.locks.grants() } else { Vec::new() }
    }

    fn check_publication(&self, transport: &Transport, new: &Pub) -> Result<(), Error> {
        let mistake =
            self.check_name(new).err().filter(|_| transport.has_cluster_of(self.client().transport()));
        mistake.map_or(Ok(()), |reason| Err(self.end_with(Outcome::Rejected(reason))))
    }

    fn lend_until(self: Arc<Self>, wait_has_ended: CancellationToken) -> JoinHandle<()> {
        tokio::spawn(async move {
            self.locks.over.run_until_cancelled(self.lend_during_wait(&wait_has_ended)).await;
        })
    }
}

impl Delivery {
    /// The job still holds its name, so a successor with that name would be dropped as a duplicate.
    fn check_name(&self, new: &Pub) -> Result<(), String> {
        // A dead letter holds its name in the topic where it has died.
        let topic = self.job.dead_letter.as_ref().map_or(&self.job.topic, |origin| &origin.topic);
        match &self.row.name {
            Some(name) if new.topic == topic && new.id.as_ref() == Some(name) => Err(format!(
                "the job publishes a job with its own name \"{}\", which would be dropped as a duplicate; \
                 give each successor a new name",
                name.escape_ascii()
            )),
            _ => Ok(()),
        }
    }

    /// Checks what the handler has added to the transaction of the job or of a step, and gives each
    /// job in it an identity. Such a job then keeps its idempotency keys if it is published again.
    pub(crate) fn prepare(
        &self,
        mut transaction: Transaction,
        step: &str,
        has_locks: bool,
    ) -> Result<Transaction, Outcome> {
        let needed = std::mem::take(&mut transaction.under_locks);
        let is_safe =
            |key: &Bytes| has_locks || transaction.watched.iter().any(|(watched, _)| watched == key);
        self.client_locks.lock().check(&transaction.commands, needed, is_safe).map_err(Outcome::Rejected)?;
        let jobs = Vec::from_iter(transaction.commands.iter().map(|words| publication(words)));
        let kind_of = |job: &Pub| FollowUp {
            topic: job.topic.clone(),
            name: job.is_name.and(job.id.clone()).unwrap_or_default(),
            body: None,
        };
        let (mut sizes, mut counts) = (HashMap::new(), HashMap::new());
        jobs.iter().flatten().for_each(|job| *sizes.entry(kind_of(job)).or_insert(0) += 1);
        let mut own_key = None;
        for (words, job) in transaction.commands.iter_mut().zip(jobs) {
            let Some(job) = job else { continue };
            self.check_name(&job).map_err(Outcome::Rejected)?;
            let mut kind = kind_of(&job);
            // Several jobs may come in another order next time. A single one may have a new
            // timestamp.
            kind.body = (sizes[&kind] > 1).then(|| job.body.clone());
            let count = counts.entry(kind.clone()).or_insert(0);
            if !job.headers.iter().flat_map(|headers| &headers.0).any(|(name, _)| name == IDENTITY_HEADER) {
                let own_key = own_key.get_or_insert_with(|| self.idempotency_key(""));
                let identity = of_follow_up(own_key, step, &kind, *count);
                words.extend(["HEADER".into(), IDENTITY_HEADER.into(), identity.into()]);
            }
            *count += 1;
        }
        transaction.is_of_worker = true;
        Ok(transaction)
    }

    pub(crate) fn idempotency_key(&self, label: &str) -> String {
        self.row.identity.idempotency_key(
            &self.job.topic,
            self.job.group.as_deref().unwrap_or(DEFAULT_GROUP),
            label,
        )
    }

    /// Sends the last commit of the job with `exec`. If it `may_pend`, the slot is free from then
    /// on, unless the crash of the next job could make this one a dead letter.
    pub(crate) async fn commit<F: Future<Output = ExecResult>>(
        &self,
        may_pend: bool,
        result_bytes: usize,
        exec: impl Fn() -> F,
    ) -> ExecResult {
        let is_at_risk = self.job.failures > 0 || self.job.max_deliver == Some(1);
        let size_bytes = result_bytes + self.job.body.len();
        let pending = if may_pend && !is_at_risk { self.run().pending.try_add(size_bytes) } else { None };
        let exec = || async {
            let result = exec().await;
            if let Some(pending) = pending.as_ref().filter(|_| result.as_ref().is_err_and(may_commit_later)) {
                pending.note_refusal();
            }
            result
        };
        let commit = started(self.until_room(|| true, exec));
        let free_slot = async {
            if pending.is_some() {
                // If the next FETCH came first, this job would still count against its tenant.
                self.client().transport().wait_for_session(&self.job.topic).await;
                self.free_slot();
            }
        };
        tokio::select! {
            biased;
            result = commit => result,
            ((), never) = async { tokio::join!(free_slot, self.renew_during_commit()) } => match never {},
        }
    }

    /// It ignores the replies, because only that of the commit says what has become of the job.
    async fn renew_during_commit(&self) -> Infallible {
        loop {
            // The wait for a slot and the handler may each have used a third of the lease.
            sleep(self.lease() / 6).await;
            _ = Box::pin(self.client().extend(&self.job, self.lease())).await;
        }
    }

    /// Repeats a request of the job while it finds no room, and `is_wanted` returns true.
    pub(crate) async fn until_room<T, F: Future<Output = Result<T, Error>>>(
        &self,
        is_wanted: impl Fn() -> bool,
        send: impl Fn() -> F,
    ) -> Result<T, Error> {
        let (room, stopping) = (&self.deliveries.room, &self.run().stopping);
        let (mut refused_since, mut backoff) = (None, Backoff::default());
        loop {
            let refusal = match send().await {
                Err(error) if may_commit_later(&error) => error,
                result => {
                    if result.is_ok() && refused_since.is_some() {
                        room.lock().note_success();
                    }
                    return result;
                }
            };
            let cause = if let Error::Refused(failure) = &refusal { failure.cause() } else { None };
            let may_wait = room.lock().may_wait(cause, *refused_since.get_or_insert_with(now), now());
            if !may_wait
                || stopping.is_cancelled()
                || Box::pin(self.client().extend(&self.job, self.lease())).await == Ok(false)
            {
                return Err(refusal);
            }
            let _ = timeout(backoff.next().min(self.lease() / 3), stopping.cancelled()).await;
            if !is_wanted() {
                return Err(refusal);
            }
        }
    }

    /// Takes the result of a transaction that releases `locks`, or of another request of a step.
    pub(crate) async fn outcome_of_commit(
        &self,
        result: ExecResult,
        handler_commands: usize,
        locks: &mut [KeptLock],
    ) -> Outcome {
        match result {
            Ok(Some(_)) => {
                for lock in locks {
                    lock.leave_release_to_caller();
                }
                Outcome::Committed
            }
            Ok(None) => Outcome::Returned,
            Err(error) if error.code() == Some(Code::CrossSlot) => self.rejection_for_shards(error),
            Err(error) if error.has_cause(Cause::TooLarge) => {
                Outcome::Rejected(format!("the commit is too large: {error}"))
            }
            // The job is done, was removed, or is with another worker.
            Err(error)
                if error.has_cause(Cause::DeliveryEnded) && !is_from_handler(&error, handler_commands) =>
            {
                Outcome::Lost
            }
            Err(error) if may_commit_later(&error) => Outcome::NoRoom(error.to_string()),
            Err(error) if is_temporary(&error) => Outcome::Unknown(error.to_string()),
            Err(error) if self.has_lost_one(locks).await => Outcome::LockLost(error.to_string()),
            Err(error) => Outcome::Failed(format!("{COMMIT_FAILED}{error}")),
        }
    }

    pub(super) fn rejection_for_shards(&self, cause: impl Display) -> Outcome {
        let topic = String::from_utf8_lossy(self.job.topic.strip_suffix(b".dlq").unwrap_or(&self.job.topic));
        Outcome::Rejected(format!(
            "{cause}; put {{{}}} into each name that the job locks, commits or spawns to",
            tag(&topic)
        ))
    }
}

/// Returns the part of a name that chooses its shard.
pub(crate) fn tag(name: &str) -> &str {
    let between_braces = name.split_once('{').and_then(|(_, rest)| rest.split_once('}'));
    between_braces.map(|(tag, _)| tag).filter(|tag| !tag.is_empty()).unwrap_or(name)
}

/// Returns whether a command of the handler has aborted the transaction, and none of the worker.
pub(crate) fn is_from_handler(error: &Error, handler_commands: usize) -> bool {
    let Error::Refused(failure) = error else { return false };
    failure.failed_command().is_some_and(|number| number as usize <= handler_commands)
}

/// Lets a transaction commit only while the locks are held, and release them.
pub(crate) fn releasing(transaction: Transaction, locks: &[KeptLock]) -> Transaction {
    locks.iter().fold(transaction, |transaction, lock| transaction.unlock(lock.name().clone(), lock.token()))
}
