//! Repeats a commit that finds no room, for up to a lease, so that its handler need not run again.

use std::time::Duration;

use parking_lot::Mutex;
use quorate_protocol::cause::Cause;
use quorate_protocol::reply::Reply;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::rules::room::RoomWait;
use crate::client::Client;
use crate::clock::now;
use crate::error::Error;
use crate::kept_lock::KeptLock;
use crate::message::Message;
use crate::transaction::Transaction;
use crate::transport::Backoff;

/// Commits the jobs of one run of a worker.
pub(crate) struct Committer {
    lease: Duration,
    stopping: CancellationToken,
    room: Mutex<RoomWait>,
}

impl Committer {
    pub(super) fn new(lease: Duration, stopping: CancellationToken) -> Self {
        Self { lease, stopping, room: Mutex::new(RoomWait::new(lease)) }
    }

    /// From now on, a commit without room fails at once.
    #[cfg(feature = "tasks")]
    pub(crate) fn never_wait(&self) {
        *self.room.lock() = RoomWait::new(Duration::ZERO);
    }

    /// Executes the transaction with the ACK of its job. Returns the result of the last attempt.
    pub(super) async fn commit(
        &self,
        client: &Client,
        job: &Message,
        transaction: Transaction,
    ) -> Result<Option<Vec<Reply>>, Error> {
        let mut transaction = transaction.ack(job);
        transaction.reports_full_disk = true;
        self.until_room(client, job, || true, || transaction.exec()).await
    }

    /// Repeats a request of a job while it finds no room, and `is_wanted` returns true.
    pub(crate) async fn until_room<T, F: Future<Output = Result<T, Error>>>(
        &self,
        client: &Client,
        job: &Message,
        is_wanted: impl Fn() -> bool,
        send: impl Fn() -> F,
    ) -> Result<T, Error> {
        let (mut refused_since, mut backoff) = (None, Backoff::default());
        loop {
            let refusal = match send().await {
                Err(error) if may_commit_later(&error) => error,
                result => {
                    if result.is_ok() && refused_since.is_some() {
                        self.room.lock().note_success();
                    }
                    return result;
                }
            };
            if !self.may_wait(&refusal, *refused_since.get_or_insert_with(now))
                || Box::pin(client.extend(job, self.lease)).await == Ok(false)
            {
                return Err(refusal);
            }
            let _ = timeout(backoff.next().min(self.lease / 3), self.stopping.cancelled()).await;
            if !is_wanted() {
                return Err(refusal);
            }
        }
    }

    fn may_wait(&self, refusal: &Error, since: Instant) -> bool {
        let cause = if let Error::Refused(failure) = refusal { failure.cause() } else { None };
        self.room.lock().may_wait(cause, since, now()) && !self.stopping.is_cancelled()
    }
}

/// Lets a transaction commit only while the locks are held, and release them.
pub(crate) fn releasing(transaction: Transaction, locks: &[KeptLock]) -> Transaction {
    locks
        .iter()
        .fold(transaction, |transaction, lock| transaction.unlock(lock.held().name().clone(), lock.token()))
}

/// Returns whether the commit lacks room.
pub(crate) fn may_commit_later(error: &Error) -> bool {
    let lack_of_room =
        [Cause::TopicFull, Cause::TenantFull, Cause::ShardFull, Cause::MemoryFull, Cause::DiskFull];
    lack_of_room.into_iter().any(|cause| error.has_cause(cause))
}
