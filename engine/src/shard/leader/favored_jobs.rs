//! Chooses the few jobs that may run when there is no room for all that have begun. Only they may
//! use the last part of the reserve, so they can end, and that makes room for the next ones.
//!
//! A job keeps its place while it sleeps. Otherwise one job after the other would store a step and
//! fall asleep, until the reserve is gone and none can end. But a job that waits must not block the
//! others either. So it gives up its place:
//!
//! - to its children;
//! - to any job, until the steps of the shard have grown by one part of the reserve;
//! - to an older job, if its wait is long.

use alloc::vec::Vec;
use quorate_protocol::id::DeliveryKey;
use quorate_protocol::resources::JobHold;

use super::context::Context;
use crate::capacity::delivery::passing_bytes;
use crate::state::queues::{BegunJob, FAVORED_MAX, JobActivity};

/// A wait is long if it has lasted for the first time, and does not end within the second.
const LONG_WAIT_US: u64 = 10_000_000;
const DUE_SOON_MS: u64 = 60_000;

#[derive(Debug)]
struct Place {
    job: BegunJob,
    /// When the job has got the place, or has last run.
    active_us: u64,
}

#[derive(Debug, Default)]
pub(super) struct FavoredJobs {
    /// The oldest job comes first, unless its wait is long.
    places: Vec<Place>,
    /// The least `Queues::step_bytes` since there are places.
    least_step_bytes: Option<u64>,
}

impl Place {
    fn is_due(&self, cx: &Context<'_>) -> bool {
        matches!(self.job.activity, JobActivity::WaitsUntil(time_ms) if time_ms <= cx.applied.time_ms + DUE_SOON_MS)
    }

    /// This includes a ready job that no worker takes.
    fn waits_long(&self, cx: &Context<'_>) -> bool {
        cx.now >= self.active_us + LONG_WAIT_US && !self.is_due(cx)
    }

    fn yields_to(&self, cx: &Context<'_>, other: &BegunJob, may_pass: bool) -> bool {
        if self.waits_long(cx) {
            may_pass || other.seniority < self.job.seniority
        } else {
            may_pass && !matches!(self.job.activity, JobActivity::Running | JobActivity::Ready)
        }
    }
}

impl FavoredJobs {
    /// Continues with the choice of an earlier leader.
    pub(super) fn of(cx: &Context<'_>, hold: Option<&JobHold>) -> Self {
        let keys = hold.iter().flat_map(|hold| &hold.favored);
        let jobs = keys.filter_map(|key| cx.begun_job(*key));
        Self { places: jobs.map(|job| Place { job, active_us: cx.now }).collect(), least_step_bytes: None }
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = DeliveryKey> {
        self.places.iter().map(|place| place.job.key)
    }

    /// Returns true if one of the jobs will soon go on without the help of anybody.
    pub(super) fn has_due_job(&self, cx: &Context<'_>) -> bool {
        self.places.iter().any(|place| place.is_due(cx))
    }

    /// `candidates` run or are ready. Without `has_room_for_all`, there is only one place.
    pub(super) fn update(&mut self, cx: &Context<'_>, mut candidates: Vec<BegunJob>, has_room_for_all: bool) {
        self.places.retain_mut(|place| {
            let Some(job) = cx.begun_job(place.job.key) else { return false };
            if job.activity == JobActivity::Running || job.attempt != place.job.attempt {
                place.active_us = cx.now;
            }
            place.job = job;
            true
        });
        let step_bytes = cx.applied.state.queues.step_bytes();
        let least_bytes = *self
            .least_step_bytes
            .insert(self.least_step_bytes.map_or(step_bytes, |least| least.min(step_bytes)));
        let may_pass = has_room_for_all && step_bytes - least_bytes < passing_bytes(cx.resources);
        let count = if has_room_for_all { FAVORED_MAX } else { 1 };

        // A running job that finds no room keeps its handler from all others.
        candidates.retain(|job| self.keys().all(|key| key != job.key));
        candidates.sort_unstable_by_key(|job| (job.activity != JobActivity::Running, job.seniority, job.key));
        for job in candidates {
            let is_ancestor = |place: &Place| {
                place.job.activity == JobActivity::Joins && job.seniority.descends_from(place.job.seniority)
            };
            let ancestor = self.places.iter().position(is_ancestor);
            let yielding = || self.places.iter().rposition(|place| place.yields_to(cx, &job, may_pass));
            let free = (self.places.len() < count).then_some(self.places.len());
            if let Some(at) = ancestor.or(free).or_else(yielding) {
                self.places.splice(at..self.places.len().min(at + 1), [Place { job, active_us: cx.now }]);
            }
        }
        self.places.sort_by_key(|place| (place.waits_long(cx), place.job.seniority, place.job.key));
        self.places.truncate(count);
    }
}
