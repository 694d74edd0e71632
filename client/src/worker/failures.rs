//! Remembers the jobs that make `App::run_until_empty` fail.

use std::collections::HashMap;

use bytes::Bytes;

use super::delivery::Delivery;
use super::rules::outcome::Outcome;

#[derive(Clone)]
pub(crate) struct Failure {
    pub(crate) is_final: bool,
    pub(crate) reason: String,
}

#[derive(Default)]
pub(super) struct Failures {
    /// By topic, group and id: the number of the job's first error, and its latest error.
    jobs: HashMap<(Bytes, Option<Bytes>, u64), (u64, Failure)>,
    errors: u64,
}

impl Failures {
    pub(super) fn note(&mut self, delivery: &Delivery, outcome: &Outcome) {
        let key = (delivery.job.topic.clone(), delivery.job.group.clone(), delivery.job.first_id);
        let earlier = self.jobs.remove(&key);
        let (is_final, reason) = match (outcome, outcome.final_failure(delivery.is_last_attempt())) {
            (Outcome::RejectedByHandler(_), _) => return,
            (_, Some(reason)) => (true, reason),
            (Outcome::Failed(reason), None) => (false, reason.as_str()),
            _ => return,
        };
        let failure = Failure { is_final, reason: format!("{}: {reason}", delivery.answer().label()) };
        self.errors += 1;
        self.jobs.insert(key, (earlier.map_or(self.errors, |(number, _)| number), failure));
    }

    pub(super) fn first(&self) -> Option<Failure> {
        self.jobs.values().min_by_key(|(number, _)| *number).map(|(_, failure)| failure.clone())
    }
}
