//! One handler of an app: its topic and its options.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::limits::{DURATION_MAX, MESSAGE_LEASE, PREFETCH_MAX};
use quorate_protocol::op::DEFAULT_GROUP;
use quorate_protocol::reply::Reply;

use crate::arguments::group_option;
use crate::client::Client;
use crate::decode::{Fields, bytes, list, number};
use crate::error::Error;
use crate::topic_setup::{TopicSetup, is_full};
use crate::transport::RetryPolicy;

/// Options of one handler in an app, for `App::handler_with` and `App::topic_handler_with`. Those
/// of `App::handler_defaults` apply to all handlers.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct HandlerOptions {
    pub(crate) concurrency: Option<u32>,
    pub(crate) time_limit: Option<Duration>,
    pub(crate) lock_wait: Option<Duration>,
    pub(crate) lease: Option<Duration>,
    pub(crate) is_detached: bool,
    pub(crate) group: Option<Bytes>,
    /// Replaces the rule `Prefetch`. Only a [`Worker`](crate::Worker) sets it.
    pub(super) prefetch: Option<u32>,
}

impl HandlerOptions {
    /// Limits how many jobs of this handler run at a time. Default: only the app's limit applies.
    pub fn concurrency(self, jobs: u32) -> Self {
        Self { concurrency: Some(jobs), ..self }
    }

    /// Sets how long the handler may run in one delivery. After that, its future is dropped, and
    /// the job has failed. Waits for a slot or a lock do not count. Default: no limit.
    pub fn time_limit(self, limit: Duration) -> Self {
        Self { time_limit: Some(limit), ..self }
    }

    /// Sets how long a job waits for a lock that stays with one holder, unless the call has a wait
    /// of its own. Then the job runs again later, from the start of its handler and without a
    /// failure. By default, it goes on waiting, and after 10 s lends its slot to other handlers.
    pub fn lock_wait(self, wait: Duration) -> Self {
        Self { lock_wait: Some(wait), ..self }
    }

    /// Sets the lease of a job: if this process hangs, others get its jobs after this time. The
    /// handler may run for longer. Default: 30 s.
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease: Some(lease), ..self }
    }

    /// Lets jobs go on when the client changes to another node. In return, the jobs of a dead
    /// process wait for the end of their lease, and each counts as a failure.
    pub fn detached(self) -> Self {
        Self { is_detached: true, ..self }
    }

    /// Sets the [consumer group](Client::add_group) of a plain topic's handler. Default: the
    /// default group.
    pub fn group(self, group: impl Into<Bytes>) -> Self {
        Self { group: group_option(group), ..self }
    }
}

#[derive(Clone)]
pub(crate) struct Settings {
    pub(crate) client: Client,
    pub(crate) topic: Bytes,
    /// Only a task has one.
    pub(crate) setup: Option<Arc<TopicSetup>>,
    pub(crate) options: HandlerOptions,
}

impl Settings {
    pub(super) fn lease(&self) -> Duration {
        self.options.lease.unwrap_or(Duration::from_millis(MESSAGE_LEASE))
    }

    pub(super) fn group(&self) -> &[u8] {
        self.options.group.as_deref().unwrap_or(DEFAULT_GROUP)
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        let HandlerOptions { concurrency, time_limit, lock_wait, lease, prefetch, .. } = self.options;
        if concurrency == Some(0) {
            return Err(Error::Usage("concurrency must be at least 1".into()));
        }
        if prefetch > Some(PREFETCH_MAX) {
            return Err(Error::Usage(format!("prefetch must be at most {PREFETCH_MAX}")));
        }
        if time_limit == Some(Duration::ZERO) {
            return Err(Error::Usage("time_limit must be above 0; for no limit, do not set it".into()));
        }
        let allowed = Duration::from_millis(1)..=Duration::from_millis(DURATION_MAX);
        for (name, time) in [("lease", lease), ("lock_wait", lock_wait)] {
            if let Some(time) = time.filter(|time| !allowed.contains(time)) {
                return Err(Error::Usage(format!("{name} must be 1 ms to 30 days, not {time:?}")));
            }
        }
        Ok(())
    }

    pub(super) async fn set_up(&self) -> Result<(), Error> {
        let Some(setup) = &self.setup else { return Ok(()) };
        match setup.ensure(self.client.transport()).await {
            // Only workers can drain a full node. Each delivery tries the set-up again.
            Err(error) if is_full(&error) => Ok(()),
            result => result,
        }
    }

    /// Outlasts outages.
    pub(super) async fn wait_for_set_up(&self) -> Result<(), Error> {
        while let Err(error) = self.set_up().await {
            self.client.transport().outlast(error).await?;
        }
        Ok(())
    }

    pub(super) async fn has_work(&self) -> Result<bool, Error> {
        let topic = &self.topic;
        let info = self.client.send("QINFO", vec![topic.clone()], RetryPolicy::Read).await?;
        let mut info = Fields::of(info).unwrap_or_default();
        let mut paused = 0;
        if info.take("paused_tenants") != Reply::Nil {
            let args = vec![topic.clone(), "COUNT".into(), "10000".into()];
            for mut tenant in list(self.client.send("QTENANTS", args, RetryPolicy::Read).await?, Fields::of)?
            {
                if bytes(tenant.take("held_by")).is_ok_and(|cause| cause == "pause") {
                    paused += number(tenant.take("ready"))?;
                }
            }
        }
        for mut group in list(info.take("groups"), Fields::of).unwrap_or_default() {
            if bytes(group.take("group"))? == self.group() {
                let has_ready =
                    group.take("paused") != Reply::Int(1) && number(group.take("ready"))? > paused;
                return Ok(has_ready || number(group.take("unacknowledged"))? > 0);
            }
        }
        Ok(false)
    }
}
