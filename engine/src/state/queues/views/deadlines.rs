//! The deadlines of all parts, and the order in which they end.

use alloc::collections::BTreeSet;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::limits::GROUPS_MAX;
use quorate_protocol::op::OnExpiry;

use super::View;
use crate::shard_time::{is_over, over_at};
use crate::state::queues::parts::deliveries::Timers;
use crate::state::queues::types::{DeliveryKey, GroupNumber, TenantKey, TopicNumber, shard_time};

/// The cost of ending one `Due`, in units of `WorkBudget`.
pub(crate) const DUE_COST: usize = 2;
/// Messages become ready in the order of their times, unless they are later than this.
const LATE_MS: u64 = 100;
/// The search for another topic's message passes at most this many pairs of a time and a group.
const PASSED_RUNS_MAX: usize = 2 * GROUPS_MAX;

/// An item with a deadline. Items with equal deadlines are processed in the order of these
/// variants. So a waiting FETCH can still get a message that becomes ready at the moment when the
/// wait ends.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Due {
    LeaseOrDelay(DeliveryKey),
    Ttl(u64),
    Rate(GroupNumber),
    TenantRate(TenantKey),
    SuspectHold(DeliveryKey),
    FetchWaiter(u64),
    /// See `Topic::stays_until`.
    Topic(TopicNumber),
    /// The publisher ID with the first deadline.
    PublisherId,
}

/// The kinds of deadlines for which a client may wait.
#[derive(Clone, Copy)]
pub(crate) enum AwaitedKind {
    Scheduled,
    LeaseOrDelay,
    Ttl,
    Rate,
    TenantRate,
    FetchWaiter,
}

impl AwaitedKind {
    pub(crate) const ALL: [Self; 6] =
        [Self::Scheduled, Self::LeaseOrDelay, Self::Ttl, Self::Rate, Self::TenantRate, Self::FetchWaiter];
}

/// Timers, and what must be added to their times to compare them with others.
pub(crate) type ShiftedTimers<'a> = (&'a Timers, u64);

/// The lowest timer of a group at a time, among timers with this shift.
fn bound(time: u64, shift: u64, group: GroupNumber) -> (u64, DeliveryKey) {
    let (time, group) = time.checked_sub(shift).map_or((0, 0), |time| (time, group));
    (time, DeliveryKey { group, id: 0 })
}

impl View<'_> {
    /// The earliest shard time at which a lease, a delay, the wait of a FETCH or a publisher ID
    /// ends. If earlier log entries have left work for later ones, then the result is 0, so that
    /// the leader proposes the next entry at once. `clock` is the wall-clock time at which shard
    /// time was 0, in milliseconds since 1970.
    pub(crate) fn next_deadline(&self, clock: i64) -> Option<u64> {
        let has_deferred_work = self.disconnects.first().is_some()
            || self.topics.has_deferred_work()
            || self.publisher_ids.first_swept().is_some()
            || !self.topic_work.is_empty()
            || self.tenants.has_scans()
            || self.jobs_with_keys.first_ended().is_some()
            || self.steps.has_ended_jobs();
        if has_deferred_work {
            return Some(0);
        }
        let due = self.first_due().map(|(time, _)| time);
        let scheduled = self.deliveries.first_scheduled().map(|(time, _)| shard_time(time, clock));
        due.into_iter().chain(scheduled).chain(self.first_retention_end()).min().map(over_at)
    }

    /// The shard time at which an event or a dead letter may be too old.
    fn first_retention_end(&self) -> Option<u64> {
        let event = self.history.first_deadline().map(|(time, _)| time);
        event.into_iter().chain(self.dead_letter_passes.first().map(|(_, pass)| pass.deadline)).min()
    }

    /// Returns true while names or IDs of an earlier level wait for their hashes.
    #[inline]
    pub(crate) fn has_old_names(&self, level: FeatureLevel) -> bool {
        level.has(LevelChange::NamesHashed) && self.publisher_ids.first_old_text().is_some()
    }

    pub(crate) fn first_due(&self) -> Option<(u64, Due)> {
        self.first_of_each_kind().min()
    }

    fn first_of_each_kind(&self) -> impl Iterator<Item = (u64, Due)> {
        let firsts = [
            self.deliveries.delays().first().map(|&(time, key)| (time, Due::LeaseOrDelay(key))),
            self.deliveries
                .lease_ends()
                .first()
                .map(|&(time, key)| (self.downtime.shard_time(time), Due::LeaseOrDelay(key))),
            self.messages.ttls().first_deadline().map(|(time, id)| (time, Due::Ttl(id))),
            self.throttles.first_deadline().map(|(time, group)| (time, Due::Rate(group))),
            self.tenants.first_deadline().map(|(time, key)| (*time, Due::TenantRate(key.clone()))),
            self.deliveries.first_suspect_hold().map(|(time, key)| (time, Due::SuspectHold(key))),
            self.consumers
                .waiters()
                .first_deadline()
                .map(|(time, position)| (time, Due::FetchWaiter(position))),
            self.topics.first_deadline().map(|(time, topic)| (time, Due::Topic(topic))),
            self.publisher_ids
                .first_deadline()
                .map(|time| (self.downtime.shard_time(time), Due::PublisherId)),
        ];
        firsts.into_iter().flatten()
    }

    /// A deadline of this kind that has passed lately before the shard time `time`.
    pub(crate) fn newest_due(&self, kind: AwaitedKind, time: u64, clock: i64) -> Option<(u64, Due)> {
        match kind {
            AwaitedKind::Scheduled => {
                self.passing_message([(self.deliveries.scheduled(), 0)], time.saturating_add_signed(clock))
            }
            AwaitedKind::LeaseOrDelay => self.passing_message(self.leases_and_delays(), time),
            AwaitedKind::Ttl => self.messages.ttls().newest_due(time).map(|(time, id)| (time, Due::Ttl(id))),
            AwaitedKind::Rate => {
                self.throttles.newest_due(time).map(|(time, group)| (time, Due::Rate(group)))
            }
            AwaitedKind::TenantRate => {
                self.tenants.newest_due(time).map(|(time, key)| (*time, Due::TenantRate(key.clone())))
            }
            AwaitedKind::FetchWaiter => self
                .consumers
                .waiters()
                .newest_due(time)
                .map(|(time, position)| (time, Due::FetchWaiter(position))),
        }
    }

    pub(crate) fn leases_and_delays(&self) -> [ShiftedTimers<'_>; 2] {
        [(self.deliveries.lease_ends(), self.downtime.total_ms), (self.deliveries.delays(), 0)]
    }

    /// The lease or delay that ends next at `now`. That is the oldest one, so that a topic keeps
    /// its order. But if the oldest is more than `LATE_MS` late, its topic may have a million more.
    /// Then it is the newest due one of another topic, which must not wait for them.
    fn passing_message<const N: usize>(&self, all: [ShiftedTimers<'_>; N], now: u64) -> Option<(u64, Due)> {
        // The first timer from a time and a group on, and the last one before them.
        let from = |time, group| {
            let firsts = all.iter().filter_map(|&(timers, shift)| {
                let found = timers.range(bound(time, shift, group)..).next();
                found.map(|&(time, key)| (time.saturating_add(shift), key))
            });
            firsts.min()
        };
        let before = |time, group| {
            let lasts = all.iter().filter_map(|&(timers, shift)| {
                let found = timers.range(..bound(time, shift, group)).next_back();
                found.map(|&(time, key)| (time.saturating_add(shift), key.group))
            });
            lasts.max()
        };
        let oldest @ (since, DeliveryKey { group, .. }) =
            from(0, 0).filter(|(time, _)| is_over(*time, now))?;
        let runs = core::iter::successors(before(now, 0), |&(time, group)| before(time, group));
        let mut runs = runs.take(if now - since > LATE_MS { PASSED_RUNS_MAX } else { 0 });
        let other = runs.find(|(_, other)| self.topics.topic_of(*other) != self.topics.topic_of(group));
        let (time, key) = other.and_then(|(time, group)| from(time, group)).unwrap_or(oldest);
        Some((time, Due::LeaseOrDelay(key)))
    }

    /// The units of work for the TTLs and publisher IDs that are over at `time`, up to `max`.
    pub(crate) fn cleanup_units(&self, time: u64, max: usize) -> usize {
        let items = self.messages.ttls().due(time).take(max).count()
            + self.publisher_ids.count_due(self.downtime.lease_time(time), max);
        (DUE_COST * items).min(max)
    }

    /// Returns true if a deadline has passed at `time` whose end may wake a client. It visits all
    /// expired messages, so the caller must check `cleanup_units` first.
    pub(crate) fn has_awaited_deadline(&self, time: u64, clock: i64) -> bool {
        let awaited =
            self.first_of_each_kind().filter(|(_, due)| !matches!(due, Due::Ttl(_) | Due::PublisherId));
        let scheduled = self.deliveries.first_scheduled().map(|(time, _)| shard_time(time, clock));
        awaited.map(|(deadline, _)| deadline).chain(scheduled).any(|deadline| is_over(deadline, time))
            || self.topic_work.command_count() > 0
            || self.is_expiry_awaited(time)
            // Nobody waits for these, but they are due about once a second, and may be millions.
            || self.first_retention_end().is_some_and(|deadline| is_over(deadline, time))
    }

    /// An expired message may become a dead letter, or let a consumer get the next one of its KEY.
    fn is_expiry_awaited(&self, time: u64) -> bool {
        let options = self.messages.ttls().due(time).filter_map(|id| self.messages.options(id));
        let topics: BTreeSet<TopicNumber> = options.map(|options| options.topic()).collect();
        let mut groups = topics.into_iter().flat_map(|topic| self.topics.groups_of(topic));
        groups.any(|&group| {
            self.consumers.count(group) > 0
                || *self.topics.settings_of(group).on_expiry == Some(OnExpiry::Dead)
        })
    }

    /// Returns true if messages wait for a wall-clock time (PUB AT).
    pub(crate) fn has_scheduled(&self) -> bool {
        self.deliveries.first_scheduled().is_some()
    }

    /// The first shard time at which a rate that is used up permits another delivery.
    pub(crate) fn next_rate_deadline(&self) -> Option<u64> {
        let of_group = self.throttles.first_deadline().map(|(time, _)| time);
        of_group.into_iter().chain(self.tenants.first_deadline().map(|(time, _)| *time)).min().map(over_at)
    }
}
