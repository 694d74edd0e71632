//! The handlers and schedules of an app. They need no connection until the app runs.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;

use crate::client::Client;
use crate::error::Error;
use crate::tasks::delivery::Handler;
use crate::tasks::error::TaskError;
use crate::tasks::schedules::Schedule;
use crate::tasks::worker::Settings;
use crate::topic_setup::Declaration;

/// Options of one task in an app, for [`App::handler_with`](super::App::handler_with). Those
/// of [`App::handler_defaults`](super::App::handler_defaults) apply to all tasks.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct HandlerOptions {
    concurrency: Option<u32>,
    time_limit: Option<Duration>,
    lock_wait: Option<Duration>,
    lease: Option<Duration>,
    is_detached: bool,
}

impl HandlerOptions {
    /// Limits how many jobs of this task run at a time. Default: only the app's limit applies.
    pub fn concurrency(self, jobs: u32) -> Self {
        Self { concurrency: Some(jobs), ..self }
    }

    /// Sets how long the handler may run in one delivery. After that, its future is dropped, and
    /// the job has failed. Waits for a slot or a lock do not count. Default: no limit.
    pub fn time_limit(self, limit: Duration) -> Self {
        Self { time_limit: Some(limit), ..self }
    }

    /// Sets how long a job keeps its slot while it waits for a lock, unless the call has a wait of
    /// its own. Then the job runs again later, from the start of its handler and without a failure.
    /// Default: no limit.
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
}

pub(super) struct AddedHandler {
    pub(super) task: Declaration,
    pub(super) options: HandlerOptions,
    pub(super) handler: Handler,
}

pub(super) struct AddedSchedule {
    pub(super) topic: String,
    pub(super) schedule: Schedule,
    /// The error says why JSON cannot hold it.
    pub(super) body: Result<Bytes, String>,
}

#[derive(Default)]
pub(super) struct Registry {
    pub(super) defaults: HandlerOptions,
    pub(super) handlers: Vec<AddedHandler>,
    pub(super) schedules: Vec<AddedSchedule>,
    pub(super) only: Option<Vec<String>>,
}

impl Registry {
    /// Returns the tasks to run. It also checks those that `only` leaves out.
    pub(super) fn tasks(&self, client: &Client, concurrency: u32) -> Result<Vec<Settings>, TaskError> {
        if concurrency == 0 {
            return Err(Error::Usage("the concurrency of the app must be at least 1".into()).into());
        }
        if self.defaults.concurrency.is_some() {
            let text = "the defaults of handlers cannot have a concurrency; use App::concurrency";
            return Err(Error::Usage(text.into()).into());
        }
        self.check_topics().map_err(Error::Usage)?;
        let mut tasks = Vec::new();
        for added in &self.handlers {
            let topic = &added.task.topic;
            let task = self.settings(added, client, concurrency).map_err(|error| naming(topic, error))?;
            if self.only.as_ref().is_none_or(|only| only.iter().any(|chosen| chosen == topic)) {
                tasks.push(task);
            }
        }
        Ok(tasks)
    }

    fn check_topics(&self) -> Result<(), String> {
        let mut topics = HashSet::new();
        for added in &self.handlers {
            if let Some(topic) = topics.replace(String::from_utf8_lossy(&added.task.topic)) {
                return Err(format!("the task {topic:?} has two handlers; remove one"));
            }
        }
        let has_no_handler = |topic: &&String| !topics.contains(topic.as_str());
        if let Some(topic) = self.schedules.iter().map(|added| &added.topic).find(has_no_handler) {
            return Err(format!(
                "the task {topic:?} has a schedule but no handler; add one with App::handler"
            ));
        }
        if let Some(topic) = self.only.iter().flatten().find(has_no_handler) {
            return Err(format!("App::only lists the task {topic:?}, but the app has no handler for it"));
        }
        if topics.is_empty() {
            return Err("the app has no handler; add one with App::handler".into());
        }
        if self.only.as_ref().is_some_and(Vec::is_empty) {
            return Err("the list in App::only is empty; to run all tasks, do not call it".into());
        }
        Ok(())
    }

    fn settings(
        &self,
        added: &AddedHandler,
        client: &Client,
        concurrency: u32,
    ) -> Result<Settings, TaskError> {
        let AddedHandler { task, options, handler } = added;
        let defaults = Settings::new(client.clone(), client.setups().get(task.clone()), handler.clone());
        let schedules = self.schedules.iter().filter(|it| it.topic == task.topic);
        let settings = Settings {
            concurrency: options.concurrency.unwrap_or(concurrency),
            lease: options.lease.or(self.defaults.lease).unwrap_or(defaults.lease),
            time_limit: options.time_limit.or(self.defaults.time_limit),
            lock_wait: options.lock_wait.or(self.defaults.lock_wait),
            is_detached: options.is_detached || self.defaults.is_detached,
            schedules: schedules.map(|it| (it.schedule.clone(), it.body.clone())).collect(),
            ..defaults
        };
        settings.check()?;
        settings.tickers()?;
        Ok(settings)
    }
}

fn naming(topic: &[u8], mut error: TaskError) -> TaskError {
    if let TaskError::Client(Error::Usage(text)) | TaskError::InvalidValue(text) = &mut error {
        *text = format!("the task {:?}: {text}", String::from_utf8_lossy(topic));
    }
    error
}
