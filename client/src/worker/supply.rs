//! Where a worker gets its jobs, and the supply of a plain worker, which is a subscription.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::client::Client;
use crate::error::Error;
use crate::message::Message;
use crate::subscription::Subscription;

pub(crate) trait Supply: Send + 'static {
    /// A delivery, with the slot that it occupies.
    type Job;

    /// Waits for a free slot and a job. If the future is dropped, no job is lost.
    fn next(&mut self) -> impl Future<Output = Result<Self::Job, Error>> + Send;

    /// Returns whether a worker that stops should wait for `end`, even if the cluster is slow.
    fn may_have_jobs(&self) -> bool;

    /// Takes no further jobs. Also returns those that have not begun, which the caller must answer.
    fn end(self) -> impl Future<Output = (Result<(), Error>, Vec<Message>)> + Send;
}

/// Messages that find no free slot stay in the subscription. They need no EXTEND, because the
/// cluster restarts their leases with each answer to an earlier message.
pub(super) struct Subscribed {
    pub(super) client: Client,
    pub(super) subscription: Subscription,
    pub(super) slots: Arc<Semaphore>,
}

impl Supply for Subscribed {
    type Job = (Message, OwnedSemaphorePermit);

    async fn next(&mut self) -> Result<Self::Job, Error> {
        let slot = Arc::clone(&self.slots).acquire_owned().await.map_err(|_| Error::Closed)?;
        loop {
            let delivery = self.subscription.next().await?;
            if !self.client.transport().subscribers.removals.contains(&delivery) {
                return Ok((delivery, slot));
            }
        }
    }

    fn may_have_jobs(&self) -> bool {
        self.subscription.is_active()
    }

    async fn end(self) -> (Result<(), Error>, Vec<Message>) {
        self.subscription.end().await
    }
}
