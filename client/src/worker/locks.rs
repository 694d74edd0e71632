//! The locks of one delivery, and the time that it has used outside the waits for them.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::delivery::Delivery;
use super::job_lock::{JobLock, Mode};
use crate::claim::Claim;
use crate::client::Client;
use crate::clock::now;
use crate::error::Error;
use crate::kept_lock::KeptLock;

/// How long a call may exceed its wait while the grant of its lock is on the way to another call.
const GRANT_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct JobLocks {
    pub(crate) over: CancellationToken,
    /// All locks of a job have one owner, so that the cluster can detect a deadlock.
    pub(super) owner: OnceLock<Bytes>,
    /// Calls wait in turn, so that a job takes its locks in the order in which it has asked.
    turn_to_wait: tokio::sync::Mutex<()>,
    locks: Mutex<Locks>,
    /// The start of the job, moved by the time that it has waited for locks.
    counted_since: Mutex<Instant>,
}

#[derive(Debug, Default)]
struct Locks {
    held: Vec<(KeptLock, Mode)>,
    /// The lock for which the call with `turn_to_wait` may be waiting in the cluster.
    awaited: Option<Bytes>,
    /// Two requests of one owner for one lock would replace each other. See `Claim::in_turn`.
    turns_to_claim: BTreeMap<Bytes, Arc<tokio::sync::Mutex<()>>>,
    last_error: Option<Error>,
}

impl Locks {
    fn token(&self, name: &Bytes, wanted: Mode) -> Result<Option<u64>, Error> {
        match self.held.iter().find(|(kept, _)| kept.held().name() == name) {
            Some((_, mode)) if *mode != wanted => Err(Error::Usage(
                "the job holds this lock in another mode; use the same mode in each call".into(),
            )),
            found => Ok(found.map(|(kept, _)| kept.token())),
        }
    }
}

impl JobLocks {
    pub(super) fn new() -> Self {
        Self {
            over: CancellationToken::new(),
            owner: OnceLock::new(),
            turn_to_wait: tokio::sync::Mutex::default(),
            locks: Mutex::default(),
            counted_since: Mutex::new(now()),
        }
    }

    /// The time that counts toward the time limit. Returns only when no lock is awaited.
    pub(super) async fn used_time(&self) -> Duration {
        let _turn = self.turn_to_wait.lock().await;
        now() - *self.counted_since.lock()
    }

    pub(crate) async fn without_time_limit<T>(&self, work: impl Future<Output = T>) -> T {
        let _turn = self.turn_to_wait.lock().await;
        let started_at = now();
        let output = work.await;
        *self.counted_since.lock() += now() - started_at;
        output
    }

    /// Returns whether `Job::lock` has failed with this error.
    pub(crate) fn is_lock_error(&self, error: &Error) -> bool {
        self.locks.lock().last_error.as_ref() == Some(error)
    }

    pub(crate) fn take(&self) -> Vec<KeptLock> {
        self.locks.lock().held.drain(..).map(|(kept, _)| kept).collect()
    }

    pub(super) async fn lock(
        &self,
        delivery: &Arc<Delivery>,
        name: &Bytes,
        claim: Claim,
        options: JobLock,
        cancel: &CancellationToken,
    ) -> Result<Option<u64>, Error> {
        let called_at = now();
        if let Some(token) = self.locks.lock().token(name, options.mode)? {
            return Ok(Some(token));
        }
        let turn = timeout(options.wait.unwrap_or(Duration::MAX), self.turn_to_wait.lock());
        let turn = cancel.run_until_cancelled(turn).await.ok_or(Error::Closed)?;
        if let Some(token) = self.locks.lock().token(name, options.mode)? {
            return Ok(Some(token));
        }
        if turn.is_err() {
            // The wait is over, but the lock may be free. A request without a wait needs no turn.
            if self.locks.lock().awaited.as_ref() == Some(name) {
                _ = timeout(GRANT_TIMEOUT, self.wait_for_free_lock(delivery.client(), name)).await;
                return self.locks.lock().token(name, options.mode);
            }
            let result = self.acquire(name, claim, Some(Duration::ZERO), cancel).await;
            return self.note(name, options.mode, result);
        }
        let asked_at = now();
        let wait = options.wait.map(|wait| wait.saturating_sub(asked_at - called_at));
        self.locks.lock().awaited = (wait != Some(Duration::ZERO)).then(|| name.clone());
        let waiter = delivery.run().lock_waiters.add(asked_at, wait);
        let mut acquiring = pin!(self.acquire(name, claim, wait, cancel));
        let result = tokio::select! {
            biased;
            result = &mut acquiring => result,
            () = delivery.until_slot_is_needed(), if wait != Some(Duration::ZERO) => {
                let (result, _) = tokio::join!(acquiring, self.over.run_until_cancelled(delivery.lend_slot()));
                drop(waiter);
                let taken = self.over.run_until_cancelled(delivery.take_slot_back()).await;
                taken.unwrap_or(Ok(())).map_err(|outcome| delivery.end_with(outcome)).and(result)
            }
        };
        self.locks.lock().awaited = None;
        *self.counted_since.lock() += now() - asked_at;
        self.note(name, options.mode, result)
    }

    /// Waits for the call that has asked for this lock, unless that call waits for another owner.
    async fn wait_for_free_lock(&self, client: &Client, name: &Bytes) {
        while self.locks.lock().awaited.as_ref() == Some(name) {
            let Ok(info) = Box::pin(client.lock_info(name.clone())).await else { return };
            let is_granted = info.holders.iter().any(|holder| Some(&holder.owner) == self.owner.get());
            if !is_granted && !info.waiters.is_empty() {
                return;
            }
        }
    }

    async fn acquire(
        &self,
        name: &Bytes,
        claim: Claim,
        wait: Option<Duration>,
        cancel: &CancellationToken,
    ) -> Result<Option<KeptLock>, Error> {
        let asked_at = now();
        let limit = match wait {
            Some(Duration::ZERO) => claim.call_timeout(),
            wait => wait,
        };
        let turn = Arc::clone(self.locks.lock().turns_to_claim.entry(name.clone()).or_default());
        let turn = timeout(limit.unwrap_or(Duration::MAX), turn.lock_owned());
        match cancel.run_until_cancelled(turn).await.ok_or(Error::Closed)? {
            Ok(turn) => {
                let rest = wait.map(|wait| wait.saturating_sub(now() - asked_at));
                claim.in_turn(turn).wait_at_most(rest, cancel).await
            }
            // These are the results of a request that the cluster does not answer.
            Err(_) if wait == Some(Duration::ZERO) => Err(Error::Timeout),
            Err(_) => Ok(None),
        }
    }

    fn note(
        &self,
        name: &Bytes,
        mode: Mode,
        result: Result<Option<KeptLock>, Error>,
    ) -> Result<Option<u64>, Error> {
        let mut locks = self.locks.lock();
        let kept = result.inspect_err(|error| locks.last_error = Some(error.clone()))?;
        if self.over.is_cancelled() {
            return Err(job_is_over());
        }
        match kept {
            Some(kept) if locks.token(name, mode) == Ok(None) => locks.held.push((kept, mode)),
            // Another call of this job has got the same grant meanwhile.
            Some(mut second) => drop(second.leave_release_to_caller()),
            None => {}
        }
        locks.token(name, mode)
    }
}

pub(super) fn job_is_over() -> Error {
    Error::Usage("this job is over, or its lease has ended; stop its work".to_owned())
}
