//! Whether a topic exists for clients, and whether it can be removed.
//!
//! Invariant: a topic exists while it has messages, publisher IDs, consumers, settings, pauses or
//! added groups, and for an hour after a message has expired.

use bytes::Bytes;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::op::DEFAULT_GROUP;

use super::View;
use crate::deliberate_bugs::Bug;
use crate::state::outcome::Ctx;
use crate::state::queues::types::{GroupNumber, Settings, Topic, TopicNumber};

/// An otherwise unused topic remembers HISTORY OFF only in a shard with at most this many topics.
/// Clients do not see such a topic, so they would never delete it.
const TOPICS_MAX_FOR_HISTORY_OFF: usize = 1000;

fn has_default_settings(topic: &Topic) -> bool {
    topic.settings == Settings { is_history_off: topic.settings.is_history_off, ..Settings::default() }
}

impl View<'_> {
    /// The number of messages and publisher IDs in all topics.
    pub(crate) fn items(&self) -> u64 {
        (self.messages.len() + self.publisher_ids.len()) as u64
    }

    /// The number of groups that get a message of this topic.
    #[inline(always)]
    pub(crate) fn group_count(&self, topic: &Bytes) -> usize {
        self.topics.number(topic).map_or(1, |topic| self.topics.groups_of(topic).len())
    }

    /// The topics whose deleted messages may still be stored, but do not count towards a limit.
    pub(crate) fn swept_topics(&self, ctx: &Ctx) -> impl Iterator<Item = TopicNumber> {
        let are_ignored = ctx.level.has(LevelChange::LeftoversIgnored);
        self.topic_work.swept_topics().take_while(move |_| are_ignored)
    }

    /// Finds a topic, unless it does not exist for clients.
    pub(crate) fn visible_topic(&self, name: &Bytes) -> Option<&Topic> {
        self.topics.find(name).filter(|topic| !self.is_leftover(topic.number))
    }

    /// Returns true if the topic has a row only because deleted messages or publisher IDs are still
    /// stored. For clients, it does not exist.
    pub(crate) fn is_leftover(&self, topic: TopicNumber) -> bool {
        self.messages.backlog(topic).len() + self.publisher_ids.known(topic) == 0
            && self.unused_default_group(topic).is_some()
            && self.topics.get(topic).stays_until == 0
    }

    /// If a topic has no consumers, settings or added groups: its only group.
    fn unused_default_group(&self, topic: TopicNumber) -> Option<GroupNumber> {
        let &[group] = self.topics.groups_of(topic) else { return None };
        let is_unused = self.consumers.count(group) == 0
            && self.consumers.workers().count(group) == 0
            && self.throttles.rules(group).is_none()
            && self.history.of_topic(topic).is_none()
            && self.tenants.counts(self.topics.get(topic).tenant_scope()).configured == 0
            && self.topics.group(group).name == DEFAULT_GROUP
            && (has_default_settings(self.topics.get(topic)) || self.bug.is(Bug::IdleTopicLosesSettings));
        is_unused.then_some(group)
    }

    /// If a topic that stores nothing can be removed: its only group, which goes with it.
    pub(crate) fn group_of_idle_topic(&self, level: FeatureLevel, topic: TopicNumber) -> Option<GroupNumber> {
        let group = self.unused_default_group(topic)?;
        let has_deferred_work =
            self.topic_work.needs_topic(topic) || self.topics.deleted_groups(topic..=topic).next().is_some();
        // A topic stays to show its expired messages only while half of the limit is free.
        // Otherwise such topics could keep clients from creating new ones.
        let stays =
            self.topics.get(topic).stays_until > 0 && self.topics.len() <= self.limits.topics_at(level) / 2;
        let keeps_history_off = self.topics.get(topic).settings.is_history_off.is_some()
            && self.topics.len() <= TOPICS_MAX_FOR_HISTORY_OFF;
        (!has_deferred_work && !stays && !keeps_history_off).then_some(group)
    }

    /// Returns true if messages may move between two topics, as dead letters or by REDRIVE.
    pub(crate) fn are_related(&self, one: &Bytes, other: &Bytes) -> bool {
        let may_move = |from: &Bytes, to: &Bytes| {
            self.topics.number(from).is_some_and(|from| {
                self.messages.backlog(from).has_dead_letters_from(to)
                    || self.topics.dead_letter_topic(from) == to
            })
        };
        one == other || may_move(one, other) || may_move(other, one)
    }

    pub(crate) fn has_backfill(&self, topic: &Bytes) -> bool {
        self.topics.number(topic).is_some_and(|topic| self.topic_work.backfill(topic).is_some())
    }

    /// Returns true while new default limits are applied to the tenants of a topic.
    pub(crate) fn is_scanning_tenants(&self, topic: &Bytes) -> bool {
        self.topics.find(topic).is_some_and(|topic| self.tenants.is_scanning(topic.tenant_scope()))
    }
}
