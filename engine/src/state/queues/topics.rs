//! Finds, creates and removes topics and their groups.
//!
//! Invariant: a topic exists while it has messages, publisher IDs, consumers, settings, pauses or
//! added groups, and for an hour after a message has expired.

use alloc::format;
use alloc::string::String;

use bytes::Bytes;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::limits::LEVEL_3_TOPICS_MAX;
use quorate_protocol::op::DEFAULT_GROUP;
use quorate_protocol::reply::{Code, Reply};

use super::Queues;
use super::rows::{Group, GroupNumber, Settings, Topic, TopicNumber};
use crate::deliberate_bugs::Bug;
use crate::state::activity::DropCause;
use crate::state::outcome::Ctx;

impl Queues {
    /// The settings of a group's topic.
    pub(super) fn settings(&self, group: GroupNumber) -> &Settings {
        &self.topics.get(self.groups.get(group).topic).settings
    }

    pub(super) fn consumers(&self, group: GroupNumber) -> usize {
        self.waiters.count(group) + self.subscriptions.count(group)
    }

    /// Finds a consumer group by its name; without a name, finds the default group. Returns `None`
    /// if the topic does not exist and no name is given. If a named group does not exist, returns
    /// an error.
    pub(super) fn find_group(
        &self,
        topic: &Bytes,
        name: Option<&Bytes>,
    ) -> Result<Option<GroupNumber>, Reply> {
        let wanted = name.map_or(DEFAULT_GROUP, |name| name);
        let groups = self.topics.number(topic).map(|number| self.groups.of_topic(number));
        let is_wanted = |group: &&GroupNumber| self.groups.get(**group).name == wanted;
        match groups.map(|groups| groups.iter().find(is_wanted)) {
            Some(Some(group)) => Ok(Some(*group)),
            None if name.is_none() => Ok(None),
            _ => {
                let (topic, wanted) = (topic.escape_ascii(), wanted.escape_ascii());
                let text =
                    format!("topic {topic} has no group {wanted}; create it with GROUPADD {topic} {wanted}");
                Err(Reply::error(Code::NoGroup, text))
            }
        }
    }

    /// Like `find_group`, for a name that may be `default`.
    pub(super) fn find_named_group(&self, topic: &Bytes, name: &Bytes) -> Result<Option<GroupNumber>, Reply> {
        self.find_group(topic, Some(name).filter(|name| *name != DEFAULT_GROUP))
    }

    /// Checks that a command may use this topic: it exists, or the limit permits a new topic.
    pub(super) fn check_topic_limit(&self, ctx: &Ctx, topic: &Bytes) -> Result<(), String> {
        self.check_new_topics(ctx, usize::from(self.topics.number(topic).is_none()))
    }

    pub(super) fn check_new_topics(&self, ctx: &Ctx, new: usize) -> Result<(), String> {
        let leftovers = || self.swept_topics(ctx).filter(|topic| self.is_leftover(*topic)).count();
        let (total, max) = (self.topics.len() + new, self.max_topics(ctx.level));
        if new > 0 && total > max && total > max + leftovers() {
            return Err(format!("this shard has {max} topics, which is the limit; delete some with QDEL"));
        }
        Ok(())
    }

    fn max_topics(&self, level: FeatureLevel) -> usize {
        if level.has(LevelChange::QueueLimitsRaised) { self.max_topics } else { LEVEL_3_TOPICS_MAX }
    }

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
        self.census.mark(topic.number);
        self.backlogs.add_topic(&topic);
        self.topics.insert(name, topic);
    }

    pub(super) fn add_group(&mut self, topic: TopicNumber, name: Bytes, cursor: u64) -> GroupNumber {
        let (number, used_attempts) = (self.counters.next_number(), self.topics.get(topic).used_attempts);
        self.insert_group(number, Group { topic, name, cursor, used_attempts, ..Group::default() });
        if let Some(rules) = *self.topics.get(topic).settings.throttle {
            self.throttles.change(number, |row| row.rules = rules);
        }
        number
    }

    /// Adds the default group. It gets only later messages.
    pub(super) fn add_default_group(&mut self, ctx: &Ctx, topic: TopicNumber) {
        self.add_group(topic, Bytes::from_static(DEFAULT_GROUP), self.counters.last_id(ctx));
    }

    pub(super) fn insert_group(&mut self, number: GroupNumber, group: Group) {
        self.deliveries.add_group(number, self.key_limit(group.topic), self.bug);
        self.census.mark(group.topic);
        let backlog = self.backlogs.of(group.topic);
        self.groups.insert(number, group, backlog);
    }

    /// The topics whose deleted messages may still be stored, but do not count towards a limit.
    pub(super) fn swept_topics(&self, ctx: &Ctx) -> impl Iterator<Item = TopicNumber> {
        let are_ignored = ctx.level.has(LevelChange::LeftoversIgnored);
        self.sweeps.iter().map(|(topic, _)| *topic).take_while(move |_| are_ignored)
    }

    /// Finds a topic, unless it does not exist for clients.
    pub(super) fn visible_topic(&self, name: &Bytes) -> Option<&Topic> {
        self.topics.find(name).filter(|topic| !self.is_leftover(topic.number))
    }

    /// Returns true if the topic has a row only because deleted messages or publisher IDs are still
    /// stored. For clients, it does not exist.
    pub(super) fn is_leftover(&self, topic: TopicNumber) -> bool {
        self.backlogs.of(topic).len() + self.publisher_ids.known(topic) == 0
            && self.unused_default_group(topic).is_some()
            && self.topics.get(topic).stays_until == 0
    }

    /// If a topic has no consumers, settings or added groups: its only group.
    fn unused_default_group(&self, topic: TopicNumber) -> Option<GroupNumber> {
        let &[group] = self.groups.of_topic(topic) else { return None };
        let is_unused = self.consumers(group) == 0
            && self.throttles.rules(group).is_none()
            && self.tenants.counts(self.topics.get(topic).tenant_scope()).configured == 0
            && self.groups.get(group).name == DEFAULT_GROUP
            && (self.topics.get(topic).settings == Settings::default()
                || self.bug.is(Bug::IdleTopicLosesSettings));
        is_unused.then_some(group)
    }

    pub(super) fn remove_topic_if_idle(&mut self, level: FeatureLevel, topic: TopicNumber) {
        if !self.topics.contains(topic)
            || self.backlogs.of(topic).stored() + self.publisher_ids.stored(topic) > 0
        {
            return;
        }
        let Some(group) = self.unused_default_group(topic) else { return };
        let has_deferred_work = self.answered_redrives.contains(&topic)
            || self.sweeps.contains(&topic)
            || self.groups.deleted(topic..=topic).next().is_some();
        // Empty topics must not take the room of new ones.
        let stays = self.topics.get(topic).stays_until > 0 && self.topics.len() <= self.max_topics(level) / 2;
        if !has_deferred_work && !stays {
            self.remove_group(group);
            self.backlogs.remove_topic(topic);
            self.topics.remove(topic);
            self.census.remove(topic);
            self.tally.count_drop(DropCause::IdleTopic);
        }
    }

    /// Removes a consumer group. It must have no messages and no consumers.
    pub(super) fn remove_group(&mut self, group: GroupNumber) {
        self.throttles.remove(group);
        self.census.unmark(group);
        self.census.mark(self.groups.get(group).topic);
        self.groups.remove(group);
        self.deliveries.remove_group(group);
    }
}
