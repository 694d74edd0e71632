//! Applies the rule `LockWaits` to the calls of `lock` in an app that have no wait of their own.

use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::warn;

use crate::clock::now;
use crate::error::Error;
use crate::worker::answer::{Answer, random};
use crate::worker::rules::lock_waits::{LONG_WAIT, LockWaits};
use crate::worker::rules::outcome::Outcome;
use crate::worker::{Job, JobLock};

/// What the tasks of an app share.
pub(super) struct AppLocks {
    rule: Mutex<LockWaits>,
    slots: usize,
    unanswered_jobs: TaskTracker,
}

impl AppLocks {
    pub(super) fn new(slots: usize, unanswered_jobs: TaskTracker) -> Self {
        Self { rule: Mutex::default(), slots, unanswered_jobs }
    }
}

#[derive(Clone)]
pub(super) struct TaskLocks {
    pub(super) app: Arc<AppLocks>,
    pub(super) lock_wait: Option<Duration>,
}

impl TaskLocks {
    /// Returns the result of the call, or the outcome with which the delivery must end.
    pub(super) async fn take(
        &self,
        (job, answer): (&Job, Answer<'_>),
        stop: &CancellationToken,
        name: Bytes,
        options: JobLock,
    ) -> Result<ControlFlow<Outcome, Option<u64>>, Error> {
        let Some(lock_wait) = self.lock_wait else {
            return self.take_or_warn(job, name, options).await.map(Continue);
        };
        // The grant of a shared lock says nothing about the wait for an exclusive one.
        let key = [&[u8::from(options.is_shared())], &name[..]].concat();
        let wait = if stop.is_cancelled() {
            Duration::ZERO
        } else {
            self.app.rule.lock().begin_wait(&key, lock_wait, now())
        };
        let granted = tokio::select! {
            biased;
            granted = job.lock_with(name.clone(), options.wait(wait)) => granted?,
            // A wait must not use up the grace.
            () = stop.cancelled(), if !wait.is_zero() => return Ok(Break(Outcome::Returned)),
        };
        if let Some(token) = granted {
            self.app.rule.lock().note_grant(&key);
            return Ok(Continue(Some(token)));
        }
        let reason = format!("the lock \"{}\" is busy", name.escape_ascii());
        let mut token = 0;
        if !wait.is_zero() {
            warn!(cause = ?reason, "{} will run again", answer.label());
            let holders = job.client().lock_info(name).await.map(|info| info.holders).unwrap_or_default();
            token = holders.iter().map(|holder| holder.token).min().unwrap_or(0);
        }
        let delay = self.app.rule.lock().note_refusal(&key, wait, token, now(), random());
        Ok(Break(Outcome::LockBusy(delay, reason)))
    }

    async fn take_or_warn(&self, job: &Job, name: Bytes, options: JobLock) -> Result<Option<u64>, Error> {
        let mut taking = pin!(job.lock_with(name.clone(), options));
        if let Ok(result) = timeout(LONG_WAIT, &mut taking).await {
            return result;
        }
        let app = &*self.app;
        let is_full = app.unanswered_jobs.len() >= app.slots;
        let must_warn = app.rule.lock().begin_long_wait(app.slots, is_full, now());
        let _long_wait = LongWait(app);
        if must_warn {
            warn!(
                "the app has no free slot, and its jobs have waited for 10 s for the lock \"{}\"; set \
                 lock_wait, so that such jobs give their slots to others",
                name.escape_ascii()
            );
        }
        taking.await
    }
}

/// A wait counts until this value is dropped.
struct LongWait<'a>(&'a AppLocks);

impl Drop for LongWait<'_> {
    fn drop(&mut self) {
        self.0.rule.lock().end_long_wait();
    }
}
