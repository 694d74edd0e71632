//! The consumer groups, and their positions in the main subqueues of their topics.
//!
//! A message of the main subqueue is *new* for a group until the group has received it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Bound::{Excluded, Unbounded};
use core::ops::RangeInclusive;
use quorate_protocol::op::DEFAULT_GROUP;

use super::backlogs::{Backlog, Backlogs};
use crate::deferred_drop::DeferredDrop;
use crate::state::ordered_table::{Table, discard};
use crate::state::queues::rows::{DeliveryKey, Group, GroupNumber, TopicNumber};
use crate::state::table_id::TableId;
use crate::state::tables::tables;

#[derive(PartialEq)]
struct Position {
    topic: TopicNumber,
    /// Ahead of `Group::cursor` until `save_cursor`, so that a batch changes the row once.
    cursor: u64,
    /// The number of new messages. A deleted group has none.
    new: usize,
}

tables! {
    #[cfg_attr(test, derive(PartialEq))]
    pub(crate) struct Groups {
        replicated {
            rows: Table<GroupNumber, Group> = Table::new(TableId::Groups),
        }
        local {
            positions: BTreeMap<GroupNumber, Position>,
            /// The groups that are not deleted, the oldest first.
            by_topic: BTreeMap<TopicNumber, Vec<GroupNumber>>,
            /// Separate from `by_topic`, so that commands do not take longer while there are many.
            deleted: BTreeSet<(TopicNumber, GroupNumber)>,
            interrupted: BTreeSet<GroupNumber>,
        }
    }
}

impl Groups {
    pub(crate) fn find(&self, group: GroupNumber) -> Option<&Group> {
        self.rows.get(&group)
    }

    pub(crate) fn get(&self, group: GroupNumber) -> &Group {
        self.find(group).expect("every indexed group has a row")
    }

    /// The name of a group as subscribers see it; `None` for the default group.
    pub(crate) fn name_unless_default(&self, group: GroupNumber) -> Option<&Bytes> {
        Some(&self.get(group).name).filter(|name| *name != DEFAULT_GROUP)
    }

    /// The groups of a topic that are not deleted.
    pub(crate) fn of_topic(&self, topic: TopicNumber) -> &[GroupNumber] {
        self.by_topic.get(&topic).map_or(&[], Vec::as_slice)
    }

    /// The deleted groups that still have rows in other tables.
    pub(crate) fn deleted(&self, topics: RangeInclusive<TopicNumber>) -> impl Iterator<Item = GroupNumber> {
        self.deleted.range((*topics.start(), 0)..=(*topics.end(), GroupNumber::MAX)).map(|(_, group)| *group)
    }

    pub(crate) fn live_and_deleted(&self, topic: TopicNumber) -> impl Iterator<Item = GroupNumber> {
        self.of_topic(topic).iter().copied().chain(self.deleted(topic..=topic))
    }

    /// Returns true if later log entries must remove a group or continue its deliveries.
    pub(crate) fn has_deferred_work(&self) -> bool {
        !self.deleted.is_empty() || !self.interrupted.is_empty()
    }

    /// Adds a group. `backlog` is that of its topic.
    pub(crate) fn insert(&mut self, number: GroupNumber, group: Group, backlog: &Backlog) {
        // To count takes long only for GROUPADD FROM START, if purged messages are still stored.
        let new = match backlog.main().first() {
            _ if group.is_deleted => 0,
            Some(first) if *first > group.cursor => backlog.main().len(),
            _ => backlog.main().range((Excluded(group.cursor), Unbounded)).count(),
        };
        if group.is_deleted {
            self.deleted.insert((group.topic, number));
        } else {
            self.by_topic.entry(group.topic).or_default().push(number);
        }
        self.interrupted.extend(group.is_interrupted.then_some(number));
        self.positions.insert(number, Position { topic: group.topic, cursor: group.cursor, new });
        self.rows.insert(number, group);
    }

    /// Marks a group as deleted. It stays until its rows in the other tables are removed.
    pub(crate) fn mark_deleted(&mut self, group: GroupNumber) {
        self.rows.change(&group, |row| row.is_deleted = true);
        self.position(group).new = 0;
        let topic = self.get(group).topic;
        self.remove_from_topic(topic, group);
        self.deleted.insert((topic, group));
    }

    pub(crate) fn remove(&mut self, group: GroupNumber) {
        let topic = self.rows.remove(&group).expect("the caller has seen it").topic;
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

    pub(crate) fn is_new(&self, (group, id): DeliveryKey, backlogs: &Backlogs) -> bool {
        let position = &self.positions[&group];
        id > position.cursor && backlogs.of(position.topic).main().contains(&id)
    }

    pub(crate) fn next_new(&self, group: GroupNumber, backlogs: &Backlogs) -> Option<u64> {
        let position = Some(&self.positions[&group]).filter(|position| position.new > 0)?;
        backlogs.of(position.topic).main().range((Excluded(position.cursor), Unbounded)).next().copied()
    }

    /// Moves a group behind the message that `next_new` has returned.
    pub(crate) fn advance(&mut self, (group, id): DeliveryKey) {
        let position = self.position(group);
        (position.cursor, position.new) = (id, position.new - 1);
    }

    /// Moves a group behind all messages. None of them has a higher ID than `last`.
    pub(crate) fn skip_all(&mut self, group: GroupNumber, last: u64) {
        let position = self.position(group);
        (position.cursor, position.new) = (last, 0);
        self.save_cursor(group);
    }

    /// Must be called after `advance`, before the command ends.
    pub(crate) fn save_cursor(&mut self, group: GroupNumber) {
        let cursor = self.cursor(group);
        if self.get(group).cursor != cursor {
            self.rows.change(&group, |row| row.cursor = cursor);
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
    pub(crate) fn next_attempt(&mut self, (group, id): DeliveryKey, last: u32) -> u32 {
        let row = self.get(group);
        let used = if id <= row.used_attempts.last_message { row.used_attempts.highest } else { 0 };
        let attempt = last.max(used).saturating_add(1);
        if attempt > row.highest_attempt {
            self.rows.change(&group, |row| row.highest_attempt = attempt);
        }
        attempt
    }

    /// Lets the next log entry continue the deliveries of a group.
    pub(crate) fn interrupt(&mut self, group: GroupNumber) {
        self.rows.change(&group, |row| row.is_interrupted = true);
        self.interrupted.insert(group);
    }

    pub(crate) fn take_interrupted(&mut self) -> BTreeSet<GroupNumber> {
        for group in &self.interrupted {
            self.rows.change(group, |row| row.is_interrupted = false);
        }
        core::mem::take(&mut self.interrupted)
    }

    pub(crate) fn discard_index(self, deferred: &mut DeferredDrop) {
        discard(self.positions, deferred);
        discard(self.by_topic, deferred);
    }
}
