//! The publisher IDs of which only a hash is stored. A week of finished jobs leaves millions.
//!
//! The rows of a topic are in the order of their deadlines, so they come at one end and go at the
//! other. An index has only what a search lacks to find the row.
//!
//! Invariants:
//! - `by_hash` and `by_message` have one entry for each row. Two rows may have equal entries.
//!   During a load, the entries wait in `loaded_hashes` and `loaded_messages` instead.
//! - A topic is in `topics` and `deadlines` exactly while it has rows, and only then in `sweeps`.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;

use super::hashed_rows::HashedRows;
use crate::collections::deferred_drop::DeferredDrop;
use crate::collections::packed_rows::{HashIndex, PackedRows};
use crate::collections::sorter::Sorter;
use crate::state::id_hash::IdHash;
use crate::state::ordered_table::{Table, discard};
use crate::state::queues::types::{HashedId, HashedKey, Topic, TopicNumber};
use crate::state::table_id::TableId;
use crate::state::tables::tables;

/// Spreads the numbers of topics evenly over all fingerprints: 2^32 divided by the golden ratio.
const TOPIC_FACTOR: u64 = 0x9e37_79b9;

/// Gives the beginning of a key to a caller that knows the topic and the message.
fn message_entry(key: &HashedKey, row: HashedId) -> [u64; 4] {
    [key.topic(), row.holder.message, key.until.get(), key.hash.prefix()]
}

#[derive(Clone, Copy, PartialEq)]
struct OfTopic {
    stored: usize,
    /// The number of rows that QDEL has not forgotten.
    known: usize,
    first_deadline: u64,
}

tables! {
    #[cfg_attr(test, derive(PartialEq))]
    pub(crate) struct HashedIds {
        replicated {
            rows: Table<HashedKey, HashedId, HashedRows, ()> = Table::new(TableId::HashedIds),
            /// For each topic with a sweep, the first key that is not examined yet.
            sweeps: Table<TopicNumber, HashedKey> = Table::new(TableId::HashedIdSweeps),
        }
        local {
            topics: BTreeMap<TopicNumber, OfTopic>,
            /// The first deadline of each topic.
            deadlines: BTreeSet<(u64, TopicNumber)>,
            by_hash: HashIndex,
            by_message: PackedRows<4>,
            loaded_hashes: Sorter<2>,
            loaded_messages: Sorter<4>,
            /// See `IdHash::fingerprint`.
            seed: u64,
        }
    }
}

impl HashedIds {
    pub(super) fn with_seed(seed: u64) -> Self {
        Self { seed, ..Self::default() }
    }

    /// Gives the deadline of a row to a caller that knows its topic and its hash.
    fn hash_entry(&self, key: &HashedKey) -> [u64; 2] {
        // Many topics may use the same ID. Their entries must differ, or each search passes all.
        let of_topic = key.topic().wrapping_mul(TOPIC_FACTOR) & u64::from(u32::MAX);
        [key.hash.fingerprint(self.seed) ^ of_topic, key.until.get()]
    }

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
        self.rows.map().rows_from(HashedKey::first_of(0))
    }

    /// The rows of one topic, from `first` on.
    pub(super) fn rows_from(&self, first: HashedKey) -> impl Iterator<Item = (HashedKey, HashedId)> {
        self.rows.map().rows_from(first).take_while(move |(key, _)| key.topic == first.topic)
    }

    pub(super) fn find(&self, topic: TopicNumber, text: &Bytes) -> Option<(HashedKey, HashedId)> {
        debug_assert!(self.loaded_hashes.is_empty(), "the load has ended");
        self.topics.get(&topic)?;
        let hash = IdHash::of(text);
        let [fingerprint, _] = self.hash_entry(&HashedKey::new(topic, 0, hash));
        self.by_hash.rows_with([fingerprint]).find_map(|[_, until]| {
            let key = HashedKey::new(topic, until, hash);
            Some((key, self.rows.map().get(&key)?))
        })
    }

    pub(super) fn of_message(&self, topic: TopicNumber, message: u64) -> impl Iterator<Item = HashedKey> {
        let mut previous = None;
        let entries = self.by_message.rows_with([topic, message]);
        let entries = entries.filter(move |entry| previous.replace(*entry) != Some(*entry));
        entries.flat_map(move |[_, _, until, prefix]| {
            self.rows_from(HashedKey::new(topic, until, IdHash::first_with(prefix)))
                .take_while(move |(key, _)| key.until.get() == until && key.hash.prefix() == prefix)
                .filter_map(move |(key, row)| (row.holder.message == message).then_some(key))
        })
    }

    #[inline]
    pub(super) fn first_deadline(&self) -> Option<(u64, TopicNumber)> {
        self.deadlines.first().copied()
    }

    /// The rows whose deadlines have passed at the lease time `time`.
    pub(super) fn due(&self, time: u64) -> impl Iterator<Item = HashedKey> {
        self.deadlines.range(..(time, 0)).flat_map(move |(_, topic)| {
            let keys = self.rows_from(HashedKey::first_of(*topic)).map(|(key, _)| key);
            keys.take_while(move |key| key.until.get() < time)
        })
    }

    /// Adds a row. Does nothing if its key has one.
    pub(super) fn insert(&mut self, topic: &Topic, key: HashedKey, row: HashedId) {
        if self.add_row(topic, key, row) {
            self.by_message.insert(message_entry(&key, row));
            self.by_hash.insert(self.hash_entry(&key));
        }
    }

    /// Like `insert`, but searches find the row only after `index_loaded`.
    pub(super) fn load(&mut self, topic: &Topic, key: HashedKey, row: HashedId) {
        if self.add_row(topic, key, row) {
            self.loaded_messages.push(message_entry(&key, row));
            self.loaded_hashes.push(self.hash_entry(&key));
        }
    }

    /// Adds some entries of loaded rows to the indexes. Returns their number; 0 if none is left.
    pub(super) fn index_loaded(&mut self) -> usize {
        let (hashes, messages) = (self.loaded_hashes.take_lowest(), self.loaded_messages.take_lowest());
        self.by_hash.insert_sorted(&hashes);
        self.by_message.insert_sorted(&messages);
        hashes.len() + messages.len()
    }

    /// Returns false if the key has a row already.
    fn add_row(&mut self, topic: &Topic, key: HashedKey, row: HashedId) -> bool {
        if self.rows.map().get(&key).is_some() {
            return false;
        }
        self.rows.replace(key, row, HashedKey::clone);
        let empty = OfTopic { stored: 0, known: 0, first_deadline: u64::MAX };
        let of_topic = self.topics.entry(topic.number).or_insert(empty);
        of_topic.stored += 1;
        of_topic.known += usize::from(row.holder.message > topic.forgotten);
        if key.until.get() < of_topic.first_deadline {
            self.update_deadline(topic.number);
        }
        true
    }

    pub(super) fn remove(&mut self, topic: &Topic, key: &HashedKey) {
        let Some(row) = self.rows.remove(key) else { return };
        self.by_message.remove(message_entry(key, row));
        self.by_hash.remove(self.hash_entry(key));
        let of_topic = self.topics.get_mut(&topic.number).expect("every row is counted");
        of_topic.stored -= 1;
        of_topic.known -= usize::from(row.holder.message > topic.forgotten);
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
                self.remove_where(topic, first, count, |_, row| row.holder.message <= topic.forgotten)
        {
            self.sweeps.insert(topic.number, next);
        }
    }

    pub(super) fn discard_index(self, deferred: &mut DeferredDrop) {
        discard(self.topics, deferred);
        discard(self.deadlines, deferred);
        discard(self.by_hash.into_blocks(), deferred);
        discard(self.by_message.into_blocks(), deferred);
        self.loaded_hashes.discard(deferred);
        self.loaded_messages.discard(deferred);
    }
}
