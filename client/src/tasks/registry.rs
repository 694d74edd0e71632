//! The handlers and schedules of an app. They need no connection until the app runs.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_protocol::limits::VALUE_MAX;

use super::delivery::{TaskHandler, task_handler};
use super::error::TaskError;
use super::schedules::Schedule;
use super::steps::cache::EntryCache;
use super::task;
use super::ticker::Ticker;
use crate::client::Client;
use crate::error::Error;
use crate::topic_setup::Declaration;
use crate::worker::delivery::Handler;
use crate::worker::settings::{HandlerOptions, Settings};

#[derive(Clone)]
pub(super) struct AddedHandler {
    pub(super) topic: Bytes,
    pub(super) options: HandlerOptions,
    pub(super) kind: HandlerKind,
}

#[derive(Clone)]
pub(super) enum HandlerKind {
    Task(Declaration, TaskHandler),
    Plain(Handler),
}

#[derive(Clone)]
pub(super) struct AddedSchedule {
    pub(super) topic: Bytes,
    pub(super) schedule: Schedule,
    /// The error says why JSON cannot hold it.
    pub(super) body: Result<Bytes, String>,
}

#[derive(Clone, Default)]
pub(super) struct Registry {
    pub(super) defaults: HandlerOptions,
    pub(super) handlers: Vec<AddedHandler>,
    pub(super) schedules: Vec<AddedSchedule>,
    pub(super) only: Option<Vec<Bytes>>,
}

type Selection = (Vec<(Settings, Handler)>, Vec<Ticker>);

impl Registry {
    /// Returns the handlers to run and their schedules. It also checks those that `only` omits.
    pub(super) fn select(&self, client: &Client) -> Result<Selection, TaskError> {
        self.check().map_err(Error::Usage)?;
        let cache = Arc::new(Mutex::new(EntryCache::new()));
        let (mut handlers, mut schedules) = (Vec::new(), Vec::new());
        for added in &self.handlers {
            let naming = |error| naming(added, error);
            let (settings, handler) =
                self.settings(added, client, &cache).map_err(|error| naming(error.into()))?;
            let tickers = self.tickers(&settings).map_err(naming)?;
            if self.only.as_ref().is_none_or(|only| only.contains(&added.topic)) {
                schedules.extend(tickers);
                handlers.push((settings, handler));
            }
        }
        Ok((handlers, schedules))
    }

    pub(super) fn task_topics(&self) -> impl Iterator<Item = &Bytes> {
        self.handlers
            .iter()
            .filter(|added| matches!(added.kind, HandlerKind::Task(..)))
            .map(|added| &added.topic)
    }

    fn check(&self) -> Result<(), String> {
        if self.defaults.concurrency.is_some() {
            return Err("the defaults of handlers cannot have a concurrency; use App::concurrency".into());
        }
        if self.defaults.group.is_some() {
            return Err("the defaults of handlers cannot have a group; use App::topic_handler_with".into());
        }
        let mut served = HashSet::new();
        if let Some(added) =
            self.handlers.iter().find(|added| !served.insert((&added.topic, &added.options.group)))
        {
            return Err(format!(
                "the topic {:?} has two handlers in one group; remove one",
                text(&added.topic)
            ));
        }
        if let Some(added) =
            self.schedules.iter().find(|added| !self.task_topics().any(|topic| *topic == added.topic))
        {
            let topic = text(&added.topic);
            return Err(format!(
                "the task {topic:?} has a schedule but no handler; add one with App::handler"
            ));
        }
        if let Some(topic) = self.only.iter().flatten().find(|&topic| !served.iter().any(|it| it.0 == topic))
        {
            return Err(format!(
                "App::only lists the topic {:?}, but the app has no handler for it",
                text(topic)
            ));
        }
        if served.is_empty() {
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
        cache: &Arc<Mutex<EntryCache>>,
    ) -> Result<(Settings, Handler), Error> {
        let AddedHandler { topic, mut options, kind } = added.clone();
        options.lease = options.lease.or(self.defaults.lease);
        options.time_limit = options.time_limit.or(self.defaults.time_limit);
        options.lock_wait = options.lock_wait.or(self.defaults.lock_wait);
        options.is_detached |= self.defaults.is_detached;
        let (setup, handler) = match kind {
            HandlerKind::Plain(handler) => (None, handler),
            HandlerKind::Task(..) if options.group.is_some() => {
                return Err(Error::Usage("a task has no group; use App::topic_handler_with".into()));
            }
            HandlerKind::Task(task, handler) => {
                task::check(&task)?;
                let setup = client.setups().get(task);
                (Some(Arc::clone(&setup)), task_handler(setup, handler, Arc::clone(cache)))
            }
        };
        let settings = Settings { client: client.clone(), topic, setup, options };
        settings.check().map(|()| (settings, handler))
    }

    fn tickers(&self, settings: &Settings) -> Result<Vec<Ticker>, TaskError> {
        let (mut tickers, mut names) = (Vec::new(), HashSet::new());
        let Some(setup) = &settings.setup else { return Ok(tickers) };
        for AddedSchedule { schedule, body, .. } in
            self.schedules.iter().filter(|it| it.topic == settings.topic)
        {
            let name = &schedule.name;
            if !names.insert(name) {
                return Err(Error::Usage(format!("two schedules have the name {name:?}; rename one")).into());
            }
            let invalid = |why: &str| {
                TaskError::InvalidValue(format!("cannot store the body of the schedule {name:?}: {why}"))
            };
            let body = body.clone().map_err(|why| invalid(&why))?;
            if body.len() > VALUE_MAX {
                return Err(invalid("the limit is 8 MiB"));
            }
            tickers.push(Ticker::new(settings.client.clone(), Arc::clone(setup), schedule, body)?);
        }
        Ok(tickers)
    }
}

pub(super) fn text(topic: &Bytes) -> String {
    String::from_utf8_lossy(topic).into_owned()
}

fn naming(added: &AddedHandler, mut error: TaskError) -> TaskError {
    if let TaskError::Client(Error::Usage(problem)) | TaskError::InvalidValue(problem) = &mut error {
        *problem = format!("the handler of {:?}: {problem}", text(&added.topic));
    }
    error
}
