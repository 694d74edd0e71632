//! The declaration of a task.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::limits::DELAY_MAX;
use quorate_protocol::op::holds_dead_letters;

use super::format::check_beside;
use crate::error::Error;
use crate::topic_setup::Declaration;

/// Marks the types of a task without owning a value, so its owner is always `Send` and `Sync`.
pub(super) type Types<T> = PhantomData<fn() -> T>;

/// One kind of job, with bodies of the type `B`, results of the type `R`, and messages of the type
/// `M`. Senders and workers share this declaration, which needs no connection.
pub struct Task<B, R = (), M = serde_json::Value> {
    topic: Cow<'static, str>,
    keep: Duration,
    has_history: bool,
    types: Types<(B, R, M)>,
}

impl<B, R, M> Task<B, R, M> {
    /// Declares a task. `keep` is its retention, up to 400 days: for this long after the end of a
    /// job, the job's name refuses duplicates, and its history and result stay.
    #[must_use]
    pub const fn new(topic: &'static str, keep: Duration) -> Self {
        Self { topic: Cow::Borrowed(topic), keep, has_history: true, types: PhantomData }
    }

    /// Like [`Task::new`], for a topic that is known only at run time.
    #[must_use]
    pub fn with_topic(topic: impl Into<String>, keep: Duration) -> Self {
        Self { topic: Cow::Owned(topic.into()), keep, has_history: true, types: PhantomData }
    }

    /// Keeps no bodies and steps of finished jobs. Results then stay in memory for `keep`.
    #[must_use]
    pub const fn without_history(mut self) -> Self {
        self.has_history = false;
        self
    }

    /// Returns the name of the topic.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.topic
    }

    pub(super) fn declaration(&self) -> Declaration {
        let topic = match &self.topic {
            Cow::Borrowed(topic) => Bytes::from(*topic),
            Cow::Owned(topic) => Bytes::from(topic.clone()),
        };
        Declaration { topic, keep: self.keep, has_history: self.has_history }
    }
}

/// Precedes each call that publishes or works.
pub(super) fn check(task: &Declaration) -> Result<(), Error> {
    if holds_dead_letters(&task.topic) {
        let text = "the topic of a task must not end with .dlq; use App::topic_handler for dead letters";
        return Err(Error::Usage(text.into()));
    }
    if task.keep.is_zero() || task.keep > Duration::from_millis(DELAY_MAX) {
        return Err(Error::Usage(format!(
            "the task \"{}\" has a keep of {:?}; use 1 ms to 400 days, at least as long as its senders retry",
            task.topic.escape_ascii(),
            task.keep
        )));
    }
    check_beside(&task.topic, "progress", i64::MAX)
}

// The derived forms of these two traits would demand them of `B`, `R` and `M`.
impl<B, R, M> Clone for Task<B, R, M> {
    fn clone(&self) -> Self {
        Self { topic: self.topic.clone(), ..*self }
    }
}

impl<B, R, M> fmt::Debug for Task<B, R, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Task").field("topic", &self.topic).field("keep", &self.keep).finish_non_exhaustive()
    }
}
