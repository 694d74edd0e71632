//! The consumer groups, and their positions in the main subqueues of their topics.
//!
//! A message of the main subqueue is *new* for a group until the group has received it. Functions
//! that need the IDs in a main subqueue get them as `main`.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Bound::{Excluded, Unbounded};
use core::ops::RangeInclusive;
use quorate_protocol::op::DEFAULT_GROUP;
use quorate_protocol::reply::{Code, Reply};

use super::{Group, Position, Topics};
use crate::collections::deque_map::DequeSet;
use crate::state::queues::types::{DeliveryKey, GroupNumber, TopicNumber, UsedAttempts};

impl Topics {
    /// Returns `None` if the group was removed. A deleted group is found until then.
    pub(crate) fn try_group(&self, group: GroupNumber) -> Option<&Group> {
        self.groups.get(&group)
    }

    pub(crate) fn group(&self, group: GroupNumber) -> &Group {
        self.try_group(group).expect("every indexed group has a row")
    }

    pub(crate) fn topic_of(&self, group: GroupNumber) -> TopicNumber {
        self.group(group).topic
    }

    pub(crate) fn topic_name_of(&self, group: GroupNumber) -> &Bytes {
        self.name(self.topic_of(group))
    }

    /// Finds a consumer group by its name; without a name, finds the default group. Returns `None`
    /// if the topic does not exist and no name is given. If a named group does not exist, returns
    /// an error.
    pub(crate) fn find_group(
        &self,
        topic: &Bytes,
        name: Option<&Bytes>,
    ) -> Result<Option<GroupNumber>, Reply> {
        let wanted = name.map_or(DEFAULT_GROUP, |name| name);
        let groups = self.number(topic).map(|number| self.groups_of(number));
        let is_wanted = |group: &&GroupNumber| self.group(**group).name == wanted;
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
    pub(crate) fn find_named_group(&self, topic: &Bytes, name: &Bytes) -> Result<Option<GroupNumber>, Reply> {
        self.find_group(topic, Some(name).filter(|name| *name != DEFAULT_GROUP))
    }

    /// The name of a group as subscribers see it; `None` for the default group.
    pub(crate) fn group_name_unless_default(&self, group: GroupNumber) -> Option<&Bytes> {
        Some(&self.group(group).name).filter(|name| *name != DEFAULT_GROUP)
    }

    /// The groups of a topic that are not deleted.
    pub(crate) fn groups_of(&self, topic: TopicNumber) -> &[GroupNumber] {
        self.by_topic.get(&topic).map_or(&[], Vec::as_slice)
    }

    /// The deleted groups that still have rows in other tables.
    pub(crate) fn deleted_groups(
        &self,
        topics: RangeInclusive<TopicNumber>,
    ) -> impl Iterator<Item = GroupNumber> {
        self.deleted.range((*topics.start(), 0)..=(*topics.end(), GroupNumber::MAX)).map(|(_, group)| *group)
    }

    pub(crate) fn live_and_deleted_groups(&self, topic: TopicNumber) -> impl Iterator<Item = GroupNumber> {
        self.groups_of(topic).iter().copied().chain(self.deleted_groups(topic..=topic))
    }

    /// Returns true if later log entries must remove a group or continue its deliveries.
    pub(crate) fn has_deferred_work(&self) -> bool {
        !self.deleted.is_empty() || !self.interrupted.is_empty()
    }

    pub(crate) fn interrupted(&self) -> impl Iterator<Item = GroupNumber> {
        self.interrupted.iter().copied()
    }

    pub(crate) fn insert_group(&mut self, number: GroupNumber, group: Group, main: &DequeSet<u64>) {
        // The last arm visits each message after the cursor. There are many only if GROUPADD FROM
        // START follows a PURGE whose messages are still stored.
        let new = match main.first() {
            _ if group.is_deleted => 0,
            Some(first) if *first > group.cursor => main.len(),
            _ => main.range((Excluded(group.cursor), Unbounded)).count(),
        };
        if group.is_deleted {
            self.deleted.insert((group.topic, number));
        } else {
            self.by_topic.entry(group.topic).or_default().push(number);
        }
        self.interrupted.extend(group.is_interrupted.then_some(number));
        self.positions.insert(number, Position { topic: group.topic, cursor: group.cursor, new });
        self.groups.insert(number, group);
    }

    /// Marks a group as deleted. It stays until its rows in the other tables are removed.
    pub(crate) fn mark_deleted(&mut self, group: GroupNumber) {
        self.groups.change(&group, |row| row.is_deleted = true);
        self.position(group).new = 0;
        let topic = self.group(group).topic;
        self.remove_from_topic(topic, group);
        self.deleted.insert((topic, group));
    }

    /// Stores in its topic which attempts a group has used, because the group is deleted. No
    /// message has a higher ID than `last_message`.
    pub(crate) fn keep_used_attempts(&mut self, group: GroupNumber, last_message: u64) {
        let &Group { topic, highest_attempt, .. } = self.group(group);
        if highest_attempt > 0 {
            self.change(topic, |topic| {
                let highest = highest_attempt.max(topic.used_attempts.highest);
                topic.used_attempts = UsedAttempts { last_message, highest };
            });
        }
    }

    pub(crate) fn remove_group(&mut self, group: GroupNumber) {
        let topic = self.groups.remove(&group).expect("the caller has seen it").topic;
        self.positions.remove(&group);
        self.deleted.remove(&(topic, group));
        self.interrupted.remove(&group);
        self.remove_from_topic(topic, group);
    }

    fn remove_from_topic(&mut self, topic: TopicNumber, group: GroupNumber) {
        let groups = self.by_topic.entry(topic).or_default();
        groups.retain(|other| *other != group);
        if groups.is_empty() {
            self.by_topic.remove(&topic);
        }
    }

    fn position(&mut self, group: GroupNumber) -> &mut Position {
        self.positions.get_mut(&group).expect("every group has a position")
    }

    pub(crate) fn cursor(&self, group: GroupNumber) -> u64 {
        self.positions[&group].cursor
    }

    pub(crate) fn new_messages(&self, group: GroupNumber) -> usize {
        self.positions[&group].new
    }

    pub(crate) fn is_new<'a>(
        &self,
        DeliveryKey { group, id }: DeliveryKey,
        main: impl FnOnce(TopicNumber) -> &'a DequeSet<u64>,
    ) -> bool {
        let position = &self.positions[&group];
        id > position.cursor && main(position.topic).contains(&id)
    }

    pub(crate) fn next_new<'a>(
        &self,
        group: GroupNumber,
        main: impl FnOnce(TopicNumber) -> &'a DequeSet<u64>,
    ) -> Option<u64> {
        let position = Some(&self.positions[&group]).filter(|position| position.new > 0)?;
        main(position.topic).range((Excluded(position.cursor), Unbounded)).next().copied()
    }

    /// Moves a group behind the message that `next_new` has returned.
    pub(crate) fn advance(&mut self, DeliveryKey { group, id }: DeliveryKey) {
        let position = self.position(group);
        position.cursor = id;
        position.new -= 1;
    }

    /// Moves a group behind all messages. None of them has a higher ID than `last`.
    pub(crate) fn skip_all(&mut self, group: GroupNumber, last: u64) {
        let position = self.position(group);
        position.cursor = last;
        position.new = 0;
        self.save_cursor(group);
    }

    /// Must be called after `advance`, before the command ends.
    pub(crate) fn save_cursor(&mut self, group: GroupNumber) {
        let cursor = self.cursor(group);
        if self.group(group).cursor != cursor {
            self.groups.change(&group, |row| row.cursor = cursor);
        }
    }

    /// Called when a message enters or leaves the main subqueue. Applies `change` to the number of
    /// new messages of each group for which it is new.
    pub(crate) fn count_new(&mut self, topic: TopicNumber, id: u64, change: impl Fn(usize) -> usize) {
        for group in self.by_topic.get(&topic).into_iter().flatten() {
            let position = self.positions.get_mut(group).expect("every group has a position");
            if id > position.cursor {
                position.new = change(position.new);
            }
        }
    }

    /// Returns a number for a delivery that no earlier delivery of the message has had in a group
    /// of this name. `last` is the number of its last delivery in this group, or 0.
    pub(crate) fn next_attempt(&mut self, DeliveryKey { group, id }: DeliveryKey, last: u32) -> u32 {
        let row = self.group(group);
        let used = if id <= row.used_attempts.last_message { row.used_attempts.highest } else { 0 };
        let attempt = last.max(used).saturating_add(1);
        if attempt > row.highest_attempt {
            self.groups.change(&group, |row| row.highest_attempt = attempt);
        }
        attempt
    }

    /// Lets the next log entry continue the deliveries of a group.
    pub(crate) fn interrupt(&mut self, group: GroupNumber) {
        self.groups.change(&group, |row| row.is_interrupted = true);
        self.interrupted.insert(group);
    }

    pub(crate) fn take_interrupted(&mut self) -> BTreeSet<GroupNumber> {
        for group in &self.interrupted {
            self.groups.change(group, |row| row.is_interrupted = false);
        }
        core::mem::take(&mut self.interrupted)
    }
}
