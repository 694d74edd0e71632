//! The hold on jobs while a node is short of room, and the index of the jobs that have begun.

use quorate_protocol::resources::JobHold;

use super::Queues;
use crate::state::outcome::{Ctx, Outcomes};
use crate::state::queues::parts::steps::job_key;
use crate::state::queues::types::DeliveryKey;

impl Queues {
    /// Applies `Work::HoldJobs`.
    pub(crate) fn hold_jobs(&mut self, ctx: &Ctx, hold: Option<JobHold>, out: &mut Outcomes) {
        self.job_hold.set(hold);
        for group in self.deliveries.groups_with_begun_jobs(0) {
            if self.consumers.count(group) > 0 && !self.topics.group(group).is_deleted {
                self.dispatch.wake(group);
            }
        }
        self.deliver(ctx, out);
    }

    /// Must be called when a job may have begun: it has become durable, or a durable job has got
    /// its row or its first delivery. A job that only has a signal is still new.
    #[inline]
    pub(super) fn note_begun(&mut self, key: DeliveryKey) -> bool {
        let Some(job) = self.steps.job(job_key(key)) else { return false };
        let has_begun = job.parent.is_some() || self.deliveries.get(key).is_some_and(|row| row.attempt > 0);
        has_begun && self.deliveries.begin_job(key, job.seniority())
    }
}
