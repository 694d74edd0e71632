//! Repeats a commit that finds no room, for up to a lease, so that its handler need not run again.
//!
//! The jobs that would drain a full topic may need the places or locks of those that wait. So all
//! jobs of a worker share one lease of waiting for full topics, and none waits during the next.
//! None waits for a full tenant, because the other tenants need its place.

use std::time::Duration;

use parking_lot::Mutex;
use quorate_protocol::cause::Cause;
use quorate_protocol::reply::Reply;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::client::Client;
use crate::clock::now;
use crate::error::Error;
use crate::message::Message;
use crate::transaction::Transaction;
use crate::transport::Backoff;

/// Commits the jobs of one run of a worker.
pub(super) struct RoomWait {
    lease: Duration,
    stopping: CancellationToken,
    topic_full_since: Mutex<Option<Instant>>,
}

impl RoomWait {
    pub(super) fn new(lease: Duration, stopping: CancellationToken) -> Self {
        Self { lease, stopping, topic_full_since: Mutex::new(None) }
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
        let (mut refused_since, mut backoff) = (None, Backoff::default());
        loop {
            let refusal = match transaction.exec().await {
                Err(error) if may_commit_later(client, &error) => error,
                result => {
                    if result.is_ok() && refused_since.is_some() {
                        *self.topic_full_since.lock() = None;
                    }
                    return result;
                }
            };
            if !self.may_wait(&refusal, *refused_since.get_or_insert_with(now))
                || client.extend(job, self.lease).await == Ok(false)
            {
                return Err(refusal);
            }
            let _ = timeout(backoff.next().min(self.lease / 3), self.stopping.cancelled()).await;
        }
    }

    fn may_wait(&self, refusal: &Error, mut since: Instant) -> bool {
        if refusal.has_cause(Cause::TopicFull) {
            let mut shared = self.topic_full_since.lock();
            shared.take_if(|shared| (now() - *shared) / 2 > self.lease);
            since = since.min(*shared.get_or_insert_with(now));
        }
        now() - since < self.lease && !self.stopping.is_cancelled() && !refusal.has_cause(Cause::TenantFull)
    }
}

/// Returns whether the commit lacks room, or has met a node that does not know the new level yet.
pub(super) fn may_commit_later(client: &Client, error: &Error) -> bool {
    let lack_of_room =
        [Cause::TopicFull, Cause::TenantFull, Cause::ShardFull, Cause::MemoryFull, Cause::DiskFull];
    lack_of_room.into_iter().any(|cause| error.has_cause(cause))
        || (client.is_strict && error.has_cause(Cause::NeedsLevel))
}
