//! Sends the requests of a handle. This file knows no types of values, so it is compiled once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::cause::Cause;
use quorate_protocol::limits::MANY_MAX;
use quorate_protocol::reply::{Code, Reply};
use tokio::time::timeout;

use super::error::TaskError;
use super::format::beside;
use super::history::{HistoryFilter, JobEntry, JobEvent, JobOutcome};
use super::info::TaskJobInfo;
use super::pages::Pages;
use crate::arguments::flag;
use crate::client::Client;
use crate::clock::wall_time;
use crate::connections::Place;
use crate::decode::{boolean, bytes, number, optional};
use crate::error::Error;
use crate::jobs::{JobState, id_args, pair, wait_for_end};
use crate::topic_setup::Declaration;
use crate::transport::{Request, RetryPolicy};

const RESULT_WAIT: Duration = Duration::from_secs(30);
/// The time for a request that cannot change the outcome of its call any more.
const OPTIONAL_REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub(super) struct TrackedJob {
    pub(super) client: Client,
    pub(super) task: Declaration,
    pub(super) id: u64,
}

impl TrackedJob {
    fn args(&self, options: &[&'static str]) -> Vec<Bytes> {
        let mut args = id_args(self.task.topic.clone(), &[self.id]);
        args.extend(options.iter().copied().map(Bytes::from));
        args
    }

    fn key(&self, kind: &str) -> Bytes {
        beside(&self.task.topic, kind, self.id)
    }

    /// Sends a command that is safe to repeat for a key of the job, which is always in database 0.
    async fn send_for_key(&self, verb: &'static str, kind: &str) -> Result<Reply, Error> {
        self.client.send_in_database_0(Request::new(verb, vec![self.key(kind)], RetryPolicy::Read)).await
    }

    pub(super) async fn result(&self) -> Result<Bytes, TaskError> {
        let place = Arc::new(self.client.place_for_waiting_read());
        loop {
            match self.wait_once(&place).await {
                Ok(Some(result)) => return Ok(result),
                Ok(None) => {}
                Err(TaskError::Client(error)) => place.transport().outlast(error).await?,
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns `None` if the job has not ended yet.
    async fn wait_once(&self, place: &Arc<Place>) -> Result<Option<Bytes>, TaskError> {
        let reply = wait_for_end(Arc::clone(place), self.args(&[]), Some(self.key("result")), RESULT_WAIT);
        let [result, job] = pair(reply.await?)?;
        if result != Reply::Nil {
            return Ok(Some(bytes(result)?));
        }
        match optional(job, TaskJobInfo::decode)? {
            None => Box::pin(self.result_in_history()).await.map(Some),
            Some(TaskJobInfo { state: JobState::Dead, reason, .. }) => {
                Err(TaskError::JobFailed { reason: reason.unwrap_or("no reason is stored".into()) })
            }
            Some(_) => Ok(None),
        }
    }

    async fn result_in_history(&self) -> Result<Bytes, TaskError> {
        let done = self.filter().outcome(JobOutcome::Done).events(&self.client, self.task.topic.clone());
        let events = self.unless_without_history(done.collect().await)?;
        // Of several groups, the first one counts, and its event comes last.
        if let Some(result) = events.iter().rev().find_map(|event| event.raw_result.clone()) {
            return Ok(result);
        }
        let if_done = if events.iter().any(|event| event.is_result_too_large) {
            ", but its result has expired, and was too large for the history, which keeps up to 64 KiB"
        } else {
            ", but its result has expired or was never stored"
        };
        let guess = "was removed, has expired or is unknown, or its result has expired or was never stored";
        Err(self.gone(guess, if_done).await)
    }

    /// Only a task with a history needs the right to read it. Its results would seem to be lost.
    fn unless_without_history<T: Default>(&self, read: Result<T, TaskError>) -> Result<T, TaskError> {
        match read {
            Err(TaskError::Client(error)) if error.code() == Some(Code::NoPerm) && !self.task.has_history => {
                Ok(T::default())
            }
            read => read,
        }
    }

    fn filter(&self) -> HistoryFilter {
        HistoryFilter::default().job(self.id)
    }

    pub(super) fn history(&self) -> Pages<JobEvent> {
        self.filter().events(&self.client, self.task.topic.clone())
    }

    async fn done_event(&self) -> Result<Option<JobEvent>, TaskError> {
        let done = self.filter().outcome(JobOutcome::Done);
        self.unless_without_history(done.newest(&self.client, self.task.topic.clone()).await)
    }

    /// Says how the job has ended. Without a history that it can read, there is only the guess.
    async fn gone(&self, guess: &str, if_done: &str) -> TaskError {
        let explain = async {
            let event = match self.done_event().await.ok()? {
                Some(done) => done,
                None => self.filter().newest(&self.client, self.task.topic.clone()).await.ok()??,
            };
            let seconds = wall_time().duration_since(event.ended_at).unwrap_or_default().as_secs();
            Some(match event.outcome {
                JobOutcome::Done => format!("was done {seconds} s ago{if_done}"),
                JobOutcome::Dead => format!("became a dead letter {seconds} s ago, which is no longer there"),
                JobOutcome::Removed => format!("was removed {seconds} s ago"),
                JobOutcome::Expired => format!("expired {seconds} s ago"),
                JobOutcome::Failed => return None,
            })
        };
        let why = timeout(OPTIONAL_REQUEST_TIMEOUT, Box::pin(explain)).await.ok().flatten();
        let topic = String::from_utf8_lossy(&self.task.topic);
        TaskError::JobGone {
            reason: format!("job {} of {topic:?} {}", self.id, why.as_deref().unwrap_or(guess)),
        }
    }

    pub(super) async fn info(&self, options: &[&'static str]) -> Result<Option<TaskJobInfo>, Error> {
        optional(self.client.send("QGET", self.args(options), RetryPolicy::Read).await?, TaskJobInfo::decode)
    }

    pub(super) async fn state(&self) -> Result<JobState, TaskError> {
        // In the opposite order, a job that commits between the two reads could seem to be gone.
        let info = self.info(&["MAXBODY", "0"]).await?;
        if boolean(self.send_for_key("EXISTS", "result").await?)? {
            return Ok(JobState::Done);
        }
        match info {
            Some(info) => Ok(info.state),
            None => Ok(self.done_event().await?.map_or(JobState::Gone, |_| JobState::Done)),
        }
    }

    pub(super) async fn progress(&self) -> Result<Option<Bytes>, Error> {
        optional(self.send_for_key("GET", "progress").await?, bytes)
    }

    pub(super) async fn signal(&self, args: Vec<Bytes>) -> Result<bool, TaskError> {
        let is_message = args.get(2).is_some_and(|option| option == "INBOX");
        let closed = if is_message { ", or has closed its inbox" } else { "" };
        match self.client.send("QSIGNAL", [self.args(&[]), args].concat(), RetryPolicy::InSession).await? {
            Reply::Nil => {
                Err(self.gone(&format!("is done, was removed, has expired or is unknown{closed}"), "").await)
            }
            reply => Ok(boolean(reply)?),
        }
    }

    pub(super) async fn retry(&self) -> Result<bool, Error> {
        Ok(number(self.client.send("QRETRY", self.args(&["CHILDREN"]), RetryPolicy::InSession).await?)? > 0)
    }

    /// Goes on if its future is dropped, because no later call finds the children of a removed job.
    pub(super) async fn cancel(&self, forgets_name: bool) -> Result<bool, Error> {
        let job = self.clone();
        let cancel = async move {
            let mut remaining = Vec::new();
            let own = Removal { topic: job.task.topic.clone(), ids: vec![job.id], forgets_name };
            let was_found = own.run(&job.client, &mut remaining).await?;
            while let Some(part) = remaining.pop() {
                part.run(&job.client, &mut remaining).await?;
            }
            if was_found {
                // The job is removed also if the user lacks the right to this key.
                let _ = timeout(OPTIONAL_REQUEST_TIMEOUT, job.send_for_key("DEL", "progress")).await;
            }
            Ok(was_found)
        };
        self.client.run_to_end(true, |_, _| cancel).await
    }
}

/// Jobs that are to be removed with their descendants.
struct Removal {
    topic: Bytes,
    ids: Vec<u64>,
    forgets_name: bool,
}

impl Removal {
    /// Returns whether it has removed a job. What is too much for a request goes into `remaining`.
    async fn run(self, client: &Client, remaining: &mut Vec<Self>) -> Result<bool, Error> {
        match self.send(client, true).await {
            Err(error) if error.has_cause(Cause::TooLarge) => {}
            result => return result,
        }
        if self.ids.len() > 1 {
            remaining.extend(Self::parts(&self.topic, &self.ids, self.ids.len().div_ceil(2)));
            return Ok(false);
        }
        let mut args = id_args(self.topic.clone(), &self.ids);
        args.extend(["MAXBODY".into(), "0".into()]);
        let mut children: BTreeMap<Bytes, Vec<u64>> = BTreeMap::new();
        for entry in JobEntry::decode_all(client.send("QSTEPS", args, RetryPolicy::Read).await?)? {
            if let JobEntry { topic: Some(topic), id: Some(id), state, .. } = entry
                && state != "done"
            {
                children.entry(topic.into()).or_default().push(id);
            }
        }
        remaining.extend(children.iter().flat_map(|(topic, ids)| Self::parts(topic, ids, MANY_MAX)));
        // The parent goes first, so that it does not see its children fail.
        self.send(client, false).await
    }

    fn parts(topic: &Bytes, ids: &[u64], size: usize) -> impl Iterator<Item = Self> {
        ids.chunks(size).map(|ids| Self { topic: topic.clone(), ids: ids.to_vec(), forgets_name: false })
    }

    async fn send(&self, client: &Client, with_children: bool) -> Result<bool, Error> {
        let mut args = id_args(self.topic.clone(), &self.ids);
        flag(&mut args, "DEADCHILDREN", with_children);
        flag(&mut args, "FORGET", self.forgets_name);
        Ok(number(client.send("QREMOVE", args, RetryPolicy::InSession).await?)? > 0)
    }
}
