//! What the deliveries of all handlers in one run share.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::health::Status;
use super::lock_waiters::LockWaiters;
use super::pending::PendingResults;
use super::rules::outcome::Outcome;
use crate::client::Client;
use crate::message::Message;

pub(crate) struct RunContext {
    /// The program's own client, whose shutdown ends the run.
    pub(crate) client: Client,
    pub(crate) stopping: CancellationToken,
    /// A job that is released from now on does not come back to this run.
    pub(super) fetches_ended: CancellationToken,
    /// Ends the handlers that still run.
    pub(super) cancelled: CancellationToken,
    pub(crate) status: Arc<Status>,
    pub(super) lock_waiters: LockWaiters,
    /// A job that has lent its slot waits to get one back.
    pub(super) is_slot_wanted: watch::Sender<bool>,
    pub(super) pending: PendingResults,
    /// Only in a run of a test.
    pub(super) failures: OnceLock<Mutex<Failures>>,
}

#[derive(Clone)]
pub(crate) struct Failure {
    pub(crate) is_final: bool,
    pub(crate) reason: String,
}

/// The jobs that make `App::run_until_empty` fail.
#[derive(Default)]
pub(super) struct Failures {
    /// By topic, group and id: the number of the job's first error, and its latest error.
    jobs: HashMap<(Bytes, Option<Bytes>, u64), (u64, Failure)>,
    errors: u64,
}

impl Failures {
    pub(super) fn note(&mut self, job: &Message, label: &str, is_last_attempt: bool, outcome: &Outcome) {
        let key = (job.topic.clone(), job.group.clone(), job.first_id);
        let earlier = self.jobs.remove(&key);
        let (is_final, reason) = match (outcome, outcome.final_failure(is_last_attempt)) {
            (Outcome::RejectedByHandler(_), _) => return,
            (_, Some(reason)) => (true, reason),
            (Outcome::Failed(reason), None) => (false, reason.as_str()),
            _ => return,
        };
        let failure = Failure { is_final, reason: format!("{label}: {reason}") };
        self.errors += 1;
        self.jobs.insert(key, (earlier.map_or(self.errors, |(number, _)| number), failure));
    }

    pub(super) fn first(&self) -> Option<Failure> {
        self.jobs.values().min_by_key(|(number, _)| *number).map(|(_, failure)| failure.clone())
    }
}
