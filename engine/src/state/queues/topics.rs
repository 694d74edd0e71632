//! Finds, creates and removes topics and their groups.
//!
//! Invariant: a topic exists while it has messages, publisher IDs, consumers, settings or added
//! groups, and for an hour after a message has expired.

use alloc::format;
use alloc::string::String;

use bytes::Bytes;
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::limits::TOPICS_MAX;
use quorate_protocol::op::{DEAD_LETTERS, DEFAULT_GROUP};
use quorate_protocol::reply::{Code, Reply};

use super::tables::{Due, Group, GroupNumber, Settings, Topic, TopicNumber, UsedAttempts};
use super::{LAST_NUMBER, Queues, turns};
use crate::state::outcome::Ctx;

impl Queues {
    pub(super) fn topic_number(&self, topic: &Bytes) -> Option<TopicNumber> {
        self.topics.get(topic).map(|topic| topic.number)
    }

    pub(super) fn topic(&self, number: TopicNumber) -> &Topic {
        self.topics.get(&self.index.topics[&number].name).expect("every indexed topic has a row")
    }

    /// The settings of a group's topic.
    pub(super) fn settings(&self, group: GroupNumber) -> &Settings {
        &self.topic(self.index.groups[&group].topic).settings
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
        let groups = self.topic_number(topic).map(|number| &self.index.topics[&number].groups);
        let is_wanted = |group: &&GroupNumber| {
            self.groups.get(group).expect("every indexed group has a row").name == wanted
        };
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

    /// The name of a group as clients see it in messages; `None` for the default group.
    pub(super) fn shown_name(&self, group: GroupNumber) -> Option<Bytes> {
        let name = &self.groups.get(&group).expect("every indexed group has a row").name;
        Some(name).filter(|name| *name != DEFAULT_GROUP).cloned()
    }

    /// The groups of a topic, including the deleted ones that still have rows in `deliveries`.
    pub(super) fn all_groups(&self, topic: TopicNumber) -> impl Iterator<Item = GroupNumber> {
        self.index.topics[&topic].groups.iter().copied().chain(self.index.deleted_groups(topic))
    }

    fn next_number(&mut self) -> u64 {
        let number = self.counters.change(&LAST_NUMBER, |number| {
            *number += 1;
            *number
        });
        number.expect("the row always exists")
    }

    /// Checks that a command may use this topic: it exists, or the limit permits a new topic.
    pub(super) fn check_topic_limit(&self, ctx: &Ctx, topic: &Bytes) -> Result<(), String> {
        self.check_new_topics(ctx, usize::from(self.topic_number(topic).is_none()))
    }

    pub(super) fn check_new_topics(&self, ctx: &Ctx, new: usize) -> Result<(), String> {
        let leftovers = || self.swept_topics(ctx).filter(|topic| self.is_leftover(*topic)).count();
        let total = self.topics.len() + new;
        if new > 0 && total > TOPICS_MAX && total > TOPICS_MAX + leftovers() {
            return Err(format!(
                "this shard has {TOPICS_MAX} topics, which is the limit; delete some with QDEL"
            ));
        }
        Ok(())
    }

    /// Returns the number of a topic. Creates the topic with its default group if it does not
    /// exist.
    pub(super) fn open_topic(&mut self, name: &Bytes) -> TopicNumber {
        if let Some(number) = self.topic_number(name) {
            return number;
        }
        let number = self.next_number();
        let name = Bytes::copy_from_slice(name);
        let settings = Settings::default();
        let topic = Topic {
            number,
            settings,
            purged: 0,
            expired: 0,
            stays_until: 0,
            forgotten: 0,
            used_attempts: UsedAttempts::default(),
        };
        self.index.add_topic(name.clone(), &topic);
        self.topics.insert(name, topic);
        self.add_group(number, Bytes::from_static(DEFAULT_GROUP), 0);
        number
    }

    pub(super) fn add_group(&mut self, topic: TopicNumber, name: Bytes, cursor: u64) -> GroupNumber {
        let number = self.next_number();
        let used_attempts = self.topic(topic).used_attempts;
        let group = Group {
            topic,
            name,
            cursor,
            is_deleted: false,
            is_interrupted: false,
            used_attempts,
            highest_attempt: 0,
        };
        let key_limit = self.key_limit(topic);
        self.index.add_group(number, &group, key_limit);
        self.groups.insert(number, group);
        number
    }

    /// The topics whose deleted messages may still be stored, but do not count towards a limit.
    pub(super) fn swept_topics(&self, ctx: &Ctx) -> impl Iterator<Item = TopicNumber> {
        let are_ignored = ctx.level.has(LevelChange::LeftoversIgnored);
        self.sweeps.iter().map(|(topic, _)| *topic).take_while(move |_| are_ignored)
    }

    /// Returns true if the topic has a row only because deleted messages or publisher IDs are still
    /// stored. For clients, it does not exist.
    pub(super) fn is_leftover(&self, number: TopicNumber) -> bool {
        let index = &self.index.topics[&number];
        let [group] = index.groups[..] else { return false };
        let Topic { settings, stays_until, .. } = self.topic(number);
        (index.messages, index.publisher_ids) == (index.purged, index.forgotten_ids)
            && self.index.groups[&group].consumers() == 0
            && self.shown_name(group).is_none()
            && *stays_until == 0
            && *settings == Settings::default()
    }

    /// The topic to which the dead letters of a topic move.
    pub(super) fn dead_letter_topic(&self, number: TopicNumber) -> Bytes {
        let default = || Bytes::from([&self.index.topics[&number].name, DEAD_LETTERS].concat());
        self.topic(number).settings.dlq.clone().unwrap_or_else(default)
    }

    pub(super) fn remove_topic_if_idle(&mut self, number: TopicNumber) {
        let Some(index) = self.index.topics.get(&number) else { return };
        let [group] = index.groups[..] else { return };
        let has_consumers = self.index.groups[&group].consumers() > 0;
        if index.messages + index.publisher_ids > 0 || has_consumers {
            return;
        }
        // Later log entries still need the topic.
        let is_in_use = self.answered_redrives.contains(&number)
            || self.sweeps.contains(&number)
            || self.index.deleted_groups(number).next().is_some();
        let name = index.name.clone();
        let is_default = self.groups.get(&group).is_some_and(|group| group.name == DEFAULT_GROUP);
        let Topic { settings, stays_until, .. } = self.topic(number);
        // Empty topics must not take the room of new ones.
        let stays = *stays_until > 0 && self.topics.len() <= TOPICS_MAX / 2;
        if !is_default || stays || *settings != Settings::default() || is_in_use {
            return;
        }
        self.keep_topic_until(number, 0);
        self.remove_group(group);
        self.index.topics.remove(&number);
        self.topics.remove(&name);
    }

    /// Removes a consumer group. It must have no messages and no consumers.
    pub(super) fn remove_group(&mut self, group: GroupNumber) {
        self.index.remove_group(group);
        self.groups.remove(&group);
        if !self.turns.is_empty() {
            self.turns.remove(&(group, turns::MAIN));
        }
    }

    /// Changes the time until which a topic stays even if it is empty.
    pub(super) fn keep_topic_until(&mut self, topic: TopicNumber, until: u64) {
        let name = self.index.topics[&topic].name.clone();
        let before = self.topics.change(&name, |topic| core::mem::replace(&mut topic.stays_until, until));
        self.index.due.remove(&(before.expect("every indexed topic has a row"), Due::Topic(topic)));
        if until > 0 {
            self.index.due.insert((until, Due::Topic(topic)));
        }
    }
}
