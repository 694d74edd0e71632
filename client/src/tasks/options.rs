//! The options of a new job.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::format::{RESULT_HEADER, SCHEDULED_HEADER};
use super::values::encode_body;
use crate::arguments::{millis, option_bytes};
use crate::error::Error;
use crate::queues::Publish;
use crate::topic_setup::Declaration;
use crate::worker::identity::IDENTITY_HEADER;

/// Options of a job that is submitted.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct Submit {
    pub(super) name: Option<Bytes>,
    pub(super) tenant: Option<Bytes>,
    pub(super) publish: Publish,
}

/// Options of a child. It has no name, because its parent publishes it only once. It has no key,
/// because it could then wait for its own parent. By default, it has the tenant of its parent.
///
/// A child cannot be [unique](Submit::unique). Submit such a job in the transaction of a step.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct Spawn {
    pub(super) tenant: Option<Bytes>,
    pub(super) publish: Publish,
}

macro_rules! shared_options {
    () => {
        /// Says whose job it is. Tenants get fair shares of the workers, and can have limits.
        pub fn tenant(self, tenant: impl Into<String>) -> Self {
            Self { tenant: Some(tenant.into().into()), ..self }
        }

        /// Sets the priority, from 0 to 9. Jobs with a higher one run first. Default: 4.
        pub fn priority(self, priority: u8) -> Self {
            Self { publish: self.publish.priority(priority), ..self }
        }

        /// Lets the job wait for this long, at most 400 days.
        pub fn delay(self, delay: Duration) -> Self {
            Self { publish: self.publish.delay(delay), ..self }
        }

        /// Lets the job wait until this time. The times of chrono, jiff and time convert to it.
        pub fn at(self, time: impl Into<SystemTime>) -> Self {
            Self { publish: self.publish.at(time.into()), ..self }
        }

        /// Makes the job a dead letter if it still waits for a worker or a retry after this time.
        /// The job's first step or wait ends this limit.
        pub fn ttl(self, ttl: Duration) -> Self {
            Self { publish: self.publish.ttl(ttl), ..self }
        }

        /// Adds a header, such as `traceparent`.
        pub fn header(self, name: impl Into<String>, value: impl Into<Bytes>) -> Self {
            let name = name.into();
            // Copied from another job, they would give both the same idempotency keys and time.
            if name == IDENTITY_HEADER || name == SCHEDULED_HEADER {
                return self;
            }
            Self { publish: self.publish.header(name, value), ..self }
        }
    };
}

impl Submit {
    /// Short for `Submit::default().name(name)`.
    pub fn named(name: impl Into<String>) -> Self {
        Self::default().name(name)
    }

    /// Names the job, for deduplication. While the job exists, and for the task's `keep` after its
    /// end, a job with the same name is a duplicate, and is not stored.
    pub fn name(self, name: impl Into<String>) -> Self {
        Self { name: Some(name.into().into()), ..self }
    }

    /// Debounces jobs: while a job with the same text waits, this one is a duplicate, and is not
    /// stored. While that job runs, one more is stored, and runs after it. The waiting job keeps
    /// its body and tenant, so let the body be only an id. Such a job cannot have a name.
    pub fn unique(self, text: impl Into<String>) -> Self {
        Self { publish: self.publish.unique(text.into()), ..self }
    }

    /// Orders jobs: those with the same key run one at a time, in the order of their submission.
    pub fn key(self, key: impl Into<String>) -> Self {
        Self { publish: self.publish.key(key.into()), ..self }
    }

    shared_options!();

    pub(super) fn check(&self) -> Result<(), Error> {
        if self.name.is_some() && self.publish.unique.is_some() {
            let text = "a job cannot have both name and unique; use name to run it once, or unique to merge \
                        waiting jobs";
            return Err(Error::Usage(text.into()));
        }
        Ok(())
    }

    pub(super) fn args_with_body<B>(self, task: &Declaration, body: &B) -> Result<Vec<Bytes>, String>
    where
        B: Serialize + DeserializeOwned,
    {
        Ok(self.args(task, encode_body(body).map_err(|why| format!("cannot store the body: {why}"))?))
    }

    /// Returns the arguments of PUB.
    pub(super) fn args(self, task: &Declaration, body: Bytes) -> Vec<Bytes> {
        // With this header, a worker that does not know the task stores a result too.
        let publish = self.publish.header(RESULT_HEADER, millis(task.keep).to_string());
        let mut args = publish.args(task.topic.clone(), body);
        option_bytes(&mut args, "TENANT", self.tenant);
        option_bytes(&mut args, "NAME", self.name);
        args
    }
}

impl Spawn {
    shared_options!();
}
