//! What FETCH has said about a job, and what follows from that.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use quorate_protocol::limits::EVENT_RESULT_BYTES_MAX;
use quorate_protocol::reply::Reply;

use super::format::{IDENTITY_HEADER, Identity, RESULT_HEADER, SCHEDULED_HEADER, beside, scheduled_time};
use super::lock_waits::TaskLocks;
use crate::arguments::millis;
use crate::client::Client;
use crate::decode::{Fields, bytes, number, optional};
use crate::error::Error;
use crate::message::Message;
use crate::topic_setup::{Retention, TopicSetup};
use crate::worker::Job;
use crate::worker::answer::Answer;
use crate::worker::delivery::Deliveries;

/// The longest lifetime of a key whose result is also in an event.
const RESULT_KEY_LIFETIME: Duration = Duration::from_secs(3600);

/// A row of FETCH with FULL.
pub(super) struct Fetched {
    pub(super) message: Message,
    pub(super) name: Option<String>,
    pub(super) key: Option<String>,
    pub(super) tenant: Option<String>,
    pub(super) scheduled_at: Option<SystemTime>,
    pub(super) identity: Identity,
    pub(super) entries: u64,
    pub(super) is_child: bool,
    pub(super) retention: Retention,
}

impl Fetched {
    pub(super) fn decode(topic: Bytes, row: Reply) -> Result<Self, Error> {
        let mut fields = Fields::of(row)?;
        let mut message = Message::take_from(topic, None, &mut fields)?;
        message.headers.remove(RESULT_HEADER);
        // A handler that passes its headers on must not give two jobs the same idempotency keys.
        let identity = match message.headers.remove(IDENTITY_HEADER).filter(|header| !header.is_empty()) {
            Some(header) => Identity::Child(header),
            None => Identity::Root { salt: number(fields.take("salt"))?, first_id: message.first_id },
        };
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        Ok(Self {
            name: optional(fields.take("name"), bytes)?.as_ref().map(text),
            key: message.key.as_ref().map(text),
            tenant: message.tenant.as_ref().map(text),
            scheduled_at: message.headers.remove(SCHEDULED_HEADER).as_deref().and_then(scheduled_time),
            message,
            identity,
            entries: optional(fields.take("steps"), number)?.unwrap_or(0),
            is_child: fields.take("parent") != Reply::Nil,
            retention: Retention::take_from(&mut fields),
        })
    }

    /// Returns whether a crash of this process could make the job a dead letter.
    pub(super) fn is_at_risk_in_crash(&self) -> bool {
        self.message.failures > 0 || self.message.is_last_attempt()
    }
}

/// One delivery of a job of a task.
pub(super) struct JobLease {
    /// Only in an app.
    pub(super) locks: Option<TaskLocks>,
    pub(super) row: Fetched,
    /// It has the locks.
    pub(super) job: Job,
    pub(super) deliveries: Arc<Deliveries>,
    pub(super) setup: Arc<TopicSetup>,
}

impl JobLease {
    pub(super) fn client(&self) -> &Client {
        &self.deliveries.client
    }

    pub(super) fn answer(&self) -> Answer<'_> {
        Answer::new(self.client(), &self.row.message)
    }

    /// Returns the first words of a command about this delivery.
    pub(super) fn command(&self, verb: &'static str) -> Vec<Bytes> {
        vec![verb.into(), self.job.topic.clone(), self.job.receipt()]
    }

    pub(super) fn key(&self, kind: &str) -> Bytes {
        beside(&self.job.topic, kind, self.row.message.first_id)
    }

    /// The lifetime of the key with a result or the progress. It is short if an event has the
    /// result.
    pub(super) fn key_lifetime_ms(&self, result_bytes: usize) -> Bytes {
        let task = &self.setup.task;
        let has_events = task.has_history && self.row.retention.history_ms > 0;
        let is_in_event = has_events && result_bytes <= EVENT_RESULT_BYTES_MAX;
        millis(if is_in_event { task.keep.min(RESULT_KEY_LIFETIME) } else { task.keep }).to_string().into()
    }

    /// Returns the option of SET that lets a key last as long as the job.
    pub(super) fn binding(&self) -> [Bytes; 3] {
        ["JOB".into(), self.job.topic.clone(), self.job.id.to_string().into()]
    }
}
