//! Tells those who wait for a job that it has ended: its callers (QGET WAIT), and the consumer
//! of a job that is removed.
//!
//! Invariant: a job leaves a group only through `remove_delivery`, or together with all its other
//! messages. Both note the change, so no caller misses the end.

use alloc::vec::Vec;

use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::op::GetJob;
use quorate_protocol::peer::{Push, RemovedJob};

use super::jobs::Located;
use super::rows::{DeliveryKey, TopicNumber};
use super::{JobChange, Queues};
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, Outcome, Outcomes};

impl Queues {
    /// Returns true if no group can still run the job: it is dead, or gone.
    pub(crate) fn has_ended(&self, job: &GetJob) -> bool {
        let is_dead = |message: Located| self.backlogs.origin(message.id).is_some();
        (self.bug.is(Bug::FirstDeathEndsWait) && self.find_job(&job.topic, job.id).any(is_dead))
            || self.find_job(&job.topic, job.id).all(is_dead)
    }

    /// Only a leader with waiting callers needs the changes.
    pub(crate) fn record_job_changes(&mut self, is_on: bool) {
        self.job_changes = is_on.then(Vec::new);
    }

    /// Returns the changes since `record_job_changes`, and stops recording.
    pub(crate) fn take_job_changes(&mut self) -> Vec<JobChange> {
        self.job_changes.take().unwrap_or_default()
    }

    /// Called before a message leaves a group.
    #[inline]
    pub(super) fn note_job_change(&mut self, (group, id): DeliveryKey) {
        if let Some(changes) =
            self.job_changes.as_mut().filter(|_| !self.bug.is(Bug::SettlementWakesNoCaller))
        {
            let topic = self.topics.name(self.groups.get(group).topic);
            let first_id = self.backlogs.options(id).and_then(|options| options.first_id());
            let ids = [id].into_iter().chain(first_id);
            changes.extend(ids.map(|id| JobChange { topic: topic.clone(), id: Some(id) }));
        }
    }

    /// Called when all messages leave a group of the topic.
    pub(super) fn note_topic_change(&mut self, topic: TopicNumber) {
        if let Some(changes) = self.job_changes.as_mut().filter(|_| !self.bug.is(Bug::PurgeWakesNoCaller)) {
            changes.push(JobChange { topic: self.topics.name(topic).clone(), id: None });
        }
    }

    /// Called before a command deletes a delivery that may be leased.
    pub(super) fn report_removal(&self, ctx: &Ctx, key @ (group, id): DeliveryKey, out: &mut Outcomes) {
        if ctx.level.has(LevelChange::RemovalsPushed)
            && !self.bug.is(Bug::RemovalUnreported)
            && let Some(delivery) = self.deliveries.get(key)
            && let Some(lease) = delivery.lease()
        {
            let group = self.groups.get(group);
            let (topic, attempt) = (self.topics.name(group.topic).clone(), delivery.attempt);
            let job = RemovedJob { topic, group: group.name.clone(), id, attempt };
            out.push(Outcome::Push { to: lease.conn, push: Push::Removed(job) });
        }
    }
}
