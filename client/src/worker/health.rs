//! Whether an app is alive, and whether it is ready.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_protocol::reply::Code;
use tokio::time::{Instant, timeout};

use super::settings::Settings;
use crate::client::Client;
use crate::clock::now;
use crate::error::Error;
use crate::transport::RetryPolicy;

/// Kubernetes gives a probe one second.
const READY_WITHIN: Duration = Duration::from_millis(800);
const BLOCKED_FOR_MAX: Duration = Duration::from_secs(10);

/// What `App::health` has found.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health {
    /// False if the process should be restarted: the app does not run, has failed, or has a handler
    /// that blocks its thread for 10 s longer than its time limit. An outage of the cluster or a
    /// long job leaves it true.
    pub alive: bool,
    /// True if the app is alive, has set up its topics, reaches the cluster, and is not stopping.
    pub ready: bool,
    /// Why the app is not ready.
    pub reason: Option<String>,
}

impl Health {
    pub(crate) fn not_alive(reason: String) -> Self {
        Self { alive: false, ready: false, reason: Some(reason) }
    }
}

/// What one run of an app tells its probes.
pub(crate) struct Status {
    client: Client,
    first_topic: Bytes,
    topics_to_set_up: Mutex<BTreeSet<Bytes>>,
    /// Why the app stops.
    stop: OnceLock<Result<(), Error>>,
    /// The handlers with a time limit that occupy a thread now.
    polls: Mutex<Vec<Poll>>,
}

#[derive(Clone, PartialEq)]
struct Poll {
    started_at: Instant,
    time_limit: Duration,
    topic: Bytes,
}

/// Removes a poll from the status, also after a panic.
struct PollGuard<'a>(&'a Status, Poll);

impl Drop for PollGuard<'_> {
    fn drop(&mut self) {
        let mut polls = self.0.polls.lock();
        if let Some(at) = polls.iter().position(|poll| *poll == self.1) {
            polls.swap_remove(at);
        }
    }
}

impl Status {
    pub(super) fn new(client: Client, handlers: &[Settings]) -> Self {
        let topics = handlers.iter().map(|handler| handler.topic.clone());
        Self {
            client,
            first_topic: topics.clone().next().unwrap_or_default(),
            topics_to_set_up: Mutex::new(topics.collect()),
            stop: OnceLock::new(),
            polls: Mutex::default(),
        }
    }

    pub(super) fn note_set_up(&self, topic: &Bytes) {
        self.topics_to_set_up.lock().remove(topic);
    }

    pub(super) fn note_stop(&self, cause: Result<(), Error>) {
        _ = self.stop.set(cause);
    }

    /// Runs a handler with a time limit. If it blocks its thread, only a restart can end it.
    pub(super) async fn watch<T>(
        &self,
        topic: &Bytes,
        time_limit: Duration,
        mut handler: impl Future<Output = T> + Unpin,
    ) -> T {
        poll_fn(|cx| {
            let poll = Poll { started_at: now(), time_limit, topic: topic.clone() };
            self.polls.lock().push(poll.clone());
            let _guard = PollGuard(self, poll);
            Pin::new(&mut handler).poll(cx)
        })
        .await
    }

    pub(crate) async fn health(&self) -> Health {
        if let Some(reason) = self.why_not_alive() {
            return Health::not_alive(reason);
        }
        let reason = self.why_not_ready().await;
        Health { alive: true, ready: reason.is_none(), reason }
    }

    pub(crate) fn why_not_alive(&self) -> Option<String> {
        if let Some(Err(error)) = self.stop.get() {
            return Some(format!("the app has failed: {error}"));
        }
        let is_blocked =
            |poll: &&Poll| now() - poll.started_at > poll.time_limit.saturating_add(BLOCKED_FOR_MAX);
        let polls = self.polls.lock();
        let topic = polls.iter().find(is_blocked)?.topic.escape_ascii();
        Some(format!("a handler of \"{topic}\" blocks its thread beyond its time limit"))
    }

    async fn why_not_ready(&self) -> Option<String> {
        if self.stop.get().is_some() {
            return Some("the app is stopping".into());
        }
        if let Some(topic) = self.topics_to_set_up.lock().first() {
            return Some(format!("the topic of the task \"{}\" is not set up yet", topic.escape_ascii()));
        }
        let info = self.client.send("QINFO", vec![self.first_topic.clone()], RetryPolicy::Read);
        match timeout(READY_WITHIN, info).await {
            Ok(Ok(_)) => None,
            Ok(Err(error)) if error.code() == Some(Code::NoPerm) => None,
            Ok(Err(error)) => Some(format!("the cluster is not responding: {error}")),
            Err(_) => Some(format!("the cluster did not respond within {READY_WITHIN:?}")),
        }
    }
}
