//! The work that begins each log entry: deadlines that have passed, and work that earlier entries
//! have left.

use quorate_protocol::id::ConnId;

use super::Queues;
use super::dead_letters::MOVE_COST;
use crate::deliberate_bugs::Bug;
use crate::shard_time::is_over;
use crate::state::activity::DropCause;
use crate::state::outcome::{Ctx, Outcomes};
use crate::state::queues::types::shard_time;
use crate::state::queues::views::deadlines::{AwaitedKind, DUE_COST, Due};
use crate::state::work_budget::{NEWEST_DEADLINES, WorkBudget};

impl Queues {
    /// Ends leases, delays, waiting FETCHes and publisher IDs whose deadline has passed, and
    /// continues work that earlier log entries have left. One entry does only as much as `budget`
    /// permits, and later entries do the rest. `is_live` is `Sessions::is_live`.
    pub fn expire(
        &mut self,
        ctx: &Ctx,
        clock: i64,
        is_live: impl Fn(&ConnId) -> bool,
        budget: &mut WorkBudget,
        out: &mut Outcomes,
    ) {
        self.set_clock(ctx, clock);
        if self.messages.start_ages(ctx) {
            self.statistics.mark_all_changed();
        }
        // A PURGE or the end of a connection can leave work for many entries. Meanwhile, leases and
        // delays must end in time.
        let mut rest = budget.split_off_half();
        self.continue_disconnects(ctx, &mut rest, out);
        self.continue_topic_commands(ctx, &mut rest, out);
        self.continue_backfills(ctx, &mut rest);
        self.continue_tenant_scans(ctx, &mut rest);
        self.continue_deletions(ctx, &mut rest, out);
        self.continue_ended_jobs(ctx, &mut rest);
        self.resume_deliveries(ctx, &mut rest, out);
        self.continue_answered_redrives(ctx, &mut rest);
        self.remove_due_events(ctx, &mut rest, out);
        self.hash_old_names(ctx, &mut rest);
        self.remove_old_dead_letters(ctx, &mut rest);
        self.deliver(ctx, out);
        budget.join(rest);
        while let Some((time, key)) = self.deliveries.first_scheduled() {
            if !is_over(shard_time(time, clock), ctx.time) || !budget.take(DUE_COST) {
                break;
            }
            self.end_delay(ctx, key);
        }
        while let Some((time, due)) = self.view().first_due() {
            if !is_over(time, ctx.time) || !self.dispatch.may_move(ctx) || !budget.take(DUE_COST) {
                break;
            }
            self.end_due(ctx, (time, due), &is_live, budget, out);
        }
        self.deliver(ctx, out);
    }

    /// Ends some of the newest deadlines of each kind for which a client may wait. Otherwise that
    /// client would wait until a million older deadlines have ended.
    pub(crate) fn expire_newest(
        &mut self,
        ctx: &Ctx,
        clock: i64,
        is_live: impl Fn(&ConnId) -> bool,
        out: &mut Outcomes,
    ) {
        for kind in AwaitedKind::ALL {
            let mut budget = WorkBudget::of_units(NEWEST_DEADLINES);
            while let Some(due) = self.view().newest_due(kind, ctx.time, clock)
                && self.dispatch.may_move(ctx)
                && budget.take(1)
            {
                self.end_due(ctx, due, &is_live, &mut budget, out);
            }
        }
    }

    fn end_due(
        &mut self,
        ctx: &Ctx,
        (time, due): (u64, Due),
        is_live: impl Fn(&ConnId) -> bool,
        budget: &mut WorkBudget,
        out: &mut Outcomes,
    ) {
        match due {
            Due::LeaseOrDelay(key) => self.end_lease_or_delay(ctx, key, is_live, out),
            Due::Ttl(id) => _ = budget.take(MOVE_COST * self.expire_message(ctx, id)),
            Due::Rate(group) => self.change_throttle(ctx, group, |_| {}),
            Due::TenantRate(key) => self.refresh_tenant(ctx, &key),
            Due::SuspectHold(key) => self.end_suspect_hold(time, key),
            Due::FetchWaiter(position) => self.end_waiting_fetch(position, out),
            Due::Topic(topic) => {
                self.topics.end_stay(topic);
                self.remove_topic_if_idle(ctx.level, topic);
            }
            Due::PublisherId => {
                let key = self.publisher_ids.first_due().expect("it is due");
                let topic = key.topic();
                self.publisher_ids.remove(self.topics.get(topic), key);
                self.statistics.mark_changed(topic);
                self.statistics.count_drop(DropCause::DedupWindow);
                if self.bug.is(Bug::DedupWindowEndsForAll) {
                    self.topics.forget_publisher_ids(topic, ctx.at.serial());
                    self.publisher_ids.forget_all(topic);
                }
                self.remove_topic_if_idle(ctx.level, topic);
            }
        }
        // A message may become ready at the same time as the wait of a FETCH ends. Then the
        // FETCH must still get the message. So the message is delivered before the next
        // deadline is handled.
        self.deliver(ctx, out);
    }
}
