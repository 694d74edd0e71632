//! Replays a stored step, wait, spawn or join, or runs it. This file knows no types of values, so
//! it is compiled once, and not for each call of a program.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::limits::{DELAY_MAX, MANY_MAX};
use quorate_protocol::op::DEFAULT_GROUP;
use tracing::warn;

use super::context::JobContext;
use super::error::{STORED_NOTE, TaskError};
use super::format::{FAILED_PREFIX, TIMED_OUT};
use super::matching::numbers_for;
use super::options::{Spawn, Submit};
use super::steps::entries::{Kind, State};
use super::steps::store::NewChild;
use super::task;
use crate::topic_setup::{Preparation, TopicSetup};
use crate::worker::failure::HandlerFailure;
use crate::worker::identity::IDENTITY_HEADER;
use crate::worker::rules::outcome::Outcome;

/// A step that has begun. If it is dropped before its end, it has failed.
pub(super) struct RunningStep<'a> {
    job: &'a JobContext,
    name: &'a str,
    phase: Phase,
}

#[derive(PartialEq)]
enum Phase {
    /// The step may be stored, so the handler must not go on as if it had failed.
    Loading,
    Running,
    Ended,
}

impl<'a> RunningStep<'a> {
    pub(super) fn new(job: &'a JobContext, name: &'a str) -> Self {
        Self { job, name, phase: Phase::Loading }
    }

    /// Returns the stored value, or `None` if the function must run now.
    pub(super) async fn begin(&mut self) -> Result<Option<Bytes>, TaskError> {
        let Self { job, name, .. } = *self;
        job.begin_call().await?;
        job.store.guard.claim(&[name])?.keep();
        if let Some(stored) = job.store.step(name) {
            self.phase = Phase::Ended;
            return value_of_step(name, stored).map(Some);
        }
        if job.store.entry(Kind::Child, name).is_some() {
            return Err(job.fail_for_changed_kind(name, "a child", "a step"));
        }
        self.phase = Phase::Running;
        job.begin_new_work().await?;
        job.writes.lock().of_step = Some(job.new_transaction());
        Ok(None)
    }

    /// Takes the result of the function, and returns the value that is stored.
    pub(super) async fn end(mut self, result: Result<Bytes, HandlerFailure>) -> Result<Bytes, TaskError> {
        let Self { job, name, .. } = self;
        let store = &job.store;
        let transaction = job.writes.lock().of_step.take().unwrap_or_else(|| job.new_transaction());
        let locks = store.lease.locks.take();
        let failure = match result {
            Ok(value) => store.commit(name, value, transaction, locks).await?,
            Err(failure) => Some(store.lease.outcome_of(failure, &locks).await),
        };
        let failure = match failure {
            Some(outcome) if store.guard.check_open().is_ok() => {
                Some(store.lease.unless_stopping(outcome).await)
            }
            other => other,
        };
        self.phase = Phase::Ended;
        store.guard.check_open()?;
        let Some(outcome) = failure else { return value_of_step(name, store.step(name).unwrap_or_default()) };
        match outcome.final_failure(job.is_last_attempt()) {
            Some(reason) => Err(self.fail_for_good(reason)),
            None => Err(store.guard.decide(outcome)),
        }
    }

    fn fail_for_good(&self, reason: &str) -> TaskError {
        let store = &self.job.store;
        warn!(step = ?self.name, cause = ?reason, "a step of {} has failed permanently", store.lease.answer().label());
        store.note_failure(self.name, reason);
        TaskError::StepFailed { name: self.name.into(), reason: reason.into() }
    }
}

impl Drop for RunningStep<'_> {
    fn drop(&mut self) {
        let Self { job, name, .. } = *self;
        if self.phase == Phase::Running {
            job.writes.lock().of_step = None;
            drop(job.store.lease.locks.take());
        }
        if self.phase == Phase::Ended || job.store.guard.check_open().is_err() {
            return;
        }
        let reason = format!("the step {name:?} was cancelled, because its future was dropped");
        if self.phase == Phase::Running
            && job.is_last_attempt()
            && !job.store.lease.run().stopping.is_cancelled()
        {
            self.fail_for_good(&reason);
        } else {
            job.store.lease.decision.lock().decide_provisionally(Outcome::Failed(reason));
        }
    }
}

fn value_of_step(name: &str, stored: Bytes) -> Result<Bytes, TaskError> {
    let Some(reason) = stored.strip_prefix(FAILED_PREFIX.as_bytes()) else { return Ok(stored) };
    let mut reason = String::from_utf8_lossy(reason).into_owned();
    reason.insert_str(reason.find('\n').unwrap_or(reason.len()), STORED_NOTE);
    Err(TaskError::StepFailed { name: name.into(), reason })
}

impl JobContext {
    async fn begin_call(&self) -> Result<(), TaskError> {
        let guard = &self.store.guard;
        guard.admit().await?;
        if self.store.lease.job.max_deliver.is_none() {
            return Err(guard.reject("dead letters have no steps; publish a job for this"));
        }
        if self.writes.lock().has_lock_outside_steps {
            return Err(guard.reject(
                "the job holds a lock outside of its steps; call step.lock inside the step that needs it",
            ));
        }
        self.store.settle().await;
        self.store.load().await
    }

    /// The new call would repeat the effect of the stored one. An older worker can still go on.
    fn fail_for_changed_kind(&self, name: &str, stored: &str, new: &str) -> TaskError {
        self.store.guard.decide(Outcome::Failed(format!(
            "{name:?} is stored as {stored}, but the handler now uses it for {new}; keep the old call \
             until such jobs have ended"
        )))
    }

    async fn begin_new_work(&self) -> Result<(), TaskError> {
        let store = &self.store;
        if store.lease.run().stopping.is_cancelled() {
            return Err(store.guard.decide(Outcome::Returned));
        }
        self.progress.end_replay(store).await;
        store.store_failures().await?;
        store.guard.check_open()
    }

    async fn suspend_for(&self, awaited: Vec<Bytes>) -> Result<(), TaskError> {
        // In a `select!`, a branch that is ready wins before QWAIT can end the delivery.
        tokio::task::yield_now().await;
        self.begin_new_work().await?;
        self.store.wait(awaited).await
    }

    /// Takes the last words of QWAIT. Returns `None` after a timeout.
    pub(super) async fn wait(
        &self,
        kind: Kind,
        name: &str,
        duration: Option<Duration>,
        awaited: Vec<Bytes>,
    ) -> Result<Option<Bytes>, TaskError> {
        self.begin_call().await?;
        let names = [name];
        let claimed = self.store.guard.claim(&names)?;
        // The first two words are the kind and the name.
        let closes_inbox = awaited.iter().skip(2).any(|word| word == "CLOSE");
        if self.store.closed(kind, name).is_none_or(|entry| closes_inbox && entry.state == State::Failed) {
            if duration.is_some_and(|duration| duration > Duration::from_millis(DELAY_MAX)) {
                return Err(self.store.guard.reject(format!(
                    "the wait {name:?} may last at most 400 days ({DELAY_MAX} ms); to wait indefinitely, call \
                     `receive` or `wait_for` with `None` as the timeout"
                )));
            }
            self.suspend_for(awaited).await?;
        }
        claimed.keep();
        let entry = self.store.closed(kind, name).filter(|entry| entry.state == State::Done);
        Ok(entry.and_then(|entry| entry.value).filter(|value| value != TIMED_OUT))
    }

    /// Returns the name of the child for each body of `spawn_many`, which a replay may have
    /// reordered.
    pub(super) async fn names_of_children(
        &self,
        name: &str,
        bodies: &[Bytes],
        is_stable: &(dyn Fn(usize) -> bool + Sync),
    ) -> Result<Vec<String>, TaskError> {
        self.begin_call().await?;
        let name_of = |number: usize| format!("{name} {number}");
        let names: Vec<_> = (0..bodies.len()).map(name_of).collect();
        let is_stored = |(name, body): (&String, &Bytes)| {
            self.store
                .entry(Kind::Child, name)
                .is_some_and(|child| child.body_crc == Some(crc32fast::hash(body)))
        };
        if names.iter().zip(bodies).all(is_stored) {
            return Ok(names);
        }
        let Some(numbers) =
            numbers_for(bodies, &self.store.numbered_children(&format!("{name} ")), is_stable)
        else {
            return Err(self.store.guard.decide(Outcome::Failed(format!(
                "spawn_many {name:?} has other bodies than in an earlier delivery; compute the list in a step"
            ))));
        };
        Ok(numbers.into_iter().map(name_of).collect())
    }

    /// Publishes the children that are not stored yet, and returns the ids of all.
    pub(super) async fn spawn_children(
        &self,
        setup: Arc<TopicSetup>,
        names: &[&str],
        body_at: &(dyn Fn(usize) -> Result<Bytes, TaskError> + Sync),
        options: Spawn,
    ) -> Result<Vec<u64>, TaskError> {
        self.begin_call().await?;
        let store = &self.store;
        let lease = &store.lease;
        let claimed = store.guard.claim(names)?;
        task::check(&setup.task)?;
        let options = Submit {
            name: None,
            tenant: options.tenant.or_else(|| lease.job.tenant.clone()),
            publish: options.publish,
        };
        let mut children = Vec::new();
        for (at, &name) in names.iter().enumerate() {
            if store.entry(Kind::Child, name).is_none() {
                if store.step(name).is_some() {
                    return Err(self.fail_for_changed_kind(name, "a step", "a child"));
                }
                let body = body_at(at)?;
                let mut options = options.clone();
                let identity = lease.row.identity.of_child(&lease.job.topic, DEFAULT_GROUP, name);
                options.publish = options.publish.header(IDENTITY_HEADER, identity);
                children.push(NewChild {
                    name: name.into(),
                    body_bytes: body.len(),
                    body_crc: crc32fast::hash(&body),
                    args: options.args(&setup.task, body),
                });
            }
        }
        if !children.is_empty() {
            self.begin_new_work().await?;
            let mut preparation = Preparation::default();
            preparation.add(setup, options.publish.ttl.is_some());
            match preparation.around(self.client().transport(), Box::pin(store.spawn(children))).await {
                Ok(spawned) => spawned?,
                Err(error) => return Err(store.end_with(error).await),
            }
        }
        claimed.keep();
        let ids = names.iter().map(|name| store.entry(Kind::Child, name).map(|child| child.id));
        // The entries go back to the cache at the end of the delivery.
        ids.collect::<Option<_>>().ok_or(TaskError::Suspended)
    }

    pub(super) async fn join_children(&self, mut names: Vec<&str>) -> Result<(), TaskError> {
        self.begin_call().await?;
        self.progress.note_join(&names);
        names
            .retain(|name| self.store.step(name).is_none() && self.store.closed(Kind::Child, name).is_none());
        for some in names.chunks(MANY_MAX) {
            let mut awaited = vec!["CHILDREN".into()];
            awaited.extend(some.iter().map(|&name| Bytes::from(name.to_owned())));
            self.suspend_for(awaited).await?;
        }
        Ok(())
    }

    pub(super) async fn result_of_child(&self, name: &str) -> Result<Bytes, TaskError> {
        self.join_children(vec![name]).await?;
        // A step with the name of the child has a caught failure, or the copy of a result.
        if let Some(stored) = self.store.step(name) {
            return value_of_step(name, stored);
        }
        let child = self.store.closed(Kind::Child, name).ok_or(TaskError::Suspended)?;
        if child.state == State::Failed {
            let reason = String::from_utf8_lossy(&child.value.unwrap_or_default()).into_owned();
            self.store.note_failure(name, &reason);
            return Err(TaskError::StepFailed { name: name.into(), reason });
        }
        if let Some(value) = child.value {
            return Ok(value);
        }
        self.begin_new_work().await?;
        Box::pin(self.store.copy_result_key(name, child)).await?;
        self.store.step(name).ok_or_else(|| TaskError::JobGone {
            reason: format!(
                "the child {name:?} is done, but has stored no result; run it with the worker of its task"
            ),
        })
    }
}
