//! Takes one delivery from the start of its handler to its answer, and extends its lease meanwhile.

use std::time::Duration;

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use super::answer::Answer;
use super::job::JobError;
use crate::client::Client;
use crate::error::Error;
use crate::queues::Message;
use crate::transaction::Transaction;

/// What the deliveries of one run of a worker share.
pub(super) struct Deliveries {
    pub(super) client: Client,
    pub(super) lease: Duration,
    /// Ends the handlers that still run.
    pub(super) cancelled: CancellationToken,
    /// A job that is released from now on does not come back to this worker.
    pub(super) unsubscribed: CancellationToken,
}

impl Deliveries {
    /// Waits for the task of a handler, and answers its message. An error ends the worker.
    pub(super) async fn see_through(
        &self,
        message: &Message,
        handler: AbortOnDropHandle<Result<Transaction, JobError>>,
    ) -> Result<(), Error> {
        let answer = Answer { client: &self.client, message };
        // The other branches drop `handler`, which ends its task.
        let result = tokio::select! {
            biased;
            result = handler => Some(result.unwrap_or_else(|panic| Err(panic.to_string().into()))),
            () = self.cancelled.cancelled() => None,
            lost = self.keep_lease(&answer) => {
                lost?;
                warn!("{} is cancelled, because its lease has ended", answer.label());
                None
            }
        };
        if let Some(result) = result {
            return answer.finish(result).await;
        }
        if self.cancelled.is_cancelled() {
            self.unsubscribed.cancelled().await;
        }
        answer.release().await
    }

    /// Extends the lease until the cluster says that it has ended. No timer ends it, because a
    /// lease stands still during an outage, and a late commit is refused anyway.
    async fn keep_lease(&self, answer: &Answer<'_>) -> Result<(), Error> {
        let state = &self.client.transport().state;
        loop {
            // The lease may have ended with the connection.
            let _ = timeout(self.lease / 3, state.reconnected(state.number())).await;
            if !answer.send(|| self.client.extend(answer.message, self.lease)).await? {
                return Ok(());
            }
        }
    }
}
