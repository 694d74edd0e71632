//! The locks of one delivery, and the time that it has used outside the waits for them.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::job_lock::Mode;
use crate::claim::Claim;
use crate::client::Client;
use crate::clock::now;
use crate::error::Error;
use crate::kept_lock::KeptLock;
use crate::mistakes::Grant;

pub(crate) struct JobLocks {
    pub(crate) over: CancellationToken,
    /// All locks of a job have one owner, so that the cluster can detect a deadlock.
    pub(super) owner: OnceLock<Bytes>,
    /// Calls wait in turn, so that a job takes its locks in the order in which it has asked.
    pub(super) turn_to_wait: tokio::sync::Mutex<()>,
    pub(super) locks: Mutex<Locks>,
    /// The start of the job, moved by the time that it has waited for locks.
    pub(super) counted_since: Mutex<Instant>,
}

#[derive(Debug, Default)]
pub(super) struct Locks {
    held: Vec<(KeptLock, Mode)>,
    /// The lock for which the call with `turn_to_wait` may be waiting in the cluster.
    pub(super) awaited: Option<Bytes>,
    /// Two requests of one owner for one lock would replace each other. See `Claim::in_turn`.
    turns_to_claim: BTreeMap<Bytes, Arc<tokio::sync::Mutex<()>>>,
    last_error: Option<Error>,
}

impl Locks {
    pub(super) fn token(&self, name: &Bytes, wanted: Mode) -> Result<Option<u64>, Error> {
        match self.held.iter().find(|(kept, _)| kept.name() == name) {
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

    pub(super) fn grants(&self) -> Vec<Grant> {
        self.locks.lock().held.iter().map(|(kept, _)| (kept.name().clone(), kept.token())).collect()
    }

    pub(crate) fn take(&self) -> Vec<KeptLock> {
        self.locks.lock().held.drain(..).map(|(kept, _)| kept).collect()
    }

    /// Waits for the call that has asked for this lock, unless that call waits for another owner.
    pub(super) async fn wait_for_free_lock(&self, client: &Client, name: &Bytes) {
        while self.locks.lock().awaited.as_ref() == Some(name) {
            let Ok(info) = Box::pin(client.lock_info(name.clone())).await else { return };
            let is_granted = info.holders.iter().any(|holder| Some(&holder.owner) == self.owner.get());
            if !is_granted && !info.waiters.is_empty() {
                return;
            }
        }
    }

    pub(super) async fn acquire(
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

    pub(super) fn note(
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
