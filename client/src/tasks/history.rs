//! Describes and selects the failures and ends of jobs.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use quorate_protocol::reply::Reply;
use serde::de::DeserializeOwned;

use super::error::TaskError;
use super::info::JobParent;
use super::pages::{Pages, count, headers_of_sender, lossy_text, time, unreadable};
use super::values::{decode, decode_body};
use crate::arguments::{millis, option};
use crate::client::Client;
use crate::decode::{Fields, bytes, list, number, optional, small_number, unexpected};
use crate::error::Error;

/// What a [`JobEvent`] is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum JobOutcome {
    /// The job has failed, and will run again. Its last failure is `Dead` instead.
    Failed,
    /// It has succeeded.
    Done,
    /// It has become a dead letter.
    Dead,
    /// It was cancelled.
    Removed,
    /// It was dropped at the end of its TTL.
    Expired,
}

impl JobOutcome {
    /// Returns the word of the protocol, such as `done`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::Done => "done",
            Self::Dead => "dead",
            Self::Removed => "removed",
            Self::Expired => "expired",
        }
    }

    fn decode(reply: Reply) -> Result<Self, Error> {
        let all = [Self::Failed, Self::Done, Self::Dead, Self::Removed, Self::Expired];
        let name = bytes(reply)?;
        all.into_iter().find(|outcome| name == outcome.name()).ok_or_else(|| unexpected(Reply::Bulk(name)))
    }
}

/// A failure or the end of a job. With the outcome `Failed`, the fields after `ended_at` are empty.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobEvent {
    /// What has happened.
    pub outcome: JobOutcome,
    /// The id that the sender got.
    pub id: u64,
    /// See [`Submit::name`](super::Submit::name).
    pub name: Option<String>,
    /// See [`Submit::key`](super::Submit::key).
    pub key: Option<String>,
    /// See [`Submit::tenant`](super::Submit::tenant).
    pub tenant: Option<String>,
    /// The consumer group. The workers of a task use `default`.
    pub group: String,
    /// The number of the job's latest delivery, or 0 if it had none.
    pub attempt: u32,
    /// The process that had the job, as `host:pid`.
    pub worker: Option<String>,
    /// The reason of the failure. Its first line is a summary.
    pub reason: Option<String>,
    /// When the job was submitted.
    pub published_at: Option<SystemTime>,
    /// When the worker got the job.
    pub started_at: Option<SystemTime>,
    /// The time of this event.
    pub ended_at: SystemTime,
    /// The headers of the sender, if the event has the body.
    pub headers: BTreeMap<String, Bytes>,
    /// The stored body. [`JobEvent::body`] decodes it.
    pub raw_body: Option<Bytes>,
    /// The length of the body in bytes, also if the event lacks it.
    pub size: u64,
    /// The stored result, such as `json:42`. [`JobEvent::result`] decodes it.
    pub raw_result: Option<Bytes>,
    /// The result exceeded 64 KiB, so only the job's handle can return it.
    pub is_result_too_large: bool,
    /// The job that has spawned it, if that still existed.
    pub parent: Option<JobParent>,
    /// The number of its steps, waits, messages and children.
    pub steps: u64,
    /// As many of these as fit into 64 KiB.
    pub entries: Vec<JobEntry>,
    /// The number of messages that it has not received.
    pub unread: u64,
    /// The topic to which a dead letter has moved.
    pub dead_letters: Option<String>,
}

impl JobEvent {
    /// Decodes the body. Returns `None` for the outcome `Failed`, if the body and the headers
    /// exceed 16 KiB, and for a dead letter whose topic the user may not read.
    ///
    /// # Errors
    /// `InvalidValue` if the body does not fit the type.
    pub fn body<B: DeserializeOwned>(&self) -> Result<Option<B>, TaskError> {
        self.raw_body.as_deref().map(decode_body).transpose().map_err(|why| unreadable("body", self.id, &why))
    }

    /// Decodes the result. Returns `None` unless the job is done with a result of up to 64 KiB.
    ///
    /// # Errors
    /// `InvalidValue` if the result does not fit the type.
    pub fn result<R: DeserializeOwned>(&self) -> Result<Option<R>, TaskError> {
        self.raw_result.as_deref().map(decode).transpose().map_err(|why| unreadable("result", self.id, &why))
    }

    fn decode(reply: Reply) -> Result<Self, Error> {
        let mut fields = Fields::of(reply)?;
        Ok(Self {
            outcome: JobOutcome::decode(fields.take("outcome"))?,
            id: number(fields.take("first_id"))?,
            name: optional(fields.take("name"), lossy_text)?,
            key: optional(fields.take("key"), lossy_text)?,
            tenant: optional(fields.take("tenant"), lossy_text)?,
            group: lossy_text(fields.take("group"))?,
            attempt: small_number(fields.take("attempt"))?,
            worker: optional(fields.take("worker"), lossy_text)?,
            reason: optional(fields.take("reason"), lossy_text)?,
            published_at: optional(fields.take("published_at"), time)?,
            started_at: optional(fields.take("started_at"), time)?,
            ended_at: time(fields.take("ended_at"))?,
            headers: headers_of_sender(fields.take("headers"))?,
            raw_body: optional(fields.take("body"), bytes)?,
            size: count(fields.take("size"))?,
            raw_result: optional(fields.take("result"), bytes)?,
            is_result_too_large: count(fields.take("result_too_large"))? == 1,
            parent: optional(fields.take("parent"), JobParent::decode)?,
            steps: count(fields.take("steps"))?,
            entries: JobEntry::decode_all(fields.take("entries"))?,
            unread: count(fields.take("unread"))?,
            dead_letters: optional(fields.take("dlq"), lossy_text)?,
        })
    }
}

/// A step, a wait, a message or a child, as it was at the end of its job.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobEntry {
    /// `step`, `signal`, `sleep`, `child`, `message` or `receive`.
    pub kind: String,
    /// The name of the call, or the id of a message.
    pub name: String,
    /// `open`, `done`, `failed` or `timeout`.
    pub state: String,
    /// The first KiB of what was stored, such as `json:42` or `error:no truck`.
    pub value: Option<Bytes>,
    /// The length of the whole value, in bytes.
    pub size: u64,
    /// The topic of a child.
    pub topic: Option<String>,
    /// The id of a child.
    pub id: Option<u64>,
    /// When the entry got its state.
    pub at: Option<SystemTime>,
}

impl JobEntry {
    pub(super) fn decode_all(reply: Reply) -> Result<Vec<Self>, Error> {
        Ok(optional(reply, |rows| list(rows, Self::decode))?.unwrap_or_default())
    }

    fn decode(reply: Reply) -> Result<Self, Error> {
        let mut fields = Fields::of(reply)?;
        Ok(Self {
            kind: lossy_text(fields.take("kind"))?,
            name: optional(fields.take("label"), lossy_text)?.unwrap_or(lossy_text(fields.take("name"))?),
            state: lossy_text(fields.take("state"))?,
            value: optional(fields.take("value"), bytes)?,
            size: count(fields.take("size"))?,
            topic: optional(fields.take("topic"), lossy_text)?,
            id: optional(fields.take("id"), number)?,
            at: optional(fields.take("at"), time)?,
        })
    }
}

/// Selects events for [`TaskClient::history`](super::TaskClient::history). An event must match all
/// options. The default selects all events.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct HistoryFilter {
    job: Option<u64>,
    name: Option<String>,
    tenant: Option<String>,
    key: Option<String>,
    outcome: Option<JobOutcome>,
    contains: Option<String>,
    since: Option<SystemTime>,
    until: Option<SystemTime>,
}

impl HistoryFilter {
    /// Selects the events of one job.
    pub fn job(self, id: u64) -> Self {
        Self { job: Some(id), ..self }
    }

    /// Selects the events of all jobs that had this name.
    pub fn name(self, name: impl Into<String>) -> Self {
        Self { name: Some(name.into()), ..self }
    }

    /// Selects the events of a tenant's jobs.
    pub fn tenant(self, tenant: impl Into<String>) -> Self {
        Self { tenant: Some(tenant.into()), ..self }
    }

    /// Selects the events of the jobs with a key.
    pub fn key(self, key: impl Into<String>) -> Self {
        Self { key: Some(key.into()), ..self }
    }

    /// Selects the events with an outcome.
    pub fn outcome(self, outcome: JobOutcome) -> Self {
        Self { outcome: Some(outcome), ..self }
    }

    /// Selects events with this text in their body, reason or result. Case is ignored.
    pub fn contains(self, text: impl Into<String>) -> Self {
        Self { contains: Some(text.into()), ..self }
    }

    /// Selects the events at or after this time. The times of chrono, jiff and time convert to it.
    pub fn since(self, time: impl Into<SystemTime>) -> Self {
        Self { since: Some(time.into()), ..self }
    }

    /// Selects the events before this time.
    pub fn until(self, time: impl Into<SystemTime>) -> Self {
        Self { until: Some(time.into()), ..self }
    }

    pub(super) fn events(self, client: &Client, topic: Bytes) -> Pages<JobEvent> {
        Pages::new(client, "QHISTORY", Ok(self.args(topic)), JobEvent::decode)
    }

    /// Returns the newest event that matches, without its body and values.
    pub(super) async fn newest(self, client: &Client, topic: Bytes) -> Result<Option<JobEvent>, TaskError> {
        let mut args = self.args(topic);
        args.extend(["COUNT", "1", "MAXBODY", "0"].map(Bytes::from));
        Pages::new(client, "QHISTORY", Ok(args), JobEvent::decode).next().await
    }

    fn args(self, topic: Bytes) -> Vec<Bytes> {
        // Events have whole milliseconds, so rounding up is exact for both ends of the range.
        let unix_ms = |time: SystemTime| millis(time.duration_since(UNIX_EPOCH).unwrap_or_default());
        let mut args = vec![topic];
        option(&mut args, "JOB", self.job);
        option(&mut args, "NAME", self.name);
        option(&mut args, "TENANT", self.tenant);
        option(&mut args, "KEY", self.key);
        option(&mut args, "OUTCOME", self.outcome.map(JobOutcome::name));
        option(&mut args, "CONTAINS", self.contains);
        option(&mut args, "SINCE", self.since.map(unix_ms));
        option(&mut args, "UNTIL", self.until.map(unix_ms));
        args
    }
}
