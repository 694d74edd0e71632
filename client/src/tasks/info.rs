//! Describes and selects the jobs that have not ended, and dead letters.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use quorate_protocol::reply::Reply;
use serde::de::DeserializeOwned;

use super::error::TaskError;
use super::pages::{count, headers_of_sender, lossy_text, time, unreadable};
use super::values::decode_body;
use crate::arguments::option;
use crate::decode::{Fields, bytes, duration, number, optional, small_number};
use crate::error::Error;
use crate::jobs::{JobState, state};

/// A job of a task that is not done yet, or a dead letter.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaskJobInfo {
    /// The id that the sender got.
    pub id: u64,
    /// Ready, delayed, leased or dead.
    pub state: JobState,
    /// See [`Submit::name`](super::Submit::name).
    pub name: Option<String>,
    /// See [`Submit::key`](super::Submit::key).
    pub key: Option<String>,
    /// See [`Submit::tenant`](super::Submit::tenant).
    pub tenant: Option<String>,
    /// See [`Submit::priority`](super::Submit::priority).
    pub priority: u8,
    /// The headers of the sender, without those of this library.
    pub headers: BTreeMap<String, Bytes>,
    /// The stored body. [`TaskJobInfo::body`] decodes it.
    pub raw_body: Bytes,
    /// How often the job has failed since it last stored a step or began a wait.
    pub failures: u32,
    /// The reason of the last failure. Its first line is a summary.
    pub reason: Option<String>,
    /// Why a ready or delayed job does not run, such as `key` or `inbox`.
    pub waits_for: Option<String>,
    /// The process that has a leased job, as `host:pid`.
    pub worker: Option<String>,
    /// The time since the job was submitted.
    pub age: Option<Duration>,
    /// When the job was submitted.
    pub published_at: Option<SystemTime>,
    /// The number of its steps, waits, messages and children.
    pub steps: u64,
    /// The number of messages that it has not received.
    pub unread: u64,
    /// The job has closed its inbox, and accepts no further message.
    pub is_inbox_closed: bool,
    /// The job that has spawned it.
    pub parent: Option<JobParent>,
    /// The job is a child whose parent has ended or was removed.
    pub is_parent_gone: bool,
    /// Why REDRIVE leaves this dead letter: `unread`, `caught` or `cancelled`.
    pub no_redrive: Option<String>,
}

impl TaskJobInfo {
    /// Decodes the body. A search does not, because a wrong body may be why a job is dead.
    ///
    /// # Errors
    /// `InvalidValue` if the body does not fit the type.
    pub fn body<B: DeserializeOwned>(&self) -> Result<B, TaskError> {
        decode_body(&self.raw_body).map_err(|why| unreadable("body", self.id, &why))
    }

    pub(super) fn decode(reply: Reply) -> Result<Self, Error> {
        let mut fields = Fields::of(reply)?;
        Ok(Self {
            id: number(fields.take("first_id"))?,
            state: state(fields.take("state"))?,
            name: optional(fields.take("name"), lossy_text)?,
            key: optional(fields.take("key"), lossy_text)?,
            tenant: optional(fields.take("tenant"), lossy_text)?,
            priority: small_number(fields.take("priority"))?,
            headers: headers_of_sender(fields.take("headers"))?,
            raw_body: bytes(fields.take("body"))?,
            failures: optional(fields.take("failures"), small_number)?.unwrap_or(0),
            reason: optional(fields.take("reason"), lossy_text)?,
            waits_for: optional(fields.take("waits_for"), lossy_text)?,
            worker: optional(fields.take("worker"), lossy_text)?,
            age: optional(fields.take("age"), duration)?,
            published_at: optional(fields.take("published_at"), time)?,
            steps: count(fields.take("steps"))?,
            unread: count(fields.take("unread"))?,
            is_inbox_closed: count(fields.take("inbox_closed"))? == 1,
            parent: optional(fields.take("parent"), JobParent::decode)?,
            is_parent_gone: count(fields.take("parent_gone"))? == 1,
            no_redrive: optional(fields.take("no_redrive"), lossy_text)?,
        })
    }
}

/// The job that has spawned a child.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobParent {
    /// The topic of the parent.
    pub topic: String,
    /// The id of the parent.
    pub id: u64,
    /// The name of the spawn.
    pub name: String,
}

impl JobParent {
    pub(super) fn decode(reply: Reply) -> Result<Self, Error> {
        let mut fields = Fields::of(reply)?;
        Ok(Self {
            topic: lossy_text(fields.take("topic"))?,
            id: number(fields.take("id"))?,
            name: lossy_text(fields.take("name"))?,
        })
    }
}

/// Selects jobs for [`TaskClient::jobs`](super::TaskClient::jobs). A job must match all options.
/// The default selects all jobs except dead letters.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct JobFilter {
    state: Option<JobState>,
    tenant: Option<String>,
    key: Option<String>,
    contains: Option<String>,
}

impl JobFilter {
    /// Selects ready, delayed, leased or dead jobs. Those that have ended are in the history.
    pub fn state(self, state: JobState) -> Self {
        Self { state: Some(state), ..self }
    }

    /// Selects the jobs of a tenant.
    pub fn tenant(self, tenant: impl Into<String>) -> Self {
        Self { tenant: Some(tenant.into()), ..self }
    }

    /// Selects the jobs with a key.
    pub fn key(self, key: impl Into<String>) -> Self {
        Self { key: Some(key.into()), ..self }
    }

    /// Selects jobs with this text in their body or reason. Case is ignored.
    pub fn contains(self, text: impl Into<String>) -> Self {
        Self { contains: Some(text.into()), ..self }
    }

    pub(super) fn args(self, topic: Bytes) -> Result<Vec<Bytes>, Error> {
        let mut args = vec![topic];
        option(&mut args, "STATE", self.state.map(JobState::name_in_search).transpose()?);
        option(&mut args, "TENANT", self.tenant);
        option(&mut args, "KEY", self.key);
        option(&mut args, "CONTAINS", self.contains);
        Ok(args)
    }
}
