//! The topics, their settings and their consumer groups.
//!
//! | file | purpose |
//! |---|---|
//! | `groups.rs` | the groups, and how far each has read the main subqueue |
//! | `settings.rs` | QSET, and the values that follow from the settings |
//!
//! Invariants:
//! - `names[topic.number]` is the key of each topic in `rows`, and `deadlines` has each
//!   `Topic::stays_until` that is set. `chosen_dlqs` has each `Settings::dlq`.
//! - Each of `groups` is in `positions`. It is in `deleted` if `Group::is_deleted`, and otherwise
//!   in `by_topic`. It is in `interrupted` if `Group::is_interrupted`.
//! - `Position::new` counts the messages of the main subqueue after `Position::cursor`.
//! - Between two commands, `Position::cursor == Group::cursor`.

mod groups;
mod settings;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::wire_struct;

use crate::collections::deferred_drop::DeferredDrop;
use crate::state::ordered_table::{Table, discard};
use crate::state::queues::types::{GroupNumber, Settings, TenantScope, Topic, TopicNumber, UsedAttempts};
use crate::state::table_id::TableId;
use crate::state::tables::tables;

/// After a message has expired, its topic stays for this time even if it is empty. So QINFO can
/// show why messages are missing.
const EXPIRED_COUNT_MS: u64 = 3_600_000;

wire_struct! {
    /// A consumer group. The key of this row is the group's number.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct Group {
        pub topic: u64,
        pub name: Bytes,
        /// The group has received the messages of the main subqueue up to this ID.
        pub cursor: u64,
        /// True if the group was deleted. The row remains until the group's rows in the other
        /// tables are removed, which may take several log entries.
        pub is_deleted: bool,
        /// True if a log entry has interrupted the deliveries of the group, because it had
        /// delivered, skipped or moved too many messages. The next entry continues.
        pub is_interrupted: bool,
        /// The value of `Topic::used_attempts` when the group was added.
        pub used_attempts: UsedAttempts,
        /// The highest number that a delivery of this group has had.
        pub highest_attempt: u32,
    }
}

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
    pub(crate) struct Topics {
        replicated {
            rows: Table<Bytes, Box<Topic>> = Table::new(TableId::Topics),
            groups: Table<GroupNumber, Group> = Table::new(TableId::Groups),
        }
        local {
            names: BTreeMap<TopicNumber, Bytes>,
            deadlines: BTreeSet<(u64, TopicNumber)>,
            chosen_dlqs: BTreeSet<(Bytes, TopicNumber)>,
            positions: BTreeMap<GroupNumber, Position>,
            /// The oldest group first.
            by_topic: BTreeMap<TopicNumber, Vec<GroupNumber>>,
            /// Separate from `by_topic`, so that commands do not take longer while there are many.
            deleted: BTreeSet<(TopicNumber, GroupNumber)>,
            interrupted: BTreeSet<GroupNumber>,
        }
    }
}

impl Topics {
    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(crate) fn contains(&self, number: TopicNumber) -> bool {
        self.names.contains_key(&number)
    }

    pub(crate) fn find(&self, name: &Bytes) -> Option<&Topic> {
        self.rows.get(name).map(Box::as_ref)
    }

    pub(crate) fn number(&self, name: &Bytes) -> Option<TopicNumber> {
        self.find(name).map(|topic| topic.number)
    }

    pub(crate) fn get(&self, number: TopicNumber) -> &Topic {
        self.find(self.name(number)).expect("every indexed topic has a row")
    }

    pub(crate) fn name(&self, number: TopicNumber) -> &Bytes {
        &self.names[&number]
    }

    /// The topics in the order of their names, beginning with `first`.
    pub(crate) fn starting_at(&self, first: Bytes) -> impl Iterator<Item = (&Bytes, &Topic)> {
        self.rows.range(first..).map(|(name, topic)| (name, &**topic))
    }

    pub(crate) fn first_deadline(&self) -> Option<(u64, TopicNumber)> {
        self.deadlines.first().copied()
    }

    pub(crate) fn insert(&mut self, name: Bytes, topic: Topic) {
        self.names.insert(topic.number, name.clone());
        self.deadlines.extend(deadline(&topic));
        self.chosen_dlqs.extend(chosen_dlq(&topic));
        self.rows.insert(name, topic.into());
    }

    /// Counts a message that was dropped at the shard time `now`, because its TTL was over.
    pub(crate) fn count_expired(&mut self, number: TopicNumber, now: u64) {
        self.change(number, |topic| {
            topic.expired += 1;
            topic.stays_until = now.saturating_add(EXPIRED_COUNT_MS);
        });
    }

    /// Called when `Topic::stays_until` has passed.
    pub(crate) fn end_stay(&mut self, number: TopicNumber) {
        self.change(number, |topic| topic.stays_until = 0);
    }

    /// Marks the messages up to `last` as deleted.
    pub(crate) fn purge(&mut self, number: TopicNumber, last: u64) {
        self.change(number, |topic| topic.purged = last);
    }

    /// Forgets the publisher IDs of the messages up to `last`.
    pub(crate) fn forget_publisher_ids(&mut self, number: TopicNumber, last: u64) {
        self.change(number, |topic| topic.forgotten = last);
    }

    /// Gives a topic the settings and the count of expired messages of a new one, for QDEL.
    pub(crate) fn reset(&mut self, number: TopicNumber) {
        self.change(number, |topic| {
            topic.settings = Settings::default();
            topic.expired = 0;
            topic.stays_until = 0;
        });
    }

    pub(crate) fn set_tenant_scope(&mut self, number: TopicNumber, scope: TenantScope) {
        self.change(number, |topic| topic.later_tenant_scope.0 = Some(scope));
    }

    fn change(&mut self, number: TopicNumber, change: impl FnOnce(&mut Topic)) {
        self.rows.change(&self.names[&number], |topic| {
            self.deadlines.remove(&(topic.stays_until, number));
            if let Some(old) = chosen_dlq(topic) {
                self.chosen_dlqs.remove(&old);
            }
            change(topic);
            self.deadlines.extend(deadline(topic));
            self.chosen_dlqs.extend(chosen_dlq(topic));
        });
    }

    /// Removes a topic that has no groups.
    pub(crate) fn remove(&mut self, number: TopicNumber) {
        let topic = self.names.remove(&number).and_then(|name| self.rows.remove(&name));
        let topic = topic.expect("the caller has seen it");
        self.deadlines.remove(&(topic.stays_until, number));
        if let Some(dlq) = chosen_dlq(&topic) {
            self.chosen_dlqs.remove(&dlq);
        }
    }

    pub(crate) fn discard_index(self, deferred: &mut DeferredDrop) {
        discard(self.names, deferred);
        discard(self.deadlines, deferred);
        discard(self.chosen_dlqs, deferred);
        discard(self.positions, deferred);
        discard(self.by_topic, deferred);
    }
}

fn deadline(topic: &Topic) -> Option<(u64, TopicNumber)> {
    (topic.stays_until > 0).then_some((topic.stays_until, topic.number))
}

fn chosen_dlq(topic: &Topic) -> Option<(Bytes, TopicNumber)> {
    Some((topic.settings.dlq.clone()?, topic.number))
}

#[cfg(test)]
mod tests;
