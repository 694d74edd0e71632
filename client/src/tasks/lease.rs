//! A delivery of a task, and the keys that belong to its job.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Once};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_protocol::limits::EVENT_RESULT_BYTES_MAX;
use tokio::time::Instant;

use super::format::{RESULT_HEADER, SCHEDULED_HEADER, beside};
use crate::arguments::millis;
use crate::topic_setup::TopicSetup;
use crate::worker::delivery::Delivery;

/// The longest lifetime of a key whose result is also in an event.
const RESULT_KEY_LIFETIME: Duration = Duration::from_secs(3600);

/// What the deliveries of one task in one run share.
pub(super) struct TaskContext {
    pub(super) setup: Arc<TopicSetup>,
    pub(super) progress_warned_at: Mutex<Option<Instant>>,
    pub(super) unsent_warning: Once,
    /// True after the history of the topic has refused to keep a result.
    pub(super) needs_keys: AtomicBool,
}

pub(super) struct JobLease {
    pub(super) delivery: Arc<Delivery>,
    pub(super) task: Arc<TaskContext>,
    pub(super) name: Option<String>,
    pub(super) key: Option<String>,
    pub(super) tenant: Option<String>,
    /// Without those of this library.
    pub(super) headers: BTreeMap<String, Bytes>,
}

impl Deref for JobLease {
    type Target = Delivery;

    fn deref(&self) -> &Delivery {
        &self.delivery
    }
}

impl JobLease {
    pub(super) fn new(delivery: Arc<Delivery>, task: Arc<TaskContext>) -> Self {
        let Delivery { job, row, .. } = &*delivery;
        let [name, key, tenant] = [&row.name, &job.key, &job.tenant]
            .map(|text| text.as_ref().map(|text| String::from_utf8_lossy(text).into_owned()));
        let headers =
            job.headers.iter().filter(|(name, _)| *name != RESULT_HEADER && *name != SCHEDULED_HEADER);
        let headers = headers.map(|(name, value)| (name.clone(), value.clone())).collect();
        Self { delivery, task, name, key, tenant, headers }
    }

    /// Returns the first words of a command about this delivery.
    pub(super) fn command(&self, verb: &'static str) -> Vec<Bytes> {
        vec![verb.into(), self.job.topic.clone(), self.job.receipt()]
    }

    pub(super) fn key(&self, kind: &str) -> Bytes {
        beside(&self.job.topic, kind, self.job.first_id)
    }

    /// The lifetime of the key with a result or the progress. It is short if an event has the
    /// result.
    pub(super) fn key_lifetime_ms(&self, result_bytes: usize) -> Bytes {
        let keep = self.task.setup.task.keep;
        let lifetime = if self.fits_event(result_bytes) { keep.min(RESULT_KEY_LIFETIME) } else { keep };
        millis(lifetime).to_string().into()
    }

    /// Returns whether the event can have the result, as far as the delivery shows.
    pub(super) fn fits_event(&self, result_bytes: usize) -> bool {
        let has_events = self.task.setup.task.has_history && self.row.retention.history_ms > 0;
        has_events && result_bytes <= EVENT_RESULT_BYTES_MAX
    }

    /// Returns the option of SET that lets a key last as long as the job.
    pub(super) fn binding(&self) -> [Bytes; 3] {
        ["JOB".into(), self.job.topic.clone(), self.job.id.to_string().into()]
    }
}
