//! The work that begins each log entry: deadlines that have passed, and work that earlier entries
//! have left.

use alloc::collections::BTreeSet;
use quorate_protocol::id::ConnId;
use quorate_protocol::limits::GROUPS_MAX;
use quorate_protocol::op::OnExpiry;

use super::Queues;
use super::dead_letters::MOVE_COST;
use super::parts::deliveries::Timers;
use super::rows::{DeliveryKey, GroupNumber, TenantKey, TopicNumber};
use crate::deliberate_bugs::Bug;
use crate::shard_time::{is_over, over_at};
use crate::state::activity::DropCause;
use crate::state::outcome::{Ctx, Outcomes};
use crate::state::work_budget::{NEWEST_DEADLINES, WorkBudget};

/// The cost of ending one `Due`, in units of `WorkBudget`.
const DUE_COST: usize = 2;
/// Messages become ready in the order of their times, unless they are later than this.
const LATE_MS: u64 = 100;
/// The search for another topic's message passes at most this many pairs of a time and a group.
const PASSED_RUNS_MAX: usize = 2 * GROUPS_MAX;

/// An item with a deadline. Items with equal deadlines are processed in the order of these
/// variants. So a waiting FETCH can still get a message that becomes ready at the moment when the
/// wait ends.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    LeaseOrDelay(DeliveryKey),
    Ttl(u64),
    Rate(GroupNumber),
    TenantRate(TenantKey),
    SuspectHold(DeliveryKey),
    Waiter(u64),
    /// See `Topic::stays_until`.
    Topic(TopicNumber),
    /// The publisher ID with the first deadline.
    PublisherId,
}

/// Finds a deadline of one kind, with its time.
type FindDue<'a> = dyn Fn(&Queues) -> Option<(u64, Due)> + 'a;

impl Queues {
    /// The earliest shard time at which a lease, a delay, the wait of a FETCH or a publisher ID
    /// ends. If earlier log entries have left work for later ones, then the result is 0, so that
    /// the leader proposes the next entry at once. `clock` is the wall-clock time at which shard
    /// time was 0, in milliseconds since 1970.
    #[must_use]
    pub fn next_deadline(&self, clock: i64) -> Option<u64> {
        let has_deferred_work = self.disconnects.first().is_some()
            || self.groups.has_deferred_work()
            || self.publisher_ids.first_swept().is_some()
            || !(self.topic_commands.is_empty()
                && self.answered_redrives.is_empty()
                && self.backfills.is_empty()
                && self.tenants.revisits.is_empty()
                && self.steps.ended.is_empty()
                && self.sweeps.is_empty());
        if has_deferred_work {
            return Some(0);
        }
        let due = self.first_due().map(|(time, _)| time);
        let scheduled = self.deliveries.first_scheduled().map(|(time, _)| shard_time(time, clock));
        due.into_iter().chain(scheduled).min().map(over_at)
    }

    fn first_due(&self) -> Option<(u64, Due)> {
        self.first_of_each_kind().min()
    }

    fn first_of_each_kind(&self) -> impl Iterator<Item = (u64, Due)> {
        let firsts = [
            self.deliveries.first_deadline().map(|(time, key)| (time, Due::LeaseOrDelay(key))),
            self.ttls.first_deadline().map(|(time, id)| (time, Due::Ttl(id))),
            self.throttles.first_deadline().map(|(time, group)| (time, Due::Rate(group))),
            self.tenants.first_deadline().map(|(time, key)| (*time, Due::TenantRate(key.clone()))),
            self.suspect_holds.first().map(|(&(time, key), _)| (time, Due::SuspectHold(key))),
            self.waiters.first_deadline().map(|(time, position)| (time, Due::Waiter(position))),
            self.topics.first_deadline().map(|(time, topic)| (time, Due::Topic(topic))),
            self.publisher_ids.first_deadline().map(|(time, _)| (*time, Due::PublisherId)),
        ];
        firsts.into_iter().flatten()
    }

    /// The units of work for the TTLs and publisher IDs that are over at `time`, up to `max`.
    pub(crate) fn cleanup_units(&self, time: u64, max: usize) -> usize {
        let items = self.ttls.due(time).take(max).count() + self.publisher_ids.count_due(time, max);
        (DUE_COST * items).min(max)
    }

    /// Returns true if a deadline has passed at `time` whose end may wake a client. It visits all
    /// expired messages, so the caller must check `cleanup_units` first.
    pub(crate) fn has_awaited_deadline(&self, time: u64, clock: i64) -> bool {
        let awaited =
            self.first_of_each_kind().filter(|(_, due)| !matches!(due, Due::Ttl(_) | Due::PublisherId));
        let scheduled = self.deliveries.first_scheduled().map(|(time, _)| shard_time(time, clock));
        awaited.map(|(deadline, _)| deadline).chain(scheduled).any(|deadline| is_over(deadline, time))
            || self.is_expiry_awaited(time)
    }

    /// An expired message may become a dead letter, or let a consumer get the next one of its KEY.
    fn is_expiry_awaited(&self, time: u64) -> bool {
        let options = self.ttls.due(time).filter_map(|id| self.backlogs.options(id));
        let topics: BTreeSet<TopicNumber> = options.map(|options| options.topic).collect();
        let mut groups = topics.into_iter().flat_map(|topic| self.groups.of_topic(topic));
        groups.any(|&group| {
            self.consumers(group) > 0 || *self.settings(group).on_expiry == Some(OnExpiry::Dead)
        })
    }

    /// Returns true if messages wait for a wall-clock time (PUB AT).
    #[must_use]
    pub fn has_scheduled(&self) -> bool {
        self.deliveries.first_scheduled().is_some()
    }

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
        self.start_ages(ctx);
        // A PURGE or the end of a connection can leave work for many entries. Meanwhile, leases and
        // delays must end in time.
        let mut rest = budget.split_off_half();
        self.continue_disconnects(ctx, &mut rest, out);
        self.continue_topic_commands(ctx, &mut rest, out);
        self.continue_backfills(ctx, &mut rest);
        self.continue_revisits(ctx, &mut rest);
        self.continue_deletions(ctx, &mut rest, out);
        self.continue_retirements(ctx, &mut rest);
        self.resume_deliveries(ctx, &mut rest, out);
        self.continue_answered_redrives(ctx, &mut rest);
        self.deliver(ctx, out);
        budget.join(rest);
        while let Some((time, key)) = self.deliveries.first_scheduled() {
            if !is_over(shard_time(time, clock), ctx.time) || !budget.take(2) {
                break;
            }
            self.end_delay(ctx, key);
        }
        while let Some((time, due)) = self.first_due() {
            if !is_over(time, ctx.time) || !self.dispatch.may_move(ctx) || !budget.take(DUE_COST) {
                break;
            }
            self.end_due(ctx, (time, due), &is_live, budget, out);
        }
        self.deliver(ctx, out);
    }

    /// Ends some deadlines of each kind for which a client waits, ahead of a crowd of older ones.
    pub(crate) fn expire_newest(
        &mut self,
        ctx: &Ctx,
        clock: i64,
        is_live: impl Fn(&ConnId) -> bool,
        out: &mut Outcomes,
    ) {
        let (time, unix_ms) = (ctx.time, ctx.time.saturating_add_signed(clock));
        let kinds: [&FindDue<'_>; 6] = [
            &|it| it.passing_message(it.deliveries.scheduled(), unix_ms),
            &|it| it.passing_message(it.deliveries.deadlines(), time),
            &|it| it.ttls.newest_due(time).map(|(time, id)| (time, Due::Ttl(id))),
            &|it| it.throttles.newest_due(time).map(|(time, group)| (time, Due::Rate(group))),
            &|it| it.tenants.newest_due(time).map(|(time, key)| (*time, Due::TenantRate(key.clone()))),
            &|it| it.waiters.newest_due(time).map(|(time, position)| (time, Due::Waiter(position))),
        ];
        for find in kinds {
            let mut budget = WorkBudget::of_units(NEWEST_DEADLINES);
            while let Some(due) = find(self).filter(|_| self.dispatch.may_move(ctx) && budget.take(1)) {
                self.end_due(ctx, due, &is_live, &mut budget, out);
            }
        }
    }

    /// If the oldest timer is late, returns the newest one of another topic that is due at `now`,
    /// and among equals its first message. Otherwise the oldest, so a topic alone keeps its order.
    fn passing_message(&self, timers: &Timers, now: u64) -> Option<(u64, Due)> {
        let oldest @ &(since, (group, _)) = timers.first().filter(|(time, _)| is_over(*time, now))?;
        let before =
            |time, group| timers.range(..(time, (group, 0))).next_back().map(|(time, key)| (*time, key.0));
        let runs = core::iter::successors(before(now, 0), |&(time, group)| before(time, group));
        let mut runs = runs.take(if now - since > LATE_MS { PASSED_RUNS_MAX } else { 0 });
        let other = runs.find(|(_, other)| self.groups.get(*other).topic != self.groups.get(group).topic);
        let first = other.and_then(|(time, group)| timers.range((time, (group, 0))..).next());
        let &(time, key) = first.unwrap_or(oldest);
        Some((time, Due::LeaseOrDelay(key)))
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
            Due::Waiter(position) => self.end_wait(position, out),
            Due::Topic(topic) => {
                self.topics.change(topic, |topic| topic.stays_until = 0);
                self.remove_topic_if_idle(ctx.level, topic);
            }
            Due::PublisherId => {
                let (_, (topic, id)) = self.publisher_ids.first_deadline().expect("it is due").clone();
                self.publisher_ids.remove(self.topics.get(topic), id).expect("every index entry has a row");
                self.tally.count_drop(DropCause::DedupWindow);
                if self.bug.is(Bug::DedupWindowEndsForAll) {
                    self.topics.change(topic, |topic| topic.forgotten = ctx.at.serial());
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

/// Converts a time in milliseconds since 1970 to shard time. `clock` is the time in milliseconds
/// since 1970 at which shard time was 0.
pub(super) fn shard_time(unix_ms: u64, clock: i64) -> u64 {
    let ms = i64::try_from(unix_ms).unwrap_or(i64::MAX).saturating_sub(clock);
    u64::try_from(ms).unwrap_or(0)
}
