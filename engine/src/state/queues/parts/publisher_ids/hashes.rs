//! The publisher IDs of which only a hash is stored. A week of finished jobs leaves millions.
//!
//! The rows of a topic are in the order of their deadlines, so they come at one end and go at the
//! other. An index has only what a search lacks to find the row. Thus an ID needs 68 bytes.
//!
//! Invariants:
//! - `by_hash` counts the rows with each `HashEntry`, and `by_message` has their `MessageEntry`s.
//! - A topic is in `topics` and `deadlines` exactly while it has rows, and only then in `sweeps`.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;

use crate::collections::deferred_drop::DeferredDrop;
use crate::collections::deque_map::{DequeMap, DequeSet};
use crate::state::id_hash::IdHash;
use crate::state::ordered_table::{Row, Table, discard};
use crate::state::queues::types::{HashedId, HashedKey, Topic, TopicNumber, U48};
use crate::state::table_id::TableId;
use crate::state::tables::tables;

/// Gives the deadline of a row to a caller that knows its topic and its hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C, packed(2))]
struct HashEntry {
    fingerprint: u32,
    until: U48,
}

impl HashEntry {
    fn of(key: &HashedKey) -> Self {
        // Many topics may use the same ID. Their entries must differ, or each search passes all.
        let [a, b, c, d, ..] = key.topic().to_le_bytes();
        Self { fingerprint: key.hash.fingerprint() ^ u32::from_le_bytes([a, b, c, d]), until: key.until }
    }
}

/// Gives the beginning of a key to a caller that knows the topic and the message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct MessageEntry {
    message: u64,
    until: U48,
    hash_prefix: u16,
}

impl MessageEntry {
    fn of(key: &HashedKey, row: HashedId) -> Self {
        Self { message: row.message, until: key.until, hash_prefix: key.hash.prefix() }
    }
}

const _: () = assert!(
    size_of::<(HashedKey, Row<HashedId, ()>)>() + size_of::<(HashEntry, u16)>() + size_of::<MessageEntry>()
        == 68,
    "the manual sizes clusters by this"
);

#[derive(Clone, Copy, PartialEq)]
struct OfTopic {
    stored: usize,
    /// The number of rows that QDEL has not forgotten.
    known: usize,
    first_deadline: u64,
}

type HashedRows = Table<HashedKey, HashedId, DequeMap<HashedKey, Row<HashedId, ()>>, ()>;

tables! {
    #[cfg_attr(test, derive(PartialEq))]
    pub(crate) struct HashedIds {
        replicated {
            rows: HashedRows = Table::new(TableId::HashedIds),
            /// For each topic with a sweep, the first key that is not examined yet.
            sweeps: Table<TopicNumber, HashedKey> = Table::new(TableId::HashedIdSweeps),
        }
        local {
            topics: BTreeMap<TopicNumber, OfTopic>,
            /// The first deadline of each topic.
            deadlines: BTreeSet<(u64, TopicNumber)>,
            by_hash: DequeMap<HashEntry, u16>,
            by_message: DequeSet<MessageEntry>,
        }
    }
}

impl HashedIds {
    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(crate) fn stored(&self, topic: TopicNumber) -> usize {
        self.topics.get(&topic).map_or(0, |of_topic| of_topic.stored)
    }

    pub(super) fn known(&self, topic: TopicNumber) -> usize {
        self.topics.get(&topic).map_or(0, |of_topic| of_topic.known)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (HashedKey, HashedId)> {
        self.rows.map().range(..).map(|(key, row)| (*key, row.value))
    }

    /// The rows of one topic, from `first` on.
    pub(super) fn rows_from(&self, first: HashedKey) -> impl Iterator<Item = (HashedKey, HashedId)> {
        let rows = self.rows.map().range(first..).map(|(key, row)| (*key, row.value));
        rows.take_while(move |(key, _)| key.topic == first.topic)
    }

    pub(super) fn find(&self, topic: TopicNumber, text: &Bytes) -> Option<(HashedKey, HashedId)> {
        self.topics.get(&topic)?;
        let wanted = HashedKey::new(topic, 0, IdHash::of(text));
        let first = HashEntry::of(&wanted);
        let entries = self.by_hash.range(first..).map(|(entry, _)| *entry);
        entries.take_while(|entry| entry.fingerprint == first.fingerprint).find_map(|entry| {
            let key = HashedKey { until: entry.until, ..wanted };
            Some((key, self.rows.map().get(&key)?.value))
        })
    }

    pub(super) fn of_message(&self, topic: TopicNumber, message: u64) -> impl Iterator<Item = HashedKey> {
        let entries = self.by_message.range(MessageEntry { message, until: U48::new(0), hash_prefix: 0 }..);
        let entries = entries.take_while(move |entry| entry.message == message);
        entries.flat_map(move |entry| self.keys_with(topic, *entry))
    }

    fn keys_with(&self, topic: TopicNumber, entry: MessageEntry) -> impl Iterator<Item = HashedKey> {
        self.rows_from(HashedKey::new(topic, entry.until.get(), IdHash::first_with(entry.hash_prefix)))
            .take_while(move |(key, _)| key.until == entry.until && key.hash.prefix() == entry.hash_prefix)
            .filter_map(move |(key, row)| (row.message == entry.message).then_some(key))
    }

    #[inline]
    pub(super) fn first_deadline(&self) -> Option<(u64, TopicNumber)> {
        self.deadlines.first().copied()
    }

    /// The rows whose deadlines have passed at the shard time `time`.
    pub(super) fn due(&self, time: u64) -> impl Iterator<Item = HashedKey> {
        self.deadlines.range(..(time, 0)).flat_map(move |(_, topic)| {
            let keys = self.rows_from(HashedKey::first_of(*topic)).map(|(key, _)| key);
            keys.take_while(move |key| key.until.get() < time)
        })
    }

    /// Adds a row. Does nothing if its key has one.
    pub(super) fn insert(&mut self, topic: &Topic, key: HashedKey, row: HashedId) {
        if self.rows.map().contains_key(&key) {
            return;
        }
        self.rows.replace(key, row, HashedKey::clone);
        self.by_message.insert(MessageEntry::of(&key, row));
        if let Some(count) = self.by_hash.insert(HashEntry::of(&key), 1) {
            self.by_hash.insert(HashEntry::of(&key), count.saturating_add(1));
        }
        let empty = OfTopic { stored: 0, known: 0, first_deadline: u64::MAX };
        let of_topic = self.topics.entry(topic.number).or_insert(empty);
        of_topic.stored += 1;
        of_topic.known += usize::from(row.message > topic.forgotten);
        if key.until.get() < of_topic.first_deadline {
            self.update_deadline(topic.number);
        }
    }

    pub(super) fn remove(&mut self, topic: &Topic, key: &HashedKey) {
        let Some(row) = self.rows.remove(key) else { return };
        let entry = MessageEntry::of(key, row);
        if self.keys_with(topic.number, entry).next().is_none() {
            self.by_message.remove(&entry);
        }
        if let Some(count @ 2..) = self.by_hash.remove(&HashEntry::of(key)) {
            self.by_hash.insert(HashEntry::of(key), count - 1);
        }
        let of_topic = self.topics.get_mut(&topic.number).expect("every row is counted");
        of_topic.stored -= 1;
        of_topic.known -= usize::from(row.message > topic.forgotten);
        if key.until.get() == of_topic.first_deadline {
            self.update_deadline(topic.number);
        }
    }

    /// Called when a topic may have another first row, or none.
    fn update_deadline(&mut self, topic: TopicNumber) {
        let first = self.rows_from(HashedKey::first_of(topic)).next();
        let of_topic = self.topics.get_mut(&topic).expect("the topic has had a row");
        self.deadlines.remove(&(of_topic.first_deadline, topic));
        if let Some((key, _)) = first {
            of_topic.first_deadline = key.until.get();
            self.deadlines.insert((key.until.get(), topic));
        } else {
            self.topics.remove(&topic);
            self.sweeps.remove(&topic);
        }
    }

    /// Examines `count` rows of a topic from `first` on, and removes those that are `is_unwanted`.
    /// Returns the key at which to continue, unless no row is left.
    pub(super) fn remove_where(
        &mut self,
        topic: &Topic,
        first: HashedKey,
        count: usize,
        is_unwanted: impl Fn(&HashedKey, HashedId) -> bool,
    ) -> Option<HashedKey> {
        let rows: Vec<_> = self.rows_from(first).take(count + 1).collect();
        for (key, _) in rows.iter().take(count).filter(|(key, row)| is_unwanted(key, *row)) {
            self.remove(topic, key);
        }
        rows.get(count).map(|(key, _)| *key)
    }

    pub(super) fn forget_all(&mut self, topic: TopicNumber) {
        self.topics.entry(topic).and_modify(|of_topic| of_topic.known = 0);
    }

    pub(super) fn start_sweep(&mut self, topic: TopicNumber) {
        if self.stored(topic) > 0 {
            self.sweeps.insert(topic, HashedKey::first_of(topic));
        }
    }

    pub(super) fn first_swept(&self) -> Option<TopicNumber> {
        self.sweeps.first().map(|(topic, _)| *topic)
    }

    /// Examines the next `count` rows of a sweep, and removes the forgotten ones.
    pub(super) fn sweep(&mut self, topic: &Topic, count: usize) {
        if let Some(first) = self.sweeps.remove(&topic.number)
            && let Some(next) =
                self.remove_where(topic, first, count, |_, row| row.message <= topic.forgotten)
        {
            self.sweeps.insert(topic.number, next);
        }
    }

    pub(super) fn discard_index(self, deferred: &mut DeferredDrop) {
        discard(self.topics, deferred);
        discard(self.deadlines, deferred);
        discard(self.by_hash, deferred);
        discard(self.by_message.into_keys(), deferred);
    }
}
