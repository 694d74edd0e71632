//! QPAUSE, QRESUME, and the options RATE and MAXLEASED of QSET.
//!
//! A throttle only keeps ready messages from being leased. So a message that waits has no failure.

use quorate_protocol::op::Pause;
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use super::rows::{GroupNumber, ThrottleRules, TopicNumber};
use crate::deliberate_bugs::Bug;
use crate::shard_time::over_at;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};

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
            return self.configure_tenant(ctx, (&op.topic, tenant), is_paused, |row| {
                row.rules.is_paused = is_paused
            });
        }
        let group = op.group.as_ref().map(|name| self.find_named_group(&op.topic, name)).transpose()?;
        if !is_paused && self.topics.find(&op.topic).is_none() {
            return Ok(());
        }
        self.check_topic_limit(ctx, &op.topic).map_err(|full| Reply::error(Code::QFull, full))?;
        let topic = self.open_topic(&op.topic);
        let change = |rules: &mut ThrottleRules| rules.is_paused = is_paused;
        match group {
            Some(group) => {
                self.change_throttle(ctx, group.unwrap_or_else(|| self.groups.of_topic(topic)[0]), change)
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
        self.topics.change(topic, |topic| {
            let mut rules = topic.settings.throttle.unwrap_or_default();
            change(&mut rules);
            topic.settings.throttle.0 = (rules != ThrottleRules::default()).then_some(rules);
        });
        for group in self.groups.of_topic(topic).to_vec() {
            self.change_throttle(ctx, group, &change);
        }
    }

    /// Also forgets the deliveries that have left the window of the rate.
    pub(super) fn change_throttle(
        &mut self,
        ctx: &Ctx,
        group: GroupNumber,
        change: impl Fn(&mut ThrottleRules),
    ) {
        self.throttles.change(group, |row| {
            change(&mut row.rules);
            row.forget_old(ctx.time);
        });
        self.census.mark(group);
        self.dispatch.wake(group);
    }

    /// The first shard time at which a rate that is used up permits another delivery.
    pub(crate) fn next_rate_deadline(&self) -> Option<u64> {
        let of_group = self.throttles.first_deadline().map(|(time, _)| time);
        of_group.into_iter().chain(self.tenants.first_deadline().map(|(time, _)| *time)).min().map(over_at)
    }

    pub(super) fn is_throttled(&self, group: GroupNumber) -> bool {
        let uncounted = || usize::from(self.bug.is(Bug::MaxLeasedExceeded));
        !self.throttles.admit(group, || self.deliveries.of(group).leased().saturating_sub(uncounted()))
    }

    /// The deliberate bugs in which only the leader knows a throttle.
    pub(super) fn lose_throttles_with_leader(&mut self) {
        self.lose_tenant_limits_with_leader();
        let (loses_rate, loses_pause) =
            (self.bug.is(Bug::RateLostWithLeader), self.bug.is(Bug::PauseLostWithLeader));
        let topics = self.backlogs.iter().take_while(|_| loses_rate || loses_pause);
        for &group in topics.flat_map(|(topic, _)| self.groups.of_topic(topic)) {
            self.throttles.change(group, |row| {
                row.recent.0.retain(|_| !loses_rate);
                row.rules.is_paused &= !loses_pause;
            });
        }
    }
}
