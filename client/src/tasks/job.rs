//! What the handler of a task gets: durable steps, waits and children, with their types.

use std::fmt;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tracing::{Instrument, info_span};

use super::calls::RunningStep;
use super::context::JobContext;
use super::error::{BoxError, TaskError};
use super::options::Spawn;
use super::steps::entries::{Kind, State};
use super::task::{Task, Types};
use super::values::{decode, encode, encode_body, has_stable_json};
use crate::arguments::{millis, option};
use crate::worker::failure::HandlerFailure;
use crate::worker::rules::outcome::Outcome;

/// The job that the handler of a task runs. `M` is the type of its messages.
///
/// The cluster stores the value of each step, wait and spawn under its name. After a failure or a
/// wait, the handler runs again from its beginning, and these calls return their stored values. So
/// each call needs a name of its own, and effects belong inside steps.
///
/// These calls borrow the job mutably, so the compiler refuses two at once. To work in parallel,
/// [spawn](TaskJob::spawn) children.
pub struct TaskJob<M = serde_json::Value> {
    context: JobContext,
    types: Types<M>,
}

/// A job that [`TaskJob::spawn`] has published. `R` is the type of its result.
pub struct Child<R = ()> {
    name: String,
    id: u64,
    types: Types<R>,
}

impl<R> Child<R> {
    /// Returns the id of the child, for a handle.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }
}

impl<M> TaskJob<M> {
    pub(super) fn new(context: JobContext) -> Self {
        Self { context, types: PhantomData }
    }

    /// Returns a part of the job that can be used beside a step, or in another task or thread.
    #[must_use]
    pub fn context(&self) -> JobContext {
        self.context.clone()
    }

    /// Runs a function and stores its value, unless an earlier delivery has stored one.
    ///
    /// The function can run again if the worker dies before its value is stored, so give other
    /// systems an [idempotency key](JobContext::idempotency_key). Its
    /// [transaction](JobContext::transaction) commits exactly once.
    ///
    /// ```no_run
    /// # use quorate_client::tasks::*;
    /// # async fn example(mut job: TaskJob<String>) -> Result<(), BoxError> {
    /// # async fn charge(key: String) -> std::io::Result<u64> { Ok(1) }
    /// let payment = job.step("charge", async |step| {
    ///     Ok(charge(step.idempotency_key("charge")).await?)
    /// }).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// If the function fails or panics, the delivery has failed, and the job is retried. After
    /// [`Reject`](super::Reject), and in the last attempt, the error is `StepFailed` instead, and
    /// the handler may go on to compensate.
    ///
    /// # Cancel safety
    /// A step that is dropped after its first poll, as by `timeout` or `select!`, has failed in the
    /// same way. Prefer a timeout inside the function, which leads to `StepFailed` like any error.
    /// In the last attempt, the handler may go on after the drop, and a replay returns
    /// `StepFailed`. If the step commits all the same, the handler runs again, and gets its value.
    pub async fn step<T, F>(
        &mut self,
        name: impl AsRef<str>,
        work: impl FnOnce(JobContext) -> F,
    ) -> Result<T, TaskError>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, BoxError>>,
    {
        let name = name.as_ref();
        let mut step = RunningStep::new(self, name);
        if let Some(stored) = step.begin().await? {
            return self.read(name, &stored);
        }
        let encoded = {
            let mut work = pin!(async { work(self.context()).await }.instrument(info_span!("step", name)));
            let polled = poll_fn(|cx| match catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(cx))) {
                Ok(poll) => poll.map_err(|error| HandlerFailure::of(&*error)),
                Err(panic) => Poll::Ready(Err(HandlerFailure::of_panic(&*panic))),
            });
            match polled.await.map(|value| encode(&value)) {
                Ok(Ok(stored)) => Ok(stored),
                Ok(Err(why)) => {
                    return Err(self
                        .store
                        .guard
                        .reject(format!("cannot store the value of the step {name:?}: {why}")));
                }
                Err(failure) => Err(failure),
            }
        };
        self.read(name, &step.end(encoded).await?)
    }

    fn read<T: DeserializeOwned>(&self, name: &str, stored: &[u8]) -> Result<T, TaskError> {
        decode(stored).map_err(|why| self.unreadable(name, &why))
    }

    /// If the handler could catch this error, it would undo work with which a newer worker can go
    /// on.
    fn unreadable(&self, name: &str, why: &str) -> TaskError {
        self.store.guard.decide(Outcome::Failed(format!("cannot read the value of {name:?}: {why}")))
    }

    /// Sleeps durably, for at most 400 days. The job occupies no worker meanwhile. A signal with
    /// this name ends the sleep early.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use quorate_client::tasks::*;
    /// # async fn example(mut job: TaskJob<String>) -> Result<(), BoxError> {
    /// job.sleep("trial", Duration::from_secs(14 * 86_400)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Suspended` until the time has passed. The handler returns it with `?`, and later runs
    /// again.
    pub async fn sleep(&mut self, name: impl AsRef<str>, duration: Duration) -> Result<(), TaskError> {
        let name = name.as_ref();
        let awaited = vec!["SLEEP".into(), name.to_owned().into(), millis(duration).to_string().into()];
        self.wait(Kind::Signal, name, Some(duration), awaited).await.map(drop)
    }

    /// Takes the oldest unread message of the job's inbox. Returns `None` after the timeout, which
    /// counts from the first call with this name; a later message goes to the next `receive`. With
    /// `None` as the timeout, the job waits for ever.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use quorate_client::tasks::*;
    /// # async fn example(mut job: TaskJob<String>) -> Result<(), BoxError> {
    /// let Some(answer) = job.receive("approval", Duration::from_secs(3600)).await? else {
    ///     return Err(Reject::new("nobody has answered").into());
    /// };
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Suspended` until a message has come.
    ///
    /// # Cancel safety
    /// The call returns as soon as the job begins to wait, so `timeout` and `select!` cannot limit
    /// the wait. If its request was sent, the job waits even if the future is dropped.
    pub async fn receive(
        &mut self,
        name: impl AsRef<str>,
        timeout: impl Into<Option<Duration>>,
    ) -> Result<Option<M>, TaskError>
    where
        M: DeserializeOwned,
    {
        let name = name.as_ref();
        let timeout = finite(timeout.into());
        let stored = self.wait(Kind::Receive, name, timeout, awaited("INBOX", name, timeout)).await?;
        stored.map(|stored| self.read_message(name, &stored)).transpose()
    }

    /// Like [`TaskJob::receive`]. But after the timeout, which may be zero, it takes any unread
    /// message, or else closes the inbox and returns `None`. So no accepted message is left, and
    /// senders then get the error for a finished job.
    ///
    /// # Errors
    /// `Suspended` until a message has come, or the timeout has passed.
    pub async fn receive_or_close(
        &mut self,
        name: impl AsRef<str>,
        timeout: Duration,
    ) -> Result<Option<M>, TaskError>
    where
        M: DeserializeOwned,
    {
        let name = name.as_ref();
        let mut label = name.to_owned();
        let mut timeout = finite(Some(timeout));
        let mut repetitions = 0;
        loop {
            let mut words = awaited("INBOX", &label, timeout);
            if timeout.is_some() {
                words.push("CLOSE".into());
            }
            if let Some(stored) = self.wait(Kind::Receive, &label, timeout, words).await? {
                return self.read_message(&label, &stored).map(Some);
            }
            if self.store.entry(Kind::Receive, &label).is_some_and(|entry| entry.state == State::InboxClosed)
            {
                return Ok(None);
            }
            // `time_out_receive` has ended the wait, but the inbox is still open.
            repetitions += 1;
            label = format!("{name} (close {repetitions})");
            timeout = Some(Duration::ZERO);
        }
    }

    fn read_message<T: DeserializeOwned>(&self, name: &str, stored: &[u8]) -> Result<T, TaskError> {
        decode(stored).map_err(|why| {
            let words = format!("{} {} {}", shell_word(self.topic()), self.id(), shell_word(name));
            // The advice has its own line, because `quorate job reasons` counts equal first lines.
            self.unreadable(name, &format!("{why}\nto discard the message, run: quorate job reopen {words}"))
        })
    }

    /// Waits for the signal with this name, and returns its value. Prefer [`TaskJob::receive`],
    /// whose senders need not know where the job waits. Timeouts and cancellation are the same.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use quorate_client::tasks::*;
    /// # async fn example(mut job: TaskJob<String>) -> Result<(), BoxError> {
    /// let amount: u64 = job.wait_for("paid", Duration::from_secs(3600)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Suspended` until the signal has come, and `WaitTimeout` after the timeout.
    pub async fn wait_for<T: DeserializeOwned>(
        &mut self,
        name: impl AsRef<str>,
        timeout: impl Into<Option<Duration>>,
    ) -> Result<T, TaskError> {
        let name = name.as_ref();
        let timeout = finite(timeout.into());
        if let Some(stored) = self.wait(Kind::Signal, name, timeout, awaited("SIGNAL", name, timeout)).await?
        {
            return self.read(name, &stored);
        }
        self.store.note_failure(name, "the signal has not come in time");
        Err(TaskError::WaitTimeout { name: name.into(), is_stored: self.store.step(name).is_some() })
    }

    /// Publishes a child job, once, however often the handler runs. With several shards, both
    /// topics need the same `{tag}`.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use quorate_client::tasks::*;
    /// # async fn example(mut job: TaskJob<String>) -> Result<(), BoxError> {
    /// static RESIZE: Task<u32, String> = Task::new("{shop}resize", Duration::from_secs(3600));
    /// let child = job.spawn("preview", &RESIZE, &640).await?;
    /// let path = job.result(&child).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidValue` if the body would not come back from JSON.
    ///
    /// # Cancel safety
    /// A dropped spawn may have published its child, and can be repeated with the same name.
    pub async fn spawn<B, R, N>(
        &mut self,
        name: impl AsRef<str>,
        task: &Task<B, R, N>,
        body: &B,
    ) -> Result<Child<R>, TaskError>
    where
        B: Serialize + DeserializeOwned + Sync,
    {
        self.spawn_with(name, task, body, Spawn::default()).await
    }

    /// Like [`TaskJob::spawn`], with options.
    ///
    /// # Errors
    /// As [`TaskJob::spawn`].
    pub async fn spawn_with<B, R, N>(
        &mut self,
        name: impl AsRef<str>,
        task: &Task<B, R, N>,
        body: &B,
        options: Spawn,
    ) -> Result<Child<R>, TaskError>
    where
        B: Serialize + DeserializeOwned + Sync,
    {
        let name = name.as_ref();
        let setup = self.client().setups().get(task.declaration());
        let ids = self.spawn_children(setup, &[name], &|_| child_body(name, body), options).await?;
        Ok(Child { name: name.into(), id: ids[0], types: PhantomData })
    }

    /// Like [`TaskJob::spawn`] for each body, but with few commits. With the name "photo", the
    /// children are "photo 0", "photo 1" and so on. A replay finds each child by its body, so
    /// the order may change, and the list may grow or shrink. If it replaces only some bodies, the
    /// delivery fails; compute such a list in a step.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use quorate_client::tasks::*;
    /// # async fn example(mut job: TaskJob<String>) -> Result<(), BoxError> {
    /// # static RESIZE: Task<u32, String> = Task::new("{shop}resize", Duration::from_secs(3600));
    /// let children = job.spawn_many("size", &RESIZE, &[320, 640]).await?;
    /// job.join(&children).await?;
    /// for child in &children {
    ///     println!("{}", job.result(child).await?);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`TaskJob::spawn`]. If a body is wrong, or the children exceed a limit, none is
    /// published.
    pub async fn spawn_many<B, R, N>(
        &mut self,
        name: impl AsRef<str>,
        task: &Task<B, R, N>,
        bodies: &[B],
    ) -> Result<Vec<Child<R>>, TaskError>
    where
        B: Serialize + DeserializeOwned + Sync,
    {
        self.spawn_many_with(name, task, bodies, Spawn::default()).await
    }

    /// Like [`TaskJob::spawn_many`], with options for all children.
    ///
    /// # Errors
    /// As [`TaskJob::spawn_many`].
    pub async fn spawn_many_with<B, R, N>(
        &mut self,
        name: impl AsRef<str>,
        task: &Task<B, R, N>,
        bodies: &[B],
        options: Spawn,
    ) -> Result<Vec<Child<R>>, TaskError>
    where
        B: Serialize + DeserializeOwned + Sync,
    {
        let name = name.as_ref();
        let encode = |(at, body)| child_body(format_args!("{name} {at}"), body);
        let bodies: Vec<_> = bodies.iter().enumerate().map(encode).collect::<Result<_, _>>()?;
        let names = self.names_of_children(name, &bodies, &|at| has_stable_json::<B>(&bodies[at])).await?;
        let borrowed: Vec<&str> = names.iter().map(String::as_str).collect();
        let setup = self.client().setups().get(task.declaration());
        let ids = self.spawn_children(setup, &borrowed, &|at| Ok(bodies[at].clone()), options).await?;
        Ok(names.into_iter().zip(ids).map(|(name, id)| Child { name, id, types: PhantomData }).collect())
    }

    /// Waits until each child has succeeded or failed. The job then wakes up once, and not for each
    /// [`TaskJob::result`]. For children with different types of results, call it for each type.
    ///
    /// # Errors
    /// `Suspended` while a child has not ended.
    pub async fn join<R>(&mut self, children: &[Child<R>]) -> Result<(), TaskError> {
        let names = children.iter().map(|child| child.name.as_str()).collect();
        self.join_children(names).await
    }

    /// Returns what the handler of a child has returned, and waits for that if it must.
    ///
    /// # Errors
    /// `Suspended` while the child has not ended. `StepFailed` if it has died or was removed.
    pub async fn result<R: DeserializeOwned>(&mut self, child: &Child<R>) -> Result<R, TaskError> {
        self.read(&child.name, &self.result_of_child(&child.name).await?)
    }
}

fn child_body<B: Serialize + DeserializeOwned>(
    name: impl fmt::Display,
    body: &B,
) -> Result<Bytes, TaskError> {
    encode_body(body)
        .map_err(|why| TaskError::InvalidValue(format!("cannot store the body of \"{name}\": {why}")))
}

/// Rust programs say "for ever" with `Duration::MAX` too.
fn finite(timeout: Option<Duration>) -> Option<Duration> {
    timeout.filter(|&timeout| timeout != Duration::MAX)
}

fn shell_word(text: &str) -> String {
    format!("'{}'", text.replace('\'', r#"'"'"'"#))
}

fn awaited(kind: &'static str, name: &str, timeout: Option<Duration>) -> Vec<Bytes> {
    let mut words = vec![kind.into(), name.to_owned().into()];
    option(&mut words, "TIMEOUT", timeout.map(millis));
    words
}

impl<M> Deref for TaskJob<M> {
    type Target = JobContext;

    fn deref(&self) -> &JobContext {
        &self.context
    }
}

impl<M> fmt::Debug for TaskJob<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TaskJob")
            .field("topic", &self.topic())
            .field("id", &self.id())
            .finish_non_exhaustive()
    }
}

impl<R> Clone for Child<R> {
    fn clone(&self) -> Self {
        Self { name: self.name.clone(), ..*self }
    }
}

impl<R> fmt::Debug for Child<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Child").field("name", &self.name).field("id", &self.id).finish()
    }
}
