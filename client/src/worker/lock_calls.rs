//! `job.lock`, and the end of its wait under a `lock_wait`.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::op::{shard_of, shard_of_topic};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::answer::random;
use super::delivery::Delivery;
use super::job_lock::JobLock;
use super::locks::job_is_over;
use super::rules::outcome::Outcome;
use crate::claim::{Claim, job_owner};
use crate::clock::now;
use crate::decode::{Fields, bytes, duration, list};
use crate::error::Error;
use crate::kept_lock::KeptLock;
use crate::transport::RetryPolicy;

/// How long a call may exceed its wait while the grant of its lock is on the way to another call.
const GRANT_TIMEOUT: Duration = Duration::from_secs(1);
const LOOK_INTERVAL_MIN: Duration = Duration::from_millis(50);
const BUSY_DELAY_MIN: Duration = Duration::from_secs(1);
const BUSY_DELAY_MAX: Duration = Duration::from_secs(60);

impl Delivery {
    pub(crate) async fn lock(self: &Arc<Self>, name: Bytes, options: JobLock) -> Result<Option<u64>, Error> {
        let (shards, stopping) = (self.client().transport().shards(), &self.run().stopping);
        let result = match self.deliveries.settings.options.lock_wait.filter(|_| options.wait.is_none()) {
            _ if !self.decision.lock().is_open() => Err(job_is_over()),
            _ if shard_of(&name, shards) != shard_of_topic(&self.job.topic, shards) => {
                let cause = format!("the lock \"{}\" is in another shard than its job", name.escape_ascii());
                Err(self.end_with(self.rejection_for_shards(cause)))
            }
            None => self.request_lock(name, options).await,
            // A wait must not use up the grace.
            Some(_) if stopping.is_cancelled() => {
                match self.request_lock(name, options.wait(Duration::ZERO)).await {
                    Ok(None) => Err(self.end_with(Outcome::Returned)),
                    result => result,
                }
            }
            Some(lock_wait) => tokio::select! {
                biased;
                result = self.request_lock(name.clone(), options) => result,
                () = stopping.cancelled() => Err(self.end_with(Outcome::Returned)),
                busy = self.until_busy(&name, lock_wait) => Err(self.end_with(busy)),
            },
        };
        if result.is_err() {
            // Some errors come at once. A loop that ignores them could otherwise never be aborted.
            tokio::task::yield_now().await;
        }
        result
    }

    async fn request_lock(self: &Arc<Self>, name: Bytes, options: JobLock) -> Result<Option<u64>, Error> {
        let owner = self.locks.owner.get_or_init(|| job_owner(self.job.id)).clone();
        let delivery = Arc::clone(self);
        let locking = self.run().client.run_to_end(true, |client, abandoned| async move {
            let ttl = options.ttl.unwrap_or(delivery.lease());
            let claim = Claim::new(client, name.clone(), options.mode.for_owner(owner).ttl(ttl));
            delivery.take_lock(&name, claim, options, &abandoned).await
        });
        self.locks.over.run_until_cancelled(locking).await.unwrap_or_else(|| Err(job_is_over()))
    }

    async fn take_lock(
        self: &Arc<Self>,
        name: &Bytes,
        claim: Claim,
        options: JobLock,
        cancel: &CancellationToken,
    ) -> Result<Option<u64>, Error> {
        let (state, called_at) = (&self.locks, now());
        if let Some(token) = state.locks.lock().token(name, options.mode)? {
            return Ok(Some(token));
        }
        let turn = timeout(options.wait.unwrap_or(Duration::MAX), state.turn_to_wait.lock());
        let turn = cancel.run_until_cancelled(turn).await.ok_or(Error::Closed)?;
        if let Some(token) = state.locks.lock().token(name, options.mode)? {
            return Ok(Some(token));
        }
        if turn.is_err() {
            // The wait is over, but the lock may be free. A request without a wait needs no turn.
            if state.locks.lock().awaited.as_ref() == Some(name) {
                _ = timeout(GRANT_TIMEOUT, state.wait_for_free_lock(self.client(), name)).await;
                return state.locks.lock().token(name, options.mode);
            }
            let result = state.acquire(name, claim, Some(Duration::ZERO), cancel).await;
            return state.note(name, options.mode, result);
        }
        let asked_at = now();
        let wait = options.wait.map(|wait| wait.saturating_sub(asked_at - called_at));
        state.locks.lock().awaited = (wait != Some(Duration::ZERO)).then(|| name.clone());
        let waiter = self.run().lock_waiters.add(asked_at, wait);
        let mut acquiring = pin!(state.acquire(name, claim, wait, cancel));
        let result = tokio::select! {
            biased;
            result = &mut acquiring => result,
            () = self.until_slot_is_needed(), if wait != Some(Duration::ZERO) => {
                let (result, _) = tokio::join!(acquiring, state.over.run_until_cancelled(self.lend_slot()));
                drop(waiter);
                let taken = state.over.run_until_cancelled(self.take_slot_back()).await;
                taken.unwrap_or(Ok(())).map_err(|outcome| self.end_with(outcome)).and(result)
            }
        };
        state.locks.lock().awaited = None;
        *state.counted_since.lock() += now() - asked_at;
        state.note(name, options.mode, result)
    }

    /// Returns when the job has waited for `lock_wait`, and the lock has had no new holder for as
    /// long. So a line that moves starves no job.
    async fn until_busy(&self, name: &Bytes, lock_wait: Duration) -> Outcome {
        sleep(lock_wait).await;
        let held = loop {
            match Box::pin(self.time_under_newest_holder(name)).await {
                Ok(held) if held < lock_wait => sleep((lock_wait - held).max(LOOK_INTERVAL_MIN)).await,
                held => break held.unwrap_or_default(),
            }
        };
        let delay = held.clamp(BUSY_DELAY_MIN, BUSY_DELAY_MAX).mul_f64(1.0 + random() / 4.0);
        Outcome::LockBusy(delay, format!("the lock \"{}\" is busy", name.escape_ascii()))
    }

    /// Never returns if this job has got the lock, and only waits for its slot.
    async fn time_under_newest_holder(&self, name: &Bytes) -> Result<Duration, Error> {
        let mut info =
            Fields::of(self.client().send("LOCKINFO", vec![name.clone()], RetryPolicy::Read).await?)?;
        let mut times = Vec::new();
        for mut holder in list(info.take("holders"), Fields::of)? {
            if Some(&bytes(holder.take("owner"))?) == self.locks.owner.get() {
                return pending().await;
            }
            times.push(duration(holder.take("held"))?);
        }
        Ok(times.into_iter().min().unwrap_or_default())
    }

    pub(super) async fn has_lost_one(&self, locks: &[KeptLock]) -> bool {
        for lock in locks {
            if Box::pin(self.client().is_held(lock.name().clone(), lock.token())).await == Ok(false) {
                return true;
            }
        }
        false
    }
}
