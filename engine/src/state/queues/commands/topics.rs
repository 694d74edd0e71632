//! Creates and removes topics and their groups, and applies QSET and GROUPADD.

use bytes::Bytes;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::limits::{DELAY_MAX, KEY_LIMIT};
use quorate_protocol::op::{DEFAULT_GROUP, GroupAdd, QSet};
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use crate::deliberate_bugs::Bug;
use crate::state::activity::DropCause;
use crate::state::outcome::{Ctx, Outcomes, Requester, push_reply};
use crate::state::queues::parts::throttles::Throttle;
use crate::state::queues::parts::topic_work::Stage;
use crate::state::queues::parts::topics::Group;
use crate::state::queues::types::{GroupNumber, Topic, TopicNumber};
use crate::state::work_budget::WorkBudget;

impl Queues {
    /// Returns the number of a topic. Creates the topic with its default group if it does not
    /// exist.
    pub(super) fn open_topic(&mut self, name: &Bytes) -> TopicNumber {
        if let Some(number) = self.topics.number(name) {
            return number;
        }
        let number = self.counters.next_number();
        self.insert_topic(Bytes::copy_from_slice(name), Topic { number, ..Topic::default() });
        self.add_group(number, Bytes::from_static(DEFAULT_GROUP), 0);
        number
    }

    pub(super) fn insert_topic(&mut self, name: Bytes, topic: Topic) {
        self.statistics.mark_changed(topic.number);
        self.messages.add_topic(topic.number, topic.purged);
        self.topics.insert(name, topic);
    }

    pub(super) fn add_group(&mut self, topic: TopicNumber, name: Bytes, cursor: u64) -> GroupNumber {
        let (number, used_attempts) = (self.counters.next_number(), self.topics.get(topic).used_attempts);
        self.insert_group(number, Group { topic, name, cursor, used_attempts, ..Group::default() });
        if let Some(rules) = *self.topics.get(topic).settings.throttle {
            self.throttles.set(number, Throttle { rules, ..Throttle::default() });
        }
        number
    }

    /// Adds the default group. It gets only later messages.
    pub(super) fn add_default_group(&mut self, ctx: &Ctx, topic: TopicNumber) {
        self.add_group(topic, Bytes::from_static(DEFAULT_GROUP), self.counters.last_id(ctx));
    }

    pub(super) fn insert_group(&mut self, number: GroupNumber, group: Group) {
        self.deliveries.add_group(number, self.key_limit(group.topic));
        self.statistics.mark_changed(group.topic);
        let main = self.messages.backlog(group.topic).main();
        self.topics.insert_group(number, group, main);
    }

    /// Lets the next `deliver` examine all groups of a topic.
    pub(super) fn wake_groups(&mut self, topic: TopicNumber) {
        self.dispatch.wake_all(self.topics.groups_of(topic));
    }

    pub(super) fn remove_topic_if_idle(&mut self, level: FeatureLevel, topic: TopicNumber) {
        if !self.topics.contains(topic)
            || self.messages.backlog(topic).stored() + self.publisher_ids.stored(topic) > 0
        {
            return;
        }
        if let Some(group) = self.view().group_of_idle_topic(level, topic) {
            self.remove_group(group);
            self.messages.remove_topic(topic);
            self.topics.remove(topic);
            self.statistics.remove_summary(topic);
            self.statistics.count_drop(DropCause::IdleTopic);
        }
    }

    /// Removes a consumer group. It must have no messages and no consumers.
    pub(super) fn remove_group(&mut self, group: GroupNumber) {
        self.throttles.remove(group);
        self.statistics.unmark(group);
        self.statistics.mark_changed(self.topics.topic_of(group));
        self.topics.remove_group(group);
        self.deliveries.remove_group(group);
    }

    /// Begins a QSET: changes the settings of a topic. Either replies, or returns the work that
    /// comes before the reply.
    pub(super) fn qset(
        &mut self,
        ctx: &Ctx,
        requester: &Requester,
        mut op: QSet,
        out: &mut Outcomes,
    ) -> Option<Stage> {
        if let Err(full) = self.view().check_topic_limit(ctx, &op.topic) {
            push_reply(out, *requester, Reply::error(Code::QFull, full));
            return None;
        }
        if let Some(Some(_)) = *op.dead_ttl
            && let Err(text) = self.view().check_dead_letter_queue(&op.topic)
        {
            push_reply(out, *requester, Reply::error(Code::Err, text));
            return None;
        }
        let replies_last = op.max_deliver.is_some() && ctx.level.has(LevelChange::TopicCommandsReplyLast);
        let topic = self.open_topic(&op.topic);
        if let Some(change) = *op.throttle {
            self.change_throttles(ctx, topic, |rules| {
                rules.rate = change.rate.unwrap_or(rules.rate);
                rules.max_leased = change.max_leased.unwrap_or(rules.max_leased);
            });
        }
        if op.at_least.is_some() {
            self.keep_longer_retention(topic, &mut op);
        }
        if let Some(limits) = op.history.filter(|_| ctx.level.has(LevelChange::RetentionRaised)) {
            self.topics.set_history_off(topic, limits.is_none());
        }
        match *op.history {
            Some(Some(mut limits)) => {
                if self.bug.is(Bug::EventsNeverAge) {
                    limits.age_ms = DELAY_MAX;
                }
                self.history.set_limits(topic, limits, || self.counters.next_number());
            }
            Some(None) => self.history.delete(topic),
            None => {}
        }
        let changes_dead_ttl = op.dead_ttl.is_some();
        self.topics.apply_settings(ctx.level, topic, op);
        if changes_dead_ttl {
            self.restart_dead_letter_pass(ctx, topic);
        }
        self.apply_key_limit(topic);
        let rest = (replies_last && self.view().has_failed_messages(topic)).then_some(Stage::MovingFailed);
        if rest.is_none() {
            push_reply(out, *requester, Reply::OK);
        }
        let mut budget = WorkBudget::of_command();
        for group in self.topics.groups_of(topic).to_vec() {
            self.move_failed_messages(ctx, group, &mut budget);
        }
        // With a higher KEYLIMIT, messages that had to wait can be delivered.
        self.wake_groups(topic);
        self.deliver(ctx, out);
        self.remove_topic_if_idle(ctx.level, topic);
        rest
    }

    /// Applies the option ATLEAST: changes a QSET so that it overrides no choice of an operator.
    fn keep_longer_retention(&self, topic: TopicNumber, op: &mut QSet) {
        let row = self.topics.get(topic);
        op.dedup = op.dedup.map(|dedup_ms| dedup_ms.max(row.dedup_ms()));
        if row.settings.is_history_off.is_some() {
            op.history.0 = None;
        }
        if let Some(Some(limits)) = &mut op.history.0
            && let Some(history) = self.history.of_topic(topic)
        {
            let present = self.history.row(history).limits;
            limits.events = present.events;
            limits.age_ms = limits.age_ms.max(present.age_ms);
        }
    }

    /// The KEYLIMIT of a topic: the number of messages with the same key that consumers may process
    /// at a time.
    fn key_limit(&self, topic: TopicNumber) -> u32 {
        let limit = self.topics.get(topic).settings.key_limit.unwrap_or(KEY_LIMIT);
        if limit > 1 && self.bug.is(Bug::KeyLimitExceeded) { limit + 1 } else { limit }
    }

    /// Applies the KEYLIMIT of a topic to its groups, after it has changed.
    pub(super) fn apply_key_limit(&mut self, topic: TopicNumber) {
        let limit = self.key_limit(topic);
        for group in self.topics.live_and_deleted_groups(topic) {
            self.deliveries.set_key_limit(group, limit);
        }
        self.statistics.mark_changed(topic);
    }

    /// Begins a GROUPADD. Either replies, or returns the work that comes before the reply.
    pub(super) fn add_consumer_group(
        &mut self,
        ctx: &Ctx,
        requester: &Requester,
        op: GroupAdd,
        out: &mut Outcomes,
    ) -> Option<Stage> {
        let reply = match self.view().check_new_group(ctx, &op) {
            Ok(true) => self.create_group(ctx, &op).then_some(Reply::OK),
            Ok(false) => Some(Reply::OK),
            Err(text) => Some(Reply::error(Code::Err, text)),
        };
        let Some(reply) = reply else { return Some(Stage::Backfilling) };
        push_reply(out, *requester, reply);
        self.deliver(ctx, out);
        None
    }

    /// Returns true if the group has all its messages.
    fn create_group(&mut self, ctx: &Ctx, op: &GroupAdd) -> bool {
        let topic = self.open_topic(&op.topic);
        let name =
            op.group.as_ref().map_or(Bytes::from_static(DEFAULT_GROUP), |name| Bytes::copy_from_slice(name));
        if op.group.is_none() && matches!(self.topics.find_group(&op.topic, None), Ok(Some(_))) {
            // The command names the default group. `open_topic` has just created it together with
            // the topic, so nothing is left to do.
            return true;
        }
        let cursor = if op.from_start { self.topics.get(topic).purged } else { self.counters.last_id(ctx) };
        let group = self.add_group(topic, name, cursor);
        self.dispatch.wake(group);
        !op.from_start || self.start_backfill(ctx, topic, group)
    }
}
