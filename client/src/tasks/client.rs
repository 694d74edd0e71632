//! A task together with a client.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use super::task::{Task, Types};
use crate::client::Client;
use crate::topic_setup::TopicSetup;

/// Submits, finds and runs the jobs of one task. [`Client::task`] creates it.
pub struct TaskClient<B, R = (), M = serde_json::Value> {
    pub(super) client: Client,
    pub(super) setup: Arc<TopicSetup>,
    types: Types<(B, R, M)>,
}

impl Client {
    /// Returns the calls of a task. This sends nothing, and is cheap enough for each request.
    #[must_use]
    pub fn task<B, R, M>(&self, task: &Task<B, R, M>) -> TaskClient<B, R, M> {
        TaskClient { client: self.clone(), setup: self.setups().get(task.declaration()), types: PhantomData }
    }
}

impl<B, R, M> Clone for TaskClient<B, R, M> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), setup: Arc::clone(&self.setup), types: PhantomData }
    }
}

impl<B, R, M> fmt::Debug for TaskClient<B, R, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TaskClient").field("topic", &self.setup.task.topic).finish_non_exhaustive()
    }
}
