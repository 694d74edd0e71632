//! Remembers the jobs that make `App::run_until_empty` fail.

use std::collections::HashMap;

use bytes::Bytes;

use super::context::JobContext;
use super::error::TaskError;
use crate::worker::rules::outcome::Outcome;

#[derive(Default)]
pub(super) struct Failures {
    /// By topic and id: the number of the job's first error, and its latest error.
    jobs: HashMap<(Bytes, u64), (u64, TaskError)>,
    errors: u64,
}

impl Failures {
    pub(super) fn note(&mut self, job: &JobContext, outcome: &Outcome) {
        let lease = &job.store.lease;
        let key = (lease.job.topic.clone(), job.id());
        let earlier = self.jobs.remove(&key);
        let describe = |reason: &str| format!("{}: {reason}", lease.answer().label());
        let error = match (outcome, outcome.final_failure(job.is_last_attempt())) {
            (Outcome::RejectedByHandler(_), _) => return,
            (_, Some(reason)) => TaskError::JobFailed { reason: describe(reason) },
            (Outcome::Failed(reason), None) => TaskError::DeliveryFailed { reason: describe(reason) },
            _ => return,
        };
        self.errors += 1;
        self.jobs.insert(key, (earlier.map_or(self.errors, |(number, _)| number), error));
    }

    pub(super) fn first(&self) -> Option<TaskError> {
        self.jobs.values().min_by_key(|(number, _)| *number).map(|(_, error)| error.clone())
    }
}
