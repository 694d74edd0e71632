//! One grant of a lock, and the commands that renew and release it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::OwnedMutexGuard;

use crate::arguments::{millis, option, option_bytes};
use crate::client::Client;
use crate::decode::{boolean, duration, optional};
use crate::error::Error;
use crate::mistakes;
use crate::transport::{Request, RetryPolicy};

/// Returns the arguments with which RENEW and UNLOCK identify a held lock: name, owner and token.
pub(crate) fn token_args(name: Bytes, owner: Option<Bytes>, token: u64) -> Vec<Bytes> {
    let mut args = vec![name];
    option_bytes(&mut args, "OWNER", owner);
    option(&mut args, "TOKEN", Some(token));
    args
}

/// Dropping this value does not release the lock.
#[derive(Debug)]
pub(crate) struct HeldLock {
    pub(crate) client: Client,
    pub(crate) name: Bytes,
    pub(crate) owner: Bytes,
    pub(crate) token: u64,
}

impl HeldLock {
    fn args(&self) -> Vec<Bytes> {
        token_args(self.name.clone(), Some(self.owner.clone()), self.token)
    }

    /// Returns the remaining time, or `None` if the lock is lost.
    pub(crate) async fn renew(&self, ttl: Duration) -> Result<Option<Duration>, Error> {
        let mut args = self.args();
        option(&mut args, "TTL", Some(millis(ttl)));
        optional(self.client.send("RENEW", args, RetryPolicy::InSession).await?, duration)
    }

    /// Returns false if the lock was already lost.
    pub(crate) async fn release(&self) -> Result<bool, Error> {
        mistakes::note_release(&self.name, self.token);
        boolean(self.client.send("UNLOCK", self.args(), RetryPolicy::InSession).await?)
    }

    /// Queues UNLOCK now, so that it precedes the caller's next LOCK, and repeats it until the
    /// cluster replies. Leases stand still in an outage, so the lock would otherwise stay after it.
    pub(crate) fn release_in_background(self: Arc<Self>, turn: Option<OwnedMutexGuard<()>>) {
        mistakes::note_release(&self.name, self.token);
        let transport = Arc::clone(self.client.transport());
        let request = Request::new("UNLOCK", self.args(), RetryPolicy::Repeatable);
        let first = transport.send_once(request.clone());
        transport.clean_up(async move {
            let (transport, mut result) = (self.client.transport(), first.await);
            while let Err(error) = result
                && transport.outlast(error).await.is_ok()
            {
                result = transport.send(request.clone()).await;
            }
            drop(turn);
        });
    }
}
