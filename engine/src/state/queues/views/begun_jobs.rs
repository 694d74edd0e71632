//! Which job a group delivers while a `JobHold` is in force, and what the leader needs to know to
//! choose that hold.
//!
//! A job has *begun* if it has a parent, or has step entries and was delivered. A hold concerns
//! only the groups that have such a job. It only narrows the choice, so KEY, pauses and limits
//! still hold.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::resources::JobHold;

use super::View;
use crate::state::queues::parts::deliveries::Accepts;
use crate::state::queues::parts::steps::{WaitKind, job_key};
use crate::state::queues::types::{DeliveryKey, GroupNumber, NEVER, Seniority};

/// The length of `JobHold::favored`.
pub(crate) const FAVORED_MAX: usize = 4;
/// A group with fewer jobs under way is not the cause of a shortage, so it waits for no other.
pub(crate) const UNDER_WAY_MAX: u32 = 16;
/// One search examines this many groups, and the next one continues.
const GROUPS_MAX: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobActivity {
    Running,
    Ready,
    /// The job waits for its children.
    Joins,
    /// The job waits at most until this shard time.
    WaitsUntil(u64),
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct BegunJob {
    pub key: DeliveryKey,
    pub seniority: Seniority,
    pub attempt: u32,
    pub activity: JobActivity,
}

impl View<'_> {
    /// The ID of the next message to deliver. `new` is the next one that has no row yet.
    #[inline(always)]
    pub(crate) fn next_job(&self, group: GroupNumber, new: Option<u64>, accepts: Accepts) -> Option<u64> {
        let rows = self.deliveries.of(group);
        if rows.begun() > 0
            && let Some(hold) = self.job_hold.get()
        {
            return self.next_job_within(hold, group, new, accepts);
        }
        rows.next(new, accepts)
    }

    fn next_job_within(
        &self,
        hold: &JobHold,
        group: GroupNumber,
        new: Option<u64>,
        accepts: Accepts,
    ) -> Option<u64> {
        let is_accepted = |key| match accepts {
            Accepts::All => true,
            Accepts::NoSuspects => self.deliveries.get(key).is_some_and(|row| !row.suspicion.is_suspect()),
            Accepts::Nothing => false,
        };
        let mut favored = hold.favored.iter().copied();
        if let Some(DeliveryKey { id, .. }) =
            favored.find(|key| key.group == group && self.may_deliver(*key) && is_accepted(*key))
        {
            return Some(id);
        }
        match self.next_begun_job(group) {
            Some(id) => {
                (self.has_room_for_begun(hold, group) && is_accepted(DeliveryKey { group, id })).then_some(id)
            }
            None if self.has_room_for_new(hold, group) => self.deliveries.of(group).next(new, accepts),
            None => None,
        }
    }

    /// Returns true if a job is ready, and neither its tenant nor its key holds it back.
    fn may_deliver(&self, key: DeliveryKey) -> bool {
        let DeliveryKey { group, id } = key;
        self.deliveries.get(key).is_some_and(|row| {
            let rows = self.deliveries.of(group);
            let is_open =
                row.tenant.as_ref().and_then(|tenant| rows.share(tenant)).is_none_or(|it| it.is_open());
            row.is_ready() && is_open && !rows.waits_for_key(id, row)
        })
    }

    fn next_begun_job(&self, group: GroupNumber) -> Option<u64> {
        let (_, id) = self.deliveries.of(group).ready_begun(1).min()?;
        self.may_deliver(DeliveryKey { group, id }).then_some(id)
    }

    fn has_room_for_begun(&self, hold: &JobHold, group: GroupNumber) -> bool {
        self.deliveries.of(group).leased_begun().len() < hold.begun_max as usize
    }

    fn has_room_for_new(&self, hold: &JobHold, group: GroupNumber) -> bool {
        let rows = self.deliveries.of(group);
        let new = rows.leased() - rows.leased_begun().len();
        new < hold.new_max as usize || new + rows.begun() < hold.under_way_max as usize
    }

    /// Returns true if the hold keeps a ready job from the workers.
    pub(crate) fn waits_for_room(&self, key: DeliveryKey) -> bool {
        let group = key.group;
        let Some(hold) = self.job_hold.get().filter(|_| self.deliveries.of(group).begun() > 0) else {
            return false;
        };
        if self.deliveries.seniority(key).is_some() {
            !hold.favored.contains(&key) && !self.has_room_for_begun(hold, group)
        } else {
            self.next_begun_job(group).is_some() || !self.has_room_for_new(hold, group)
        }
    }

    /// `clock` is the wall-clock time at which shard time was 0.
    pub(crate) fn begun_job(&self, key: DeliveryKey, clock: i64) -> Option<BegunJob> {
        let (seniority, row) = (self.deliveries.seniority(key)?, self.deliveries.get(key)?);
        let activity = if row.lease().is_some() {
            JobActivity::Running
        } else if row.is_ready() {
            JobActivity::Ready
        } else if self.current_wait(job_key(key)).is_some_and(|wait| wait.kind == WaitKind::Children) {
            JobActivity::Joins
        } else {
            JobActivity::WaitsUntil(row.state.delay_end(clock).unwrap_or(NEVER))
        };
        Some(BegunJob { key, seniority, attempt: row.attempt, activity })
    }

    /// The default group of a topic, if it has jobs that have begun.
    pub(crate) fn group_with_begun_jobs(&self, topic: &Bytes) -> Option<GroupNumber> {
        self.topics.find_group(topic, None).ok()?.filter(|group| self.deliveries.of(*group).begun() > 0)
    }

    /// The oldest running jobs of each group, and the oldest that a worker could take. Begins with
    /// the group `next`, and sets it for the next call.
    pub(crate) fn oldest_active_jobs(
        &self,
        next: &mut GroupNumber,
        clock: i64,
        is_polled: impl Fn(GroupNumber) -> bool,
    ) -> Vec<BegunJob> {
        let mut groups = self.deliveries.groups_with_begun_jobs(*next);
        let mut jobs = Vec::new();
        for group in groups.by_ref().take(GROUPS_MAX).filter(|group| !self.topics.group(*group).is_deleted) {
            let rows = self.deliveries.of(group);
            let has_workers = self.consumers.count(group) > 0 || rows.leased() > 0 || is_polled(group);
            let count = if has_workers && !self.throttles.is_paused(group) { 2 * FAVORED_MAX } else { 0 };
            let ready =
                rows.ready_begun(count).filter(|(_, id)| self.may_deliver(DeliveryKey { group, id: *id }));
            let active = rows.leased_begun().iter().copied().take(2 * FAVORED_MAX).chain(ready);
            jobs.extend(active.filter_map(|(_, id)| self.begun_job(DeliveryKey { group, id }, clock)));
        }
        *next = groups.next().unwrap_or(0);
        jobs
    }
}
