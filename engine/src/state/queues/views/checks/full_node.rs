//! Which share of a full node's reserve a queue command may use (`shard/leader/needs.rs`).

use bytes::Bytes;
use quorate_protocol::op::{Op, QSet, Receipt};
use quorate_protocol::resources::{Demand, ReserveShare};

use crate::deliberate_bugs::Bug;
use crate::state::queues::parts::steps::{DEAD, JobKey, StepEntryKind};
use crate::state::queues::types::{GroupNumber, Tenant};
use crate::state::queues::views::View;
use crate::state::queues::views::begun_jobs::UNDER_WAY_MAX;

/// Such a signal adds little to the entry that awaits it. So it is not refused because the jobs
/// that it has let run have taken the share of results.
const SHORT_SIGNAL_BYTES: usize = 64;

impl View<'_> {
    /// Returns `None` if the command only changes rows that exist.
    pub(crate) fn reserve_share(&self, op: &Op) -> Option<ReserveShare> {
        let job_of = |topic, receipt: &Receipt| self.find_job_key(topic, receipt.id);
        // Otherwise the jobs that wait in one topic would leave no room for those of another, which
        // may send their signals.
        let has_few_begun = |job: JobKey| self.has_few_begun(job.group);
        let of_entry = |job: Option<JobKey>| match job.and_then(|job| self.steps.job(job)) {
            _ if job.is_some_and(|job| self.is_bystander(job)) => ReserveShare::Bystander,
            None if self.job_hold.get().is_some() && job.is_some_and(has_few_begun) => {
                ReserveShare::DeliveredJob
            }
            None => ReserveShare::NewJob,
            Some(_) if self.job_hold.get().is_none() => ReserveShare::BegunJob,
            Some(_) => ReserveShare::DeliveredJob.max(self.favored_share(job)),
        };
        Some(match op {
            Op::Ack(op) => {
                let receipts = op.receipts.iter().take(if self.job_hold.get().is_some() { 1 } else { 0 });
                receipts
                    .map(|it| match job_of(&op.topic, it) {
                        Some(job) if self.is_bystander(job) => ReserveShare::Bystander,
                        job => self.favored_share(job),
                    })
                    .fold(ReserveShare::Result, Ord::max)
            }
            // A command that frees room, such as HISTORY OFF, must also pass an exhausted node.
            _ if self.configures_existing(op) && op.demand() == Demand::Adds => return None,
            Op::Step(op) => of_entry(job_of(&op.topic, &op.receipt)),
            Op::Spawn(op) => {
                let groups = self.topics.number(&op.child.topic).map(|topic| self.topics.groups_of(topic));
                match of_entry(job_of(&op.topic, &op.receipt)) {
                    ReserveShare::Bystander
                        if !groups.unwrap_or_default().iter().all(|it| self.has_few_begun(*it)) =>
                    {
                        ReserveShare::DeliveredJob
                    }
                    share => share,
                }
            }
            Op::AwaitEntries(op) => match job_of(&op.topic, &op.receipt) {
                Some(job) if self.steps.has_entries_for(job, &op.awaited) => return None,
                // A job closes its inbox only once, and does so in order to end.
                Some(job) if self.steps.closes_at_once(job, &op.awaited) => {
                    of_entry(Some(job)).max(ReserveShare::Result)
                }
                job => of_entry(job),
            },
            Op::Signal(op) => {
                let job = job_of(&op.topic, &op.receipt);
                let entry = job.and_then(|job| self.steps.entry(job, &StepEntryKind::Signal.label(&op.name)));
                self.share_of_signal(job, entry.is_some(), &op.value)
            }
            Op::AddToInbox(op) => {
                let job = job_of(&op.topic, &op.receipt);
                let label = StepEntryKind::Message.label(&op.name);
                let is_expected = |job| self.waits_for_inbox(job) || self.steps.entry(job, &label).is_some();
                self.share_of_signal(job, job.is_some_and(is_expected), &op.value)
            }
            _ => ReserveShare::None,
        })
    }

    fn has_few_begun(&self, group: GroupNumber) -> bool {
        group != DEAD && self.deliveries.of(group).begun() < UNDER_WAY_MAX as usize
    }

    /// The oldest job may need more than any node has, as a tree without end does. Once it has used
    /// its share, nothing is gained by letting the jobs of other groups wait for it.
    fn is_bystander(&self, job: JobKey) -> bool {
        self.job_hold.get().is_some_and(|hold| {
            hold.is_oldest_refused.is_some()
                && hold.favored.first().is_none_or(|oldest| oldest.group != job.group)
                && self.has_few_begun(job.group)
        })
    }

    /// Returns true for a QSET that only changes the limits of a history. Even an exhausted node
    /// accepts it, because lower limits free room, and higher ones take none yet.
    pub(crate) fn only_limits_history(&self, op: &Op) -> bool {
        let Op::QSet(op) = op else { return false };
        op.history.is_some()
            && **op == QSet { topic: op.topic.clone(), history: op.history, ..QSet::default() }
            && self.topics.number(&op.topic).is_some_and(|topic| self.history.of_topic(topic).is_some())
    }

    /// A signal or a message `is_expected` if its job waits for it, or has it already.
    fn share_of_signal(&self, job: Option<JobKey>, is_expected: bool, value: &Bytes) -> ReserveShare {
        if !is_expected {
            self.favored_share(job)
        } else if self.job_hold.get().is_some() && value.len() <= SHORT_SIGNAL_BYTES {
            ReserveShare::OldestJob
        } else {
            self.favored_share(job).max(ReserveShare::Result)
        }
    }

    fn favored_share(&self, job: Option<JobKey>) -> ReserveShare {
        let hold = self.job_hold.get().filter(|_| !self.bug.is(Bug::ReserveSharedByAllJobs));
        match hold
            .zip(job)
            .and_then(|(hold, job)| hold.favored.iter().position(|key| *key == job.delivery_key()))
        {
            None => ReserveShare::None,
            Some(0) => ReserveShare::OldestJob,
            Some(_) => ReserveShare::FavoredJob,
        }
    }

    /// Returns true if a command only configures a topic, group or tenant that exists. A full node
    /// accepts that: workers do it when they start, and only they can free its room.
    fn configures_existing(&self, op: &Op) -> bool {
        let exists = |topic: &Bytes, tenant: Option<&Bytes>| {
            self.topics.find(topic).is_some_and(|topic| {
                tenant.is_none_or(|name| self.tenants.get(&topic.tenant_key(&Tenant::new(name))).is_some())
            })
        };
        match op {
            Op::QSet(op) => exists(&op.topic, None),
            Op::SetTenant(op) => exists(&op.topic, op.tenant.as_ref()),
            Op::Pause(op) => exists(&op.topic, op.tenant.as_ref()),
            Op::GroupAdd(op) => matches!(self.topics.find_group(&op.topic, op.group.as_ref()), Ok(Some(_))),
            _ => false,
        }
    }
}
