//! The lifetime of the keys that SET has written with JOB. `state/job_keys.rs` has the rules.

use bytes::Bytes;
use quorate_protocol::long_keys;
use quorate_protocol::op::Moment;

use super::Keys;
use super::eviction::Sample;
use super::row::{Binding, JobTie, Row};
use crate::deliberate_bugs::Bug;
use crate::state::outcome::Ctx;
use crate::state::work_budget::WorkBudget;

fn spare(row: &Row, ctx: &Ctx, kept_ms: u64) -> Row {
    row.with_lifetime(Some(Moment::Shard(ctx.time.saturating_add(kept_ms))), Some(JobTie::Spare))
}

impl Keys {
    /// Binds the key that the command at `ctx` has written to a job, or without one makes it spare.
    /// Returns false if the command has written nothing, or a later one has replaced the key.
    pub(crate) fn tie_to_job(&mut self, ctx: &Ctx, key: &Bytes, job: Option<u64>) -> bool {
        let Some(row) = self.row(key).filter(|row| row.version() == self.versions.at(ctx.at)) else {
            return false;
        };
        let kept_ms = row.deadline().map_or(0, |deadline| self.shard_time(deadline).saturating_sub(ctx.time));
        let tied = match job {
            Some(job) => row.with_lifetime(None, Some(JobTie::Bound(Binding { job, kept_ms }))),
            None => spare(row, ctx, kept_ms),
        };
        self.store(ctx, key, |_| tied);
        true
    }

    /// Makes the keys of a job spare. Returns false if `budget` does not suffice for all.
    pub(crate) fn release_from_job(&mut self, ctx: &Ctx, job: u64, budget: &mut WorkBudget) -> bool {
        let mut is_complete = true;
        self.spaces.for_each_mut(|space| {
            while let Some(row) = space.first_bound_to(job)
                && let Some(JobTie::Bound(binding)) = row.job_tie()
            {
                if !budget.take(long_keys::units(row.name())) {
                    is_complete = false;
                    return;
                }
                space.store(spare(row, ctx, binding.kept_ms), ctx.time);
            }
        });
        is_complete
    }

    /// Like `version_and_deadline`, for a cache. The end of a job invalidates nothing, so a bound
    /// key has the deadline that it would get if its job ended at `time`.
    pub(crate) fn version_and_earliest_deadline(&self, key: &Bytes, time: u64) -> (u64, Option<u64>) {
        let Some(row) = self.live_row(key, time) else { return (0, None) };
        let deadline = match row.job_tie() {
            Some(JobTie::Bound(binding)) if !self.bug.is(Bug::BoundKeyCachedForever) => {
                Some(time.saturating_add(binding.kept_ms))
            }
            _ => row.deadline().map(|deadline| self.shard_time(deadline)),
        };
        (row.version(), deadline)
    }

    /// The memory of the spare keys.
    pub(crate) fn spare_bytes(&self) -> u64 {
        self.spaces.sections().map(|section| section.of_jobs.spare_bytes()).sum()
    }

    /// The spare keys of each database, the oldest first.
    pub(crate) fn spare_keys(&self) -> impl Iterator<Item = Sample> {
        self.spaces.iter().flat_map(move |(database, space)| {
            space.spare().map(move |row| Sample {
                key: self.key_of(database, row.name()),
                version: row.version(),
                cost: row.cost(),
                touched: 0,
            })
        })
    }
}
