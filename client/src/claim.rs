//! Acquires and keeps a lock for an owner that makes no other request for it meanwhile: a caller of
//! `Client::lock`, a candidate, a member or a job.
//!
//! Invariants:
//! - A claim that ends without a `KeptLock` leaves no waiter and no holder behind.
//! - A waiter of `Claim::wait` stays for about half a lease after its last request. So one whose
//!   process is frozen is gone before the lease of a frozen holder ends.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::limits::DURATION_MAX;
use quorate_protocol::reply::Reply;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::arguments::flag;
use crate::client::Client;
use crate::clock::now;
use crate::decode::{number, optional};
use crate::error::Error;
use crate::held_lock::HeldLock;
use crate::kept_lock::KeptLock;
use crate::lease_renewal::Lease;
use crate::locks::{Lock, random_digits};
use crate::transport::{RetryPolicy, is_temporary};

const WAIT_MIN: Duration = Duration::from_secs(1);

/// Returns a new owner name: a random id, a space, and `label`.
pub(crate) fn unique_owner(label: &str) -> Bytes {
    format!("{} {label}", random_digits()).into()
}

/// Leads an operator from a lock to its job. Observers take the text after a space for an address.
pub(crate) fn job_owner(id: u64) -> Bytes {
    format!("job-{id}-{}", random_digits()).into()
}

/// Dropping it withdraws a request whose outcome is unknown.
pub(crate) struct Claim {
    client: Client,
    name: Bytes,
    lock: Lock,
    is_standby: bool,
    /// The cluster may have the owner as a waiter or a holder, and no `KeptLock` has taken over.
    is_in_doubt: bool,
    turn: Option<OwnedMutexGuard<()>>,
}

impl Claim {
    pub(crate) fn new(client: Client, name: Bytes, lock: Lock) -> Self {
        Self { client, name, lock: lock.with_owner(), is_standby: false, is_in_doubt: false, turn: None }
    }

    /// Says that a long wait is intended, so that no alert counts it.
    pub(crate) fn standby(mut self) -> Self {
        self.is_standby = true;
        self
    }

    /// Keeps `turn` until the claim has ended and is withdrawn. The withdrawal would also release
    /// what a later claim of the same owner has got.
    pub(crate) fn in_turn(mut self, turn: OwnedMutexGuard<()>) -> Self {
        self.turn = Some(turn);
        self
    }

    /// Returns the time limit of `try_once`.
    pub(crate) fn call_timeout(&self) -> Option<Duration> {
        self.client.transport().options.timeout
    }

    /// Asks once, without a wait.
    pub(crate) async fn try_once(&mut self) -> Result<Option<KeptLock>, Error> {
        let (client, request) = (self.client.clone(), self.lock.request(self.name.clone()));
        self.ask(client.transport().send(request)).await
    }

    /// Asks once, with the wait of the lock's options. A guard takes the `turn` over.
    pub(crate) async fn ask_for_caller(
        mut self,
        turn: Option<OwnedMutexGuard<()>>,
        stop: CancellationToken,
    ) -> Result<Option<KeptLock>, Error> {
        self.turn = turn;
        let (client, request) = (self.client.clone(), self.lock.request(self.name.clone()));
        let mut kept = self.ask(client.send_until(request, stop.cancelled())).await?;
        if let Some(kept) = &mut kept {
            kept.turn_at_cluster = self.turn.take();
        }
        Ok(kept)
    }

    async fn ask(
        &mut self,
        send: impl Future<Output = Result<Reply, Error>>,
    ) -> Result<Option<KeptLock>, Error> {
        let was_in_doubt = std::mem::replace(&mut self.is_in_doubt, true);
        let lease = Lease::begin(&self.client, self.lock.ttl);
        let reply = send.await;
        if matches!(reply, Ok(Reply::Nil) | Err(Error::Refused(_))) {
            self.is_in_doubt = was_in_doubt;
        }
        self.keep(reply?, lease).await
    }

    /// Waits for the lock, and outlasts outages. Returns `Closed` after `cancel`.
    pub(crate) async fn wait(mut self, cancel: &CancellationToken) -> Result<KeptLock, Error> {
        while !cancel.is_cancelled() {
            let lease = Lease::begin(&self.client, self.lock.ttl);
            let result = match self.wait_in_line(cancel).await {
                Ok(reply) => self.keep(reply, lease).await,
                Err(error) => Err(error),
            };
            match result {
                Ok(Some(kept)) => return Ok(kept),
                Err(error) if !cancel.is_cancelled() => {
                    self.client.transport().outlast(error).await?;
                    cancel
                        .run_until_cancelled(sleep_until(now() + self.client.transport().brake.next_delay()))
                        .await;
                }
                _ => {}
            }
        }
        Err(Error::Closed)
    }

    /// Like `wait`, but returns `None` after `limit`.
    pub(crate) async fn wait_at_most(
        mut self,
        limit: Option<Duration>,
        cancel: &CancellationToken,
    ) -> Result<Option<KeptLock>, Error> {
        let Some(limit) = limit else { return self.wait(cancel).await.map(Some) };
        if limit.is_zero() {
            return self.try_once().await;
        }
        let stop = cancel.child_token();
        let mut waiting = pin!(self.wait(&stop));
        if let Ok(result) = timeout(limit, &mut waiting).await {
            return result.map(Some);
        }
        stop.cancel();
        match waiting.await {
            Err(Error::Closed) if !cancel.is_cancelled() => Ok(None),
            result => result.map(Some),
        }
    }

    /// Repeats the request before its wait is over, which keeps the owner's place.
    async fn wait_in_line(&mut self, cancel: &CancellationToken) -> Result<Reply, Error> {
        let wait = (self.lock.ttl / 2).clamp(WAIT_MIN, Duration::from_millis(DURATION_MAX));
        let mut request = self.lock.clone().wait(wait).request(self.name.clone());
        flag(&mut request.args, "STANDBY", self.is_standby);
        // `cancel` is passed on only while a single request is under way.
        let cancel_latest = CancellationToken::new();
        // A replaced request gets INDOUBT, and must not be retried.
        (request.retry_policy, request.cancel) = (RetryPolicy::Never, Some(cancel_latest.clone()));
        let send = || (Box::pin(self.client.transport().send(request.clone())), now() + wait * 2 / 3);
        let (mut latest, mut repeat_at) = send();
        let mut is_repeated = false;
        let result = loop {
            tokio::select! {
                biased;
                result = &mut latest => break result,
                () = cancel.cancelled() => {
                    cancel_latest.cancel();
                    break latest.await;
                }
                () = sleep_until(repeat_at) => is_repeated = true,
            }
            let replaced = latest;
            (latest, repeat_at) = send();
            tokio::select! {
                biased;
                result = &mut latest => break result,
                // If that one has got the lock, the latest one returns the same token.
                result = replaced => self.is_in_doubt |= !matches!(result, Err(Error::InDoubt(_))),
            }
        };
        self.is_in_doubt |= result.as_ref().is_err_and(|error| is_repeated || is_temporary(error));
        result
    }

    async fn keep(&mut self, reply: Reply, lease: Lease) -> Result<Option<KeptLock>, Error> {
        let Some(held) = grant(&self.client, &self.name, &self.lock, reply)? else { return Ok(None) };
        self.is_in_doubt = true;
        let kept = KeptLock::start(held, lease).await?;
        self.is_in_doubt = false;
        Ok(kept)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if !self.is_in_doubt {
            return;
        }
        let (client, name, lock) = (self.client.clone(), self.name.clone(), self.lock.clone());
        let turn = self.turn.take();
        self.client.transport().clean_up(async move {
            while let Err(error) = withdraw(&client, &name, &lock).await
                && client.transport().outlast(error).await.is_ok()
            {}
            drop(turn);
        });
    }
}

/// Decodes the reply to LOCK.
fn grant(client: &Client, name: &Bytes, lock: &Lock, reply: Reply) -> Result<Option<HeldLock>, Error> {
    let (client, name, owner) = (client.clone(), name.clone(), lock.owner.clone().unwrap_or_default());
    optional(reply, |token| Ok(HeldLock { client, name, owner, token: number(token)? }))
}

async fn withdraw(client: &Client, name: &Bytes, lock: &Lock) -> Result<(), Error> {
    let request = lock.clone().within([]).wait(WAIT_MIN).request(name.clone());
    if let Some(held) = grant(client, name, lock, client.replace_wait(&request).await?)? {
        held.release().await?;
    }
    Ok(())
}
