//! QPAUSE, QRESUME, the options RATE and MAXLEASED of QSET, the slowdown on a full node, and the
//! one after crashes.

use alloc::format;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::op::{Nack, Pause};
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::{Ctx, Outcome, Outcomes, Requester, push_reply};
use crate::state::queues::parts::tenants::TenantChange;
use crate::state::queues::types::{Crash, DeliveryKey, DeliverySeq, GroupNumber, ThrottleRules, TopicNumber};

impl Queues {
    /// Applies QPAUSE or QRESUME.
    pub fn set_paused(
        &mut self,
        ctx: &Ctx,
        requester: &Requester,
        op: &Pause,
        is_paused: bool,
        out: &mut Outcomes,
    ) {
        push_reply(out, *requester, self.try_set_paused(ctx, op, is_paused).err().unwrap_or(Reply::OK));
        self.deliver(ctx, out);
    }

    fn try_set_paused(&mut self, ctx: &Ctx, op: &Pause, is_paused: bool) -> Result<(), Reply> {
        if let Some(tenant) = &*op.tenant {
            return self.configure_tenant(
                ctx,
                (&op.topic, tenant),
                is_paused,
                TenantChange::Pause(is_paused),
            );
        }
        let group =
            op.group.as_ref().map(|name| self.topics.find_named_group(&op.topic, name)).transpose()?;
        if !is_paused && self.topics.find(&op.topic).is_none() {
            return Ok(());
        }
        self.view().check_topic_limit(ctx, &op.topic).map_err(|full| Reply::error(Code::QFull, full))?;
        let topic = self.open_topic(&op.topic);
        let change = |rules: &mut ThrottleRules| rules.is_paused = is_paused;
        match group {
            Some(group) => {
                self.change_throttle(ctx, group.unwrap_or_else(|| self.topics.groups_of(topic)[0]), change)
            }
            None => self.change_throttles(ctx, topic, change),
        }
        Ok(())
    }

    /// Changes the rules of all groups of a topic, also of later ones.
    pub(super) fn change_throttles(
        &mut self,
        ctx: &Ctx,
        topic: TopicNumber,
        change: impl Fn(&mut ThrottleRules),
    ) {
        self.topics.change_throttle_rules(topic, &change);
        for group in self.topics.groups_of(topic).to_vec() {
            self.change_throttle(ctx, group, &change);
        }
    }

    pub(super) fn change_throttle(
        &mut self,
        ctx: &Ctx,
        group: GroupNumber,
        change: impl Fn(&mut ThrottleRules),
    ) {
        self.throttles.change_rules(group, ctx.time, change);
        self.statistics.mark_changed(group);
        self.dispatch.wake(group);
    }

    /// Counts a NACK toward a slowdown. The leader sets `returns_max` only while a node is full.
    pub(super) fn count_return(&mut self, group: GroupNumber, op: &Nack, out: &mut Outcomes) {
        let Some(returns_max) = *op.returns_max else { return self.end_slowdown(group) };
        // A worker that stops returns its jobs with KEEP and without a delay. That is no failure.
        let is_handed_over = op.keep && !op.dead && op.delay.unwrap_or(0) == 0;
        if is_handed_over || self.bug.is(Bug::FailuresExhaustReserve) {
            return;
        }
        if self.throttles.count_return(group, returns_max) {
            out.push(Outcome::Notice(format!(
                "the memory is full, and {returns_max} jobs of {} have failed in a row; their group gets single \
                 new jobs until one succeeds",
                op.topic.escape_ascii()
            )));
        }
    }

    pub(super) fn end_slowdown(&mut self, group: GroupNumber) {
        if !self.bug.is(Bug::SlowdownNeverEnds) && self.throttles.end_slowdown(group) {
            self.dispatch.wake(group);
        }
    }

    /// Called for each lease of a connection that has ended without an answer.
    pub(super) fn count_crash_of_group(&mut self, ctx: &Ctx, key: DeliveryKey) {
        let Some(delivery) = self.deliveries.get(key).and_then(|row| row.lease()).map(|lease| lease.seq)
        else {
            return;
        };
        if !ctx.level.has(LevelChange::CrashesSlowGroups)
            || self.topics.group(key.group).is_deleted
            || self.bug.is(Bug::CrashingGroupNotSlowed)
        {
            return;
        }
        let last_delivery = DeliverySeq { entry: ctx.at.index, number: self.dispatch.delivered(ctx) };
        let hash = xxhash_rust::xxh3::xxh3_64_with_seed(
            self.topics.topic_name_of(key.group),
            ctx.at.index ^ key.group << 32,
        );
        self.throttles.count_crash(key.group, Crash { job: key.id, delivery, last_delivery, hash });
        if self.consumers.count(key.group) > 0 || self.bug.is(Bug::CrashPauseBeginsEarly) {
            self.throttles.note_consumer(key.group, ctx.time);
        }
    }

    /// The caller must wake the group.
    pub(super) fn end_crash_streak(&mut self, group: GroupNumber) {
        if !self.bug.is(Bug::AckKeepsCrashStreak) {
            self.throttles.end_crash_streak(group);
        }
    }

    /// The deliberate bugs in which only the leader knows a throttle.
    pub(super) fn lose_throttles_with_leader(&mut self) {
        self.lose_tenant_limits_with_leader();
        let (loses_rate, loses_pause) =
            (self.bug.is(Bug::RateLostWithLeader), self.bug.is(Bug::PauseLostWithLeader));
        let topics = self.messages.backlogs().take_while(|_| loses_rate || loses_pause);
        for &group in topics.flat_map(|(topic, _)| self.topics.groups_of(topic)) {
            let mut row = self.throttles.remove(group);
            row.recent.0.retain(|_| !loses_rate);
            row.rules.is_paused &= !loses_pause;
            self.throttles.set(group, row);
        }
    }
}
