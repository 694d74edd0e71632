//! QSET DEADTTL: removes the dead letters of a topic some time after their death.
//!
//! Invariants:
//! - No dead letter goes early. One stays while a consumer has it, or while its parent exists: a
//!   retry of the parent would otherwise repeat the finished steps of the child.
//! - A topic with DEADTTL and dead letters has a pass (`parts/dead_letter_passes.rs`).

use alloc::vec::Vec;

use super::Queues;
use super::dead_letters::MOVE_COST;
use super::job_end::JobEnd;
use crate::deliberate_bugs::Bug;
use crate::shard_time::is_over;
use crate::state::activity::DropCause;
use crate::state::outcome::Ctx;
use crate::state::queues::parts::dead_letter_passes::Pass;
use crate::state::queues::types::{DeliveryKey, TopicNumber};
use crate::state::work_budget::WorkBudget;

/// Each pass visits the dead letters again that had to stay. It pauses a millisecond for each of
/// them, and at least this long, so that a million of them cause no constant work.
const PAUSE_MIN_MS: u64 = 1000;

impl Queues {
    /// Called when the DEADTTL of a topic may have changed.
    pub(super) fn restart_dead_letter_pass(&mut self, ctx: &Ctx, topic: TopicNumber) {
        self.dead_letter_passes.remove(topic);
        self.watch_dead_letters(ctx, topic);
    }

    /// Called when a topic may have got its first dead letter.
    pub(super) fn watch_dead_letters(&mut self, ctx: &Ctx, topic: TopicNumber) {
        if self.topics.dead_ttl_ms(topic).is_some() && !self.dead_letter_passes.contains(topic) {
            self.dead_letter_passes.schedule(topic, ctx.time);
        }
    }

    pub(super) fn remove_old_dead_letters(&mut self, ctx: &Ctx, budget: &mut WorkBudget) {
        while let Some((topic, pass)) = self.dead_letter_passes.first()
            && is_over(pass.deadline, ctx.time)
            && self.dispatch.may_move(ctx)
            && budget.take(1)
        {
            self.continue_pass(ctx, topic, pass, budget);
        }
    }

    fn continue_pass(&mut self, ctx: &Ctx, topic: TopicNumber, mut pass: Pass, budget: &mut WorkBudget) {
        loop {
            let next = self.view().dead_letter_ends(topic, pass.next).next();
            let Some((id, _)) = next.filter(|(_, end)| is_over(*end, ctx.time)) else {
                return self.end_pass(ctx, topic, pass, next.map(|(_, end)| end));
            };
            if self.view().outlives_dead_ttl(id) {
                pass.kept += 1;
            } else {
                let has_events = self.history.of_topic(topic).is_some();
                budget.take(self.topics.groups_of(topic).len() * if has_events { MOVE_COST } else { 1 });
                self.remove_dead_letter(ctx, topic, id);
            }
            pass.next = id + 1;
            if !self.dispatch.may_move(ctx) || !budget.take(1) {
                return self.dead_letter_passes.save(topic, pass);
            }
        }
    }

    /// `next_end` is that of the first dead letter that is too young.
    fn end_pass(&mut self, ctx: &Ctx, topic: TopicNumber, pass: Pass, next_end: Option<u64>) {
        let deadline = if pass.kept > 0 && !self.bug.is(Bug::KeptDeadLetterForgotten) {
            Some(ctx.time.saturating_add(pass.kept.max(PAUSE_MIN_MS)))
        } else {
            next_end
        };
        match deadline.filter(|_| self.messages.backlog(topic).has_dead_letters()) {
            Some(deadline) => self.dead_letter_passes.schedule(topic, deadline),
            None => self.dead_letter_passes.remove(topic),
        }
    }

    fn remove_dead_letter(&mut self, ctx: &Ctx, topic: TopicNumber, id: u64) {
        self.backfill_early(ctx, topic, id);
        let unsettled: Vec<DeliveryKey> = self.view().unsettled(topic, id).collect();
        for key in unsettled {
            self.end_job(ctx, key, JobEnd::Expired { reason: None });
        }
        self.delete_message(ctx, topic, id);
        self.statistics.count_drop(DropCause::DeadTtl);
    }
}
