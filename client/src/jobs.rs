//! The methods of `Client` that show, retry and remove single jobs.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::limits::MANY_MAX;
use quorate_protocol::reply::Reply;
use tokio_util::sync::CancellationToken;

use crate::arguments::{flag, millis, option, option_bytes};
use crate::client::Client;
use crate::connections::Place;
use crate::decode::{Fields, bytes, duration, headers, list, number, optional, small_number, unexpected};
use crate::error::Error;
use crate::transport::{Request, RetryPolicy};

/// The state of a job in a consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum JobState {
    /// It waits for a consumer.
    Ready,
    /// It waits for its time, or for an earlier job with the same UNIQUE text.
    Delayed,
    /// A consumer has it.
    Leased,
    /// It is a dead letter.
    Dead,
    /// It has succeeded. Only the handle of a task's job reports this.
    Done,
    /// There is no such job, and nothing says that it is done. Only a handle reports this.
    Gone,
}

impl JobState {
    /// Returns the word of the protocol, such as `ready`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Delayed => "delayed",
            Self::Leased => "leased",
            Self::Dead => "dead",
            Self::Done => "done",
            Self::Gone => "gone",
        }
    }

    pub(crate) fn name_in_search(self) -> Result<&'static str, Error> {
        if matches!(self, Self::Done | Self::Gone) {
            return Err(Error::Usage("a topic has no jobs that are done or gone; search its history".into()));
        }
        Ok(self.name())
    }
}

impl fmt::Display for JobState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// A job that is not done yet, or a dead letter.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobInfo {
    /// The present id. It changes when the job dies, and when it returns.
    pub id: u64,
    /// The id that the publisher got.
    pub first_id: u64,
    /// The first of leased, ready, delayed and dead that one of the `groups` has.
    pub state: JobState,
    /// How often the job has failed in that group.
    pub failures: u32,
    /// The last reason in that group ([`Nack::reason`](crate::Nack::reason)).
    pub reason: Option<Bytes>,
    /// The time since that reason was stored.
    pub reason_age: Option<Duration>,
    /// The time since the job was published, if the cluster knows it.
    pub age: Option<Duration>,
    /// See [`Publish::key`](crate::Publish::key).
    pub key: Option<Bytes>,
    /// See [`Publish::tenant`](crate::Publish::tenant).
    pub tenant: Option<Bytes>,
    /// Why a ready or delayed job does not run, such as `key`.
    pub waits_for: Option<Bytes>,
    /// See [`Publish::priority`](crate::Publish::priority).
    pub priority: u8,
    /// See [`Publish::header`](crate::Publish::header).
    pub headers: BTreeMap<String, Bytes>,
    /// The length of the whole body, in bytes.
    pub size: u64,
    /// The payload, or its start with [`ListJobs::max_body`].
    pub body: Bytes,
    /// The groups that have not acknowledged the job.
    pub groups: Vec<JobInGroup>,
}

/// A job in one consumer group. What is unknown or does not apply to its state is `None`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobInGroup {
    /// The name of the group.
    pub group: Bytes,
    /// The present id in this group.
    pub id: u64,
    /// The state.
    pub state: JobState,
    /// The number of deliveries so far.
    pub attempt: Option<u32>,
    /// The number of failures.
    pub failures: Option<u32>,
    /// The last reason.
    pub reason: Option<Bytes>,
    /// The time since that reason was stored.
    pub reason_age: Option<Duration>,
    /// The rest of the delay.
    pub due_in: Option<Duration>,
    /// The rest of the lease.
    pub ttl: Option<Duration>,
    /// The node of the consumer.
    pub node: Option<u64>,
    /// The id of the consumer in CLIENT LIST of that node.
    pub client: Option<u64>,
    /// The topic that holds the dead letter.
    pub dead_letters: Option<Bytes>,
}

/// Options of [`Client::jobs`].
#[derive(Debug, Clone, Default)]
pub struct ListJobs {
    cursor: Option<Bytes>,
    count: Option<u32>,
    state: Option<JobState>,
    group: Option<Bytes>,
    max_body: Option<u32>,
}

impl ListJobs {
    /// Continues at [`JobPage::cursor`]. Default: the oldest job.
    #[must_use]
    pub fn cursor(self, cursor: impl Into<Bytes>) -> Self {
        Self { cursor: Some(cursor.into()), ..self }
    }

    /// Sets the maximum number of jobs in a page, from 1 to 1024. Default: 100.
    #[must_use]
    pub fn count(self, jobs: u32) -> Self {
        Self { count: Some(jobs), ..self }
    }

    /// Lists only the jobs in this state. Only `Dead` also looks into the topic for dead letters.
    #[must_use]
    pub fn state(self, state: JobState) -> Self {
        Self { state: Some(state), ..self }
    }

    /// Lists only the jobs of this consumer group. Default: all groups.
    #[must_use]
    pub fn group(self, group: impl Into<Bytes>) -> Self {
        Self { group: Some(group.into()), ..self }
    }

    /// Cuts each body to this length. Default: whole bodies.
    #[must_use]
    pub fn max_body(self, bytes: u32) -> Self {
        Self { max_body: Some(bytes), ..self }
    }
}

/// Options of [`Client::remove_jobs_with`].
#[derive(Debug, Clone, Default)]
pub struct RemoveJobs {
    forget_id: bool,
}

impl RemoveJobs {
    /// FORGET: frees the [`Publish::id`](crate::Publish::id) of each removed job, so that the next
    /// message with this id is stored.
    #[must_use]
    pub fn forget_id(mut self) -> Self {
        self.forget_id = true;
        self
    }

    pub(crate) fn args(self, topic: Bytes, ids: &[u64]) -> Vec<Bytes> {
        let mut args = id_args(topic, ids);
        flag(&mut args, "FORGET", self.forget_id);
        args
    }
}

/// A page of [`Client::jobs`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobPage {
    /// The jobs, oldest first. A page can be empty although more follow.
    pub jobs: Vec<JobInfo>,
    /// Where the next page begins; `None` after the last one.
    pub cursor: Option<Bytes>,
}

/// These calls take the id that [`Client::publish`] has returned with its topic, also for a dead
/// letter, or the present id.
impl Client {
    /// QGET: describes a job. Returns `None` if it is done, removed, expired or unknown.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn job_info(&self, topic: impl Into<Bytes>, id: u64) -> Result<Option<JobInfo>, Error> {
        self.get_job(topic.into(), id, None).await
    }

    /// QGET with WAIT: waits until a job is a dead letter or gone, at most for `wait`. Then returns
    /// the job without its body, or `None` if it is done or removed.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn wait_for_job(
        &self,
        topic: impl Into<Bytes>,
        id: u64,
        wait: Duration,
    ) -> Result<Option<JobInfo>, Error> {
        let place = Arc::new(self.place_for_waiting_read());
        optional(wait_for_end(place, id_args(topic.into(), &[id]), None, wait).await?, job_info)
    }

    pub(crate) async fn get_job(
        &self,
        topic: Bytes,
        id: u64,
        max_body: Option<u32>,
    ) -> Result<Option<JobInfo>, Error> {
        let mut args = id_args(topic, &[id]);
        option(&mut args, "MAXBODY", max_body);
        optional(self.send("QGET", args, RetryPolicy::Read).await?, job_info)
    }

    /// PEEK with CURSOR: returns a page of the jobs of a topic, without delivering them.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn jobs(&self, topic: impl Into<Bytes>, options: ListJobs) -> Result<JobPage, Error> {
        let mut args = vec![topic.into(), "CURSOR".into(), options.cursor.unwrap_or("0".into())];
        option(&mut args, "COUNT", options.count);
        option(&mut args, "STATE", options.state.map(JobState::name_in_search).transpose()?);
        option_bytes(&mut args, "GROUP", options.group);
        option(&mut args, "MAXBODY", options.max_body);
        let [cursor, jobs] = pair(self.send("PEEK", args, RetryPolicy::Read).await?)?;
        Ok(JobPage { jobs: list(jobs, job_info)?, cursor: Some(bytes(cursor)?).filter(|next| next != "0") })
    }

    /// QRETRY: makes delayed jobs and dead letters ready, and returns their number. A dead letter
    /// stays while a consumer has it, or if its group is deleted.
    ///
    /// # Errors
    /// See [`Error`]. Each 1024 ids are one request, and earlier requests keep their effect.
    pub async fn retry_jobs(&self, topic: impl Into<Bytes>, ids: &[u64]) -> Result<u64, Error> {
        let topic: Bytes = topic.into();
        self.change_jobs("QRETRY", ids, |ids| id_args(topic.clone(), ids)).await
    }

    /// QREMOVE: removes jobs in any state, and returns their number. A handler that works on one
    /// can no longer commit. Their [`Publish::id`](crate::Publish::id) stays in use; see
    /// [`RemoveJobs::forget_id`].
    ///
    /// # Errors
    /// As [`Client::retry_jobs`].
    pub async fn remove_jobs(&self, topic: impl Into<Bytes>, ids: &[u64]) -> Result<u64, Error> {
        self.remove_jobs_with(topic, ids, RemoveJobs::default()).await
    }

    /// Like [`Client::remove_jobs`], with options.
    ///
    /// # Errors
    /// As [`Client::retry_jobs`].
    pub async fn remove_jobs_with(
        &self,
        topic: impl Into<Bytes>,
        ids: &[u64],
        options: RemoveJobs,
    ) -> Result<u64, Error> {
        let topic: Bytes = topic.into();
        self.change_jobs("QREMOVE", ids, |ids| options.clone().args(topic.clone(), ids)).await
    }

    async fn change_jobs(
        &self,
        verb: &str,
        ids: &[u64],
        args: impl Fn(&[u64]) -> Vec<Bytes>,
    ) -> Result<u64, Error> {
        let mut changed = 0;
        for ids in ids.chunks(MANY_MAX) {
            changed += number(self.send(verb, args(ids), RetryPolicy::InSession).await?)?;
        }
        Ok(changed)
    }
}

/// Sends QGET with WAIT. If the future is dropped, the wait ends.
pub(crate) async fn wait_for_end(
    place: Arc<Place>,
    mut args: Vec<Bytes>,
    result_key: Option<Bytes>,
    wait: Duration,
) -> Result<Reply, Error> {
    option(&mut args, "MAXBODY", Some(0));
    option(&mut args, "WAIT", Some(millis(wait)));
    // Results are in database 0. A node without databases would not understand the flag.
    let database = (result_key.is_some() && place.transport().state.database() != 0).then_some(0);
    option_bytes(&mut args, "RESULT", result_key);
    let cancel = CancellationToken::new();
    let _cancel_on_drop = cancel.clone().drop_guard();
    let request =
        Request { wait, database, cancel: Some(cancel), ..Request::new("QGET", args, RetryPolicy::Read) };
    // The task outlives this future, so that it can cancel the wait.
    let read = tokio::spawn(async move { place.transport().send(request).await });
    read.await.unwrap_or(Err(Error::Closed))
}

pub(crate) fn pair(reply: Reply) -> Result<[Reply; 2], Error> {
    list(reply, Ok)?.try_into().map_err(|replies| unexpected(Reply::Array(replies)))
}

pub(crate) fn id_args(topic: Bytes, ids: &[u64]) -> Vec<Bytes> {
    std::iter::once(topic).chain(ids.iter().map(|id| id.to_string().into())).collect()
}

pub(crate) fn state(reply: Reply) -> Result<JobState, Error> {
    let all = [JobState::Ready, JobState::Delayed, JobState::Leased, JobState::Dead];
    let name = bytes(reply)?;
    all.into_iter().find(|state| name == state.name()).ok_or_else(|| unexpected(Reply::Bulk(name)))
}

fn job_info(reply: Reply) -> Result<JobInfo, Error> {
    let mut fields = Fields::of(reply)?;
    Ok(JobInfo {
        id: number(fields.take("id"))?,
        first_id: number(fields.take("first_id"))?,
        state: state(fields.take("state"))?,
        failures: small_number(fields.take("failures"))?,
        reason: optional(fields.take("reason"), bytes)?,
        reason_age: optional(fields.take("reason_age"), duration)?,
        age: optional(fields.take("age"), duration)?,
        key: optional(fields.take("key"), bytes)?,
        tenant: optional(fields.take("tenant"), bytes)?,
        waits_for: optional(fields.take("waits_for"), bytes)?,
        priority: small_number(fields.take("priority"))?,
        headers: headers(fields.take("headers"))?,
        size: number(fields.take("size"))?,
        body: bytes(fields.take("body"))?,
        groups: list(fields.take("groups"), job_in_group)?,
    })
}

fn job_in_group(reply: Reply) -> Result<JobInGroup, Error> {
    let mut fields = Fields::of(reply)?;
    Ok(JobInGroup {
        group: bytes(fields.take("group"))?,
        id: number(fields.take("id"))?,
        state: state(fields.take("state"))?,
        attempt: optional(fields.take("attempt"), small_number)?,
        failures: optional(fields.take("failures"), small_number)?,
        reason: optional(fields.take("reason"), bytes)?,
        reason_age: optional(fields.take("reason_age"), duration)?,
        due_in: optional(fields.take("due_in"), duration)?,
        ttl: optional(fields.take("ttl"), duration)?,
        node: optional(fields.take("node"), number)?,
        client: optional(fields.take("client"), number)?,
        dead_letters: optional(fields.take("dlq"), bytes)?,
    })
}
