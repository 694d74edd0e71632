//! Keys that belong to jobs: the option JOB of SET.
//!
//! Such a key is *bound* while any message of its job exists, and has no deadline. Then it is
//! *spare*: it has the time of its EX or PX, and the leader evicts it earlier if its room is needed
//! (`capacity/reclaim/job_keys.rs`). The key's row says which it is, so any other write makes it
//! an ordinary key.
//!
//! Invariant: the queues report the end of each job to which a key is bound, until `Keys` has
//! released all its keys.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::op::{JobRef, Op};

use super::State;
use super::outcome::Ctx;
use super::work_budget::WorkBudget;

/// A SET with JOB.
pub(crate) struct JobKeyWrite {
    /// The position of the command in its transaction.
    pub at: usize,
    pub key: Bytes,
    /// `None` if the same transaction acknowledges the job. Otherwise a slow consumer group could
    /// keep the results of a whole backlog in memory.
    pub job: Option<JobRef>,
}

pub(crate) fn job_key_writes(commands: &[Op]) -> Vec<JobKeyWrite> {
    let mut acknowledged = None;
    let mut writes = Vec::new();
    for (at, op) in commands.iter().enumerate() {
        let Op::JobSet(op) = op else { continue };
        let acknowledged = acknowledged.get_or_insert_with(|| acknowledged_jobs(commands));
        let is_open = !acknowledged.contains(&(&op.job.topic, op.job.id));
        writes.push(JobKeyWrite {
            at,
            key: op.set.key.clone(),
            job: is_open.then(|| JobRef::clone(&op.job)),
        });
    }
    writes
}

fn acknowledged_jobs(commands: &[Op]) -> BTreeSet<(&Bytes, u64)> {
    let mut jobs = BTreeSet::new();
    for op in commands {
        if let Op::Ack(ack) = op {
            jobs.extend(ack.receipts.iter().map(|receipt| (&ack.topic, receipt.id)));
        }
    }
    jobs
}

impl State {
    /// Called after `Keys` has applied a SET with JOB at `ctx`.
    pub(super) fn tie_to_job(&mut self, ctx: &Ctx, key: &Bytes, job: Option<&JobRef>) {
        let first_id = job.and_then(|job| self.queues.view().first_id_of_stored_job(&job.topic, job.id));
        if self.keys.tie_to_job(ctx, key, first_id)
            && let Some(first_id) = first_id
        {
            self.queues.jobs_with_keys().add(first_id);
        }
    }

    /// Gives the keys of ended jobs their deadlines, as far as `budget` permits.
    #[inline]
    pub(super) fn release_job_keys(&mut self, ctx: &Ctx, budget: &mut WorkBudget) {
        while let Some(job) = self.queues.jobs_with_keys().first_ended()
            && self.keys.release_from_job(ctx, job, budget)
            && budget.take(1)
        {
            self.queues.jobs_with_keys().forget(job);
        }
    }
}
