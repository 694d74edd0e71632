//! Which queue commands a node still accepts when its memory is full (`shard/leader/memory.rs`).

use bytes::Bytes;
use quorate_protocol::op::{Op, Receipt};

use crate::state::queues::parts::steps::{JobKey, StepEntryKind};
use crate::state::queues::types::Tenant;
use crate::state::queues::views::View;

impl View<'_> {
    /// How many quarters of the reserve for results a command may use on a full node. Jobs that
    /// have begun get more than new ones, because only their end frees memory. Returns `None` if
    /// the command needs no memory, and so is always accepted.
    pub(crate) fn reserve_quarters(&self, op: &Op) -> Option<u64> {
        let job_of = |topic, receipt: &Receipt| self.find_job_key(topic, receipt.id);
        let quarters = |job: Option<JobKey>| {
            let has_begun = job.is_some_and(|job| self.steps.job(job).is_some());
            if has_begun { 3 } else { 2 }
        };
        Some(match op {
            Op::Ack(_) => 4,
            Op::SetTenant(op) if self.changes_known_tenant(&op.topic, op.tenant.as_ref()) => return None,
            Op::Pause(op)
                if op.tenant.is_some() && self.changes_known_tenant(&op.topic, op.tenant.as_ref()) =>
            {
                return None;
            }
            Op::Step(op) => quarters(job_of(&op.topic, &op.receipt)),
            Op::Spawn(op) => quarters(job_of(&op.topic, &op.receipt)),
            Op::AwaitEntries(op) => match job_of(&op.topic, &op.receipt) {
                Some(job) if self.steps.has_entries_for(job, &op.awaited) => return None,
                job => quarters(job),
            },
            Op::Signal(op) => {
                let entry = job_of(&op.topic, &op.receipt)
                    .and_then(|job| self.steps.entry(job, &StepEntryKind::Signal.label(&op.name)));
                if entry.is_some() { 4 } else { 0 }
            }
            _ => 0,
        })
    }

    /// Returns true if a command only changes the limits or the pause in a row that exists. A full
    /// node accepts that, because a higher limit lets workers free its memory.
    fn changes_known_tenant(&self, topic: &Bytes, tenant: Option<&Bytes>) -> bool {
        self.topics.find(topic).is_some_and(|topic| {
            tenant.is_none_or(|name| self.tenants.get(&topic.tenant_key(&Tenant::new(name))).is_some())
        })
    }
}
